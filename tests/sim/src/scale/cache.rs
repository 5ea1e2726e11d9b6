//! The glocks of a node: the real machines, with hooks that take no time.

use std::collections::{BTreeMap, VecDeque};

use dlm_core::link::OperationKind;
use dlm_core::{LockId, LockspaceId, Mode, Owner, RequestFlags, Tick};
use glock_core::session::{Completion, Ticket};
use glock_core::{
    Glock, GlockName, HoldTime, HolderFlags, HolderId, Input, Message, Output, Release,
};

use super::workload::Wish;

/// An output of the cache.
#[derive(Clone, Debug)]
pub(super) enum Came {
    /// A task got its glock and released it.
    Done { task: u32, file: u64 },
    /// An operation for the session to send.
    Ask(Ticket, OperationKind),
}

/// All glocks of a node.
#[derive(Debug)]
pub(super) struct Cache {
    lockspace: LockspaceId,
    all: BTreeMap<u64, Cached>,
    files: BTreeMap<LockId, u64>,
    asked: BTreeMap<Ticket, u64>,
    numbers: u64,
    /// The deadline of each glock that armed a timer.
    timers: BTreeMap<u64, Tick>,
    said: Vec<Output>,
}

#[derive(Debug)]
struct Cached {
    glock: Glock,
    lock: LockId,
}

impl Cache {
    pub(super) const fn new(lockspace: LockspaceId) -> Self {
        Self {
            lockspace,
            all: BTreeMap::new(),
            files: BTreeMap::new(),
            asked: BTreeMap::new(),
            numbers: 0,
            timers: BTreeMap::new(),
            said: Vec::new(),
        }
    }

    /// Requests a file's glock for a task. The holder ID carries the task's number.
    pub(super) fn want(&mut self, now: Tick, task: u32, wish: Wish, came: &mut Vec<Came>) {
        let number = self.number();
        let enqueue = Input::Enqueue {
            holder: HolderId((number << 16) + u64::from(task)),
            state: wish.state,
            flags: HolderFlags::empty(),
            owner: Owner(u64::from(task) + 1),
        };
        self.step(now, wish.file, enqueue, came);
    }

    /// Frees the glock of a file that is no longer used.
    pub(super) fn free(&mut self, now: Tick, file: u64, came: &mut Vec<Came>) {
        if self.all.contains_key(&file) {
            self.step(now, file, Input::Free, came);
        }
    }

    /// Passes a completion from the session to its glock.
    pub(super) fn answered(
        &mut self,
        now: Tick,
        ticket: Ticket,
        completion: &Completion,
        came: &mut Vec<Came>,
    ) {
        let Some(file) = self.asked.remove(&ticket) else {
            return;
        };
        let reply = Input::Reply {
            status: completion.status,
            mode: completion.mode,
            token: completion.token,
            value: None,
        };
        self.step(now, file, reply, came);
    }

    /// Passes a blocking callback to the lock's glock.
    pub(super) fn blocked(&mut self, now: Tick, lock: LockId, wanted: Mode, came: &mut Vec<Came>) {
        if let Some(&file) = self.files.get(&lock) {
            self.step(now, file, Input::Callback { wanted }, came);
        }
    }

    pub(super) fn next(&self) -> Option<Tick> {
        self.timers.values().min().copied()
    }

    pub(super) fn look(&mut self, now: Tick, came: &mut Vec<Came>) {
        let due = self.timers.iter().filter(|(_, at)| **at <= now);
        for file in due.map(|(&file, _)| file).collect::<Vec<_>>() {
            self.timers.remove(&file);
            self.step(now, file, Input::Timer, came);
        }
    }

    /// Returns how many locks the node has.
    pub(super) fn len(&self) -> usize {
        self.files.len()
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Steps a glock until it needs outside input.
    fn step(&mut self, now: Tick, file: u64, input: Input, came: &mut Vec<Came>) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let cached = self.all.entry(file).or_insert_with(|| Cached {
                glock: Glock::new(GlockName::inode(file), HoldTime::GLOCKWORK),
                lock: LockId(0),
            });
            let mut said = std::mem::take(&mut self.said);
            cached.glock.step(now, input, &mut said);
            for output in said.drain(..) {
                match output {
                    Output::Granted { holder, .. } => {
                        let task = (holder.0 & 0xffff) as u32;
                        came.push(Came::Done { task, file });
                        let release = Release::Normal;
                        inputs.push_back(Input::Dequeue { holder, release });
                    }
                    Output::Failed { holder, why } => panic!("{holder:?}: {why}"),
                    Output::Sync | Output::Invalidate { .. } => inputs.push_back(Input::HookDone),
                    Output::Instantiate => inputs.push_back(Input::Instantiated { ok: true }),
                    Output::ArmTimer { at } => {
                        self.timers.insert(file, at);
                    }
                    Output::Dlm(message) => self.ask(file, message, came),
                }
            }
            self.said = said;
        }
        if let Some(cached) = self.all.get(&file).filter(|one| one.glock.is_free()) {
            self.files.remove(&cached.lock);
            self.all.remove(&file);
        }
    }

    fn ask(&mut self, file: u64, message: Message, came: &mut Vec<Came>) {
        let ticket = Ticket(self.number());
        let Some(cached) = self.all.get_mut(&file) else {
            return;
        };
        let kind = match message {
            Message::Request { mode, flags, owner } => {
                cached.lock = LockId(ticket.0);
                self.files.insert(cached.lock, file);
                OperationKind::Request {
                    lockspace: self.lockspace,
                    lock: cached.lock,
                    name: cached.glock.name().resource(),
                    mode,
                    flags,
                    owner,
                }
            }
            Message::Convert { mode, flags, owner } => OperationKind::Convert {
                lock: cached.lock,
                mode,
                flags,
                owner,
                value: None,
            },
            Message::Unlock => OperationKind::Unlock {
                lock: cached.lock,
                flags: RequestFlags::empty(),
                value: None,
                quiet: false,
            },
            // A glock cancels a new request after a while, to join the convert queue instead. No node here uses a file
            // continuously, so the request is granted just as soon if it stays. Act as if the cancel came too late.
            Message::Cancel => return,
        };
        self.asked.insert(ticket, file);
        came.push(Came::Ask(ticket, kind));
    }
}
