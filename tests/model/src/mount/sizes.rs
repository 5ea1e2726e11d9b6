//! A model of the kernel's size (`i_size`) of one file under the FUSE mounts of two nodes. It checks that no call uses
//! a stale size, and that correcting the size loses no data.
//!
//! The kernel has a lock for the file and one for its page. It discards an answer with attributes if their version has
//! changed since the request, or while a write or a truncation is changing the size. A thread applies an answer at any
//! later step. If that changes the size, the thread *cuts* the page in a still later step: it zeroes the part beyond
//! the new size. A write's bytes lie in that page until the daemon reads them, so a late cut can destroy them.
//!
//! An answer alone is thus no reliable way to correct the size. Instead, requests wait while the daemon (the *driver*)
//! corrects it. The driver *raises* a size that is too small with a notification. It lowers one with a system call on
//! its own mount, which either takes the kernel's lock on the file (the *locked call*) or does not (the *unlocked
//! call*). The real [`MountedFile`], here the *machine*, chooses among these.
//!
//! The glocks (cluster locks) and the lock table are real too. The daemon has two threads for requests, and knows a
//! caller only by its requests. Its steps are in `sizes/threads.rs`.
//!
//! # Abstractions
//!
//! The file lies in one page. Its size counts *cells*, and each write (a *record*, if at the end) is one cell. Another
//! model covers the contents of pages, so here a read only checks the size. In place of the attributes' version, each
//! request has a flag that a new version clears. `flock` takes no time. The daemon can always call its own mount.
//! Permissions never change. The daemon drops the page for the other node as soon as that asks, unless it is locked.

mod threads;

use std::hash::{Hash, Hasher};
use std::mem::{replace, take};

use fs_core::kernel_cache::Purpose;
use fs_core::kernel_size::{Call, Timing};
use fs_core::mounted_file::{Input, MountedFile, Timer};
use glock_core::Tick;

use super::faults::{Fault, Found, World, search};
use super::kernel::only_if;
use super::lock::{self, Lock};
use crate::master::Masters;
use crate::shared::Shared;

const NOW: Tick = Tick(2);
const TIMING: Timing = Timing {
    look: 0,
    holder: 1,
    extension: 2,
};

/// How many threads each daemon has for its own calls, notifications and probes. They come first in `Pair::threads`.
const HELPERS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// Asks for the attributes, and ignores them.
    Stat,
    /// Takes the `flock`.
    Lock,
    Unlock,
    /// Seeks to the end, with the file locked in the kernel.
    Seek,
    /// Seeks to the end, and writes a record there. The program must hold the `flock`.
    Record,
    /// Writes a cell, and retries as long as the daemon refuses the write.
    Write(u8),
    /// Writes a cell through the cache, on a handle to which `fcntl` has given `O_APPEND`.
    Append,
    /// Writes a cell past the cache, on a handle that was opened with `O_APPEND`.
    AppendUncached,
    /// Submits a write with `--async-direct-io`, and waits for its completion.
    WriteDirect(u8),
    /// Reads to the end.
    Read,
    /// Reads the page without asking for the size.
    Fault,
    /// Loads this cell through a mapping, which raises SIGBUS beyond the kernel's size.
    Load(u8),
    Truncate(u8),
    /// Asks for the permissions with the file locked, and sets a time, as the kernel's NFS server does.
    Touch,
}

/// A deliberate bug in the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InjectedBug {
    /// Reports the size only in answers that the kernel may not cache, and never corrects it.
    OnlyAnswers,
    /// Lets a request keep its thread while it waits, and serves the daemon's own requests from the same threads.
    WaitsOnThreads,
    /// Never makes the unlocked call, as if it knew that no waiting request has the file locked.
    OnlyLocked,
    /// Hides a write's zeros from the machine.
    TrustsWrites,
    /// Lets the kernel keep its attributes after a direct write.
    KeepsAttributes,
    /// Hides from the machine how far a direct write may raise the kernel's size.
    HiddenExtension,
    /// Tells the machine that each append has landed at the kernel's offset.
    HiddenMisplacement,
    /// Does not drop the page that a write has filled.
    KeepsFilledPage,
    /// Takes the unlocked call's answer for applied, without a look at the kernel's size.
    TrustsCall,
    /// Does not tell the machine that the unlocked call's cut waits for a page.
    IgnoresBlockedCut,
}

/// The programs of two nodes, and the settings for a search.
#[derive(Clone, Debug, Default)]
pub struct Scene {
    /// The file's size at the start, in cells, which both kernels know. It must stay below 8.
    pub size: u8,
    /// Programs that run one after the other before the search, each with its node.
    pub before: Vec<(usize, Vec<Op>)>,
    pub programs: Vec<(usize, Vec<Op>)>,
    /// Whether requests carry a thread ID.
    pub has_ids: bool,
    /// Whether each cell is a page, so that a write fills it. Programs may then read and write only the first one.
    pub has_whole_pages: bool,
    /// Whether a thread can be so slow to apply the answer to its own write or truncation that the daemon times out.
    pub starves_changes: bool,
    /// Whether [`Timing::extension`] never passes. Then nothing excuses a size that is too large.
    pub is_patient: bool,
    pub injected_bug: Option<InjectedBug>,
}

/// Checks every state of a scene, and that the programs can still end from each. Returns the number of states.
pub fn check(scene: &Scene) -> Result<usize, Found> {
    let (masters, size) = (Masters::new(), scene.size);
    let node = Node {
        size,
        ..Node::default()
    };
    let helper = |id| Thread::new(&(id / HELPERS, Vec::new()));
    let mut pair = Pair {
        size,
        nodes: [node; 2],
        machines: [(); 2].map(|()| Shared::new(MountedFile::default())),
        invalidations: Vec::new(),
        calls: Vec::new(),
        has_whole_pages: scene.has_whole_pages,
        threads: (0..2 * HELPERS).map(helper).collect(),
        lock: Lock::new(1),
        is_flocked: false,
        has_ids: scene.has_ids,
        starves_changes: scene.starves_changes,
        is_patient: scene.is_patient,
        injected_bug: None,
        fault: None,
    };
    pair.open();
    for program in &scene.before {
        pair.threads.push(Thread::new(program));
        pair.finish(&masters);
        pair.threads.pop();
    }
    pair.injected_bug = scene.injected_bug;
    pair.threads.extend(scene.programs.iter().map(Thread::new));
    search(&masters, pair)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Page {
    #[default]
    Absent,
    /// Locked by a read, or by a write that found the page absent.
    Locked,
    Valid,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    /// The size that the kernel has cached.
    size: u8,
    caches_attributes: bool,
    /// Whether a thread has the kernel's lock on the file.
    is_locked: bool,
    /// Whether that thread is changing the size, so that the kernel discards answers.
    is_unstable: bool,
    page: Page,
    writer_has_page: bool,
    /// Whether the thread with the file's lock appends past the cache. The kernel applies answers meanwhile.
    is_appending_uncached: bool,
    /// The cell that holds a write's bytes until the daemon reads them. `is_zeroed` is set if a cut has hit it.
    written: Option<u8>,
    is_zeroed: bool,
    /// Whether an answer has let the kernel cache the attributes. This field and the next ones are the daemon's.
    has_shown: bool,
    /// Whether the machine waits until no thread has the file locked, to learn that an append has ended.
    awaits_writer: bool,
    /// Whether the machine's timer is running.
    is_armed: bool,
    /// The time from which the machine counts its delays, or 0 if there is none.
    since: u8,
    /// Whether a read may have stopped waiting for the size, because another call was extending the file.
    has_given_way: bool,
}

/// The daemon's work for a request, which it does under a holder of the glock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Work {
    Getattr,
    Lock,
    /// Reads the page.
    Fill,
    Write {
        at: u8,
        is_record: bool,
    },
    Append(u8),
    WriteDirect(u8),
    Resize(u8),
    Touch,
    /// Answers the daemon's call on its own mount.
    Own(Call),
}

/// A step of a system call, in the kernel or in the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    Flock,
    Unflock,
    /// Locks the file. The flag is set if the call changes the size.
    LockFile(bool),
    Unlock,
    /// Begins a call whose size is checked.
    Begin,
    /// Asks for the attributes, unless they are cached.
    Ask,
    /// Sends a request. `Take` then lets the daemon read it, and `Hold` asks for the glock if there is no loan.
    Send(Work),
    Take(Work),
    Hold(Work),
    Serve(Work),
    /// Waits until the machine releases the request. The value is the size that the request has seen.
    Parked(Work, u8),
    /// Applies an answer with this size, unless the kernel discards it. The flag is set if the kernel may cache it.
    Apply(u8, bool),
    /// Applies an answer with this size that the kernel never discards, such as the answer to a truncation.
    Impose(u8),
    Cut(u8),
    NeedPage,
    EndRead,
    EndFault,
    EndSeek {
        writes: bool,
    },
    Load(u8),
    BeginWrite {
        at: u8,
        is_record: bool,
    },
    BeginAppend {
        is_cached: bool,
    },
    /// Copies a write's bytes into this cell of the page.
    Copy(u8, Work),
    /// The daemon delays a write's answer until its page is dropped, or turns out to be locked.
    AwaitRepair,
    /// Raises the kernel's size to this end of a write, and unlocks the file. The end is 0 if the write has failed.
    EndWrite(u8),
    /// Sends a direct write. The kernel keeps the file locked only if the write ends beyond its size.
    Submit(u8),
    /// The daemon has done a direct write.
    Landed,
    /// Ends a direct write that lay within the kernel's size.
    Complete,
    /// Sets the kernel's size by a notification. `Raised` then waits for the page, and reports to the machine.
    Raise(u8),
    Raised(u8),
    /// Lets the daemon read the kernel's size without a request. `Probed` reports that size to the machine.
    Probe,
    Probed(u8),
    /// Reads the kernel's size after the unlocked call was answered with this one.
    Verify(u8),
    /// Ends the daemon's call, with the kernel's size unless the call was refused.
    End(Call, Option<u8>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Thread {
    node: usize,
    /// A stack: the next step is at the end.
    steps: Vec<Step>,
    /// Whether the attributes' version is unchanged since the thread's request.
    is_current: bool,
    /// Whether its request occupies a thread of the daemon's pool.
    has_thread: bool,
    /// The id of its request in the machine, or 0.
    job: u64,
    /// Bit `n` is set if the running call may see size `n`, because the file had that size during the call.
    allowed: u8,
    /// The bit of the size before this thread's change. Other calls may still see that size until the change returns.
    replaced: u8,
}

/// Packs the small fields into one word, because hashing threads is much of the search's work.
impl Hash for Thread {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            node,
            ref steps,
            is_current,
            has_thread,
            job,
            allowed,
            replaced,
        } = *self;
        let [node, count, job] = [node, steps.len(), job as usize].map(|it| it as u8);
        let word = [
            node,
            count,
            job,
            is_current.into(),
            has_thread.into(),
            allowed,
            replaced,
            0,
        ];
        state.write_u64(u64::from_le_bytes(word));
        Step::hash_slice(steps, state);
    }
}

impl Thread {
    fn new((node, ops): &(usize, Vec<Op>)) -> Self {
        use Step::{Ask, Begin, EndSeek, LockFile, Send, Unlock};
        let is_record = false;
        let steps = ops.iter().flat_map(|&op| match op {
            Op::Stat => vec![Ask],
            Op::Lock => vec![Step::Flock, Send(Work::Lock)],
            Op::Unlock => vec![Step::Unflock],
            Op::Seek => vec![Begin, LockFile(false), Ask, EndSeek { writes: false }],
            Op::Record => vec![Begin, LockFile(false), Ask, EndSeek { writes: true }],
            Op::Write(at) => vec![Step::BeginWrite { at, is_record }],
            Op::Append => vec![Step::BeginAppend { is_cached: true }],
            Op::AppendUncached => vec![Step::BeginAppend { is_cached: false }],
            Op::WriteDirect(at) => vec![Step::Submit(at)],
            Op::Read => vec![Begin, Ask, Step::EndRead],
            Op::Fault => vec![Begin, Step::NeedPage, Step::EndFault],
            Op::Load(at) => vec![Step::Load(at)],
            Op::Truncate(size) => vec![LockFile(true), Send(Work::Resize(size)), Unlock],
            Op::Touch => vec![LockFile(false), Ask, Send(Work::Touch), Unlock],
        });
        Self {
            node: *node,
            steps: steps.rev().collect(),
            ..Self::default()
        }
    }
}

/// An action of the model. Except in `Thread` and `Repair`, the number is a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Thread(usize),
    /// Runs the glock's invalidation hook, after which the node gives the glock up.
    Invalidate(usize),
    /// Drops the page after a write. The number indexes `Pair::invalidations`.
    Repair(usize),
    Timer(usize),
    /// Lets [`Timing::holder`] pass, after which the machine stops waiting for the thread that has the file locked.
    Wait(usize),
    /// Lets [`Timing::extension`] pass, after which a read stops waiting for a call that extends the file.
    WaitLong(usize),
    /// Lets the daemon notice that its unlocked call's cut waits for the page.
    NoticeBlockedCut(usize),
}

/// A state of the model: both nodes, and the file's true `size` on the volume.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Pair {
    size: u8,
    nodes: [Node; 2],
    machines: [Shared<MountedFile>; 2],
    /// The requests to drop the page, and the calls to make on the glocks, each with its node.
    invalidations: Vec<(usize, Purpose)>,
    calls: Vec<(usize, lock::Call)>,
    has_whole_pages: bool,
    threads: Vec<Thread>,
    lock: Lock,
    is_flocked: bool,
    has_ids: bool,
    starves_changes: bool,
    is_patient: bool,
    injected_bug: Option<InjectedBug>,
    fault: Option<Fault>,
}

/// The kernel's steps, and the checks on the results of calls.
impl Pair {
    /// Returns false for the usual ways in which a thread is blocked, which saves the search a copy of the state.
    fn may_run(&self, id: usize) -> bool {
        let (thread, here) = (&self.threads[id], &self.nodes[self.threads[id].node]);
        match thread.steps.last() {
            None | Some(Step::Parked(..)) => false,
            Some(
                Step::LockFile(_)
                | Step::BeginWrite { .. }
                | Step::BeginAppend { .. }
                | Step::Submit(_),
            ) => !here.is_locked,
            Some(Step::Cut(_) | Step::Raised(_) | Step::Copy(..) | Step::NeedPage) => {
                here.page != Page::Locked
            }
            Some(Step::Serve(Work::Getattr | Work::Lock | Work::Touch | Work::WriteDirect(_))) => {
                self.lock.is_held_by(id)
            }
            Some(_) => true,
        }
    }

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

    /// Changes the size on the volume. Every running call may see the new size from now on.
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
        if self.nodes[node].size != size && self.injected_bug != Some(InjectedBug::OnlyAnswers) {
            self.then(id, &[Step::Cut(size)]);
        }
        self.touch(node, size);
    }

    fn unlock(&mut self, id: usize) {
        let here = &mut self.nodes[self.threads[id].node];
        (here.is_locked, here.is_unstable, here.is_appending_uncached) = (false, false, false);
        self.threads[id].replaced = 0;
    }

    /// Ends a call that uses the kernel's size. `short` is the fault to report if that size is too small.
    fn use_size(&mut self, id: usize, short: Option<Fault>) {
        let here = self.nodes[self.threads[id].node];
        let (bit, allowed) = (1 << here.size, take(&mut self.threads[id].allowed));
        match short {
            // The kernel's size is above every allowed one. Only a long wait or a starved change excuses that.
            _ if bit > allowed => {
                let is_excused = here.has_given_way || self.starves_changes && !self.is_patient;
                self.require(is_excused, Fault::StaleSize);
            }
            Some(short) => self.require(allowed & bit != 0, short),
            None => {}
        }
    }

    fn step_call(&mut self, id: usize, step: Step) -> Option<()> {
        let (node, here) = (self.threads[id].node, self.nodes[self.threads[id].node]);
        match step {
            Step::Flock => only_if(!replace(&mut self.is_flocked, true))?,
            Step::Unflock => self.is_flocked = false,
            Step::LockFile(resizes) => {
                only_if(!here.is_locked)?;
                (self.nodes[node].is_locked, self.nodes[node].is_unstable) = (true, resizes);
            }
            Step::Unlock => self.unlock(id),
            Step::Begin => {
                self.threads[id].allowed = self.visible();
                let next = self.threads[id].steps.pop()?;
                return self.advance_by(id, next);
            }
            Step::Ask if here.caches_attributes => {}
            Step::Ask => return self.advance_by(id, Step::Send(Work::Getattr)),
            Step::Apply(size, may_cache) => {
                if take(&mut self.threads[id].is_current) && !here.is_unstable {
                    self.impose(id, size);
                    self.nodes[node].caches_attributes = may_cache;
                }
            }
            Step::Impose(size) => self.impose(id, size),
            Step::Cut(size) => {
                only_if(here.page != Page::Locked)?;
                // A page that is dropped as a whole keeps the write's bytes.
                let is_partial = size > 0 && !self.has_whole_pages;
                self.nodes[node].is_zeroed |=
                    is_partial && here.written.is_some_and(|at| at >= size);
            }
            Step::NeedPage if here.page == Page::Absent => {
                self.nodes[node].page = Page::Locked;
                self.then(id, &[Step::Send(Work::Fill)]);
            }
            Step::NeedPage => only_if(here.page == Page::Valid)?,
            Step::EndRead => self.use_size(id, Some(Fault::ShortRead)),
            Step::EndFault => self.use_size(id, None),
            Step::EndSeek { writes } => {
                let (at, is_record) = (here.size, true);
                self.use_size(id, (!writes).then_some(Fault::ShortRead));
                self.unlock(id);
                if writes {
                    self.then(id, &[Step::BeginWrite { at, is_record }]);
                }
            }
            Step::Load(at) => {
                let may_be_beyond = self.visible().trailing_zeros() <= at.into();
                self.require(at < here.size || may_be_beyond, Fault::Sigbus);
            }
            _ => self.step_write(id, step)?,
        }
        Some(())
    }

    fn step_write(&mut self, id: usize, step: Step) -> Option<()> {
        let node = self.threads[id].node;
        let here = &mut self.nodes[node];
        match step {
            Step::BeginWrite { at, is_record } => {
                only_if(!here.is_locked)?;
                (here.is_locked, here.is_unstable) = (true, at >= here.size);
                self.then(id, &[Step::Copy(at, Work::Write { at, is_record })]);
            }
            Step::BeginAppend { is_cached } => {
                only_if(!replace(&mut here.is_locked, true))?;
                (here.is_unstable, here.is_appending_uncached) = (is_cached, !is_cached);
                let next = match is_cached {
                    true => Step::Copy(here.size, Work::Append(here.size)),
                    false => Step::Send(Work::Append(here.size)),
                };
                self.then(id, &[next]);
            }
            Step::Copy(at, work) => {
                match here.page {
                    Page::Absent if self.has_whole_pages => here.page = Page::Valid,
                    Page::Absent => here.page = Page::Locked,
                    Page::Locked => return None,
                    Page::Valid => here.written = Some(at),
                }
                here.writer_has_page = here.page == Page::Locked;
                self.then(id, &[Step::Send(work)]);
            }
            Step::EndWrite(end) => {
                if take(&mut here.writer_has_page) {
                    here.page = Page::Absent;
                }
                let size = here.size.max(end);
                // The kernel chose the append's offset before any correction, so the calls under way can see its end.
                if here.is_appending_uncached {
                    let calls = self
                        .threads
                        .iter_mut()
                        .filter(|it| it.node == node && it.allowed != 0);
                    calls.for_each(|it| it.allowed |= 1 << size);
                }
                self.touch(node, size);
                self.unlock(id);
            }
            Step::Submit(at) => {
                only_if(!here.is_locked)?;
                here.is_locked = at >= here.size;
                let end = match here.is_locked {
                    true => Step::EndWrite(at + 1),
                    false => Step::Complete,
                };
                self.then(id, &[Step::Send(Work::WriteDirect(at)), Step::Landed, end]);
            }
            Step::Complete => {
                self.renew_version(node);
                self.threads[id].replaced = 0;
            }
            _ => unreachable!("the daemon takes the other steps"),
        }
        Some(())
    }
}

impl World for Pair {
    type Action = Action;

    fn candidates(&self) -> Vec<Action> {
        let threads = (0..self.threads.len()).filter(|&id| self.may_run(id));
        let mut actions = Vec::from_iter(threads.map(Action::Thread));
        actions.extend((0..self.invalidations.len()).map(Action::Repair));
        for (node, here) in self.nodes.iter().enumerate() {
            actions.extend(
                self.lock
                    .is_invalidating(node)
                    .then_some(Action::Invalidate(node)),
            );
            if here.is_armed {
                actions.extend((here.since > 1).then_some(Action::Wait(node)));
                actions.push(Action::Timer(node));
                let may_be_stuck =
                    here.is_unstable || here.is_appending_uncached || self.starves_changes;
                if may_be_stuck && !self.is_patient {
                    actions.extend((here.since > 0).then_some(Action::WaitLong(node)));
                    actions.extend(
                        (here.page == Page::Locked).then_some(Action::NoticeBlockedCut(node)),
                    );
                }
            }
        }
        actions
    }

    fn act(&mut self, masters: &Masters, action: Action) -> Option<()> {
        match action {
            Action::Thread(id) => self.advance(masters, id)?,
            Action::Invalidate(node) => self.invalidate(masters, node),
            Action::Repair(at) => self.drop_page(at)?,
            Action::Timer(node) => {
                self.nodes[node].is_armed = false;
                self.step_machine(node, Input::Timer(Timer::Size));
            }
            Action::Wait(node) => self.wait(node, Tick(1))?,
            Action::WaitLong(node) => {
                self.wait(node, Tick(0))?;
                self.nodes[node].has_given_way = true;
            }
            Action::NoticeBlockedCut(node) => self.notice_blocked_cut(node)?,
        }
        self.settle(masters);
        // The nodes are symmetric, so only node 0's daemon threads can be delayed. Node 1's run at once.
        let helper = |pair: &Self| {
            let mut busy = (HELPERS..2 * HELPERS).filter(|&id| pair.may_run(id));
            busy.find_map(|id| pair.after(masters, Action::Thread(id)))
        };
        if let Some(next) = helper(self) {
            *self = next;
        }
        Some(())
    }

    fn describe(&self, action: Action) -> String {
        let kernels = self.nodes.map(|it| it.size);
        let sizes = format!("stored {}, kernels {kernels:?}", self.size);
        let Action::Thread(id) = action else {
            return format!("{sizes}; {action:?}");
        };
        let Thread { node, steps, .. } = &self.threads[id];
        let step = steps[steps.len() - 1];
        format!("{sizes}; node {node}, thread {id}: {step:?}")
    }

    fn fault(&self) -> Option<Fault> {
        self.fault
    }

    fn has_ended(&self) -> bool {
        self.threads.iter().all(|it| it.steps.is_empty())
    }
}
