//! The event loop of the agent, the daemon through which a host's programs take locks.
//!
//! A restarted agent must know everything that its predecessor has told a program or a lock server. The loop therefore
//! uses its journal as a write-ahead log. Each iteration has three steps:
//!
//! 1. Pass the new inputs to the [agent's state machine](crate::agent_state). Calls come from libdlm's socket, or from
//!    a `Hold` stream, which is a gRPC stream that holds one lock.
//! 2. Append the resulting changes to the journal.
//! 3. Send the events, replies and requests.
//!
//! The agent has one session with the lock servers, which is paused while its lease is expired. If the agent loses
//! locks that protect shared storage, it raises an *alarm*, which is meant to stop this host from writing (`guard.rs`).

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File};
use std::mem::take;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use dlm_core::{Owner, RequestFlags, ResourceName, Tick};
use dlm_locks::internal::{Line, cluster_of, draw};
use dlm_locks::{Client, ConnectOptions};
use dlm_socket::{Call, Event, Kind, Reply, SOCKET};
use glockwork_common::systemd::notify;
use glockwork_net::log::warn;
use rustix::fs::{FlockOperation, Mode, flock};
use rustix::io::Errno;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::agent_state::{Action, AgentState, Caller, Input, NO_RIGHT, refusal};
use crate::callers::{self, Program, Quota};
use crate::guard::Guard;
use crate::hold::{Answer, HoldCall, HoldCaller, Service};
use crate::hold_sockets::{self, CONTAINERS_SOCKET, HOLD_SOCKET};
use crate::journal::Journal;
use crate::options::{AgentError, Options, at};
use crate::records::{Change, EventFor, ReplyTo};
use crate::session::{self, Joining, Session, SessionEvent, join, resume};
use crate::sockets::{self, Arrival, Connection, Sockets};
use crate::tree::Configfs;
use crate::waiters::HeldLock;
use crate::watchdog::PAUSE_MAX;

const TICK: Duration = Duration::from_millis(250);

/// How long the loop runs before it lets the session's tasks run, however many calls wait.
const YIELD_AFTER: Duration = Duration::from_millis(2);

/// The maximum number of calls that wait for replies. Each takes a file descriptor. Untrusted users are refused at half
/// this number.
const CALLS_MAX: usize = 8192;

/// How long a reply is kept for a caller that has not connected again. Our libdlm gives up much earlier.
const UNCLAIMED_US_MAX: u64 = 600_000_000;

const REPORTS_AT_ONCE_MAX: usize = 1024;

/// A call that waits for a reply.
struct Waiting {
    waits_for_completion: bool,
    opens: bool,
    describes: bool,
    origin: Origin,
}

/// Where a call came from, and so where its reply goes.
enum Origin {
    Socket(Connection),
    Hold(HoldCaller),
}

struct Agent {
    options: Options,
    agent_state: AgentState,
    journal: Journal,
    sockets: Sockets,
    /// Runs the watchdog and the operator's stop command.
    guard: Guard,
    /// The directories that emulate the kernel DLM's configfs, for LVM's lock daemon.
    configfs: Configfs,
    session: Option<Session>,
    joining: Option<Joining>,
    waiting: HashMap<u64, Waiting>,
    /// Replies to calls from before the agent's restart. Each is kept until its program repeats the call.
    unclaimed: HashMap<u64, (Reply, Tick)>,
    /// The event channel of each `Hold` stream, by its handle (open lockspace).
    holds: HashMap<u64, mpsc::UnboundedSender<Event>>,
    /// The id of the last call from a `Hold` stream. It starts at random, as the ids of libdlm's calls are random.
    hold_call: u64,
    has_warned: bool,
    was_paused: bool,
    had_journal_room: bool,
}

fn now() -> Tick {
    Tick(glockwork_clock::boot_us())
}

/// Serves until `stop` ends, and calls `ready` as soon as programs can call.
///
/// # Errors
/// If the agent cannot start, or cannot keep its journal or feed its watchdog. It then leaves the session to a
/// successor.
pub async fn serve(
    options: Options,
    ready: impl FnOnce(),
    stop: impl Future,
) -> Result<(), AgentError> {
    let directory = options.directory.clone();
    let _only_agent = lock_directory(&directory)?;
    glockwork_net::files::raise_limit();
    let descriptors = Quota::of_descriptors();
    let mut agent = Agent::start(options, descriptors.clone())?;
    let (sender, mut hold_calls) = mpsc::channel(64);
    let service = Service::new(sender, agent.options.servers.clone(), descriptors);
    let hold_sockets = hold_sockets::start(&directory, service)?;
    ready();
    let mut stop = pin!(stop);
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut yielded = Instant::now();
    loop {
        agent.finish_iteration()?;
        if yielded.elapsed() > YIELD_AFTER {
            tokio::task::yield_now().await;
            yielded = Instant::now();
        }
        let due = agent
            .agent_state
            .wake_at()
            .map(|at| Duration::from_micros(at.since(now())));
        let is_paused = agent.is_paused();
        tokio::select! {
            _ = &mut stop => break,
            arrivals = agent.sockets.next() => agent.handle_arrivals(arrivals.map_err(at(&directory))?),
            Some(call) = hold_calls.recv(), if !is_paused => agent.handle_hold_call(call),
            event = session::next_event(&mut agent.session, &mut agent.joining) => {
                agent.handle_session_event(event?);
            }
            _ = ticks.tick() => agent.tick()?,
            () = async { sleep(due.unwrap_or_default()).await }, if due.is_some() => {
                agent.agent_state.step(now(), Input::Clock);
            }
        }
    }
    drop(hold_sockets);
    agent.stop().await
}

/// Makes the directory, and locks it against a second agent.
fn lock_directory(directory: &Path) -> Result<File, AgentError> {
    // Other users must reach the sockets, whatever the agent's umask is.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    fs::create_dir_all(directory).map_err(at(directory))?;
    let state = directory.join("state");
    // Keep the directory private: the journal holds the session's nonce, which is its password.
    let made = DirBuilder::new().recursive(true).mode(0o700).create(&state);
    let lock = made.and_then(|()| File::open(&state)).map_err(at(&state))?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => Err(AgentError::Running {
            directory: directory.to_owned(),
        }),
        locked => locked.map(|()| lock).map_err(at(&state)),
    }
}

impl Agent {
    fn start(options: Options, descriptors: Quota) -> Result<Self, AgentError> {
        let directory = &options.directory;
        let boot = Path::new("/proc/sys/kernel/random/boot_id");
        let boot = fs::read_to_string(boot).map_err(at(boot))?;
        let (journal, mut saved) = Journal::read(directory.join("state/journal"), &boot)?;
        let (replies, events) = (take(&mut saved.replies), take(&mut saved.events));
        let agent_state = AgentState::restore(now(), options.policy.clone(), saved);
        let guard = Guard::new(
            &options,
            agent_state.guards_storage() || agent_state.is_alarmed(),
        )?;
        let replies = agent_state.accepted().chain(replies);
        let (socket, root) = (directory.join(SOCKET), directory.join("configfs"));
        let mut agent = Self {
            unclaimed: replies.map(|it| (it.call, (it.reply, now()))).collect(),
            configfs: Configfs::new(&root, &options.cluster_name, options.servers.clone())
                .map_err(at(&root))?,
            sockets: Sockets::new(directory, descriptors).map_err(at(&socket))?,
            agent_state,
            journal,
            guard,
            options,
            session: None,
            joining: None,
            waiting: HashMap::new(),
            holds: HashMap::new(),
            hold_call: draw().map_err(at(&socket))?.seed,
            has_warned: false,
            was_paused: false,
            had_journal_room: true,
        };
        let with_pipes = agent
            .agent_state
            .handles()
            .values()
            .filter(|it| !it.is_hold);
        for (owner, account) in Vec::from_iter(with_pipes.map(|it| (it.owner, it.account))) {
            match agent.sockets.reopen_pipe(owner, account) {
                Err(Errno::NXIO | Errno::NOENT) => {
                    agent.agent_state.step(now(), Input::Closed(Owner(owner)))
                }
                // Any other error does not show that the program has ended.
                reopened => reopened.map_err(at(&agent.options.directory))?,
            }
        }
        for EventFor { handle, mut event } in events {
            event.repeated = true;
            agent.sockets.send_event(handle, event);
        }
        agent.rewrite_journal(&Change::default())?;
        let (options, is_first) = (
            agent.connect_options(),
            agent.agent_state.spaces().is_empty(),
        );
        agent.joining = Some(match agent.agent_state.saved_session() {
            Some(saved) => {
                let cluster = agent.agent_state.cluster();
                session::begin(options.clone(), resume(options, saved, cluster))
            }
            None => session::begin(options.clone(), join(options, None, is_first)),
        });
        Ok(agent)
    }

    fn connect_options(&self) -> ConnectOptions {
        ConnectOptions {
            servers: self.options.servers.clone(),
            name: self.options.name.clone(),
        }
    }

    /// Returns the connection to the lock servers, if there is a session.
    fn line(&self) -> Option<&Line> {
        self.session.as_ref().map(|session| &session.line)
    }

    fn is_paused(&self) -> bool {
        self.session.as_ref().is_some_and(|it| !it.has_lease())
    }

    /// Handles the start or loss of the session, or passes its reports (such as grants) to the agent state.
    fn handle_session_event(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Joined(joined) => {
                let line = &joined.line;
                let (session, name) = (line.client.id().0, &self.options.name);
                let verb = if self.agent_state.session().is_some() {
                    "continues"
                } else {
                    "has"
                };
                warn(&format!("the agent of {name} {verb} session {session}"));
                for handle in self.agent_state.handles().values() {
                    line.name(handle.owner(), Some(&handle.program));
                }
                let cluster = cluster_of(&line.client);
                self.agent_state.step(now(), Input::Cluster(cluster));
                (self.session, self.joining) = (Some(*joined), None);
            }
            SessionEvent::Report(report) => {
                let now = now();
                self.agent_state.step(now, Input::Session(report));
                let Some(Session { line, .. }) = &mut self.session else {
                    return;
                };
                let queued = std::iter::from_fn(|| line.reports.try_recv().ok());
                for report in queued.take(REPORTS_AT_ONCE_MAX) {
                    self.agent_state.step(now, Input::Session(report));
                }
            }
            SessionEvent::Lost(why) => {
                warn(&format!("the session is lost: {why}"));
                (self.session, self.was_paused) = (None, false);
                notify("STATUS=");
                let joining = join(
                    self.connect_options(),
                    self.agent_state.harmless_session(),
                    false,
                );
                self.joining = Some(session::begin(self.connect_options(), joining));
                self.agent_state.step(now(), Input::SessionLost);
            }
        }
    }

    fn handle_arrivals(&mut self, arrivals: Vec<Arrival>) {
        for arrival in arrivals {
            match arrival {
                Arrival::Closed(owner) => self.agent_state.step(now(), Input::Closed(Owner(owner))),
                Arrival::Call(call, connection) => {
                    let credentials = connection.credentials;
                    let mut caller = Caller {
                        process: credentials.pid().unsigned_abs(),
                        user: credentials.uid(),
                        group: credentials.gid(),
                        is_privileged: callers::is_privileged(credentials.uid()),
                        ..Caller::default()
                    };
                    // Calls in an open lockspace need no permission check, and are too frequent to read /proc for each.
                    if matches!(call.kind(), Kind::Create | Kind::Open | Kind::Release) {
                        let program = Program::of(caller.process);
                        caller.is_contained = caller.is_privileged && program.looks_contained;
                        caller.program = program.name;
                    }
                    self.handle_call(call, caller, Origin::Socket(connection));
                }
            }
        }
    }

    fn handle_hold_call(&mut self, mut hold: HoldCall) {
        let (mut call, peer) = (hold.call, hold.peer);
        self.hold_call = self.hold_call.wrapping_add(1);
        call.id = self.hold_call;
        if self.agent_state.handle_of(&call).is_none() {
            // Without the handle's secret, the caller learns nothing about its lock.
            hold.caller.handle = 0;
        } else if call.kind() == Kind::Close {
            self.agent_state
                .step(now(), Input::Closed(Owner(call.handle)));
        }
        let credentials = peer.credentials;
        let process = credentials.pid().unwrap_or(0).unsigned_abs();
        let program = peer.program.get_or_init(|| Program::of(process));
        let is_privileged = callers::is_privileged(credentials.uid());
        let caller = Caller {
            process,
            user: credentials.uid(),
            group: credentials.gid(),
            is_privileged,
            is_contained: peer.is_contained || (is_privileged && program.looks_contained),
            is_hold: true,
            is_candidate: hold.is_candidate,
            program: program.name.clone(),
            task: hold.task,
            ..Caller::default()
        };
        self.handle_call(Box::new(call), caller, Origin::Hold(hold.caller));
    }

    /// Passes a program's call to the agent state. Replies at once instead if the agent is overloaded, or if the
    /// program repeats a call whose reply is already in `unclaimed`.
    fn handle_call(&mut self, mut call: Box<Call>, mut caller: Caller, origin: Origin) {
        let is_excess =
            matches!(&origin, Origin::Socket(connection) if connection.permit.is_none());
        let waiting = Waiting {
            waits_for_completion: call.waits,
            opens: matches!(call.kind(), Kind::Create | Kind::Open),
            describes: call.kind() == Kind::Describe,
            origin,
        };
        match self.unclaimed.remove(&call.id) {
            // The earlier agent died before the program got its pipe, so open the lockspace again.
            Some((reply, _)) if waiting.opens && reply.errno == 0 => call.set_kind(Kind::Open),
            Some((reply, _)) => return self.answer(call.id, waiting, reply, ""),
            None => {}
        }
        let is_overloaded =
            is_excess || self.waiting.len() >= CALLS_MAX >> u8::from(!caller.is_trusted());
        let adds_work = waiting.opens || call.kind() == Kind::Lock;
        let is_refused = if caller.is_trusted() || caller.is_hold {
            adds_work && is_overloaded
        } else {
            is_overloaded
        };
        if is_refused
            || (adds_work && self.sockets.has_full_backlog(call.handle))
            || self.waiting.contains_key(&call.id)
        {
            let why = "too many calls wait in the agent; see docs/limits.md";
            return self.answer(call.id, waiting, refusal(Errno::NOMEM), why);
        }
        let is_conversion = call.flags & RequestFlags::CONVERT.bits() != 0;
        let adds_state = match call.kind() {
            Kind::Lock => !is_conversion,
            // A `Hold` stream with a handle only reclaims its lock.
            _ => waiting.opens && !(caller.is_hold && call.handle != 0),
        };
        if adds_state && !self.has_journal_room() {
            return self.answer(call.id, waiting, refusal(Errno::NOSPC), JOURNAL_FULL);
        }
        if waiting.opens {
            let Ok(drawn) = draw() else {
                let why = "the agent cannot get random numbers from the kernel";
                return self.answer(call.id, waiting, refusal(Errno::IO), why);
            };
            caller.secret = drawn.nonce as u64;
        }
        self.waiting.insert(call.id, waiting);
        self.agent_state.step(now(), Input::Call(call, caller));
    }

    /// Returns whether the journal has the space for new locks, and logs when that changes.
    fn has_journal_room(&mut self) -> bool {
        let has_room = self.journal.has_room();
        if std::mem::replace(&mut self.had_journal_room, has_room) != has_room {
            warn(match has_room {
                true => "the journal has space again, and the agent accepts new locks",
                false => JOURNAL_FULL,
            });
        }
        has_room
    }

    /// Sends a reply. If the reply only accepts a call that also waits for its completion, the call keeps waiting.
    fn answer(&mut self, call: u64, waiting: Waiting, mut reply: Reply, why: &str) {
        if waiting.describes && self.is_paused() {
            // Report no session during a pause, because the session may be dead.
            reply.handle = 0;
        }
        let has_opened = waiting.opens && reply.errno == 0;
        let keeps_waiting =
            waiting.waits_for_completion && reply.errno == 0 && reply.completion.is_none();
        match waiting.origin {
            Origin::Socket(ref connection) => {
                let handle = self.agent_state.handles().get(&Owner(reply.handle));
                let account = handle.and_then(|handle| handle.account);
                let pipe = has_opened
                    .then(|| self.sockets.new_pipe(reply.handle, account))
                    .transpose();
                if let Err(errno) = pipe {
                    self.agent_state
                        .step(now(), Input::Closed(Owner(reply.handle)));
                    reply = refusal(errno);
                }
                sockets::send(&connection.socket, &reply, pipe.ok().flatten().as_ref());
            }
            Origin::Hold(_) if keeps_waiting => {}
            Origin::Hold(caller) => {
                if let Some(events) = caller.events.filter(|_| has_opened) {
                    self.holds.insert(reply.handle, events);
                }
                let session = self.line().map(|line| line.client.clone());
                let why = match session.as_ref().and_then(Client::denial) {
                    Some(denial) if why.ends_with(NO_RIGHT) => format!("{why}: {denial}"),
                    _ => why.to_owned(),
                };
                let lock = self.lock_of(caller.handle);
                let _ = caller.reply.send(Answer {
                    reply,
                    why,
                    session,
                    lock,
                });
                return;
            }
        }
        if keeps_waiting {
            self.waiting.insert(call, waiting);
        }
    }

    /// Describes the lock of a `Hold` stream's handle.
    fn lock_of(&self, owner: u64) -> Option<HeldLock> {
        let (space, lock) = self.agent_state.lock_of(Owner(owner))?;
        Some(HeldLock {
            session: self.line()?.client.clone(),
            lockspace: space.name.clone(),
            name: ResourceName::new(&lock.name).ok()?,
            owner,
            mode: lock.held(),
            value_bytes: space.value_bytes,
        })
    }

    /// Journals the agent state's changes, and then sends its events, replies and requests. In this order, a restarted
    /// agent knows everything that a program or a server has been told.
    fn finish_iteration(&mut self) -> Result<(), AgentError> {
        let (mut change, actions) = self.agent_state.finish();
        for item in &mut change.replies {
            item.is_unclaimed = !self.waiting.contains_key(&item.call);
        }
        let first = change.events.first().map(|item| item.event.sequence);
        change.unsent_from = self.sockets.first_unsent().or(first).unwrap_or(u64::MAX);
        let no_change = Change {
            serial: change.serial,
            unsent_from: change.unsent_from,
            ..Change::default()
        };
        if change != no_change && self.journal.append(&change).is_err() {
            // The reserved space is used up. The current state alone is smaller.
            self.rewrite_journal(&change)?;
        }
        self.update_guard(change.machine.is_some())?;
        for EventFor { handle, event } in change.events {
            match self.holds.get(&handle) {
                Some(hold) => _ = hold.send(event),
                None => self.sockets.send_event(handle, event),
            }
        }
        for ReplyTo {
            call, reply, why, ..
        } in change.replies
        {
            match self.waiting.remove(&call) {
                Some(waiting) => self.answer(call, waiting, reply, &why),
                None => _ = self.unclaimed.insert(call, (reply, now())),
            }
        }
        actions.into_iter().for_each(|action| self.act(action));
        if self.journal.is_long() {
            self.rewrite_journal(&Change::default())?;
        }
        Ok(())
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Submit(ticket, request) => {
                if let Some(line) = self.line() {
                    line.submit(ticket.0, request);
                }
            }
            Action::Handle(owner) => {
                let program = self
                    .agent_state
                    .handles()
                    .get(&owner)
                    .map(|it| &*it.program);
                if let Some(line) = self.line() {
                    line.name(owner, program);
                }
                if program.is_none() {
                    self.holds.remove(&owner.0);
                    self.sockets.remove_pipe(owner.0);
                }
            }
            Action::Log(line) => warn(&line),
            Action::LogDenial => {
                if let Some(denial) = self.line().and_then(|line| line.client.denial()) {
                    warn(&denial.to_string());
                }
            }
        }
    }

    /// Raises or ends the alarm, and starts the watchdog before any program learns that it has its first lock.
    fn update_guard(&mut self, spaces_changed: bool) -> Result<(), AgentError> {
        if spaces_changed {
            let spaces = self.agent_state.spaces().iter();
            let alarming = spaces.clone().filter(|it| it.is_alarming);
            let lost = Vec::from_iter(alarming.map(|it| &*it.name));
            if lost.is_empty() {
                self.guard.end_alarm();
            } else {
                self.guard.raise_alarm(lost.join(" "));
            }
            let session = self.agent_state.session().unwrap_or(0);
            let joined = spaces.filter(|it| it.creations > 0).map(|it| &*it.name);
            self.configfs
                .update(session, joined)
                .map_err(at(&self.options.directory))?;
        }
        if self.agent_state.guards_storage() {
            if !self.guard.stops_anything() && !std::mem::replace(&mut self.has_warned, true) {
                warn(UNGUARDED);
            }
            if self.guard.is_unarmed() {
                self.feed()?;
            }
        }
        Ok(())
    }

    fn feed(&mut self) -> Result<(), AgentError> {
        let session = self.session.as_ref();
        self.guard.feed(&|| session.is_some_and(Session::has_lease))
    }

    fn announce_pause(&mut self) {
        let is_paused = self.is_paused();
        if std::mem::replace(&mut self.was_paused, is_paused) == is_paused {
            return;
        }
        if is_paused {
            let message = format!(
                "paused: no lock server has renewed the lease; the session ends unless one does within {PAUSE_MAX:?}"
            );
            notify(&format!("STATUS={message}"));
            warn(&message);
        } else {
            notify("STATUS=");
            warn("resumed: the lease is renewed, and libdlm's programs have kept their locks");
        }
    }

    fn update_watchdog(&mut self) -> Result<(), AgentError> {
        match (
            self.agent_state.guards_storage(),
            self.agent_state.is_alarmed(),
        ) {
            (false, false) => self.guard.disarm(),
            (true, false) => self.feed(),
            _ => Ok(()),
        }
    }

    fn tick(&mut self) -> Result<(), AgentError> {
        let now = now();
        self.agent_state.step(now, Input::Clock);
        self.sockets.maintain();
        self.announce_pause();
        self.update_watchdog()
    }

    /// Replaces the journal with the current state. `pending` has the replies and events that are about to be sent.
    fn rewrite_journal(&mut self, pending: &Change) -> Result<(), AgentError> {
        let now = now();
        self.unclaimed
            .retain(|_, (_, since)| now.since(*since) < UNCLAIMED_US_MAX);
        let (locks, mut last) = self.agent_state.snapshot();
        last.events = self.sockets.unsent();
        last.events.extend_from_slice(&pending.events);
        last.replies.extend_from_slice(&pending.replies);
        last.replies
            .extend(self.unclaimed.iter().map(|(&call, (reply, _))| ReplyTo {
                call,
                reply: reply.clone(),
                is_unclaimed: true,
                why: String::new(),
            }));
        self.journal.rewrite(locks.chain([last]))
    }

    /// Ends the session if no program has a lock. Otherwise leaves it to the next agent.
    async fn stop(mut self) -> Result<(), AgentError> {
        let unused = self.session.take_if(|_| self.agent_state.is_unused());
        if unused.is_some() {
            self.agent_state.step(now(), Input::SessionLost);
        }
        self.finish_iteration()?;
        self.rewrite_journal(&Change::default())?;
        self.update_watchdog()?;
        if let Some(session) = unused {
            session.leave(&self.connect_options()).await;
        }
        if self.agent_state.session().is_some() {
            warn(
                "the session stays for the next agent: unless an agent starts before the lease expires, this host \
                 loses its locks and is fenced",
            );
        } else {
            for name in [SOCKET, HOLD_SOCKET, CONTAINERS_SOCKET] {
                let _ = fs::remove_file(self.options.directory.join(name));
            }
        }
        Ok(())
    }
}

const JOURNAL_FULL: &str = "the filesystem of the agent's directory is full, so the agent refuses new locks and keeps \
    the existing ones; free some space there";

const UNGUARDED: &str = "NOT SAFE FOR SHARED STORAGE: if this host loses its session, nothing on it stops its \
    writes, and its locks stay held until the cluster's fence command or dlm fence confirm reports it fenced; \
    start the agent with --watchdog or --stop-command, unless that fence command powers this host off";
