//! A model that checks that no system call uses a stale cached name (a dentry, or *entry*), in two directories on two
//! FUSE mounts. It runs the real glocks (cluster locks), the real lock table, and [`KernelNames`], the *machine*.
//!
//! Another node may change a name that the kernel has cached. But before the kernel uses a name, it checks the
//! directory's permissions (a *search*). So a node that gives up a directory's glock drops those permissions from the
//! kernel, and the next search has to ask the FUSE daemon (the *driver*). The machine delays the answer until the
//! daemon has found the stale names (a *check*), and has made the kernel drop them (a *sweep*).
//!
//! If another node moves a file between the two lookups of a rename, the kernel finds one inode under both names, and
//! skips the rename. So the second lookup may get an *alias inode*: the inode's attributes under another inode number.
//!
//! A calling thread *applies* the daemon's answer to the entry that it asked about. It does so at any later step, even
//! if a rename has since moved that entry. The daemon learns of this only from the thread's next request.
//!
//! The model simplifies. A name's *lifetime* (entry timeout) is one tick of a clock that may tick at any moment. The
//! driver caches every name that the machine allows. Files have no glock and one name, no rename is an exchange, and no
//! program changes a name with a mount on it.

use std::mem::take;

use fs_core::gfs2::disk::Inum;
use fs_core::kernel_names::{Asker, Input, KernelNames, Need, Output, Place, Verdict};
use glock_core::{State, Tick};

use super::faults::{Fault, Found, World, search};
use super::kernel::only_if;
use super::lock::Lock;
use crate::master::Masters;
use crate::shared::Shared;

const NOW: Tick = Tick(2);
/// How many threads each daemon has for requests.
const POOL: usize = 2;
/// The number of threads that check cached names, one for each node and directory. They come first in
/// `Cluster::threads`.
const CHECKERS: usize = 4;
const NAMES: [Name; 6] = [0, 1, 2, 3, 4, 5];

/// Names 0 to 2 are in the first directory, and 3 to 5 in the second.
pub type Name = u8;

const fn directory_of(name: Name) -> usize {
    name as usize / 3
}

fn place(name: Name) -> Place<'static> {
    (directory_of(name) as u64, &NAMES[name.into()..=name.into()])
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Stat(Name),
    Mount(Name),
    Unlink(Name),
    Rename(Name, Name),
}

/// A deliberate bug in the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InjectedBug {
    /// Answers a lookup with the real inode instead of an alias inode, as if the caller could not be in a rename.
    NoAliasInode,
    DropsAll,
    /// Expires a stale name, but does not drop its entry.
    OnlyExpires,
    /// Treats an answer as applied as soon as it is sent.
    TrustsAnswers,
    /// Gives names an unlimited lifetime.
    NoLifetime,
    /// Reports a rename to the machine as a removal.
    HiddenRename,
    /// Caches a name although this node has renamed the same file away from it before.
    CachesReturned,
    /// Lets the kernel keep a directory's attributes when this node changes a cached name.
    KeepsAttributes,
    /// Carries out a rename although the kernel has cached another inode for its source.
    MovesStaleEntry,
}

/// The programs of two nodes, and the settings for one run of the model checker.
#[derive(Clone, Debug, Default)]
pub struct Scene {
    /// The names that exist at the start.
    pub names: Vec<Name>,
    /// Programs that run one after the other to set up the first state, each with its node.
    pub before: Vec<(usize, Vec<Op>)>,
    pub programs: Vec<(usize, Vec<Op>)>,
    /// Whether each node's requests carry a thread ID. A node without IDs caches no name.
    pub has_thread_ids: [bool; 2],
    /// Whether replies and callbacks take time to reach a glock.
    pub delays_messages: bool,
    /// Whether a node keeps a directory's glock for a while after each change, even if the other node wants it.
    pub lingers: bool,
    pub injected_bug: Option<InjectedBug>,
}

/// Checks every state of a scene, and that the programs can still end from each. Returns the number of states.
pub fn check(scene: &Scene) -> Result<usize, Found> {
    let masters = Masters::new();
    let node = Node {
        machine: KernelNames::new(1),
        ..Node::default()
    };
    let checker = |id| Thread::new(&(id / 2, Vec::new()));
    let mut cluster = Cluster {
        stored: NAMES.map(|name| scene.names.contains(&name).then_some(name)),
        nodes: [(); 2].map(|()| Shared::new(node.clone())),
        threads: (0..CHECKERS).map(checker).collect(),
        locks: [1, 2].map(Lock::new),
        has_thread_ids: scene.has_thread_ids,
        lingers: scene.lingers,
        injected_bug: scene.injected_bug,
        fault: None,
    };
    for program in &scene.before {
        cluster.threads.push(Thread::new(program));
        cluster.finish(&masters);
        cluster.step_machine(program.0, Input::Heard(CHECKERS as u32));
        cluster.threads.pop();
        cluster.normalize(program.0);
    }
    cluster
        .threads
        .extend(scene.programs.iter().map(Thread::new));
    for lock in &mut cluster.locks {
        lock.delays_messages = scene.delays_messages;
    }
    search(&masters, cluster)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Entry {
    name: Name,
    inode: u8,
    is_alias_inode: bool,
    /// Whether the entry's lifetime is still running, so that the kernel uses it without a request.
    is_alive: bool,
    /// False once the kernel has dropped the entry. A thread may still refer to it, and a rename lists it again.
    is_listed: bool,
    has_mount: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    entries: Vec<Entry>,
    /// For each directory, whether the kernel has its attributes, which include its permissions.
    has_attributes: [bool; 2],
    machine: KernelNames,
    /// The names that each sweep has yet to drop. A final `None` makes even an empty sweep take the directory's lock.
    sweeps: [Option<Vec<Option<Name>>>; 2],
}

impl Node {
    fn find(&self, name: Name) -> Option<usize> {
        (self.entries.iter()).position(|it| it.is_listed && it.name == name)
    }
}

/// The daemon's work for a request. The daemon holds the glocks of the directories concerned while it works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Work {
    /// Answers with a directory's attributes. The flag is set once the request has waited for the machine.
    Search(usize, bool),
    /// Looks a name up. The `u8` has a bit for each directory whose sweep the request has already waited for.
    LookUp(Name, u8),
    /// Unlinks the first name, or renames it to the second.
    Change(Name, Option<Name>),
    /// Finds the stale names among a directory's cached ones.
    Check(usize),
}

impl Work {
    fn directories(self) -> std::ops::RangeInclusive<usize> {
        match self {
            Self::Search(directory, _) | Self::Check(directory) => directory..=directory,
            Self::LookUp(name, _) | Self::Change(name, None) => {
                directory_of(name)..=directory_of(name)
            }
            Self::Change(from, Some(to)) => directory_of(from.min(to))..=directory_of(from.max(to)),
        }
    }
}

/// A step of a system call, in the kernel or in the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    /// Begins a call whose result for this name is checked.
    Begin(Name),
    /// Checks a directory's permissions. An unlink or rename does so again under the directory's lock.
    Search(usize),
    /// Takes the kernel's lock on the directories of this change, for writing.
    Lock(Work),
    /// Finds a name's entry. The kernel asks the daemon for a rename's target even if it is cached.
    Walk {
        name: Name,
        is_target: bool,
    },
    /// Ends a change without a request if the source is missing, or is the target.
    Decide(Work),
    /// Gets a daemon thread for a request. `Hold` then requests a directory's glock, and `Serve` does the work.
    Dispatch(Work),
    Hold(usize, State),
    Serve(Work),
    /// Waits until the machine releases the request.
    Parked(Work),
    /// This step and the next two apply the daemon's answer to the kernel's cache.
    ApplyAttributes(usize),
    Apply {
        name: Name,
        found: Option<Entry>,
    },
    ApplyChange {
        to: Option<Name>,
        is_done: bool,
    },
    Mount,
    End,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Thread {
    node: usize,
    /// A stack: the next step is at the end.
    steps: Vec<Step>,
    /// A bit for each directory that the thread has locked for writing.
    locked: u8,
    /// The uncached name that the thread is looking up. Meanwhile it holds the directory's lock, at least for reading.
    fills: Option<Name>,
    /// The entry that the thread's last `Walk` found, as an index. `source` is the entry that its rename moves.
    entry: Option<usize>,
    source: Option<usize>,
    /// The directory whose attributes the thread has requested, unless they were dropped since.
    asks: Option<usize>,
    /// Whether its request occupies one of the daemon's threads.
    has_thread: bool,
    /// The name of the thread's `stat`, with a bit for each inode that the call may find. Bit 7 means no inode.
    allowed: Option<(Name, u8)>,
    /// The names that the thread's unlink or rename has changed, with their old inodes. Other calls may still see the
    /// old inodes until that call returns, or until the other node has seen the change.
    replaced: Vec<(Name, Option<u8>)>,
}

const fn bit(inode: Option<u8>) -> u8 {
    match inode {
        Some(inode) => 1 << inode,
        None => 1 << 7,
    }
}

impl Thread {
    fn new((node, ops): &(usize, Vec<Op>)) -> Self {
        let walk = |name, is_target| Step::Walk { name, is_target };
        let search = |name| Step::Search(directory_of(name));
        let mut steps = Vec::new();
        for &op in ops {
            match op {
                Op::Stat(name) => {
                    steps.extend([Step::Begin(name), search(name), walk(name, false)])
                }
                Op::Mount(name) => steps.extend([search(name), walk(name, false), Step::Mount]),
                Op::Unlink(name) => {
                    let work = Work::Change(name, None);
                    steps.extend([search(name), Step::Lock(work), walk(name, false)]);
                    steps.extend([Step::Decide(work), search(name), Step::Dispatch(work)]);
                }
                Op::Rename(from, to) => {
                    let work = Work::Change(from, Some(to));
                    steps.extend(work.directories().map(Step::Search));
                    steps.extend([Step::Lock(work), walk(from, false), walk(to, true)]);
                    steps.extend([Step::Decide(work), search(from), Step::Dispatch(work)]);
                }
            }
            steps.push(Step::End);
        }
        steps.reverse();
        Self {
            node: *node,
            steps,
            ..Self::default()
        }
    }

    const fn writes(&self, directory: usize) -> bool {
        self.locked >> directory & 1 == 1
    }

    fn then(&mut self, steps: &[Step]) {
        self.steps.extend(steps.iter().rev());
    }

    fn fail(&mut self) {
        while self.steps.pop_if(|step| *step != Step::End).is_some() {}
        self.allowed = None;
    }
}

/// An action of the model. The first number is a thread or a node, and the second is a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Thread(usize),
    /// Delivers the lock table's next message to the node's glock.
    Deliver(usize, usize),
    EndHoldTime(usize, usize),
    /// Runs the glock's invalidation hook, after which the node gives the glock up.
    Invalidate(usize, usize),
    Sweep(usize, usize),
    Clock(usize),
}

/// A state of the model: the two nodes and the volume.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Cluster {
    /// Each name's inode on the volume.
    stored: [Option<u8>; 6],
    nodes: [Shared<Node>; 2],
    threads: Vec<Thread>,
    locks: [Lock; 2],
    has_thread_ids: [bool; 2],
    lingers: bool,
    injected_bug: Option<InjectedBug>,
    fault: Option<Fault>,
}

impl Cluster {
    fn threads_of(&self, node: usize) -> impl Iterator<Item = &Thread> {
        self.threads.iter().filter(move |it| it.node == node)
    }

    fn is_unlocked(&self, node: usize, directory: usize) -> bool {
        self.threads_of(node)
            .all(|it| !it.writes(directory) && it.fills.map(directory_of) != Some(directory))
    }

    fn drop_entry(&mut self, node: usize, at: usize) {
        let entry = &mut self.nodes[node].edit().entries[at];
        entry.is_listed = false;
        if entry.has_mount {
            self.fault.get_or_insert(Fault::DetachedMount);
        }
    }

    fn drop_attributes(&mut self, node: usize, directory: usize) {
        self.nodes[node].edit().has_attributes[directory] = false;
        for thread in self.threads.iter_mut().filter(|it| it.node == node) {
            thread.asks.take_if(|it| *it == directory);
        }
    }

    fn walk(&mut self, id: usize, name: Name, is_target: bool) -> Option<()> {
        let (node, directory) = (self.threads[id].node, directory_of(name));
        let found = self.nodes[node].find(name);
        if found.is_none() {
            let is_in_the_way = |it: &Thread| it.writes(directory) || it.fills == Some(name);
            only_if(
                self.threads[id].writes(directory) || !self.threads_of(node).any(is_in_the_way),
            )?;
            self.threads[id].fills = Some(name);
        }
        let is_alive = found.is_some_and(|at| self.nodes[node].entries[at].is_alive);
        let thread = &mut self.threads[id];
        if is_target && thread.source.is_none() {
            thread.source = thread.entry;
            if thread.source.is_none() {
                thread.fail();
                return Some(());
            }
        }
        thread.entry = found;
        if is_target || !is_alive {
            thread.then(&[Step::Dispatch(Work::LookUp(name, 0))]);
        }
        Some(())
    }

    /// Applies a lookup's answer: adds a new entry, renews a matching one, or drops a wrong one and looks up again.
    fn apply(&mut self, id: usize, name: Name, found: Option<Entry>) {
        let thread = &mut self.threads[id];
        let (node, entries) = (thread.node, &mut self.nodes[thread.node].edit().entries);
        if thread.fills.take().is_some() {
            thread.entry = found.map(|_| entries.len());
            return entries.extend(found);
        }
        let at = thread
            .entry
            .expect("a lookup that makes no entry checks a cached one");
        let is_real = |it: &Entry| !it.is_alias_inode && !entries[at].is_alias_inode;
        if let Some(found) = found.filter(|it| it.inode == entries[at].inode && is_real(it)) {
            entries[at].is_alive = found.is_alive;
            return;
        }
        let is_target = thread.source.is_some();
        thread.then(&[Step::Walk { name, is_target }]);
        thread.entry = None;
        self.drop_entry(node, at);
    }

    fn apply_change(&mut self, id: usize, to: Option<Name>, is_done: bool) {
        let Thread {
            node,
            source,
            entry,
            locked,
            ..
        } = self.threads[id];
        for at in source.into_iter().chain(entry) {
            self.drop_entry(node, at);
        }
        if let (Some(at), Some(to), true) = (source, to, is_done) {
            let entry = &mut self.nodes[node].edit().entries[at];
            (entry.name, entry.is_listed) = (to, true);
        }
        for directory in (0..2).filter(|it| locked >> it & 1 == 1 && is_done) {
            self.nodes[node].edit().has_attributes[directory] = false;
        }
    }

    fn decide(&mut self, id: usize, work: Work) {
        let thread = &mut self.threads[id];
        let entries = &self.nodes[thread.node].entries;
        let real = |at: Option<usize>| at.map(|at| entries[at]).filter(|it| !it.is_alias_inode);
        let is_same = real(thread.source)
            .zip(real(thread.entry))
            .is_some_and(|(a, b)| a.inode == b.inode);
        if is_same {
            self.fault.get_or_insert(Fault::FalseRename);
        } else if matches!(work, Work::Change(_, None)) && thread.entry.is_none() {
            thread.fail();
        }
    }

    fn end(&mut self, id: usize) {
        let thread = &mut self.threads[id];
        let found = thread
            .entry
            .map(|at| self.nodes[thread.node].entries[at].inode);
        if thread
            .allowed
            .is_some_and(|(_, allowed)| allowed & bit(found) == 0)
        {
            self.fault.get_or_insert(Fault::StaleName);
        }
        *thread = Thread {
            node: thread.node,
            steps: take(&mut thread.steps),
            ..Thread::default()
        };
    }

    fn step_kernel(&mut self, id: usize, step: Step) -> Option<()> {
        let node = self.threads[id].node;
        match step {
            Step::Begin(name) => {
                let replaced = self.threads.iter().flat_map(|it| &it.replaced);
                let old = replaced.filter(|it| it.0 == name).map(|it| bit(it.1));
                let allowed = old.fold(bit(self.stored[usize::from(name)]), |all, one| all | one);
                self.threads[id].allowed = Some((name, allowed));
            }
            Step::Search(directory) if self.nodes[node].has_attributes[directory] => {}
            Step::Search(directory) => {
                self.threads[id].asks = Some(directory);
                self.threads[id].then(&[Step::Dispatch(Work::Search(directory, false))]);
            }
            Step::ApplyAttributes(directory) => {
                self.nodes[node].edit().has_attributes[directory] |=
                    self.threads[id].asks.take().is_some();
            }
            Step::Lock(work) => {
                only_if(work.directories().all(|it| self.is_unlocked(node, it)))?;
                self.threads[id].locked = work.directories().map(|it| 1 << it).sum();
            }
            Step::Walk { name, is_target } => self.walk(id, name, is_target)?,
            Step::Decide(work) => self.decide(id, work),
            Step::Apply { name, found } => self.apply(id, name, found),
            Step::ApplyChange { to, is_done } => self.apply_change(id, to, is_done),
            Step::Mount => {
                let at = self.threads[id].entry.expect("the name exists");
                self.nodes[node].edit().entries[at].has_mount = true;
            }
            Step::End => self.end(id),
            _ => return None,
        }
        Some(())
    }
}

impl Cluster {
    fn asker(&self, id: usize) -> Option<Asker> {
        let (thread, request) = (id as u32, 0);
        self.has_thread_ids[self.threads[id].node].then_some(Asker { thread, request })
    }

    fn step_machine(&mut self, node: usize, input: Input<'_>) {
        let mut outputs = Vec::new();
        self.nodes[node]
            .edit()
            .machine
            .step(NOW, input, &mut outputs);
        for output in outputs {
            match output {
                Output::DropAttributes(_)
                    if self.injected_bug == Some(InjectedBug::KeepsAttributes) => {}
                Output::DropAttributes(directory) => self.drop_attributes(node, directory as usize),
                Output::Check(directory) => {
                    let (directory, checkers) = (directory as usize, &mut self.threads[2 * node..]);
                    checkers[directory].then(&[Step::Dispatch(Work::Check(directory))]);
                }
                Output::Sweep(directory, names) => {
                    let names = names.iter().map(|name| Some(name[0]));
                    let pending = Vec::from_iter(names.chain([None]));
                    self.nodes[node].edit().sweeps[directory as usize] = Some(pending);
                }
                Output::Release(id, verdict) => {
                    let thread = &mut self.threads[id as usize];
                    match (thread.steps.pop(), verdict) {
                        (Some(Step::Parked(work)), Verdict::Go) => {
                            thread.then(&[Step::Dispatch(work)])
                        }
                        (Some(Step::Parked(_)), Verdict::Fail) => thread.fail(),
                        _ => panic!("only a waiting request is released"),
                    }
                }
            }
        }
    }

    fn park(&mut self, id: usize, work: Work, directory: usize, need: Need) {
        self.threads[id].then(&[Step::Parked(work)]);
        let wait = Input::Wait(id as u64, directory as u64, need);
        self.step_machine(self.threads[id].node, wait);
    }

    fn look_up(&mut self, id: usize, name: Name, waited: u8) {
        let (node, inode) = (self.threads[id].node, self.stored[usize::from(name)]);
        for other in self.threads.iter_mut().filter(|it| it.node != node) {
            if other.replaced.iter().any(|it| it.0 == name) {
                other.replaced.clear();
            }
        }
        let Some(inode) = inode else {
            return self.threads[id].then(&[Step::Apply { name, found: None }]);
        };
        let (machine, address) = (&self.nodes[node].machine, u64::from(inode) + 2);
        let doubt = machine.doubt(place(name), address);
        let doubt = doubt.filter(|_| self.injected_bug != Some(InjectedBug::NoAliasInode));
        if let Some(directory) = doubt.filter(|it| waited >> it & 1 == 0) {
            self.threads[id].has_thread = true;
            let work = Work::LookUp(name, waited | 1 << directory);
            return self.park(id, work, directory as usize, Need::Move);
        }
        let may_cache = machine.may_cache(place(name), address)
            || self.injected_bug == Some(InjectedBug::CachesReturned)
                && machine.may_cache(place(name), 0);
        let asker = self.asker(id).filter(|_| may_cache && doubt.is_none());
        if doubt.is_none() {
            let inum = Inum { formal: 0, address };
            self.step_machine(node, Input::Found(place(name), inum, asker));
        }
        if self.injected_bug == Some(InjectedBug::TrustsAnswers) {
            self.step_machine(node, Input::Heard(id as u32));
        }
        let found = Some(Entry {
            name,
            inode,
            is_alias_inode: doubt.is_some(),
            is_alive: asker.is_some(),
            is_listed: true,
            has_mount: false,
        });
        self.threads[id].then(&[Step::Apply { name, found }]);
    }

    /// Changes a name on the volume. Running calls for that name may then find either the old inode or the new one.
    fn store(&mut self, id: usize, name: Name, inode: Option<u8>) {
        let old = std::mem::replace(&mut self.stored[usize::from(name)], inode);
        self.threads[id].replaced.push((name, old));
        let calls = self.threads.iter_mut().filter_map(|it| it.allowed.as_mut());
        calls
            .filter(|it| it.0 == name)
            .for_each(|it| it.1 |= bit(inode));
    }

    fn change(&mut self, id: usize, from: Name, to: Option<Name>) {
        let (node, inode, asker) = (
            self.threads[id].node,
            self.stored[usize::from(from)],
            self.asker(id),
        );
        let address = inode.map(|it| u64::from(it) + 2);
        if to.is_some()
            && self.injected_bug != Some(InjectedBug::MovesStaleEntry)
            && (self.nodes[node].machine).is_stale(NOW, place(from), address)
        {
            return self.threads[id].fail();
        }
        let is_done = inode.is_some();
        self.threads[id].then(&[Step::ApplyChange { to, is_done }]);
        let Some(inode) = inode else { return };
        self.store(id, from, None);
        to.inspect(|&to| self.store(id, to, Some(inode)));
        let input = match to.filter(|_| self.injected_bug != Some(InjectedBug::HiddenRename)) {
            None => Input::Removed(place(from), asker),
            Some(to) => Input::Renamed {
                from: place(from),
                to: place(to),
                forth: u64::from(inode) + 2,
                back: None,
                asker,
            },
        };
        self.step_machine(node, input);
    }

    fn serve(&mut self, id: usize, work: Work) {
        let node = self.threads[id].node;
        let machine = &self.nodes[node].machine;
        match work {
            Work::Search(directory, _) if machine.is_searchable(directory as u64) => {
                self.threads[id].then(&[Step::ApplyAttributes(directory)]);
            }
            Work::Search(_, true) => self.threads[id].asks = None,
            Work::Search(directory, false) => {
                self.park(id, Work::Search(directory, true), directory, Need::Search);
            }
            Work::LookUp(name, waited) => self.look_up(id, name, waited),
            Work::Change(from, to) => self.change(id, from, to),
            Work::Check(directory) => {
                let mut names = machine.cached(directory as u64);
                names.retain(|(name, inum)| {
                    let inode = self.stored[usize::from(name[0])].map(|it| u64::from(it) + 2);
                    inode != Some(inum.address) || self.injected_bug == Some(InjectedBug::DropsAll)
                });
                let stale = names.into_iter().map(|(name, _)| name).collect();
                self.step_machine(node, Input::Checked(directory as u64, stale));
            }
        }
    }

    fn dispatch(&mut self, id: usize, work: Work) -> Option<()> {
        let node = self.threads[id].node;
        let taken = self.threads_of(node).filter(|it| it.has_thread).count();
        only_if(id < CHECKERS || self.threads[id].has_thread || taken < POOL)?;
        self.threads[id].has_thread = id >= CHECKERS;
        if let Some(asker) = self.asker(id) {
            self.step_machine(node, Input::Heard(asker.thread));
        }
        let changes = matches!(work, Work::Change(..));
        let state = if changes { State::Ex } else { State::Sh };
        self.threads[id].then(&[Step::Serve(work)]);
        for directory in work.directories().rev() {
            self.threads[id].then(&[Step::Hold(directory, state)]);
            if changes {
                self.step_machine(node, Input::Locked(directory as u64));
            }
        }
        Some(())
    }

    fn advance(&mut self, masters: &Masters, id: usize) -> Option<()> {
        let node = self.threads[id].node;
        match self.threads[id].steps.pop()? {
            Step::Dispatch(work) => self.dispatch(id, work)?,
            Step::Hold(directory, state) => {
                only_if(!self.waits_for_first(id, directory))?;
                self.locks[directory].hold(masters, node, id, state);
            }
            Step::Serve(work) => {
                only_if(work.directories().all(|it| self.locks[it].is_held_by(id)))?;
                self.threads[id].has_thread = false;
                self.serve(id, work);
                for directory in work.directories() {
                    if self.lingers && matches!(work, Work::Change(..)) {
                        self.locks[directory].linger(masters, node);
                    }
                    self.locks[directory].release(masters, node, id);
                }
            }
            step => self.step_kernel(id, step)?,
        }
        Some(())
    }

    /// Returns whether a thread's next step can join the previous one, because a delay between them shows nothing new.
    fn can_merge_step(&self, id: usize) -> bool {
        match self.threads[id].steps.last() {
            Some(Step::Decide(_) | Step::End) => true,
            Some(Step::Hold(directory, _)) => !self.waits_for_first(id, *directory),
            Some(Step::Serve(work)) => work.directories().all(|it| self.locks[it].is_held_by(id)),
            _ => false,
        }
    }

    /// Returns whether a rename across directories must get the first directory's glock before it requests this one.
    fn waits_for_first(&self, id: usize, directory: usize) -> bool {
        let is_crossing =
            |step: &Step| matches!(step, Step::Serve(work) if work.directories().count() == 2);
        directory == 1
            && self.threads[id].steps.iter().any(is_crossing)
            && !self.locks[0].is_held_by(id)
    }

    fn sweep(&mut self, node: usize, directory: usize) {
        let is_unlocked = self.is_unlocked(node, directory);
        let sweep = &mut self.nodes[node].edit().sweeps[directory];
        let pending = sweep.as_mut().expect("the directory has a running sweep");
        if pending.is_empty() {
            *sweep = None;
            return self.step_machine(node, Input::Swept(directory as u64));
        } else if !is_unlocked {
            return self.step_machine(node, Input::Stuck(directory as u64));
        }
        let name = pending.remove(0);
        if pending.len() == 1 {
            pending.clear();
        }
        match name.and_then(|name| self.nodes[node].find(name)) {
            Some(at) if self.injected_bug == Some(InjectedBug::OnlyExpires) => {
                self.nodes[node].edit().entries[at].is_alive = false;
            }
            Some(at) => self.drop_entry(node, at),
            None => {}
        }
    }

    fn tick(&mut self, node: usize) {
        let here = self.nodes[node].edit();
        here.entries.iter_mut().for_each(|it| it.is_alive = false);
        here.machine.rebase(|at| Tick(at.0.saturating_sub(1)));
        self.step_machine(node, Input::Tick);
    }

    /// Removes the dropped entries that no thread refers to, so that equivalent states compare equal.
    fn normalize(&mut self, node: usize) {
        for at in (0..self.nodes[node].entries.len()).rev() {
            let is_used = |it: &Thread| it.entry == Some(at) || it.source == Some(at);
            if self.nodes[node].entries[at].is_listed || self.threads_of(node).any(is_used) {
                continue;
            }
            self.nodes[node].edit().entries.remove(at);
            let threads = self.threads.iter_mut().filter(|it| it.node == node);
            let places = threads.flat_map(|it| it.entry.iter_mut().chain(&mut it.source));
            places.filter(|it| **it > at).for_each(|it| *it -= 1);
        }
        self.nodes[node].seal();
    }
}

impl World for Cluster {
    type Action = Action;

    fn candidates(&self) -> Vec<Action> {
        let threads = (0..self.threads.len()).filter(|&id| !self.threads[id].steps.is_empty());
        let mut actions = Vec::from_iter(threads.map(Action::Thread));
        for (node, directory) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let lock = &self.locks[directory];
            let (receives, invalidates) = (lock.has_message(node), lock.is_invalidating(node));
            let lingers = lock.waits_for_time(node);
            let sweeps = self.nodes[node].sweeps[directory].is_some();
            actions.extend(receives.then_some(Action::Deliver(node, directory)));
            actions.extend(invalidates.then_some(Action::Invalidate(node, directory)));
            actions.extend(lingers.then_some(Action::EndHoldTime(node, directory)));
            actions.extend(sweeps.then_some(Action::Sweep(node, directory)));
        }
        let ticks = |&node: &usize| {
            self.has_thread_ids[node] && self.injected_bug != Some(InjectedBug::NoLifetime)
        };
        actions.extend((0..2).filter(ticks).map(Action::Clock));
        actions
    }

    fn act(&mut self, masters: &Masters, action: Action) -> Option<()> {
        match action {
            Action::Thread(id) => {
                let begins = matches!(self.threads[id].steps.last(), Some(Step::Begin(_)));
                (0..=usize::from(begins)).try_for_each(|_| self.advance(masters, id))?;
                while self.can_merge_step(id) {
                    self.advance(masters, id)?;
                }
            }
            Action::Deliver(node, directory) => self.locks[directory].deliver(masters, node),
            Action::EndHoldTime(node, directory) => self.locks[directory].fire_timer(masters, node),
            Action::Invalidate(node, directory) => {
                self.step_machine(node, Input::Revoked(directory as u64));
                self.drop_attributes(node, directory);
                self.locks[directory].end_invalidation(masters, node);
            }
            Action::Sweep(node, directory) => self.sweep(node, directory),
            Action::Clock(node) => self.tick(node),
        }
        (0..2).for_each(|node| self.normalize(node));
        Some(())
    }

    fn describe(&self, action: Action) -> String {
        let Action::Thread(id) = action else {
            return format!("{action:?}");
        };
        let Thread { node, steps, .. } = &self.threads[id];
        format!("node {node}, thread {id}: {:?}", steps[steps.len() - 1])
    }

    fn fault(&self) -> Option<Fault> {
        self.fault
    }

    fn has_ended(&self) -> bool {
        self.threads.iter().all(|it| it.steps.is_empty())
    }
}
