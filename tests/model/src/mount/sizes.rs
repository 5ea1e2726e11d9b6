//! A model of the kernel's size of one file under the mounts of two nodes.
//!
//! The kernel discards an answer with attributes if their version has changed since the request, or while a write or a
//! truncation is changing the size. A thread applies its answer at any later step. If that changes the size, the thread
//! cuts the page off there, later again. A write's bytes lie in that page until the daemon reads them.
//!
//! The glocks and the lock table are the real ones. The driver's rules have no pure machine, so they are **restated**
//! here, from `sizes.rs`, `truncations.rs`, `direct.rs` and `invalidate` in `fs-node/src/filesystem/mount/`. Change
//! both together.
//!
//! # Abstractions
//!
//! The file is a few cells of one page, and a record is one cell. The model of pages covers contents and loans, so a
//! read or a load only compares with the size here, and no READ request corrects it. A version is a flag on each
//! request that it has overtaken. `flock` takes no time. The daemon can always call its own mount, and sees every
//! thread's progress. It never learns that a thread has raised the size, so it sends more notifications than the real
//! one. There is no `O_APPEND`, no change of permissions, and no request for attributes from a call that has the file
//! locked.

use std::mem::take;

use glock_core::State;

use super::faults::{Fault, Found, World, search};
use super::kernel::only_if;
use super::lock::Lock;
use crate::master::Masters;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Open,
    /// Asks for the attributes, and ignores them. The file may be closed.
    Stat,
    Lock,
    Unlock,
    /// Seeks to the end, and writes a record there. The program has the lock.
    Record,
    Write(u8),
    /// Submits a write with `--async-direct-io`, and waits for its completion.
    WriteDirect(u8),
    /// Reads to the end.
    Read,
    Load(u8),
    Truncate(u8),
}

/// A deliberate bug in the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Sabotage {
    /// Lets the size travel only in answers. The kernel may not cache them, so that no invalidation discards one, and
    /// their cuts are taken to be harmless.
    OnlyAnswers,
    /// Lowers the size by a call that does not lock the file.
    UnlockedLowering,
    /// Waits for no answer that changes the size.
    NoAwait,
    /// Leaves the kernel its attributes after a direct write.
    KeepsAttributes,
    /// Notes only after a direct write that it may raise the kernel's size.
    LateExtension,
}

/// The programs of two nodes, and their circumstances.
#[derive(Clone, Debug, Default)]
pub struct Scene {
    /// The file's size at the start, in cells, which both kernels know. It must stay below 8.
    pub size: u8,
    /// Programs that run one after the other before the search, each with its node.
    pub before: Vec<(usize, Vec<Op>)>,
    pub programs: Vec<(usize, Vec<Op>)>,
    pub sabotage: Option<Sabotage>,
}

/// Checks every state of a scene, and that an end can be reached from each. Returns the number of states.
pub fn check(scene: &Scene) -> Result<usize, Found> {
    let (masters, size) = (Masters::new(), scene.size);
    let node = Node {
        size,
        bounds: (size, size),
        ..Node::default()
    };
    let mut pair = Pair {
        size,
        nodes: [node; 2],
        threads: vec![Thread::new(&(0, Vec::new())), Thread::new(&(1, Vec::new()))],
        lock: Lock::new(1),
        is_flocked: false,
        sabotage: scene.sabotage,
        fault: None,
    };
    pair.lock.has_hook = true;
    for program in &scene.before {
        pair.threads.push(Thread::new(program));
        pair.finish(&masters);
        pair.threads.pop();
    }
    pair.threads.extend(scene.programs.iter().map(Thread::new));
    search(&masters, pair)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    /// The kernel's.
    size: u8,
    caches_attributes: bool,
    /// Whether a thread has the kernel's lock on the file.
    is_locked: bool,
    /// Whether that thread is changing the size, so that the kernel discards answers.
    is_unstable: bool,
    /// The cell with a write's bytes, until the daemon reads them.
    written: Option<u8>,
    /// From here on, the fields are the daemon's.
    is_open: bool,
    /// The least and the most that the kernel's size can be.
    bounds: (u8, u8),
    is_right: bool,
    /// Whether an answer has let the kernel cache attributes.
    has_shown: bool,
}

/// A step of a system call, in the kernel or in the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    Open,
    Flock,
    Unflock,
    /// Makes the kernel's size right, if it may not be.
    Refresh {
        is_patient: bool,
    },
    Hold(State),
    Correct {
        is_patient: bool,
    },
    AwaitLowering,
    /// Begins a call that uses the size, and asks for it unless it is cached.
    Ask,
    Answer,
    Apply(u8),
    Cut(u8),
    EndStat,
    EndSeek,
    EndRead,
    Load(u8),
    /// Locks the file, and copies a write's bytes into the page.
    Copy {
        at: u8,
        is_record: bool,
    },
    Store {
        at: u8,
        is_record: bool,
    },
    EndWrite(u8),
    /// Sends a direct write. The kernel keeps the file locked only if the write ends beyond its size.
    Submit(u8),
    Announce(u8),
    StoreDirect(u8),
    Extend(u8),
    DropAttributes,
    Complete,
    LockToResize,
    Resize(u8),
    /// Applies an answer that is never discarded.
    Impose(u8),
    /// Answers the daemon's own call. It keeps its holder until the kernel has applied that.
    Lower,
    Unlock,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Thread {
    node: usize,
    /// The next one is last.
    steps: Vec<Step>,
    /// Whether the version is still that of its request.
    is_current: bool,
    /// Whether it has an answer that can change the size, and has not finished with it.
    is_expected: bool,
    /// A bit for each size that its call may see.
    allowed: u8,
    /// A bit for the size before its change, which others may see until its call returns.
    replaced: u8,
}

impl Thread {
    fn new((node, ops): &(usize, Vec<Op>)) -> Self {
        let (refresh, is_record) = (|is_patient| Step::Refresh { is_patient }, false);
        let steps = ops.iter().flat_map(|&op| match op {
            Op::Open => vec![Step::Open, refresh(true)],
            Op::Stat => vec![Step::Ask, Step::EndStat],
            Op::Lock => vec![Step::Flock, refresh(true)],
            Op::Unlock => vec![Step::Unflock],
            Op::Record => vec![Step::Ask, Step::EndSeek],
            Op::Write(at) => vec![Step::Copy { at, is_record }],
            Op::WriteDirect(at) => vec![Step::Submit(at)],
            Op::Read => vec![Step::Ask, Step::EndRead],
            Op::Load(at) => vec![Step::Load(at)],
            Op::Truncate(size) => vec![
                Step::LockToResize,
                refresh(false),
                Step::Hold(State::Ex),
                Step::Resize(size),
            ],
        });
        Self {
            node: *node,
            steps: steps.rev().collect(),
            ..Self::default()
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Thread(usize),
    /// Runs a node's hook, before its glock goes.
    Invalidate(usize),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Pair {
    size: u8,
    nodes: [Node; 2],
    /// The first two make the daemons' own calls.
    threads: Vec<Thread>,
    lock: Lock,
    is_flocked: bool,
    sabotage: Option<Sabotage>,
    fault: Option<Fault>,
}

/// The kernel, and what programs may see.
impl Pair {
    fn then(&mut self, id: usize, steps: &[Step]) {
        self.threads[id].steps.extend(steps.iter().rev());
    }

    fn require(&mut self, is_true: bool, fault: Fault) {
        if !is_true {
            self.fault.get_or_insert(fault);
        }
    }

    /// Returns a bit for each size that a call may see if it begins now.
    fn visible(&self) -> u8 {
        let add = |bits, thread: &Thread| bits | thread.replaced;
        self.threads.iter().fold(1 << self.size, add)
    }

    fn resize(&mut self, id: usize, size: u8) {
        self.threads[id].replaced = 1 << self.size;
        self.size = size;
        for thread in self.threads.iter_mut().filter(|it| it.allowed != 0) {
            thread.allowed |= 1 << size;
        }
    }

    /// Sets the kernel's size with a new version, and outdates its other attributes.
    fn touch(&mut self, node: usize, size: u8) {
        (self.nodes[node].size, self.nodes[node].caches_attributes) = (size, false);
        self.renew_version(node);
    }

    fn renew_version(&mut self, node: usize) {
        for thread in self.threads.iter_mut().filter(|it| it.node == node) {
            thread.is_current = false;
        }
    }

    /// Takes the size from an answer.
    fn impose(&mut self, id: usize, size: u8) {
        let node = self.threads[id].node;
        match self.nodes[node].size == size || self.sabotage == Some(Sabotage::OnlyAnswers) {
            true => self.threads[id].is_expected = false,
            false => self.then(id, &[Step::Cut(size)]),
        }
        self.touch(node, size);
    }

    fn unlock(&mut self, id: usize) {
        let here = &mut self.nodes[self.threads[id].node];
        (here.is_locked, here.is_unstable) = (false, false);
        self.threads[id].replaced = 0;
    }

    /// Ends a call that uses the kernel's size. `short` is the fault if that is too small.
    fn use_size(&mut self, id: usize, short: Fault) {
        let bit = 1 << self.nodes[self.threads[id].node].size;
        let allowed = take(&mut self.threads[id].allowed);
        let fault = if bit < allowed {
            short
        } else {
            Fault::StaleSize
        };
        self.require(allowed & bit != 0, fault);
    }

    fn submit(&mut self, id: usize, at: u8) -> Option<()> {
        let here = &mut self.nodes[self.threads[id].node];
        only_if(!here.is_locked)?;
        here.is_locked = at >= here.size;
        let end = match here.is_locked {
            true => Step::EndWrite(at + 1),
            false => Step::Complete,
        };
        let store = [
            Step::Announce(at + 1),
            Step::Hold(State::Ex),
            Step::StoreDirect(at),
        ];
        self.then(id, &[Step::Extend(at + 1), Step::DropAttributes, end]);
        self.then(id, &store);
        Some(())
    }

    fn step_kernel(&mut self, id: usize, step: Step) -> Option<()> {
        let (node, here) = (self.threads[id].node, self.nodes[self.threads[id].node]);
        match step {
            Step::Flock => only_if(!std::mem::replace(&mut self.is_flocked, true))?,
            Step::Unflock => self.is_flocked = false,
            Step::Ask => {
                self.threads[id].allowed = self.visible();
                if !here.caches_attributes {
                    self.threads[id].is_current = true;
                    self.then(id, &[Step::Hold(State::Sh), Step::Answer]);
                }
            }
            Step::Apply(size) if take(&mut self.threads[id].is_current) && !here.is_unstable => {
                self.impose(id, size);
                self.nodes[node].caches_attributes = self.sabotage != Some(Sabotage::OnlyAnswers);
            }
            Step::Apply(_) => self.threads[id].is_expected = false,
            Step::Impose(size) => self.impose(id, size),
            Step::Cut(size) => {
                self.require(here.written.is_none_or(|at| at < size), Fault::ZeroedWrite);
                self.threads[id].is_expected = false;
            }
            Step::EndStat => self.threads[id].allowed = 0,
            Step::EndSeek => {
                self.threads[id].allowed = 0;
                let (at, is_record) = (here.size, true);
                self.then(id, &[Step::Copy { at, is_record }]);
            }
            Step::EndRead => self.use_size(id, Fault::ShortRead),
            Step::Load(at) => {
                let may_be_beyond = self.visible().trailing_zeros() <= at.into();
                self.require(at < here.size || may_be_beyond, Fault::Sigbus);
            }
            Step::Copy { at, is_record } => {
                only_if(!here.is_locked)?;
                let now = &mut self.nodes[node];
                (now.is_locked, now.is_unstable, now.written) = (true, at >= here.size, Some(at));
                let (refresh, hold) = (Step::Refresh { is_patient: false }, Step::Hold(State::Ex));
                self.then(id, &[refresh, hold, Step::Store { at, is_record }]);
            }
            Step::EndWrite(end) => {
                self.touch(node, here.size.max(end));
                self.unlock(id);
            }
            Step::Submit(at) => self.submit(id, at)?,
            Step::Complete => {
                self.renew_version(node);
                self.threads[id].replaced = 0;
            }
            Step::LockToResize => {
                only_if(!here.is_locked)?;
                // The daemon's own call only sets a time.
                (self.nodes[node].is_locked, self.nodes[node].is_unstable) = (true, id != node);
            }
            Step::Unlock => self.unlock(id),
            _ => unreachable!("the daemon takes the other steps"),
        }
        Some(())
    }
}

/// The daemon.
impl Pair {
    fn corrects(&self, node: usize) -> bool {
        !self.nodes[node].is_right && self.sabotage != Some(Sabotage::OnlyAnswers)
    }

    /// Returns `None` while an answer that changes the size is not applied.
    fn await_answers(&self, node: usize) -> Option<()> {
        let waits = !matches!(
            self.sabotage,
            Some(Sabotage::NoAwait | Sabotage::OnlyAnswers)
        );
        let is_awaited = |it: &Thread| it.node == node && it.is_expected;
        only_if(!(waits && self.threads.iter().any(is_awaited)))
    }

    /// Raises the kernel's size, or begins to lower it. Returns whether it is right.
    fn correct(&mut self, node: usize) -> Option<bool> {
        if !self.corrects(node) {
            return Some(true);
        }
        self.await_answers(node)?;
        let (size, (least, most)) = (self.size, self.nodes[node].bounds);
        if least < size && self.nodes[node].size < size {
            self.touch(node, size);
        }
        let here = &mut self.nodes[node];
        (here.bounds, here.is_right) = ((size, most.max(size)), most <= size);
        if most > size && self.threads[node].steps.is_empty() {
            let call = [
                Step::LockToResize,
                Step::Hold(State::Sh),
                Step::Lower,
                Step::Unlock,
            ];
            let locks = self.sabotage != Some(Sabotage::UnlockedLowering);
            self.then(node, if locks { &call } else { &call[1..3] });
        }
        Some(most <= size)
    }

    fn answer(&mut self, id: usize) -> Option<()> {
        let (node, size) = (self.threads[id].node, self.size);
        let here = &mut self.nodes[node];
        if here.is_open {
            here.is_right &= here.bounds.0 >= size;
            if !self.correct(node)? {
                self.then(
                    id,
                    &[Step::AwaitLowering, Step::Hold(State::Sh), Step::Answer],
                );
                return Some(());
            }
        }
        let here = &mut self.nodes[node];
        if !here.is_right && here.bounds != (size, size) {
            here.bounds = (here.bounds.0.min(size), here.bounds.1.max(size));
            self.threads[id].is_expected = true;
        }
        here.has_shown = self.sabotage != Some(Sabotage::OnlyAnswers);
        self.then(id, &[Step::Apply(size)]);
        Some(())
    }

    /// Does the work for which a thread has asked for a holder.
    fn serve(&mut self, id: usize, step: Step) -> Option<()> {
        let (node, size) = (self.threads[id].node, self.size);
        let (least, most) = self.nodes[node].bounds;
        match step {
            Step::Correct { is_patient } => {
                if !self.correct(node)? && is_patient {
                    self.then(id, &[Step::AwaitLowering, Step::Refresh { is_patient }]);
                }
            }
            Step::Answer => self.answer(id)?,
            Step::Store { at, is_record } => {
                self.require(!is_record || at >= size, Fault::Overwritten);
                self.require(!is_record || at <= size, Fault::StaleSize);
                self.resize(id, size.max(at + 1));
                let here = &mut self.nodes[node];
                (here.bounds, here.written) = ((least, most.max(at + 1)), None);
                self.then(id, &[Step::EndWrite(at + 1)]);
            }
            Step::StoreDirect(at) => {
                self.resize(id, size.max(at + 1));
                // A call that may see a smaller size may also see this write before the one that has overtaken it.
                for thread in &mut self.threads {
                    thread.allowed |= u8::from(thread.allowed % (2 << at) != 0) << (at + 1);
                }
            }
            Step::Resize(size) => {
                self.resize(id, size);
                self.nodes[node].bounds = (least.min(size), size);
                self.threads[id].is_expected = true;
                self.then(id, &[Step::Impose(size), Step::Unlock]);
            }
            Step::Lower => {
                self.await_answers(node)?;
                only_if(!self.nodes[node].is_unstable)?;
                self.impose(id, size);
                (self.nodes[node].bounds, self.nodes[node].is_right) = ((size, size), true);
            }
            _ => unreachable!("the other steps need no holder"),
        }
        Some(())
    }

    fn invalidate(&mut self, masters: &Masters, node: usize) -> Option<()> {
        self.nodes[node].is_right = false;
        if take(&mut self.nodes[node].has_shown) {
            self.await_answers(node)?;
            self.touch(node, self.nodes[node].size);
        }
        self.lock.end_invalidation(masters, node);
        Some(())
    }

    fn advance(&mut self, masters: &Masters, id: usize) -> Option<()> {
        let (node, step) = (self.threads[id].node, self.threads[id].steps.pop()?);
        match step {
            Step::Open => self.nodes[node].is_open = true,
            Step::Refresh { is_patient } if self.corrects(node) => {
                self.then(id, &[Step::Hold(State::Sh), Step::Correct { is_patient }]);
            }
            Step::Refresh { .. } => {}
            Step::Hold(state) => self.lock.hold(masters, node, id, state),
            Step::Announce(_) if self.sabotage == Some(Sabotage::LateExtension) => {}
            Step::Announce(end) => {
                let (_, most) = &mut self.nodes[node].bounds;
                *most = end.max(*most);
            }
            Step::Extend(end) => {
                let here = &mut self.nodes[node];
                if here.bounds.0 < end {
                    (here.bounds.1, here.is_right) = (here.bounds.1.max(end), false);
                }
            }
            Step::DropAttributes if self.sabotage == Some(Sabotage::KeepsAttributes) => {}
            Step::DropAttributes => {
                self.await_answers(node)?;
                self.touch(node, self.nodes[node].size);
            }
            Step::AwaitLowering => {
                only_if(self.nodes[node].is_right || self.threads[node].steps.is_empty())?;
            }
            Step::Correct { .. }
            | Step::Answer
            | Step::Store { .. }
            | Step::StoreDirect(_)
            | Step::Resize(_)
            | Step::Lower => {
                only_if(self.lock.is_held_by(id))?;
                self.serve(id, step)?;
                self.lock.release(masters, node, id);
            }
            _ => self.step_kernel(id, step)?,
        }
        Some(())
    }
}

impl World for Pair {
    type Action = Action;

    fn candidates(&self) -> Vec<Action> {
        let threads = (0..self.threads.len()).filter(|&id| !self.threads[id].steps.is_empty());
        let hooks = (0..2).filter(|&node| self.lock.is_invalidating(node));
        threads
            .map(Action::Thread)
            .chain(hooks.map(Action::Invalidate))
            .collect()
    }

    fn act(&mut self, masters: &Masters, action: Action) -> Option<()> {
        match action {
            Action::Thread(id) => self.advance(masters, id),
            Action::Invalidate(node) => self.invalidate(masters, node),
        }
    }

    fn describe(&self, action: Action) -> String {
        let sizes = format!(
            "stored {}, kernels {:?}",
            self.size,
            self.nodes.map(|it| it.size)
        );
        let Action::Thread(id) = action else {
            return format!("{sizes}; {action:?}");
        };
        let Thread { node, steps, .. } = &self.threads[id];
        format!(
            "{sizes}; node {node}, thread {id}: {:?}",
            steps[steps.len() - 1]
        )
    }

    fn fault(&self) -> Option<Fault> {
        self.fault
    }

    fn has_ended(&self) -> bool {
        self.threads.iter().all(|it| it.steps.is_empty())
    }
}
