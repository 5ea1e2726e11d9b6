//! A simulated cluster (`World`) for the property tests of glocks: several nodes over one real lock table. Messages,
//! timers and hooks (the calls that write back, drop or load a cache) are queued, so the test chooses their order.
//!
//! Each glock protects one word on a shared disk, which each node may cache. A holder in SH or EX must see the last
//! write of any node, and a holder in DF must find it on the disk. Each holder in EX also sets the lock's value block,
//! and every holder must read the value that was set last.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dlm_core::{
    Input as TableInput, Limits, LockId, LockTable, LockspaceId, OpId, Output as TableOutput,
    Owner, SessionId, StatusFlags, Tick, ValueBlock,
};
use glock_core::glock::{HoldRule, HoldTime};
use glock_core::{
    Failure, Glock, GlockName, GlockValue, HolderFlags, HolderId, Input, Message, Output, Release,
    State, VALUE_BYTES, invariants,
};

pub(crate) const NODES: usize = 3;
pub(crate) const GLOCKS: usize = 2;
const SPACE: LockspaceId = LockspaceId(1);
const HOLD: HoldTime = HoldTime::fixed(1_000);

/// A hook that was called and has not returned.
#[derive(Clone, Copy)]
enum Hook {
    Sync,
    Invalidate(State),
    Instantiate,
}

/// How far a task's request for a glock has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    Waits,
    Holds,
    Failed(Failure),
    Released,
}

#[derive(Clone, Copy)]
pub(crate) struct Task {
    pub(crate) node: usize,
    pub(crate) glock: usize,
    pub(crate) state: State,
    pub(crate) flags: HolderFlags,
    pub(crate) phase: Phase,
}

struct Cached {
    value: u64,
    dirty: bool,
}

struct Node {
    glocks: Vec<Glock>,
    locks: [LockId; GLOCKS],
    hooks: VecDeque<(usize, Hook)>,
    timers: [Option<Tick>; GLOCKS],
    cache: [Option<Cached>; GLOCKS],
    to_table: VecDeque<TableInput>,
    from_table: VecDeque<TableOutput>,
    cancels: BTreeSet<OpId>,
}

pub(crate) struct World {
    table: LockTable,
    nodes: Vec<Node>,
    pub(crate) tasks: BTreeMap<u64, Task>,
    disk: [u64; GLOCKS],
    /// The last word written under each glock, which every holder must see.
    written: [u64; GLOCKS],
    values: [GlockValue; GLOCKS],
    now: Tick,
    next: u64,
}

impl World {
    pub(crate) fn new(rule: HoldRule) -> Self {
        let mut table = LockTable::new(Limits::DEFAULT, 1);
        let mut nodes = Vec::new();
        for node in 0..NODES {
            let session = SessionId(node as u64);
            table.step(
                Tick(0),
                TableInput::SessionStarted { session },
                &mut Vec::new(),
            );
            let open = TableInput::OpenLockspace {
                session,
                lockspace: SPACE,
            };
            table.step(Tick(0), open, &mut Vec::new());
            let glock = |number| Glock::new(GlockName::inode(number as u64), HOLD).with_rule(rule);
            nodes.push(Node {
                glocks: (0..GLOCKS).map(glock).collect(),
                locks: [LockId(0); GLOCKS],
                hooks: VecDeque::new(),
                timers: [None; GLOCKS],
                cache: [const { None }; GLOCKS],
                to_table: VecDeque::new(),
                from_table: VecDeque::new(),
                cancels: BTreeSet::new(),
            });
        }
        let (disk, written) = ([0; GLOCKS], [0; GLOCKS]);
        Self {
            table,
            nodes,
            tasks: BTreeMap::new(),
            disk,
            written,
            values: [GlockValue::UNSET; GLOCKS],
            now: Tick(10_000),
            next: 1,
        }
    }

    pub(crate) fn locks_at_table(&self) -> usize {
        self.table
            .view(None)
            .iter()
            .map(|resource| resource.locks.len())
            .sum()
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    // Actions of tasks.

    pub(crate) fn enqueue(&mut self, node: usize, glock: usize, state: State, flags: HolderFlags) {
        let id = self.number();
        let task = Task {
            node,
            glock,
            state,
            flags,
            phase: Phase::Waits,
        };
        self.tasks.insert(id, task);
        let (holder, owner) = (HolderId(id), Owner(id));
        let input = Input::Enqueue {
            holder,
            state,
            flags,
            owner,
        };
        self.step(node, glock, input);
    }

    pub(crate) fn release(&mut self, id: u64, release: Release) {
        let task = self.tasks.get_mut(&id).unwrap();
        task.phase = Phase::Released;
        let Task { node, glock, .. } = *task;
        let holder = HolderId(id);
        self.step(node, glock, Input::Dequeue { holder, release });
    }

    pub(crate) fn interrupt(&mut self, id: u64) {
        let Task { node, glock, .. } = self.tasks[&id];
        let holder = HolderId(id);
        self.step(node, glock, Input::CancelWait { holder });
        assert_eq!(self.tasks[&id].phase, Phase::Failed(Failure::Interrupted));
    }

    /// Returns the ids of the tasks in this phase.
    pub(crate) fn tasks_in(&self, phase: Phase) -> Vec<u64> {
        self.tasks
            .iter()
            .filter(|(_, task)| task.phase == phase)
            .map(|(&id, _)| id)
            .collect()
    }

    // Actions of the network, the hooks and the clock. A returned `bool` says whether anything was queued.

    pub(crate) fn deliver_to_table(&mut self, node: usize) -> bool {
        let Some(input) = self.nodes[node].to_table.pop_front() else {
            return false;
        };
        let mut out = Vec::new();
        self.table.step(self.now, input, &mut out);
        let queued = |output: &TableOutput| matches!(output, TableOutput::Queued { .. });
        for output in out.into_iter().filter(|output| !queued(output)) {
            let (TableOutput::Done { session, .. } | TableOutput::Blocking { session, .. }) =
                output
            else {
                unreachable!("glocks leave no orphans");
            };
            self.nodes[session.0 as usize].from_table.push_back(output);
        }
        true
    }

    pub(crate) fn deliver_to_node(&mut self, node: usize) -> bool {
        let Some(output) = self.nodes[node].from_table.pop_front() else {
            return false;
        };
        let glock_of = |node: &Node, lock| node.locks.iter().position(|&other| other == lock);
        match output {
            TableOutput::Done {
                op,
                lock,
                status,
                mode,
                token,
                flags,
                value,
                ..
            } => {
                if self.nodes[node].cancels.remove(&op) {
                    return true;
                }
                let glock = glock_of(&self.nodes[node], lock).unwrap();
                self.step(
                    node,
                    glock,
                    Input::Reply {
                        status,
                        mode,
                        token,
                        value: value.map(|value| read(&value, flags)),
                    },
                );
            }
            TableOutput::Blocking { lock, mode, .. } => {
                if let Some(glock) = glock_of(&self.nodes[node], lock) {
                    self.step(node, glock, Input::Callback { wanted: mode });
                }
            }
            other => unreachable!("glocks leave no orphans: {other:?}"),
        }
        true
    }

    pub(crate) fn return_hook(&mut self, node: usize) -> bool {
        let Some((glock, hook)) = self.nodes[node].hooks.pop_front() else {
            return false;
        };
        let cache = &mut self.nodes[node].cache[glock];
        let input = match hook {
            Hook::Sync => {
                if let Some(cached) = cache.as_mut().filter(|cached| cached.dirty) {
                    self.disk[glock] = cached.value;
                    cached.dirty = false;
                }
                Input::HookDone
            }
            Hook::Invalidate(to) => {
                assert!(matches!(to, State::Un | State::Df));
                assert!(
                    !cache.as_ref().is_some_and(|cached| cached.dirty),
                    "dirty data dropped"
                );
                *cache = None;
                Input::HookDone
            }
            Hook::Instantiate => Input::Instantiated { ok: true },
        };
        self.step(node, glock, input);
        true
    }

    pub(crate) fn advance(&mut self, micros: u64) {
        self.now = self.now.plus(micros);
        for node in 0..NODES {
            for glock in 0..GLOCKS {
                let timer = &mut self.nodes[node].timers[glock];
                if timer.is_some_and(|at| at <= self.now) {
                    *timer = None;
                    self.step(node, glock, Input::Timer);
                }
            }
        }
    }

    /// Delivers messages, completes hooks and fires timers until none is left.
    pub(crate) fn settle(&mut self) {
        for _ in 0..100_000 {
            let mut busy = false;
            for node in 0..NODES {
                busy |= self.deliver_to_table(node);
                busy |= self.deliver_to_node(node);
                busy |= self.return_hook(node);
            }
            if busy {
                continue;
            }
            let timers = self.nodes.iter().flat_map(|node| node.timers).flatten();
            let Some(first) = timers.min() else { return };
            self.advance(first.since(self.now));
        }
        panic!("the nodes never settle");
    }

    pub(crate) fn step(&mut self, node: usize, glock: usize, input: Input) {
        let mut out = Vec::new();
        self.nodes[node].glocks[glock].step(self.now, input, &mut out);
        invariants::check(&self.nodes[node].glocks[glock]).unwrap();
        for output in out {
            self.act(node, glock, output);
        }
        self.check_exclusion(glock);
    }

    fn act(&mut self, node: usize, glock: usize, output: Output) {
        let local = &mut self.nodes[node];
        match output {
            Output::Granted { holder, .. } => {
                let task = self.tasks.get_mut(&holder.0).unwrap();
                assert_eq!(
                    task.phase,
                    Phase::Waits,
                    "granted twice, or after it failed"
                );
                task.phase = Phase::Holds;
                self.do_io(node, glock, holder.0);
            }
            Output::Failed { holder, why } => {
                let task = self.tasks.get_mut(&holder.0).unwrap();
                assert_eq!(task.phase, Phase::Waits, "failed after it was answered");
                task.phase = Phase::Failed(why);
            }
            Output::Sync => local.hooks.push_back((glock, Hook::Sync)),
            Output::Invalidate { to } => local.hooks.push_back((glock, Hook::Invalidate(to))),
            Output::Instantiate => local.hooks.push_back((glock, Hook::Instantiate)),
            Output::ArmTimer { at } => local.timers[glock] = Some(at),
            Output::Dlm(message) => self.send(node, glock, message),
        }
    }

    fn send(&mut self, node: usize, glock: usize, message: Message) {
        let op = OpId(self.number());
        if matches!(message, Message::Request { .. }) {
            self.nodes[node].locks[glock] = LockId(op.0);
        }
        let session = SessionId(node as u64);
        let local = &mut self.nodes[node];
        let lock = local.locks[glock];
        let value = local.glocks[glock].unstored_value();
        let value = value.map(|bytes| ValueBlock::new(bytes).unwrap());
        if message == Message::Cancel {
            local.cancels.insert(op);
        }
        let resource = || (SPACE, local.glocks[glock].name().resource());
        let kind = message.operation(lock, value, resource);
        local
            .to_table
            .push_back(TableInput::single(session, op, kind));
    }

    /// Does a task's I/O at its grant: reads through the cache (SH), also writes to it (EX), or writes to the disk
    /// (DF).
    fn do_io(&mut self, node: usize, glock: usize, id: u64) {
        let Task { state, .. } = self.tasks[&id];
        let local = &mut self.nodes[node].glocks[glock];
        assert_eq!(
            local.value(),
            self.values[glock],
            "{state} sees an old value"
        );
        let set = &mut self.values[glock];
        let mut bytes = [0; VALUE_BYTES];
        bytes[..8].copy_from_slice(&id.to_le_bytes());
        if local.set_value(bytes) {
            *set = GlockValue { bytes, valid: true };
        }
        assert_eq!(set.bytes == bytes, state == State::Ex, "{state}");
        let (disk, written) = (&mut self.disk[glock], &mut self.written[glock]);
        let cache = &mut self.nodes[node].cache[glock];
        if state == State::Df {
            // Under a cached EX, direct I/O first writes back and drops the node's own cache.
            if let Some(cached) = cache.take().filter(|cached| cached.dirty) {
                *disk = cached.value;
            }
            assert_eq!(*disk, *written, "direct I/O finds an old value");
            *written += 1;
            *disk = *written;
            return;
        }
        let cached = cache.get_or_insert(Cached {
            value: *disk,
            dirty: false,
        });
        assert_eq!(cached.value, *written, "{state} sees an old value");
        if state == State::Ex {
            *written += 1;
            *cached = Cached {
                value: *written,
                dirty: true,
            };
        }
    }

    /// Checks that all holders of a glock, on all nodes, have compatible modes.
    fn check_exclusion(&self, glock: usize) {
        let holds: Vec<&Task> = self
            .tasks
            .values()
            .filter(|task| task.glock == glock && task.phase == Phase::Holds)
            .collect();
        for (at, a) in holds.iter().enumerate() {
            for b in &holds[..at] {
                let share = a.state.mode().compatible(b.state.mode());
                assert!(
                    share,
                    "{} on node {}, {} on node {}",
                    a.state, a.node, b.state, b.node
                );
            }
        }
    }

    /// Keeps all of a node's glocks until the same time, as for an operation that needs them together.
    pub(crate) fn keep(&mut self, node: usize) {
        let until = self.nodes[node].glocks.iter();
        let until = until.map(|glock| glock.useful_until(self.now)).min();
        let until = until.expect("there are glocks");
        for glock in 0..GLOCKS {
            self.step(node, glock, Input::Keep { until });
        }
    }

    /// Returns the cached state of a glock on a node.
    pub(crate) fn state(&self, node: usize, glock: usize) -> State {
        self.nodes[node].glocks[glock].state()
    }

    pub(crate) fn all_free(&self) -> bool {
        self.nodes
            .iter()
            .flat_map(|node| &node.glocks)
            .all(Glock::is_free)
    }
}

fn read(value: &ValueBlock, flags: StatusFlags) -> GlockValue {
    GlockValue {
        bytes: value.as_bytes().try_into().unwrap(),
        valid: !flags.contains(StatusFlags::VALNOTVALID),
    }
}
