//! Decides when the watchdog process terminates the command that `dlm lock` runs under a lock: a state machine without
//! clock or I/O.
//!
//! The lock belongs to the session, which ends by its own clock a margin (half a second by default) before the cluster
//! gives its locks away. Every heartbeat carries [`Limits`], derived from when the session will end unless it is
//! renewed:
//!
//! - **KILL is sent at the session's end at the latest**, whatever has happened to the network, the servers, `dlm` or
//!   this process. The margin gives the kernel time to carry it out.
//! - TERM is sent a quarter of a lease earlier ([`limits`]). By then several keepalives have timed out (a test counts
//!   them). A shorter server outage does not affect the command.
//! - If `dlm` is stopped, its heartbeats stop, and TERM is sent after [`SILENCE_MAX`].
//! - If `dlm` is killed or reports the lock as lost, TERM is sent at once. The cluster keeps a dead session's locks for
//!   a lease, even after an eviction, so the session's end is the deadline here too.
//!
//! After TERM the command has [`TERM_TO_KILL`] to exit, but never past the session's end.
//!
//! Both signals go to all descendants, but TERM skips those to which `dlm lock` has already forwarded a TERM. Only a
//! command that has finished undisturbed may leave processes behind, and only outside its process group.

use std::time::Duration;

use rustix::process::Signal;

use super::descendants::{DYING_MAX, POLL_INTERVAL, Scope};
use super::link::{Ending, Limits, Order};

/// How often `dlm lock` sends a heartbeat.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(150);

/// The heartbeat timeout. It spans several heartbeats, so that a busy host is not mistaken for a stopped process.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(1300);

/// The maximum time that a command gets to clean up between TERM and KILL.
pub(crate) const TERM_TO_KILL: Duration = Duration::from_secs(2);

/// The signals that ask a job to end.
pub(crate) const INTERRUPTS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// If the session cannot be renewed, TERM is sent with `1 / TERM_PART` of the lease left.
const TERM_PART: u32 = 4;

/// Computes the deadlines from the lease's expiry time (`ends`) and full length (`whole`).
pub(crate) fn limits(ends: Duration, whole: Duration) -> Limits {
    Limits {
        term_at: ends.saturating_sub(whole / TERM_PART),
        kill_at: ends,
    }
}

const _: () = assert!(
    SILENCE_MAX.as_millis() >= 8 * HEARTBEAT_INTERVAL.as_millis(),
    "seven heartbeats may be late or lost"
);

/// The watchdog's view of a command and its `dlm lock`.
#[derive(Debug)]
pub(crate) struct Watch {
    /// The time of the last heartbeat.
    last_heartbeat: Duration,
    /// The deadlines in the last heartbeat.
    limits: Limits,
    phase: Escalation,
    /// The command itself has ended; other processes may be left.
    command_ended: bool,
    /// The job was asked to end.
    interrupted: bool,
    scope: Scope,
    /// A TERM for `dlm lock` was passed on.
    term_passed: bool,
    /// When the command's group last got a TERM that was meant for the job.
    group_had_term: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Escalation {
    /// The lock is held, as far as is known.
    Guarding,
    /// TERM was sent.
    Ending { kill_at: Duration },
    /// KILL was sent, and is repeated for processes that were forked meanwhile.
    Killing { again_at: Duration, until: Duration },
    /// Nothing more can be done.
    Settled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Input {
    /// A message from `dlm lock`.
    Order(Order),
    /// `dlm lock` is gone.
    Closed,
    /// One of [`INTERRUPTS`] has reached the command directly, and not through a message from `dlm lock`, at some time
    /// after `after`.
    Interrupted { signal: Signal, after: Duration },
    /// An outer `dlm lock` is terminating its command, of which this command is a part.
    Terminate,
    /// The command has ended.
    CommandEnded(Ending),
    /// No process is left in scope, or none that KILL can end.
    Settled,
    /// Time has passed.
    Clock,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Send a signal to the command's group.
    Signal(Signal),
    /// Send TERM and CONT. Skip TERM for the processes that were in the command's group at this time.
    Terminate(Scope, Option<Duration>),
    Kill(Scope),
    /// List the processes that KILL has not ended for the user, if there are any.
    NameSurvivors,
    /// Report to `dlm lock` that its heartbeats timed out.
    ReportSilence,
    /// Report to `dlm lock` that its session was not renewed in time.
    ReportNotRenewed,
    /// Take the terminal from the command, which has ended.
    ReturnTerminal,
    /// Report to `dlm lock` that the command ended by itself.
    ReportFinished,
    /// Leave the terminal's session, which makes the command's group an orphaned one.
    LeaveSession,
}

impl Watch {
    /// Starts to watch a command that has just been spawned.
    pub(crate) const fn new(now: Duration, limits: Limits) -> Self {
        Self {
            last_heartbeat: now,
            limits,
            phase: Escalation::Guarding,
            command_ended: false,
            interrupted: false,
            scope: Scope::All,
            term_passed: false,
            group_had_term: None,
        }
    }

    /// Returns the next time at which [`Input::Clock`] has an effect.
    pub(crate) fn deadline(&self) -> Duration {
        match self.phase {
            Escalation::Guarding => self.limits.term_at.min(self.last_heartbeat + SILENCE_MAX),
            Escalation::Ending { kill_at } => kill_at,
            Escalation::Killing { again_at, .. } => again_at,
            Escalation::Settled => Duration::MAX,
        }
    }

    /// Returns which processes have to end with the command.
    pub(crate) const fn scope(&self) -> Scope {
        self.scope
    }

    /// Returns whether the command has ended, and the other processes have ended or were listed for the user.
    pub(crate) fn is_over(&self) -> bool {
        self.command_ended && self.phase == Escalation::Settled
    }

    pub(crate) fn step(&mut self, now: Duration, input: Input, actions: &mut Vec<Action>) {
        match input {
            Input::Order(Order::Heartbeat(limits)) => {
                self.last_heartbeat = now;
                self.limits = limits;
            }
            Input::Order(Order::Signal(signal)) => {
                self.term_passed |= signal == Signal::TERM;
                self.interrupted |= INTERRUPTS.contains(&signal);
                let is_repeated = signal == Signal::TERM && self.phase != Escalation::Guarding;
                if !self.command_ended && !is_repeated {
                    actions.push(Action::Signal(signal));
                    self.note_delivery(signal, now);
                }
            }
            Input::Order(Order::Orphaned) => {
                let wake = Action::Signal(Signal::CONT);
                actions.extend([Action::LeaveSession, wake]);
            }
            Input::Order(Order::Suspended(_)) | Input::Clock => {}
            Input::Interrupted { signal, after } => {
                self.interrupted = true;
                self.note_delivery(signal, after);
            }
            // Skip the rest of the grace period: `dlm lock` may have been killed by the watchdog of an expired outer
            // lock.
            Input::Closed if self.term_passed => {
                if matches!(self.phase, Escalation::Guarding | Escalation::Ending { .. }) {
                    self.phase = Escalation::Ending { kill_at: now };
                }
            }
            Input::Order(Order::Lost) | Input::Closed | Input::Terminate => self.end(now, actions),
            Input::CommandEnded(ending) => {
                if self.phase == Escalation::Guarding {
                    actions.push(Action::ReportFinished);
                    if !self.interrupted && !is_by_signal(ending) {
                        self.scope = Scope::Group;
                    }
                }
                self.command_ended = true;
                self.end(now, actions);
                actions.push(Action::ReturnTerminal);
            }
            Input::Settled => self.settle(actions),
        }
        if self.phase == Escalation::Guarding && now >= self.deadline() {
            actions.push(if now >= self.last_heartbeat + SILENCE_MAX {
                Action::ReportSilence
            } else {
                Action::ReportNotRenewed
            });
            self.end(now, actions);
        }
        // After system sleep, TERM and KILL may be due in the same step.
        if now >= self.deadline() {
            self.kill(now, actions);
        }
    }

    fn note_delivery(&mut self, signal: Signal, at: Duration) {
        if signal == Signal::TERM {
            self.group_had_term = Some(at);
        }
    }

    /// Starts to terminate the command, unless that is already under way.
    fn end(&mut self, now: Duration, actions: &mut Vec<Action>) {
        if self.phase == Escalation::Guarding {
            actions.push(Action::Terminate(self.scope, self.group_had_term));
            let kill_at = self.limits.kill_at.min(now + TERM_TO_KILL);
            self.phase = Escalation::Ending { kill_at };
        }
    }

    fn kill(&mut self, now: Duration, actions: &mut Vec<Action>) {
        actions.push(Action::Kill(self.scope));
        let until = match self.phase {
            Escalation::Killing { until, .. } => until,
            _ => now + DYING_MAX,
        };
        let again_at = now + POLL_INTERVAL;
        self.phase = Escalation::Killing { again_at, until };
        if now >= until {
            self.settle(actions);
        }
    }

    fn settle(&mut self, actions: &mut Vec<Action>) {
        actions.push(Action::NameSurvivors);
        self.phase = Escalation::Settled;
    }
}

/// Returns whether a signal has ended the command. A command that handles Ctrl-C shows that only by its exit status, as
/// shells do.
fn is_by_signal(ending: Ending) -> bool {
    match ending {
        Ending::Killed(_) => true,
        Ending::Exited(status) => INTERRUPTS.iter().any(|it| status == 128 + it.as_raw()),
    }
}

#[cfg(test)]
mod tests {
    use dlm_core::cluster::Timing;

    use super::*;

    const TERM: Action = Action::Terminate(Scope::All, None);
    const KILL: Action = Action::Kill(Scope::All);
    const FINISHED: Input = Input::CommandEnded(Ending::Exited(3));

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn step(watch: &mut Watch, now: Duration, input: Input) -> Vec<Action> {
        let mut actions = Vec::new();
        watch.step(now, input, &mut actions);
        actions
    }

    fn us(us: u64) -> Duration {
        Duration::from_micros(us)
    }

    /// Returns how long a session lives after it sends a successful keepalive.
    fn whole() -> Duration {
        us(Timing::DEFAULT.session_ends(dlm_core::Tick(0)).0)
    }

    /// Returns the deadlines after a renewal at `at`.
    fn renewed(at: Duration) -> Limits {
        limits(at + whole(), whole())
    }

    fn heartbeat(renewed_at: Duration) -> Input {
        Input::Order(Order::Heartbeat(renewed(renewed_at)))
    }

    fn watch() -> Watch {
        Watch::new(ms(0), renewed(ms(0)))
    }

    /// The servers count a lease from the keepalive's arrival, which is after it was sent, and their clocks may drift.
    #[test]
    fn the_command_is_killed_before_the_cluster_releases_its_lock() {
        let timing = Timing::DEFAULT;
        let Limits { term_at, kill_at } = renewed(ms(0));
        let margin = us(timing.session_lease_us).saturating_sub(kill_at);
        assert!(margin >= us(timing.session_margin_us), "{margin:?}");
        let useful = kill_at.saturating_sub(term_at);
        assert!(useful > ms(1000), "{useful:?}");
    }

    /// A lost reply or an election must not terminate the command.
    #[test]
    fn several_keepalives_are_tried_before_term() {
        let timing = Timing::DEFAULT;
        let pauses = 2 * timing.reconnect_us_min + 4 * timing.reconnect_us_min;
        let four = us(timing.keepalive_us + 3 * timing.call_us_max + pauses);
        assert!(four < renewed(ms(0)).term_at);
    }

    /// `dlm` may be stopped at any moment between two keepalives.
    #[test]
    fn stopped_dlm_leaves_time_between_term_and_kill() {
        let timing = Timing::DEFAULT;
        let renewed_before = us(timing.keepalive_us + timing.call_us_max);
        let ends = whole().saturating_sub(renewed_before);
        assert!(ends.saturating_sub(SILENCE_MAX) > ms(1500));
    }

    #[test]
    fn command_runs_while_heartbeats_report_renewals() {
        let mut watch = watch();
        for beat in 1..100 {
            let now = HEARTBEAT_INTERVAL * beat;
            assert_eq!(step(&mut watch, now, heartbeat(now)), []);
            assert_eq!(watch.deadline(), now + SILENCE_MAX);
        }
    }

    #[test]
    fn unrenewed_session_causes_term_and_then_kill() {
        let mut watch = watch();
        let Limits { term_at, kill_at } = renewed(ms(0));
        let mut now = ms(0);
        while now + HEARTBEAT_INTERVAL < term_at {
            now += HEARTBEAT_INTERVAL;
            assert_eq!(step(&mut watch, now, heartbeat(ms(0))), []);
        }
        assert_eq!(watch.deadline(), term_at);
        let ended = [Action::ReportNotRenewed, TERM];
        assert_eq!(step(&mut watch, term_at, Input::Clock), ended);
        // A late renewal does not cancel the termination.
        assert_eq!(step(&mut watch, term_at, heartbeat(term_at)), []);
        assert_eq!(watch.deadline(), kill_at);
        assert_eq!(step(&mut watch, kill_at, Input::Clock), [KILL]);
    }

    #[test]
    fn missing_heartbeats_cause_term_and_then_kill() {
        let mut watch = watch();
        let late = SILENCE_MAX - ms(1);
        assert_eq!(step(&mut watch, late, Input::Clock), []);
        let silent = [Action::ReportSilence, TERM];
        assert_eq!(step(&mut watch, SILENCE_MAX, Input::Clock), silent);
        let kill_at = SILENCE_MAX + TERM_TO_KILL;
        assert_eq!(watch.deadline(), kill_at);
        // A heartbeat now does not bring the lock back.
        let beat = heartbeat(SILENCE_MAX);
        assert_eq!(step(&mut watch, SILENCE_MAX, beat), []);
        assert_eq!(step(&mut watch, kill_at, Input::Clock), [KILL]);
        assert!(!watch.is_over());
        let last = step(&mut watch, kill_at, FINISHED);
        assert_eq!(last, [Action::ReturnTerminal]);
        assert_eq!(
            step(&mut watch, kill_at + POLL_INTERVAL, Input::Clock),
            [KILL]
        );
        assert!(!watch.is_over());
        let last = step(&mut watch, kill_at + DYING_MAX, Input::Clock);
        assert_eq!(last, [KILL, Action::NameSurvivors]);
        assert!(watch.is_over());
    }

    #[test]
    fn command_is_killed_at_once_after_system_sleep() {
        let mut watch = watch();
        let killed = [Action::ReportSilence, TERM, KILL];
        assert_eq!(step(&mut watch, ms(3_600_000), Input::Clock), killed);
    }

    #[test]
    fn lost_lock_causes_term_at_once() {
        for input in [Input::Order(Order::Lost), Input::Closed, Input::Terminate] {
            let mut watch = watch();
            assert_eq!(step(&mut watch, ms(1), input), [TERM]);
            assert_eq!(step(&mut watch, ms(2), Input::Closed), []);
            assert_eq!(watch.deadline(), ms(1) + TERM_TO_KILL);
            let ended = step(&mut watch, ms(3), FINISHED);
            assert_eq!(ended, [Action::ReturnTerminal]);
            assert!(!watch.is_over(), "other processes may be left");
            assert_eq!(
                step(&mut watch, ms(4), Input::Settled),
                [Action::NameSurvivors]
            );
            assert!(watch.is_over());
        }
    }

    #[test]
    fn the_kill_deadline_holds_however_the_watch_ends() {
        let kill_at = renewed(ms(0)).kill_at;
        for input in [
            Input::Order(Order::Lost),
            Input::Closed,
            Input::CommandEnded(Ending::Killed(9)),
        ] {
            let mut watch = watch();
            step(&mut watch, ms(1), heartbeat(ms(0)));
            step(&mut watch, kill_at - ms(1500), input);
            assert_eq!(watch.deadline(), kill_at);
            assert_eq!(step(&mut watch, kill_at, Input::Clock), [KILL]);
        }
    }

    #[test]
    fn only_a_command_that_finishes_undisturbed_may_leave_a_daemon() {
        let passed = |signal| Input::Order(Order::Signal(signal));
        for (before, end, scope) in [
            (Input::Clock, FINISHED, Scope::Group),
            (passed(Signal::USR1), FINISHED, Scope::Group),
            (passed(Signal::HUP), FINISHED, Scope::All),
            (
                Input::Interrupted {
                    signal: Signal::INT,
                    after: ms(0),
                },
                FINISHED,
                Scope::All,
            ),
            (
                Input::Clock,
                Input::CommandEnded(Ending::Exited(130)),
                Scope::All,
            ),
            (
                Input::Clock,
                Input::CommandEnded(Ending::Killed(11)),
                Scope::All,
            ),
        ] {
            let mut watch = watch();
            step(&mut watch, ms(1), before);
            let term = Action::Terminate(scope, None);
            let ended = [Action::ReportFinished, term, Action::ReturnTerminal];
            assert_eq!(step(&mut watch, ms(1), end), ended);
            let killed = step(&mut watch, ms(1) + TERM_TO_KILL, Input::Closed);
            assert_eq!(killed, [Action::Kill(scope)]);
        }
    }

    #[test]
    fn command_is_killed_at_once_if_dlm_dies_after_forwarding_term() {
        let mut watch = watch();
        step(&mut watch, ms(1), Input::Order(Order::Signal(Signal::TERM)));
        assert_eq!(step(&mut watch, ms(2), Input::Closed), [KILL]);
    }

    #[test]
    fn a_forwarded_term_and_the_watchdogs_own_reach_a_process_once_in_either_order() {
        let term = Input::Order(Order::Signal(Signal::TERM));
        let (mut forwarded_first, mut lost_first) = (watch(), watch());
        assert_eq!(
            step(&mut forwarded_first, ms(1), term),
            [Action::Signal(Signal::TERM)]
        );
        let rest = Action::Terminate(Scope::All, Some(ms(1)));
        assert_eq!(step(&mut forwarded_first, ms(2), Input::Terminate), [rest]);
        assert_eq!(
            step(&mut lost_first, ms(1), Input::Order(Order::Lost)),
            [TERM]
        );
        assert_eq!(step(&mut lost_first, ms(2), term), []);
        assert_eq!(step(&mut lost_first, ms(3), Input::Terminate), []);
    }

    #[test]
    fn signals_are_forwarded_until_the_command_ends() {
        let mut watch = watch();
        let hangup = Input::Order(Order::Signal(Signal::HUP));
        let passed = [Action::Signal(Signal::HUP)];
        assert_eq!(step(&mut watch, ms(1), hangup), passed);
        step(&mut watch, ms(2), FINISHED);
        assert_eq!(step(&mut watch, ms(3), hangup), []);
    }
}
