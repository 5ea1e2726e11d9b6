//! Generates random steps for the property tests of the cluster state, which the lock servers replicate with Raft, and
//! translates each step into log commands for a given state. A *slot* is a shard of the lock resources. Its *master* is
//! the server that serves it, and its *epoch* grows whenever it moves. A dead session is *fenced* (cut off from
//! storage), and then another session *replays* its journal.

use dlm_core::cluster::{
    Attest, ClusterOptions, ClusterState, Command, Death, Endpoint, FenceOutcome, Fenced, Join,
    Master, Name, NamedReplay, Reason, Role, ServerStarted, Versions,
};
use dlm_core::ids::GENERATION_BITS;
use dlm_core::{Epoch, Incarnation, LockspaceId, ServerId, SessionId, SlotId};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

/// A step, drawn before the state is known. Its numbers select among the state's items, and sometimes match none.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Plain(Command),
    /// The process of the nth running server is lost.
    Lose(usize),
    /// The masters report every nth slot as served.
    Serve(usize),
    /// The slot moves that would even out the servers' load begin.
    Move,
    /// A command on a slot: a move, a recovery, the exhaustion of its tokens, or a move with a stale epoch.
    Slot(u8, ServerId, u8),
    /// The nth pending fence succeeds or fails.
    Fence(usize, bool),
    /// The nth pending replay succeeds or fails.
    Replay(usize, bool),
    /// A client joins with this nonce, and attests that this earlier session of its own, if it exists, has ended.
    Attest(u128, SessionId),
}

fn server() -> impl Strategy<Value = ServerId> {
    (1_u64..6).prop_map(ServerId)
}

fn session() -> impl Strategy<Value = SessionId> {
    (0_u64..12).prop_map(SessionId)
}

fn lockspace() -> impl Strategy<Value = LockspaceId> {
    let numbers = (0_u32..4, 0_u32..4);
    numbers.prop_map(|(base, generation)| LockspaceId(base << GENERATION_BITS | generation))
}

fn endpoint(server: ServerId) -> Endpoint {
    Endpoint::lossy(&format!("10.0.0.{}:7170", server.0))
}

pub(crate) const V1: Versions = Versions { min: 1, max: 1 };

pub(crate) fn added(server: ServerId, role: Role) -> Command {
    Command::ServerAdded {
        server,
        peer_endpoint: endpoint(server),
        role,
    }
}

pub(crate) fn started(server: ServerId, nonce: u128, versions: Versions) -> Command {
    Command::ServerStarted(ServerStarted {
        server,
        nonce,
        endpoint: endpoint(server),
        peer_endpoint: endpoint(server),
        versions,
    })
}

pub(crate) fn join(nonce: u128, versions: Versions, attests: Option<Attest>) -> Command {
    Command::Join(Join {
        nonce,
        name: Name::lossy("node"),
        versions,
        attests,
    })
}

fn versions() -> impl Strategy<Value = Versions> {
    prop_oneof![
        8 => Just(V1),
        1 => (0_u32..3, 0_u32..4).prop_map(|(min, max)| Versions { min, max }),
    ]
}

fn server_command() -> impl Strategy<Value = Command> {
    let role = select(&[Role::Learner, Role::Voter, Role::Voter, Role::Leaving][..]);
    prop_oneof![
        3 => (server(), role).prop_map(|(server, role)| added(server, role)),
        1 => server().prop_map(|server| Command::ServerRemoved { server }),
        6 => (server(), 0_u128..4, versions())
            .prop_map(|(server, nonce, versions)| started(server, nonce, versions)),
        1 => (0_u64..40).prop_map(|number| Command::ServerLost {
            incarnation: Incarnation(number),
        }),
    ]
}

/// Returns the options for a kind of lockspace: 0 is plain, 1 is fenced and replayed, 2 is only fenced.
fn options(kind: u8) -> ClusterOptions {
    ClusterOptions {
        fenced: kind > 0,
        replayed: kind == 1,
        ..ClusterOptions::default()
    }
}

/// Returns the steps that set up two servers and four sessions, so that random steps have something to act on. Three
/// sessions have every lockspace open.
pub(crate) fn setup() -> Vec<Step> {
    let mut steps = Vec::new();
    for server in (1..3).map(ServerId) {
        steps.extend([added(server, Role::Voter), started(server, 100, V1)]);
    }
    for number in 1..5 {
        steps.push(join(100 + u128::from(number), V1, None));
        let session = SessionId(number);
        steps.extend((0..3).map(|kind| Command::OpenLockspace {
            session,
            name: Name::lossy(&format!("lockspace {kind}")),
            options: Some(options(kind)),
        }));
    }
    let second = LockspaceId(1 << GENERATION_BITS | 1);
    let (session, lockspace) = (SessionId(4), second);
    steps.push(Command::LeaveLockspace { session, lockspace });
    steps.into_iter().map(Step::Plain).collect()
}

fn session_command() -> impl Strategy<Value = Command> {
    let opened = (0_u8..3, option::weighted(0.9, 0_u8..24));
    prop_oneof![
        4 => (0_u128..8, versions()).prop_map(|(nonce, versions)| join(nonce, versions, None)),
        6 => (session(), opened).prop_map(|(session, (number, kind))| Command::OpenLockspace {
            session,
            name: Name::lossy(&format!("lockspace {number}")),
            // Usually the kind equals the lockspace's number, so that the sessions' options agree.
            options: kind.map(|kind| options(if kind < 3 { kind } else { number })),
        }),
        1 => (session(), lockspace())
            .prop_map(|(session, lockspace)| Command::LeaveLockspace { session, lockspace }),
        1 => session().prop_map(|session| Command::Goodbye { session }),
        2 => session().prop_map(|session| Command::Expire { session, why: Death::LeaseRanOut }),
        1 => (session(), lockspace(), session()).prop_map(|(dead, lockspace, by)| {
            Command::Replayed(NamedReplay { dead, lockspace, by })
        }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => server_command().prop_map(Step::Plain),
        14 => session_command().prop_map(Step::Plain),
        2 => (0_usize..6).prop_map(Step::Lose),
        4 => (1_usize..4).prop_map(Step::Serve),
        3 => Just(Step::Move),
        3 => (any::<u8>(), server(), 0_u8..5)
            .prop_map(|(slot, to, kind)| Step::Slot(slot, to, kind)),
        4 => (0_usize..3, any::<bool>()).prop_map(|(which, done)| Step::Fence(which, done)),
        4 => (0_usize..3, any::<bool>()).prop_map(|(which, done)| Step::Replay(which, done)),
        2 => (0_u128..16, session()).prop_map(|(nonce, session)| Step::Attest(nonce, session)),
    ]
}

/// Draws a step, or rarely `ForceNewEpochs`, which loses all servers and kills all sessions.
pub(crate) fn step_or_force() -> impl Strategy<Value = Step> {
    prop_oneof![
        200 => step(),
        1 => Just(Step::Plain(Command::ForceNewEpochs)),
    ]
}

pub(crate) fn serving(state: &ClusterState, each: usize) -> Vec<Command> {
    let of = |master: Master| {
        let slots = state.slots().step_by(each);
        let its = slots.filter(|(_, slot)| slot.master == Some(master));
        Command::Serving {
            by: master.incarnation,
            slots: its.map(|(id, slot)| (id, slot.epoch)).collect(),
        }
    };
    state.running().map(of).collect()
}

pub(crate) fn moves(state: &ClusterState) -> Vec<Command> {
    let due = state.moves_due().into_iter();
    due.map(|(slot, epoch, to)| Command::MoveSlot { slot, epoch, to })
        .collect()
}

fn slot_command(state: &ClusterState, slot: u8, to: ServerId, kind: u8) -> Command {
    let slot = SlotId::new(slot.into()).expect("a slot");
    let epoch = state.slot(slot).epoch;
    match kind {
        0 => Command::MoveSlot { slot, epoch, to },
        1 | 2 => Command::RecoverSlot {
            slot,
            epoch,
            to: (kind == 1).then_some(to),
        },
        3 => Command::SlotEpochExhausted { slot, epoch },
        _ => Command::MoveSlot {
            slot,
            epoch: Epoch(epoch.0.wrapping_sub(1)),
            to,
        },
    }
}

/// Translates a step into commands for this state.
pub(crate) fn commands(step: &Step, state: &ClusterState) -> Vec<Command> {
    match *step {
        Step::Plain(ref command) => vec![command.clone()],
        Step::Lose(which) => {
            let lost = state.running().nth(which);
            let lost = lost.map(|master| Command::ServerLost {
                incarnation: master.incarnation,
            });
            lost.into_iter().collect()
        }
        Step::Serve(each) => serving(state, each),
        Step::Move => moves(state),
        Step::Slot(slot, to, kind) => vec![slot_command(state, slot, to, kind)],
        Step::Fence(which, done) => {
            let wanted = state.fences_wanted().nth(which);
            let outcome = match done {
                true => FenceOutcome::Done(Fenced::Command),
                false => FenceOutcome::Failed(Reason::lossy("no power switch")),
            };
            let session = wanted.map_or(SessionId(which as u64), |(session, _)| session);
            vec![Command::FenceResult { session, outcome }]
        }
        Step::Replay(which, done) => {
            let Some(replay) = state.replays_wanted().nth(which) else {
                return Vec::new();
            };
            let replay = NamedReplay {
                dead: replay.dead,
                lockspace: replay.lockspace,
                by: replay.by.unwrap_or(SessionId(which as u64)),
            };
            vec![match done {
                true => Command::Replayed(replay),
                false => Command::ReplayerFailed(replay),
            }]
        }
        Step::Attest(nonce, session) => {
            let known = state.sessions().get(&session);
            let attests = known.map(|known| Attest {
                session,
                nonce: known.nonce,
            });
            vec![join(nonce, V1, attests)]
        }
    }
}
