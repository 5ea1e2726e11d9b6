//! The data of [`AgentState`], and the small operations on it that all parts of the state machine use.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use dlm_core::cluster::ClusterOptions;
use dlm_core::{LockId, Owner, Tick};
use dlm_socket::{Call, Event, Reply};
use glock_core::session::Request;
use rustix::io::Errno;

use super::table::Table;
use crate::options::Policy;
use crate::records::{EventFor, Handle, Machine, ReplyTo, Space, SpaceKey};

/// An owner's number is its process id, plus a multiple of this if that number is taken. Linux's process ids are below
/// 2^22.
pub(super) const OWNER_STEP: u64 = 10_000_000;

/// The minimum time between two log lines about calls that have hit a limit.
const LOG_PAUSE_US: u64 = 1_000_000;

/// Ends the text of a refusal if the servers denied access. The event loop then appends the server's explanation.
pub(crate) const NO_RIGHT: &str = "the lock servers deny this host access to it";

/// The process behind a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) process: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    /// Whether the user is root, or the agent's own user.
    pub(crate) is_privileged: bool,
    /// Whether the process runs in a container. A container's root is not trusted.
    pub(crate) is_contained: bool,
    /// Whether the call comes from a `Hold` stream.
    pub(crate) is_hold: bool,
    /// Whether the stream campaigns in an election, whose lockspace needs longer value blocks.
    pub(crate) is_candidate: bool,
    /// For a call that opens a handle: the program's name, and a random secret.
    pub(crate) program: String,
    pub(crate) secret: u64,
    /// The thread or task of the process that takes the lock of a `Hold` stream, or 0 if that is unknown.
    pub(crate) task: u64,
}

impl Caller {
    pub(crate) const fn is_trusted(&self) -> bool {
        self.is_privileged && !self.is_contained
    }
}

/// An effect for the loop, other than a reply or an event. The loop performs it after it has journaled the step's
/// [`Change`].
#[derive(Debug, PartialEq)]
pub(crate) enum Action {
    Submit(Ticket, Request),
    /// A handle was created, changed or removed.
    Handle(Owner),
    Log(String),
    /// Logs the server's explanation of which permission the certificate lacks.
    LogDenial,
}

/// Matches a response from the session with its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(pub(crate) u64);

/// The pending request that a ticket stands for.
#[derive(Debug)]
pub(super) enum Awaited {
    Open(SpaceKey),
    Leave(SpaceKey),
    OwnerEnd(Owner),
    /// A request or a conversion.
    Ask(LockId),
    Unlock(LockId),
    /// The removal of a request that an earlier agent may have sent.
    Undo(LockId),
    /// The new request for an NL lock that was lost with a session.
    Revival(LockId),
    Adoption(Box<Call>),
    Nothing,
}

/// The state of a call that was not refused.
pub(super) enum Progress {
    Replied(Reply),
    /// The reply follows when the session has responded.
    Submitted,
    Parked,
}

pub(super) type Outcome = Result<Progress, Errno>;

pub(crate) fn refusal(errno: Errno) -> Reply {
    Reply {
        errno: errno.raw_os_error(),
        ..Reply::default()
    }
}

#[derive(Debug, Default)]
pub(crate) struct AgentState {
    pub(super) policy: Policy,
    pub(super) now: Tick,
    pub(super) machine: Machine,
    /// The last journaled value of `machine`, which holds this host's session and lockspaces.
    pub(super) journaled: Machine,
    pub(super) is_joined: bool,
    pub(super) handles: BTreeMap<Owner, Handle>,
    pub(super) changed_handles: BTreeSet<Owner>,
    pub(super) table: Table,
    pub(super) serial: u64,
    /// The last serial number that an earlier agent gave out.
    pub(super) inherited: u64,
    pub(super) tickets: u64,
    pub(super) awaited: BTreeMap<Ticket, Awaited>,
    /// Lockspaces that are being opened, with the options asked for.
    pub(super) opening: BTreeMap<SpaceKey, ClusterOptions>,
    /// Lockspaces that could not be opened. An entry stays until the parked calls have been retried.
    pub(super) refused: BTreeMap<String, (Errno, String)>,
    /// The explanation of the current call's refusal, until `reply` takes it.
    pub(super) why: String,
    /// No refusal at a limit is logged before this time.
    pub(super) quiet_until: Tick,
    /// When each lockspace of `Hold` streams was last in use.
    pub(super) used: BTreeMap<SpaceKey, Tick>,
    /// Locks that await an [`Awaited::Undo`] or an [`Awaited::Revival`].
    pub(super) undoing: BTreeSet<LockId>,
    pub(super) parked: VecDeque<(Tick, Call, Caller)>,
    /// The deadlines of waits, with their locks.
    pub(super) timeouts: BTreeSet<(Tick, LockId)>,
    /// `Hold` streams of an earlier agent, each with the time until which its client may rely on its lock.
    pub(super) detached: BTreeMap<Owner, Tick>,
    pub(super) replies: Vec<ReplyTo>,
    pub(super) events: Vec<EventFor>,
    pub(super) actions: Vec<Action>,
}

impl AgentState {
    pub(super) fn reply(&mut self, call: u64, reply: Reply) {
        self.replies.push(ReplyTo {
            call,
            reply,
            is_unclaimed: false,
            why: take(&mut self.why),
        });
    }

    /// Records the explanation for a refusal, and returns `errno`.
    pub(super) fn explain(&mut self, errno: Errno, why: String) -> Errno {
        self.why = why;
        errno
    }

    /// Works like [`Self::explain`] for a limit, and also logs it, because libdlm's programs see only the errno.
    pub(super) fn at_limit(&mut self, errno: Errno, what: &str) -> Errno {
        let why = format!("{what}, and the agent refuses more; see docs/limits.md");
        if self.now >= self.quiet_until {
            self.quiet_until = self.now.plus(LOG_PAUSE_US);
            self.log(why.clone());
        }
        self.explain(errno, why)
    }

    pub(super) fn refuse(&mut self, call: u64, errno: Errno) {
        self.reply(call, refusal(errno));
    }

    pub(super) fn queue_event(&mut self, handle: Owner, event: Event) {
        if self.is_open(handle) {
            let sequence = self.next_serial();
            let event = Event { sequence, ..event };
            self.events.push(EventFor {
                handle: handle.0,
                event,
            });
        }
    }

    pub(super) fn submit(&mut self, awaited: Awaited, request: Request) {
        self.tickets += 1;
        self.awaited.insert(Ticket(self.tickets), awaited);
        self.actions
            .push(Action::Submit(Ticket(self.tickets), request));
    }

    pub(super) fn log(&mut self, line: String) {
        self.actions.push(Action::Log(line));
    }

    pub(super) const fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn space(&self, key: SpaceKey) -> Option<&Space> {
        self.machine.spaces.iter().find(|space| space.key() == key)
    }

    pub(super) fn space_mut(&mut self, key: SpaceKey) -> Option<&mut Space> {
        self.machine
            .spaces
            .iter_mut()
            .find(|space| space.key() == key)
    }

    pub(super) fn is_open(&self, owner: Owner) -> bool {
        self.handles.get(&owner).is_some_and(|it| !it.is_closing)
    }

    pub(super) fn is_closing(&self, owner: Owner) -> bool {
        self.handles.get(&owner).is_some_and(|it| it.is_closing)
    }

    pub(super) fn is_hold(&self, owner: Owner) -> bool {
        self.handles.get(&owner).is_some_and(|it| it.is_hold)
    }

    pub(super) fn owners(&self, matches: impl Fn(&Handle) -> bool) -> Vec<Owner> {
        let handles = self.handles.values().filter(|handle| matches(handle));
        handles.map(Handle::owner).collect()
    }

    /// Returns the call's handle, if the call has the handle's secret.
    pub(crate) fn handle_of(&self, call: &Call) -> Option<&Handle> {
        let handle = self.handles.get(&Owner(call.handle));
        handle.filter(|handle| handle.secret == call.secret)
    }
}
