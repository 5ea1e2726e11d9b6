//! The lock manager in the model checker: a real lock table for each lock, called its *master*.
//!
//! Locks on different resources are independent, and in a cluster they may be on different servers. So each lock in the
//! model has its own table. All tables start empty and receive the same kinds of messages, so few distinct tables
//! occur. Each is stored once, as the messages that produce it, and its replies are memoized. A state holds a number
//! instead of a table.
//!
//! Two tables are equal if their future behaviour is: the comparison ignores positions, tokens, times and operation
//! numbers, but includes the order of the locks.

use std::collections::HashMap;
use std::sync::Mutex;

use dlm_core::deadlock::{Queue, ResourceView};
use dlm_core::recovery::{ImageEntry, entries};
use dlm_core::{Input, Limits, LockId, LockTable, LockspaceId, Mode, OpId, Output, RequestFlags};
use dlm_core::{ResourceName, SessionId, Status, Tick};
use glock_core::Message;

use crate::setup::NODES_MAX;

/// A message from the lock manager to a node about one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum MasterMessage {
    /// The answer to the last message.
    Reply {
        status: Status,
        /// The mode that the node has now.
        mode: Option<Mode>,
    },
    /// Another node wants the lock in this mode.
    Blocking(Mode),
}

/// The table of one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Master {
    number: u32,
    /// The mode granted to each node.
    pub(crate) granted: [Mode; NODES_MAX],
}

impl Master {
    /// The empty table.
    pub(crate) const NEW: Self = Self {
        number: 0,
        granted: [Mode::Nl; NODES_MAX],
    };
}

/// The fields of a node's lock that affect the table's future behaviour.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LockSummary {
    session: SessionId,
    queue: Queue,
    granted: Option<Mode>,
    requested: Option<Mode>,
    told: Mode,
    flags: RequestFlags,
    status: u8,
    marks: u8,
}

/// One distinct table.
struct Table {
    master: Master,
    /// The messages that produce this table from an empty one.
    history: Vec<(usize, Message)>,
    /// The memoized result of each message applied to this table so far.
    next: HashMap<(usize, Message), Answered>,
}

type Answered = (Master, Vec<(usize, MasterMessage)>);

/// All distinct lock tables seen so far.
pub(crate) struct Masters {
    inner: Mutex<Tables>,
}

struct Tables {
    /// Indexed by the table's number.
    known: Vec<Table>,
    /// Each table's number, by its contents.
    numbers: HashMap<Vec<LockSummary>, u32>,
}

const LOCKSPACE: LockspaceId = LockspaceId(1);
/// A node has one lock on a resource, and makes a new one only when the old one is gone.
const LOCK: LockId = LockId(1);
const OPERATION: OpId = OpId(1);
const CANCEL: OpId = OpId(2);

impl Masters {
    /// Starts with only the empty table.
    pub(crate) fn new() -> Self {
        let new = Table {
            master: Master::NEW,
            history: Vec::new(),
            next: HashMap::new(),
        };
        Self {
            inner: Mutex::new(Tables {
                known: vec![new],
                numbers: HashMap::from([(Vec::new(), 0)]),
            }),
        }
    }

    /// Applies `message` from `node` to `master`. Returns the new table and its messages to the nodes.
    pub(crate) fn step(&self, master: Master, node: usize, message: Message) -> Answered {
        let mut inner = self.inner.lock().expect("the mutex is not poisoned");
        let Tables { known, numbers } = &mut *inner;
        let at = master.number as usize;
        if let Some(answered) = known[at].next.get(&(node, message)) {
            return answered.clone();
        }
        let mut table = replay(&known[at].history);
        let outputs = apply(&mut table, node, message);
        let summaries = summarize(&table);
        let number = *numbers.entry(summaries).or_insert_with_key(|summaries| {
            let number = known.len() as u32;
            let mut history = known[at].history.clone();
            history.push((node, message));
            known.push(Table {
                master: Master {
                    number,
                    granted: granted(summaries),
                },
                history,
                next: HashMap::new(),
            });
            number
        });
        let answered = (known[number as usize].master, outputs);
        known[at].next.insert((node, message), answered.clone());
        answered
    }

    /// Returns the lock manager's view of a table's locks, or `None` if it has none.
    pub(crate) fn view(&self, master: Master) -> Option<ResourceView> {
        let inner = self.inner.lock().expect("the mutex is not poisoned");
        let table = replay(&inner.known[master.number as usize].history);
        table.view(None).pop()
    }
}

fn session(node: usize) -> SessionId {
    SessionId(node as u64)
}

/// Builds a table by applying the messages in `history`.
fn replay(history: &[(usize, Message)]) -> LockTable {
    let mut table = LockTable::new(Limits::DEFAULT, 1);
    let mut out = Vec::new();
    for session in (0..NODES_MAX).map(session) {
        table.step(Tick(0), Input::SessionStarted { session }, &mut out);
        let lockspace = LOCKSPACE;
        let opened = Input::OpenLockspace { session, lockspace };
        table.step(Tick(0), opened, &mut out);
    }
    for &(node, message) in history {
        apply(&mut table, node, message);
    }
    table
}

/// Applies one message from a node, and returns the table's messages to the nodes.
fn apply(table: &mut LockTable, node: usize, message: Message) -> Vec<(usize, MasterMessage)> {
    let op = if message == Message::Cancel {
        CANCEL
    } else {
        OPERATION
    };
    let resource = || {
        (
            LOCKSPACE,
            ResourceName::new(b"a lock").expect("the name fits"),
        )
    };
    let input = Input::single(session(node), op, message.operation(LOCK, None, resource));
    let mut out = Vec::new();
    table.step(Tick(0), input, &mut out);
    out.into_iter().filter_map(to_message).collect()
}

/// Converts a table output to a message for a node. Queue notices and the replies to cancels do not reach the glock.
fn to_message(output: Output) -> Option<(usize, MasterMessage)> {
    match output {
        Output::Done { op: CANCEL, .. } | Output::Queued { .. } => None,
        Output::Done {
            session,
            status,
            mode,
            ..
        } => Some((session.0 as usize, MasterMessage::Reply { status, mode })),
        Output::Blocking { session, mode, .. } => {
            Some((session.0 as usize, MasterMessage::Blocking(mode)))
        }
        other => unreachable!("no input of the model causes {other:?}"),
    }
}

fn summarize(table: &LockTable) -> Vec<LockSummary> {
    let of_entry = |entry| match entry {
        ImageEntry::Lock(lock) => Some(LockSummary {
            session: lock.session,
            queue: lock.queue,
            granted: lock.granted,
            requested: lock.requested,
            told: lock.told,
            flags: lock.flags,
            status: lock.status.bits(),
            marks: lock.marks,
        }),
        _ => None,
    };
    entries(table, Tick(0))
        .into_iter()
        .filter_map(of_entry)
        .collect()
}

fn granted(summaries: &[LockSummary]) -> [Mode; NODES_MAX] {
    let mut granted = [Mode::Nl; NODES_MAX];
    for summary in summaries {
        granted[summary.session.0 as usize] = summary.granted.unwrap_or(Mode::Nl);
    }
    granted
}

#[cfg(test)]
mod tests {
    use dlm_core::Owner;

    use super::*;

    fn convert(mode: Mode) -> Message {
        Message::Convert {
            mode,
            flags: RequestFlags::empty(),
            owner: Owner(0),
        }
    }

    fn request(mode: Mode) -> Message {
        Message::Request {
            mode,
            flags: RequestFlags::empty(),
            owner: Owner(0),
        }
    }

    #[test]
    fn tables_with_the_same_future_behaviour_are_equal() {
        let masters = Masters::new();
        let (first, messages) = masters.step(Master::NEW, 0, request(Mode::Ex));
        assert_eq!(first.granted[0], Mode::Ex);
        assert_eq!(messages.len(), 1);
        let (queued, messages) = masters.step(first, 1, request(Mode::Pr));
        assert_eq!(messages, [(0, MasterMessage::Blocking(Mode::Pr))]);
        assert_eq!(queued.granted, first.granted);
        let (shared, _) = masters.step(queued, 0, convert(Mode::Pr));
        assert_eq!(shared.granted[..2], [Mode::Pr, Mode::Pr]);
        let mut around = shared;
        for _ in 0..3 {
            let (alone, _) = masters.step(around, 1, convert(Mode::Nl));
            around = masters.step(alone, 1, convert(Mode::Pr)).0;
        }
        // The newest grant comes first, and nothing else has changed.
        assert_eq!(around, shared);
    }
}
