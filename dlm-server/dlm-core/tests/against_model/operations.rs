//! Generates the random inputs on which tests compare the lock table with its reference model. They are both valid and
//! invalid, and cover every kind of input and every flag.

use dlm_core::deadlock::Queue;
use dlm_core::{Input, LockId, LockTable, LockspaceId, LockspaceOptions, Mode, OpId, Owner};
use dlm_core::{RequestFlags as F, ResourceName, SessionId, ValueBlock, ValueLength};
use proptest::prelude::*;

/// An input whose operation id is not assigned yet.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    Input(Input),
    EndWait {
        session: SessionId,
        lock: LockId,
        /// Whether to pass the serial of an earlier wait instead of the current one.
        stale: bool,
    },
}

/// The placeholder for an operation id, until [`input`] sets it.
const UNNUMBERED: OpId = OpId(0);

/// Returns the options of a lockspace whose values have eight bytes.
pub(crate) fn options() -> LockspaceOptions {
    LockspaceOptions {
        value_length: ValueLength::new(8).expect("a length"),
        breaks_deadlocks: false,
    }
}

/// Returns the steps that start two sessions and open a lockspace in both.
pub(crate) fn setup() -> Vec<Op> {
    let (lockspace, options) = (LockspaceId(1), options());
    let mut inputs = vec![Input::ConfigureLockspace { lockspace, options }];
    for session in (0..2).map(SessionId) {
        inputs.push(Input::SessionStarted { session });
        inputs.push(Input::OpenLockspace { session, lockspace });
    }
    inputs.into_iter().map(Op::Input).collect()
}

/// Draws each flag with its own probability, in percent. Shrinks towards no flags.
pub(crate) fn flags(chances: &'static [(F, u32)]) -> impl Strategy<Value = F> {
    proptest::collection::vec(0..100_u32, chances.len()).prop_map(move |dice| {
        let drawn = chances
            .iter()
            .zip(dice)
            .filter(|((_, chance), die)| die + chance >= 100);
        drawn.map(|((flag, _), _)| *flag).collect()
    })
}

const OF_REQUEST: &[(F, u32)] = &[
    (F::NOQUEUE, 12),
    (F::NOQUEUEBAST, 8),
    (F::VALBLK, 40),
    (F::IVVALBLK, 4),
    (F::PERSISTENT, 30),
    (F::ORPHAN, 12),
    (F::HEADQUE, 10),
    (F::NOORDER, 10),
    (F::EXPEDITE, 3),
    (F::ALTPR, 8),
    (F::ALTCW, 8),
    (F::NODLCKWT, 4),
    (F::FORCEUNLOCK, 2),
    (F::CONVERT, 1),
    (F::CANCEL, 1),
    (F::QUECVT, 1),
    (F::CONVDEADLK, 1),
    (
        F::TIMEOUT
            .union(F::NODLCKBLK)
            .union(F::from_bits_retain(1 << 31)),
        3,
    ),
];

const OF_CONVERT: &[(F, u32)] = &[
    (F::NOQUEUE, 8),
    (F::NOQUEUEBAST, 8),
    (F::VALBLK, 40),
    (F::IVVALBLK, 6),
    (F::QUECVT, 12),
    (F::CONVDEADLK, 20),
    (F::NODLCKWT, 12),
    (F::HEADQUE, 12),
    (F::NOORDER, 8),
    (F::ALTPR, 10),
    (F::ALTCW, 10),
    (F::PERSISTENT, 12),
    (F::FORCEUNLOCK, 2),
    (F::CANCEL, 1),
    (F::EXPEDITE, 1),
    (F::CONVERT.union(F::ORPHAN), 4),
];

const OF_UNLOCK: &[(F, u32)] = &[
    (F::VALBLK, 40),
    (F::IVVALBLK, 8),
    (F::FORCEUNLOCK, 15),
    (F::CANCEL, 10),
    (F::NOQUEUE, 2),
];

fn session() -> impl Strategy<Value = SessionId> {
    (0..2_u64).prop_map(SessionId)
}

fn lock() -> impl Strategy<Value = (SessionId, LockId)> {
    (session(), (0..9_u64).prop_map(LockId))
}

fn owner() -> impl Strategy<Value = Owner> {
    (0..3_u64).prop_map(Owner)
}

fn mode() -> impl Strategy<Value = Mode> {
    (0..6_u8).prop_map(|number| Mode::from_number(number).expect("six modes"))
}

/// Draws a lockspace: usually 1, which `setup` opens, and rarely 2, which a later step has to open.
fn lockspace() -> impl Strategy<Value = LockspaceId> {
    prop_oneof![19 => Just(1_u32), 1 => Just(2)].prop_map(LockspaceId)
}

fn value() -> impl Strategy<Value = Option<ValueBlock>> {
    let bytes = prop_oneof![
        2 => Just(None),
        6 => proptest::collection::vec(0..4_u8, 0..=8).prop_map(Some),
        // Too long for the first lockspace.
        1 => Just(Some(vec![1; 9])),
    ];
    bytes.prop_map(|bytes| Some(ValueBlock::new(&bytes?).expect("a valid value")))
}

fn request() -> impl Strategy<Value = Input> {
    let length = prop_oneof![6 => Just(0_usize), 2 => Just(30), 1 => Just(60)];
    let name = length.prop_map(|length| ResourceName::new(&vec![b'a'; length]).expect("a name"));
    let parts = (
        lock(),
        lockspace(),
        name,
        mode(),
        flags(OF_REQUEST),
        owner(),
    );
    parts.prop_map(
        |((session, lock), lockspace, name, mode, flags, owner)| Input::Request {
            session,
            op: UNNUMBERED,
            lockspace,
            lock,
            name,
            mode,
            flags,
            owner,
        },
    )
}

fn convert() -> impl Strategy<Value = Input> {
    let parts = (lock(), mode(), flags(OF_CONVERT), owner(), value());
    parts.prop_map(
        |((session, lock), mode, flags, owner, value)| Input::Convert {
            session,
            op: UNNUMBERED,
            lock,
            mode,
            flags,
            owner,
            value,
        },
    )
}

pub(crate) fn op() -> impl Strategy<Value = Op> {
    let op = UNNUMBERED;
    prop_oneof![
        90 => request().prop_map(Op::Input),
        60 => convert().prop_map(Op::Input),
        20 => (lock(), flags(OF_UNLOCK), value()).prop_map(move |((session, lock), flags, value)| {
            Op::Input(Input::Unlock { session, op, lock, flags, value })
        }),
        16 => lock().prop_map(move |(session, lock)| Op::Input(Input::Cancel { session, op, lock })),
        6 => (lock(), proptest::bool::weighted(0.2))
            .prop_map(|((session, lock), stale)| Op::EndWait { session, lock, stale }),
        4 => (session(), owner())
            .prop_map(move |(session, owner)| Op::Input(Input::OwnerEnded { session, op, owner })),
        1 => (session(), proptest::option::of(owner())).prop_map(move |(session, owner)| {
            Op::Input(Input::PurgeOrphans { session, op, lockspace: LockspaceId(1), owner })
        }),
        1 => session().prop_map(|session| Op::Input(Input::SessionEnded { session })),
        1 => (session(), lockspace()).prop_map(move |(session, lockspace)| {
            Op::Input(Input::LeaveLockspace { session, op, lockspace })
        }),
        // Sessions restart and reopen lockspaces often, or most operations would be refused.
        12 => session().prop_map(|session| Op::Input(Input::SessionStarted { session })),
        16 => (session(), lockspace())
            .prop_map(|(session, lockspace)| Op::Input(Input::OpenLockspace { session, lockspace })),
    ]
}

/// Returns the inputs for the table and for the model.
pub(crate) fn input(op: &Op, number: u64, table: &LockTable) -> (Input, Input) {
    let mut input = match *op {
        Op::Input(ref input) => input.clone(),
        Op::EndWait {
            session,
            lock,
            stale,
        } => return end_wait((session, lock), stale, table),
    };
    if let Input::Request { op, .. }
    | Input::Convert { op, .. }
    | Input::Unlock { op, .. }
    | Input::Cancel { op, .. }
    | Input::OwnerEnded { op, .. }
    | Input::PurgeOrphans { op, .. }
    | Input::LeaveLockspace { op, .. } = &mut input
    {
        *op = OpId(number);
    }
    (input.clone(), input)
}

/// Returns the inputs that end a wait. The table gets a serial; the model gets 0 if the wait is current, and else 1.
fn end_wait(
    (session, lock): (SessionId, LockId),
    stale: bool,
    table: &LockTable,
) -> (Input, Input) {
    let views = table.view(None);
    let mut locks = views.iter().flat_map(|resource| &resource.locks);
    let found = locks.find(|view| (view.session, view.lock) == (session, lock));
    let waits = found.filter(|view| view.queue != Queue::Granted);
    let serial = waits.map_or(u64::MAX, |view| view.serial - u64::from(stale));
    let with = |serial| Input::EndWait {
        session,
        lock,
        serial,
    };
    (with(serial), with(u64::from(stale || waits.is_none())))
}
