//! The bugs that tests inject into the cluster simulator, to prove that its checkers can find them. The real server and
//! session contain no code for these bugs, so the simulator imitates each bug by altering their inputs or outputs.
//!
//! Several bugs concern failover. Resources are hashed into *slots*, each of which has one master. If a master is lost,
//! the clients report (*claim*) their locks to the next master, and the slot's *epoch* increases.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::call::{Call, CallAnswer};
use dlm_core::cluster::CommandRefusal;
use dlm_core::link::{Event, FromServer, Hello, OperationKind, StreamRefusal, ToServer};
use dlm_core::recovery::{Claim, ClaimedState};
use dlm_core::{
    Epoch, Incarnation, LockId, LockspaceId, LogIndex, RequestFlags, ResourceName, ServerId,
    SessionId, SlotId, Status, Tick, Token,
};
use dlm_server::machine::{Input as MachineInput, PeerMessage, ServerMachine, StreamId};
use dlm_server::replica::Role;
use glock_core::State;
use glockwork_proto::internal::backup::{BackupMessage, CopyChange};

use super::super::ProcessId;
use super::super::process::Birth;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// Clients do not subtract the safety margin and the message delay from their leases.
    LongLease,
    /// Servers acknowledge lease renewals at once, before the leader has confirmed with a majority that it still leads.
    /// A server that is cut off thus keeps leases alive. The renewals are also processed as usual.
    NoRound,
    /// A restarted server keeps its old incarnation (process identity), so the cluster misses the loss of its locks.
    SameProcess,
    /// Clients have no lower bound (floor) on epochs: they accept a slot's messages from an older epoch after they have
    /// claimed in a newer one.
    NoFloor,
    /// One client does not claim what it holds.
    ClaimsNothing,
    /// A request (one frame) left over from an old stream is applied on the next.
    OldFrame,
    /// A master may demote a lock whose conversion has `CONVDEADLK` and waits. Clients claim the old mode regardless.
    OldMode,
    /// Claims omit their place in the queue.
    NoPlace,
    /// A recreated resource starts at the first fencing token again.
    TokensAgain,
    /// A server does all work on many locks in one step, and so renews no lease for a long time.
    LongStep,
    /// A server lists all its locks in one step, with the same effect.
    LongLook,
    /// A *paused* client, which has outlived its lease and waits for a new one, writes under its cached locks (glocks).
    WritesInPause,
    /// A paused client reads from its caches.
    ReadsInPause,
    /// Clients treat the notice of their death as a renewal.
    ResumesDead,
    /// A master sends a grant before its backup has acknowledged the copy of the lock.
    GrantBeforeCopy,
    /// A copy counts as complete, although it lacks the locks that were granted before it began.
    IncompleteCopy,
    /// A backup hands out a copy from an earlier epoch.
    EarlierCopy,
}

/// The time that `LongLease` adds to a lease: the margin plus a slow message's delay.
const TOO_LONG_US: u64 = 600_000;

/// The client that claims no held lock under `ClaimsNothing`.
const FORGETFUL_CLIENT: ProcessId = ProcessId(3);

/// Injects a bug into a server.
#[derive(Clone, Debug)]
pub(super) struct ServerBug {
    bug: Option<InjectedBug>,
    repeats: Repeats,
    tokens: Tokens,
    /// For `EarlierCopy`: the first copy that this server got of each session in each slot.
    first_copies: BTreeMap<(SlotId, SessionId), (Epoch, Vec<Claim>)>,
}

impl ServerBug {
    pub(super) fn new(bug: Option<InjectedBug>) -> Self {
        Self {
            bug,
            repeats: Repeats::default(),
            tokens: Tokens::default(),
            first_copies: BTreeMap::new(),
        }
    }

    pub(super) fn is(&self, bug: InjectedBug) -> bool {
        self.bug == Some(bug)
    }

    /// Returns the nonce that identifies the server's process.
    pub(super) fn nonce(&self, birth: Birth) -> u128 {
        if self.is(InjectedBug::SameProcess) {
            u128::from(birth.id.0) + 1
        } else {
            birth.seed.into()
        }
    }

    /// Returns whether this server is the leader and has the `NoRound` bug.
    fn leads(&self, machine: &ServerMachine) -> bool {
        self.is(InjectedBug::NoRound) && machine.replica().role().0 == Role::Leader
    }

    /// Forges a renewal of the leader's own lease, to be delivered with a tick.
    pub(super) fn forge_own_renewal(
        &self,
        now: Tick,
        machine: &ServerMachine,
        id: ServerId,
    ) -> Vec<MachineInput> {
        let incarnation = machine.incarnation().filter(|_| self.leads(machine));
        let renewed = incarnation.map(|incarnation| MachineInput::Peer {
            from: id,
            message: Box::new(PeerMessage::Renewed {
                incarnation,
                sent: now,
                applied: machine.state().applied(),
            }),
        });
        renewed.into_iter().collect()
    }

    /// Forges the reply to a peer's renewal, without a majority round.
    pub(super) fn forge_peer_renewal(
        &self,
        machine: &ServerMachine,
        message: &PeerMessage,
    ) -> Option<PeerMessage> {
        match *message {
            PeerMessage::Renew { incarnation, sent } if self.leads(machine) => {
                Some(PeerMessage::Renewed {
                    incarnation,
                    sent,
                    applied: machine.state().applied(),
                })
            }
            _ => None,
        }
    }

    /// Forges the reply to a keepalive, without a majority round.
    pub(super) fn forge_keepalive(
        &self,
        machine: &ServerMachine,
        asked: &Call,
    ) -> Option<CallAnswer> {
        let is_renewal = matches!(asked, Call::KeepAlive { .. });
        let acknowledges = is_renewal && self.is(InjectedBug::NoRound);
        acknowledges.then(|| CallAnswer::Alive {
            map_index: machine.state().applied(),
            replays: Vec::new(),
        })
    }

    /// Tampers with records for the backup, and may forge their acknowledgement.
    pub(super) fn outgoing_backup(&self, message: &mut BackupMessage) -> Option<BackupMessage> {
        let BackupMessage::Records {
            feed,
            first,
            records,
        } = message
        else {
            return None;
        };
        for record in records.iter_mut() {
            if let (Some(InjectedBug::IncompleteCopy), CopyChange::Begin(claims)) =
                (self.bug, &mut record.change)
            {
                claims.clear();
            }
        }
        let is_forged = self.is(InjectedBug::GrantBeforeCopy) && !records.is_empty();
        is_forged.then(|| BackupMessage::Stored {
            feed: *feed,
            count: *first + records.len() as u64,
            valid_from: LogIndex(0),
        })
    }

    /// Forges the reply to a request for copies, which the machine then does not get.
    pub(super) fn incoming_backup(&mut self, message: &BackupMessage) -> Option<BackupMessage> {
        if !self.is(InjectedBug::EarlierCopy) {
            return None;
        }
        if let BackupMessage::Records { records, .. } = message {
            for record in records {
                if let CopyChange::Begin(claims) = &record.change {
                    let first = self.first_copies.entry((record.key.0, record.session));
                    first.or_insert_with(|| (record.key.1, claims.clone()));
                }
            }
        }
        let &BackupMessage::Wanted { key, ref sessions } = message else {
            return None;
        };
        let earlier = sessions.iter().filter_map(|&session| {
            let (epoch, claims) = self.first_copies.get(&(key.0, session))?;
            (*epoch < key.1).then(|| (session, claims.clone()))
        });
        let copies: Vec<_> = earlier.collect();
        (!copies.is_empty()).then_some(BackupMessage::Copies { key, copies })
    }

    /// Records a new stream.
    pub(super) fn opened(&mut self, hello: &Hello, stream: StreamId) {
        if self.is(InjectedBug::OldFrame) {
            self.repeats.opened(hello.session, stream);
        }
    }

    /// Tampers with an incoming message.
    pub(super) fn incoming(
        &mut self,
        session: SessionId,
        stream: StreamId,
        message: ToServer,
    ) -> Vec<(StreamId, ToServer)> {
        if self.is(InjectedBug::OldFrame) {
            self.repeats.incoming(session, stream, message)
        } else {
            vec![(stream, message)]
        }
    }

    /// Tampers with an outgoing message.
    pub(super) fn outgoing(
        &mut self,
        session: SessionId,
        message: FromServer,
        machine: &ServerMachine,
    ) -> FromServer {
        match self.bug {
            Some(InjectedBug::OldFrame) => self.repeats.outgoing(session, message),
            Some(InjectedBug::TokensAgain) => self.tokens.outgoing(session, message, machine),
            _ => message,
        }
    }
}

/// Injects a bug into a client.
#[derive(Clone, Debug)]
pub(super) struct ClientBug {
    bug: Option<InjectedBug>,
    id: ProcessId,
}

impl ClientBug {
    pub(super) const fn new(bug: Option<InjectedBug>, id: ProcessId) -> Self {
        Self { bug, id }
    }

    /// Tampers with the answer to a call.
    pub(super) fn answer(&self, mut answer: CallAnswer) -> CallAnswer {
        if let (Some(InjectedBug::LongLease), CallAnswer::Joined { lease_us, .. }) =
            (self.bug, &mut answer)
        {
            *lease_us += TOO_LONG_US;
        }
        let is_death = matches!(
            answer,
            CallAnswer::Refused(CommandRefusal::NoSuchSession | CommandRefusal::SessionDead)
        );
        if is_death && self.bug == Some(InjectedBug::ResumesDead) {
            let (map_index, replays) = (LogIndex(0), Vec::new());
            return CallAnswer::Alive { map_index, replays };
        }
        answer
    }

    /// Returns the state in which a paused client uses its cached glocks.
    pub(super) const fn uses_in_pause(&self) -> Option<State> {
        match self.bug {
            Some(InjectedBug::WritesInPause) => Some(State::Ex),
            Some(InjectedBug::ReadsInPause) => Some(State::Sh),
            _ => None,
        }
    }

    /// Tampers with an incoming message.
    pub(super) fn incoming(&self, mut message: FromServer) -> FromServer {
        if let (
            Some(InjectedBug::NoFloor),
            FromServer::Event {
                slot: Some((_, epoch)),
                ..
            },
        ) = (self.bug, &mut message)
        {
            // With the highest epoch, no message looks stale to the session.
            *epoch = Epoch(u32::MAX);
        }
        if let (Some(InjectedBug::ResumesDead), FromServer::Refused { why }) =
            (self.bug, &mut message)
        {
            // The refusal might say that the session is dead. After `Full`, the session only reconnects.
            *why = StreamRefusal::Full;
        }
        message
    }

    /// Tampers with an outgoing message.
    pub(super) fn outgoing(&self, mut message: ToServer) -> ToServer {
        if let ToServer::Claims { claims, .. } = &mut message {
            match self.bug {
                Some(InjectedBug::ClaimsNothing) if self.id == FORGETFUL_CLIENT => {
                    claims.retain(|claim| claim.held().is_none());
                }
                Some(InjectedBug::OldMode) => claims.iter_mut().for_each(in_old_mode),
                Some(InjectedBug::NoPlace) => claims.iter_mut().for_each(without_place),
                _ => {}
            }
        }
        message
    }
}

fn in_old_mode(claim: &mut Claim) {
    if let ClaimedState::Converting { held, .. } = &mut claim.stands
        && claim.flags.contains(RequestFlags::CONVDEADLK)
        && let Some(before) = claim.granted
    {
        *held = before;
    }
}

const fn without_place(claim: &mut Claim) {
    if let ClaimedState::Converting { serial, .. } | ClaimedState::Waiting { serial, .. } =
        &mut claim.stands
    {
        *serial = None;
    }
}

/// The state that `OldFrame` carries from one stream of a session to the next.
#[derive(Clone, Debug, Default)]
struct Repeat {
    /// The server's incarnation in its last `Welcome`. A new incarnation starts without a request to repeat.
    process: Option<Incarnation>,
    stream: Option<StreamId>,
    /// The last request.
    last: Option<ToServer>,
    /// The sequence number under which `last` is repeated before the next message.
    due: Option<u64>,
    /// The number of requests repeated so far.
    extra: u64,
}

/// Makes a server repeat the last request of a session's old stream as the first message of the new one. The copy uses
/// up a sequence number that the client does not know about. To hide that, `incoming` raises the numbers of later
/// messages, and `outgoing` lowers the last accepted number that the server reports in its `Welcome`.
#[derive(Clone, Debug, Default)]
struct Repeats(BTreeMap<SessionId, Repeat>);

impl Repeats {
    fn opened(&mut self, session: SessionId, stream: StreamId) {
        let repeat = self.0.entry(session).or_default();
        (repeat.stream, repeat.due) = (Some(stream), None);
    }

    fn incoming(
        &mut self,
        session: SessionId,
        stream: StreamId,
        mut message: ToServer,
    ) -> Vec<(StreamId, ToServer)> {
        let repeat = self.0.entry(session).or_default();
        if repeat.stream != Some(stream) {
            return vec![(stream, message)];
        }
        let mut messages = Vec::new();
        if let (Some(due), Some(mut again)) = (repeat.due.take(), repeat.last.take())
            && let Some(number) = number(&mut again)
        {
            *number = due;
            repeat.extra += 1;
            messages.push((stream, again));
        }
        if let Some(number) = number(&mut message) {
            *number += repeat.extra;
        }
        if let ToServer::Operation {
            kind: OperationKind::Request { .. },
            ..
        } = &message
        {
            repeat.last = Some(message.clone());
        }
        messages.push((stream, message));
        messages
    }

    fn outgoing(&mut self, session: SessionId, mut message: FromServer) -> FromServer {
        let repeat = self.0.entry(session).or_default();
        if let FromServer::Welcome(welcome) = &mut message {
            if repeat.process.replace(welcome.incarnation) == Some(welcome.incarnation) {
                repeat.due = Some(welcome.last_number + 1).filter(|_| repeat.last.is_some());
                welcome.last_number -= repeat.extra;
            } else {
                (repeat.last, repeat.due, repeat.extra) = (None, None, 0);
            }
        }
        message
    }
}

const fn number(message: &mut ToServer) -> Option<&mut u64> {
    match message {
        ToServer::Operation { number, .. }
        | ToServer::Everywhere { number, .. }
        | ToServer::Claims { number, .. }
        | ToServer::Unreadable { number, .. } => Some(number),
        ToServer::Hello(_) | ToServer::Acknowledge { .. } => None,
    }
}

/// Makes a server restart its token count whenever a resource is created.
#[derive(Clone, Debug, Default)]
struct Tokens {
    /// The token count at each resource's last creation.
    before: BTreeMap<(LockspaceId, ResourceName), u64>,
    /// The locks that have been granted before.
    known: BTreeSet<(SessionId, LockId)>,
}

impl Tokens {
    fn outgoing(
        &mut self,
        session: SessionId,
        mut message: FromServer,
        machine: &ServerMachine,
    ) -> FromServer {
        if let FromServer::Event {
            slot: Some((slot, _)),
            event: Event::Done(done),
            ..
        } = &mut message
            && done.status == Status::Granted
        {
            self.lower(machine, *slot, (session, done.lock), &mut done.token);
        }
        message
    }

    /// Lowers a grant's token as if the count had begun at 1 when the resource was created. The first grant of a
    /// resource's only lock is taken as that creation.
    fn lower(
        &mut self,
        machine: &ServerMachine,
        slot: SlotId,
        (session, lock): (SessionId, LockId),
        token: &mut Token,
    ) {
        let master = machine.masters().find(|master| master.slot() == slot);
        let views = master.map(|master| master.table().view(None));
        let mut views = views.into_iter().flatten();
        let view = views.find(|view| {
            let mut locks = view.locks.iter();
            locks.any(|one| (one.session, one.lock) == (session, lock))
        });
        let Some(view) = view else { return };
        let alone = view.locks.len() == 1;
        let key = (view.lockspace, view.name);
        let is_new = self.known.insert((session, lock));
        // The count is in the lower bits, and begins with 1.
        let count = token.0 & ((1 << 40) - 1);
        if alone && is_new {
            self.before.insert(key.clone(), count - 1);
        }
        let before = self.before.get(&key).copied().unwrap_or_default();
        token.0 -= before.min(count - 1);
    }
}
