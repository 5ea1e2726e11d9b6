//! Deliberate bugs that the cluster simulator's checkers must find. The real server and session contain no sabotage
//! code, so each bug is imitated by altering their inputs or outputs.
//!
//! Several bugs concern failover. A *slot* is a hash partition of the resources. If its master is lost, the clients
//! report (*claim*) their locks to the next master, and the slot's *epoch* grows.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::call::{Call, CallAnswer};
use dlm_core::cluster::CommandRefusal;
use dlm_core::link::{Event, FromServer, Hello, OperationKind, StreamRefusal, ToServer};
use dlm_core::recovery::{Claim, Stands};
use dlm_core::{
    Epoch, Incarnation, LockId, LockspaceId, LogIndex, RequestFlags, ResourceName, ServerId,
    SessionId, SlotId, Status, Tick, Token,
};
use dlm_server::machine::{Input as ServerInput, PeerMessage, ServerMachine, StreamId};
use dlm_server::replica::Role;
use glock_core::State;

use super::super::ProcessId;
use super::super::process::Birth;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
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
}

/// The time that `LongLease` adds to a lease: the margin plus a slow message's delay.
const TOO_LONG_US: u64 = 600_000;

/// The client that claims no held lock under `ClaimsNothing`.
const SILENT: ProcessId = ProcessId(3);

/// Applies sabotage to a server.
#[derive(Clone, Debug)]
pub(super) struct AtServer {
    what: Option<Sabotage>,
    frames: Frames,
    tokens: Tokens,
}

impl AtServer {
    pub(super) fn new(what: Option<Sabotage>) -> Self {
        Self {
            what,
            frames: Frames::default(),
            tokens: Tokens::default(),
        }
    }

    pub(super) fn is(&self, what: Sabotage) -> bool {
        self.what == Some(what)
    }

    /// Returns the nonce that identifies the server's process.
    pub(super) fn nonce(&self, birth: Birth) -> u128 {
        if self.is(Sabotage::SameProcess) {
            u128::from(birth.id.0) + 1
        } else {
            birth.seed.into()
        }
    }

    /// Returns whether this server is the leader and has the `NoRound` bug.
    fn leads(&self, node: &ServerMachine) -> bool {
        self.is(Sabotage::NoRound) && node.replica().role().0 == Role::Leader
    }

    /// Forges a renewal of the leader's own lease, to be delivered with a tick.
    pub(super) fn tick(&self, now: Tick, node: &ServerMachine, id: ServerId) -> Vec<ServerInput> {
        let incarnation = node.incarnation().filter(|_| self.leads(node));
        let renewed = incarnation.map(|incarnation| ServerInput::Peer {
            from: id,
            message: Box::new(PeerMessage::Renewed {
                incarnation,
                sent: now,
                applied: node.state().applied(),
            }),
        });
        renewed.into_iter().collect()
    }

    /// Forges the reply to a peer's renewal, without a majority round.
    pub(super) fn renews(
        &self,
        node: &ServerMachine,
        message: &PeerMessage,
    ) -> Option<PeerMessage> {
        match *message {
            PeerMessage::Renew { incarnation, sent } if self.leads(node) => {
                Some(PeerMessage::Renewed {
                    incarnation,
                    sent,
                    applied: node.state().applied(),
                })
            }
            _ => None,
        }
    }

    /// Forges the reply to a keepalive, without a majority round.
    pub(super) fn answers(&self, node: &ServerMachine, asked: &Call) -> Option<CallAnswer> {
        let is_renewal = matches!(asked, Call::KeepAlive { .. });
        let acknowledges = is_renewal && self.is(Sabotage::NoRound);
        acknowledges.then(|| CallAnswer::Alive {
            map_index: node.state().applied(),
            replays: Vec::new(),
        })
    }

    /// Records a new stream.
    pub(super) fn opened(&mut self, hello: &Hello, stream: StreamId) {
        if self.is(Sabotage::OldFrame) {
            self.frames.opened(hello.session, stream);
        }
    }

    /// Tampers with an incoming message.
    pub(super) fn hears(
        &mut self,
        session: SessionId,
        stream: StreamId,
        message: ToServer,
    ) -> Vec<(StreamId, ToServer)> {
        if self.is(Sabotage::OldFrame) {
            self.frames.hears(session, stream, message)
        } else {
            vec![(stream, message)]
        }
    }

    /// Tampers with an outgoing message.
    pub(super) fn says(
        &mut self,
        session: SessionId,
        message: FromServer,
        node: &ServerMachine,
    ) -> FromServer {
        match self.what {
            Some(Sabotage::OldFrame) => self.frames.says(session, message),
            Some(Sabotage::TokensAgain) => self.tokens.says(session, message, node),
            _ => message,
        }
    }
}

/// Applies sabotage to a client.
#[derive(Clone, Debug)]
pub(super) struct AtClient {
    what: Option<Sabotage>,
    id: ProcessId,
}

impl AtClient {
    pub(super) const fn new(what: Option<Sabotage>, id: ProcessId) -> Self {
        Self { what, id }
    }

    /// Tampers with the answer to a call.
    pub(super) fn answer(&self, mut answer: CallAnswer) -> CallAnswer {
        if let (Some(Sabotage::LongLease), CallAnswer::Joined { lease_us, .. }) =
            (self.what, &mut answer)
        {
            *lease_us += TOO_LONG_US;
        }
        let is_death = matches!(
            answer,
            CallAnswer::Refused(CommandRefusal::NoSuchSession | CommandRefusal::SessionDead)
        );
        if is_death && self.what == Some(Sabotage::ResumesDead) {
            let (map_index, replays) = (LogIndex(0), Vec::new());
            return CallAnswer::Alive { map_index, replays };
        }
        answer
    }

    /// Returns the state in which a paused client uses its cached glocks.
    pub(super) const fn uses_in_pause(&self) -> Option<State> {
        match self.what {
            Some(Sabotage::WritesInPause) => Some(State::Ex),
            Some(Sabotage::ReadsInPause) => Some(State::Sh),
            _ => None,
        }
    }

    /// Tampers with an incoming message.
    pub(super) fn hears(&self, mut message: FromServer) -> FromServer {
        if let (
            Some(Sabotage::NoFloor),
            FromServer::Event {
                slot: Some((_, epoch)),
                ..
            },
        ) = (self.what, &mut message)
        {
            // With the highest epoch, no message looks stale to the session.
            *epoch = Epoch(u32::MAX);
        }
        if let (Some(Sabotage::ResumesDead), FromServer::Refused { why }) =
            (self.what, &mut message)
        {
            // The refusal might say that the session is dead. After `Full`, the session only reconnects.
            *why = StreamRefusal::Full;
        }
        message
    }

    /// Tampers with an outgoing message.
    pub(super) fn says(&self, mut message: ToServer) -> ToServer {
        if let ToServer::Claims { claims, .. } = &mut message {
            match self.what {
                Some(Sabotage::ClaimsNothing) if self.id == SILENT => {
                    claims.retain(|claim| claim.held().is_none());
                }
                Some(Sabotage::OldMode) => claims.iter_mut().for_each(in_old_mode),
                Some(Sabotage::NoPlace) => claims.iter_mut().for_each(without_place),
                _ => {}
            }
        }
        message
    }
}

fn in_old_mode(claim: &mut Claim) {
    if let Stands::Converting { held, .. } = &mut claim.stands
        && claim.flags.contains(RequestFlags::CONVDEADLK)
        && let Some(before) = claim.granted
    {
        *held = before;
    }
}

const fn without_place(claim: &mut Claim) {
    if let Stands::Converting { serial, .. } | Stands::Waiting { serial, .. } = &mut claim.stands {
        *serial = None;
    }
}

/// The state that `OldFrame` carries from one stream of a session to the next.
#[derive(Clone, Debug, Default)]
struct Frame {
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
/// up a sequence number that the client does not know about. To hide that, `hears` raises the numbers of later
/// messages, and `says` lowers the last accepted number that the server reports in its `Welcome`.
#[derive(Clone, Debug, Default)]
struct Frames(BTreeMap<SessionId, Frame>);

impl Frames {
    fn opened(&mut self, session: SessionId, stream: StreamId) {
        let frame = self.0.entry(session).or_default();
        (frame.stream, frame.due) = (Some(stream), None);
    }

    fn hears(
        &mut self,
        session: SessionId,
        stream: StreamId,
        mut message: ToServer,
    ) -> Vec<(StreamId, ToServer)> {
        let frame = self.0.entry(session).or_default();
        if frame.stream != Some(stream) {
            return vec![(stream, message)];
        }
        let mut messages = Vec::new();
        if let (Some(due), Some(mut again)) = (frame.due.take(), frame.last.take())
            && let Some(number) = number(&mut again)
        {
            *number = due;
            frame.extra += 1;
            messages.push((stream, again));
        }
        if let Some(number) = number(&mut message) {
            *number += frame.extra;
        }
        if let ToServer::Operation {
            kind: OperationKind::Request { .. },
            ..
        } = &message
        {
            frame.last = Some(message.clone());
        }
        messages.push((stream, message));
        messages
    }

    fn says(&mut self, session: SessionId, mut message: FromServer) -> FromServer {
        let frame = self.0.entry(session).or_default();
        if let FromServer::Welcome(welcome) = &mut message {
            if frame.process.replace(welcome.incarnation) == Some(welcome.incarnation) {
                frame.due = Some(welcome.last_number + 1).filter(|_| frame.last.is_some());
                welcome.last_number -= frame.extra;
            } else {
                (frame.last, frame.due, frame.extra) = (None, None, 0);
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
    fn says(
        &mut self,
        session: SessionId,
        mut message: FromServer,
        node: &ServerMachine,
    ) -> FromServer {
        if let FromServer::Event {
            slot: Some((slot, _)),
            event: Event::Done(done),
            ..
        } = &mut message
            && done.status == Status::Granted
        {
            self.lower(node, *slot, (session, done.lock), &mut done.token);
        }
        message
    }

    /// Lowers a grant's token as if the count had begun at 1 when the resource was created. The first grant of a
    /// resource's only lock is taken as that creation.
    fn lower(
        &mut self,
        node: &ServerMachine,
        slot: SlotId,
        (session, lock): (SessionId, LockId),
        token: &mut Token,
    ) {
        let master = node.masters().find(|master| master.slot() == slot);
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
