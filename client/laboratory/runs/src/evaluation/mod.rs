//! Decides whether a run of `dlm workload` passed, which the report calls *clean*.
//!
//! In a run, all nodes do I/O while faults may be injected. Some errors are then expected: for example, a node that is
//! disconnected from the lock servers loses its session and gets `EIO`. The evaluation must accept such errors, and
//! still report every error that no injected fault explains. [`excuse`] tells the two apart.
//!
//! A run is clean if it violates none of the following rules. Each violation becomes a [`Finding`]. The time limits
//! come from the run's configuration.
//!
//! | rule | violation |
//! |---|---|
//! | data | a page had wrong contents during or after the run, or the data was not verified |
//! | exclusion | a node that held an exclusive lock found another holder, or a later fencing token |
//! | I/O | a node without an injected fault had an I/O error |
//! | locks | a session ended although its node had no fault and a majority of servers was up |
//! | stalls | a node without a fault completed no operation for longer than the stall limit |
//! | recovery | a node took longer than the recovery limit to resume after its fault was undone |
//! | return | a node is missing at the end although all its faults were undone |
//! | deadlock | a deadlock under a locking policy other than `block`, or an expected deadlock did not occur |

pub(crate) mod excuse;
#[cfg(test)]
mod tests;

use dlm_admin::nodes::Errors;

use crate::config::Expect;
use crate::event::EventKind;
use crate::humanize::{at, counted, span};
use crate::node::NodeRun;
use crate::recovery::undone_us;
use crate::run::{Finding, FindingKind, Run, Verdict};
use excuse::Excuses;

impl Verdict {
    /// Evaluates a run against the time limits in its configuration. Ignores `run.verdict`.
    #[must_use]
    pub fn of(run: &Run) -> Self {
        let checker = Checker {
            run,
            excuses: Excuses::of(run),
        };
        let mut verdict = Self::default();
        checker.check_data(&mut verdict);
        checker.check_sessions(&mut verdict);
        for node in &run.nodes {
            checker.check_node(node, &mut verdict);
        }
        checker.check_recoveries(&mut verdict);
        checker.check_deadlock(&mut verdict);
        verdict.clean = verdict.faults.is_empty();
        verdict
    }

    /// Returns 0 if the run was clean, and otherwise 1.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        if self.clean { 0 } else { 1 }
    }

    fn add(&mut self, kind: FindingKind, node: Option<&str>, text: String) {
        let node = node.map(str::to_owned);
        self.faults.push(Finding { kind, node, text });
    }
}

struct Checker<'r> {
    run: &'r Run,
    excuses: Excuses<'r>,
}

impl Checker<'_> {
    fn check_data(&self, verdict: &mut Verdict) {
        match &self.run.checked {
            None => {
                let text = "The written data were not verified afterwards.".into();
                verdict.add(FindingKind::NotChecked, None, text);
            }
            Some(found) if found.count > 0 => {
                let pages = counted(found.count, "page");
                let text = format!(
                    "In the verification after the run, {pages} had wrong contents{}",
                    first_error_suffix(found)
                );
                verdict.add(FindingKind::DataErrors, None, text);
            }
            Some(_) => {}
        }
    }

    fn check_node(&self, node: &NodeRun, verdict: &mut Verdict) {
        let name = node.name.as_str();
        let (data, io) = (&node.summary.data_errors, &node.summary.io_errors);
        if data.count > 0 {
            let pages = counted(data.count, "page");
            let text = format!(
                "{name}: {pages} had wrong contents{}",
                first_error_suffix(data)
            );
            verdict.add(FindingKind::DataErrors, Some(name), text);
        }
        let violations = &node.witness.violations;
        if violations.count > 0 {
            let grants = counted(violations.count, "grant");
            let text = format!(
                "{name}: mutual exclusion was violated in {grants} of a lock{}",
                first_error_suffix(violations)
            );
            verdict.add(FindingKind::Exclusion, Some(name), text);
        }
        if self.excuses.is_affected(name) {
            verdict.io_errors_excused += io.count;
        } else if io.count > 0 {
            let operations = counted(io.count, "operation");
            let text = format!(
                "{name}: {operations} failed, were short or exceeded the policy's limits, although the node had no \
                 injected fault{}",
                first_error_suffix(io)
            );
            verdict.add(FindingKind::IoErrors, Some(name), text);
        }
        self.check_stall(node, verdict);
        self.check_return(node, verdict);
    }

    fn check_stall(&self, node: &NodeRun, verdict: &mut Verdict) {
        let Some(most) = self.run.config.bounds.stall_us_max else {
            return;
        };
        // A deadlock is checked separately and does not count as a stall.
        if node.stall_us <= most
            || self.excuses.is_affected(&node.name)
            || self.run.deadlock.is_some()
        {
            return;
        }
        let text = format!(
            "{}: no operation completed for {}, starting at {}, although the node had no injected fault; \
             the limit is {}.",
            node.name,
            span(node.stall_us),
            at(node.stall_at_us),
            span(most)
        );
        verdict.add(FindingKind::Stalled, Some(&node.name), text);
    }

    fn check_return(&self, node: &NodeRun, verdict: &mut Verdict) {
        if node.ended_well() || self.excuses.prevents_rejoin(&node.name) {
            return;
        }
        let why = node.lives.last().and_then(|life| life.lost.as_deref());
        let text = match why {
            None => format!("{} never started the workload.", node.name),
            Some(why) => format!(
                "{} was lost at {} and did not come back: {why}.",
                node.name,
                at(node.to_us())
            ),
        };
        verdict.add(FindingKind::NeverBack, Some(&node.name), text);
    }

    fn check_sessions(&self, verdict: &mut Verdict) {
        for event in &self.run.events {
            if event.kind != EventKind::LostSession {
                continue;
            }
            for name in &event.nodes {
                if self.excuses.explains_session_loss(name, event.at_us) {
                    verdict.sessions_excused += 1;
                    continue;
                }
                let text = format!(
                    "{name} lost its session, and its locks, at {}; no injected fault explains that.",
                    at(event.at_us)
                );
                verdict.add(FindingKind::LocksLost, Some(name), text);
            }
        }
    }

    fn check_recoveries(&self, verdict: &mut Verdict) {
        let Some(most) = self.run.config.bounds.recovery_us_max else {
            return;
        };
        let troubles = self.run.troubles();
        for one in self.run.recoveries.iter().filter(|one| one.touched) {
            let event = &self.run.events[one.event];
            // A node may work briefly after the fault is undone, and only then pause because of the fault.
            let ended_us = one.back_us.map(|us| event.at_us + us);
            let times = ended_us.zip(undone_us(&troubles, one.event));
            let paused_us = times.map_or(0, |(ended, undone)| {
                one.pause_us.min(ended.saturating_sub(undone))
            });
            let what = match one.back_after_undone_us {
                Some(us) if us > most => format!("its first operation came {}", span(us)),
                _ if paused_us > most => format!("it paused for {}", span(paused_us)),
                _ => continue,
            };
            let text = format!(
                "{}: {what} after the {} at {} was undone; the limit is {}.",
                one.node,
                event.kind,
                at(event.at_us),
                span(most)
            );
            verdict.add(FindingKind::SlowRecovery, Some(&one.node), text);
        }
    }

    fn check_deadlock(&self, verdict: &mut Verdict) {
        let config = &self.run.config;
        match &self.run.deadlock {
            Some(found) if !config.policy.may_deadlock() => {
                let text = format!(
                    "{} deadlocked at {}, in a cycle of {}; that policy must not deadlock.",
                    self.run.policy_name(),
                    at(found.at_us),
                    counted(found.edges.len() as u64, "wait")
                );
                verdict.add(FindingKind::Deadlock, None, text);
            }
            None if config.expect == Expect::Deadlock => {
                let text =
                    "A deadlock was expected, and there was none; increase --seconds.".into();
                verdict.add(FindingKind::NoDeadlock, None, text);
            }
            _ => {}
        }
    }
}

/// Ends a sentence with the first error, if there is one.
fn first_error_suffix(errors: &Errors) -> String {
    match errors.first.first() {
        Some(first) => format!("; first error: {first}"),
        None => ".".into(),
    }
}
