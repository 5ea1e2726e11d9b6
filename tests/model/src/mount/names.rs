//! A model of the names of two directories under the mounts of two nodes.
//!
//! [`NameCache`], the glocks and the lock table are the real ones. The driver follows
//! `fs-node/src/filesystem/mount/directories.rs`. A thread applies its answer at any later step, to the entry that
//! it asked about, wherever a rename has moved that since.
//!
//! # Abstractions
//!
//! A lifetime is two ticks of a node's clock, so that one name can outlive another. The clock may tick at any moment.
//! The driver caches every name that the machine allows, whereas the real one declines some. The driver can see every
//! thread's progress. Files have no glock and one name, and no rename is an exchange. No program changes a name with a
//! mount on it.

use fs_core::name_cache::{Input, NameCache, Output};
use glock_core::{State, Tick};

use super::faults::{Fault, Found, World, search};
use super::kernel::only_if;
use super::lock::Lock;
use crate::master::Masters;
use crate::shared::Shared;

const NOW: Tick = Tick(0);
const LIFETIME: u8 = 2;

/// Names 0 to 2 are in the first directory, and 3 to 5 in the second.
pub type Name = u8;

const fn directory_of(name: Name) -> usize {
    name as usize / 3
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Stat(Name),
    /// Mounts something on the name.
    Mount(Name),
    Unlink(Name),
    Rename(Name, Name),
}

/// How the kernel expires a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Expiry {
    /// It cannot, as in Linux 6.1.
    Never,
    #[default]
    UnderLock,
    /// It finds the entry before it locks the directory, as from Linux 6.19 on.
    FindsFirst,
}

/// A deliberate bug in the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Sabotage {
    /// Answers a recall by making the kernel distrust all its names, in every directory.
    AllAtOnce,
    /// Confirms without waiting for any thread.
    NoConfirm,
    /// Gives names that never run out.
    NoLifetime,
    /// Tells the machine of no rename.
    HiddenRename,
    /// Caches a name from which this node has once renamed the same file.
    CachesReturned,
    /// Lets the other node read a change that this node's kernel has not applied.
    ShowsEarly,
}

/// The programs of two nodes, and their circumstances.
#[derive(Clone, Debug, Default)]
pub struct Scene {
    /// The names that exist at the start.
    pub names: Vec<Name>,
    /// Programs that run one after the other before the search, each with its node.
    pub before: Vec<(usize, Vec<Op>)>,
    pub programs: Vec<(usize, Vec<Op>)>,
    pub expiry: Expiry,
    /// Whether node 1 caches names too, which multiplies the states.
    pub is_mutual: bool,
    /// Whether replies and callbacks take time to reach a glock.
    pub is_remote: bool,
    /// Whether a directory has a hold time after each change.
    pub lingers: bool,
    pub sabotage: Option<Sabotage>,
}

/// Checks every state of a scene, and that an end can be reached from each. Returns the number of states.
pub fn check(scene: &Scene) -> Result<usize, Found> {
    let masters = Masters::new();
    let directory = Directory {
        cache: NameCache::new(LIFETIME.into(), scene.expiry != Expiry::Never),
        awaited: None,
    };
    let node = Node {
        entries: Vec::new(),
        directories: [directory.clone(), directory],
        expiries: Vec::new(),
        left: [0; 6],
    };
    let mut pair = Pair {
        stored: [0, 1, 2, 3, 4, 5].map(|name| scene.names.contains(&name).then_some(name)),
        nodes: [(); 2].map(|()| Shared::new(node.clone())),
        threads: Vec::new(),
        locks: [1, 2].map(Lock::new),
        expiry: scene.expiry,
        is_mutual: scene.is_mutual,
        lingers: scene.lingers,
        sabotage: scene.sabotage,
        has_detached: false,
    };
    for program in &scene.before {
        pair.threads = vec![Thread::new(program)];
        pair.finish(&masters);
    }
    pair.threads = scene.programs.iter().map(Thread::new).collect();
    for lock in &mut pair.locks {
        lock.is_remote = scene.is_remote;
    }
    search(&masters, pair)
}

/// A name in the kernel's cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Entry {
    name: Name,
    inode: u8,
    /// For how many ticks the kernel uses it without a request.
    life: u8,
    /// False once it is dropped. A thread may still refer to it, and a rename brings it back.
    is_listed: bool,
    /// Whether its next use drops it.
    is_distrusted: bool,
    has_mount: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Directory {
    cache: NameCache,
    /// A bit for each thread that an [`Output::Confirm`] still waits for.
    awaited: Option<u8>,
}

/// An [`Output::Expire`] that is under way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Expiring {
    directory: usize,
    round: u32,
    names: Vec<Name>,
    /// The entry for which it waits for the directory's lock.
    found: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    entries: Vec<Option<Entry>>,
    directories: [Directory; 2],
    expiries: Vec<Expiring>,
    /// For each inode, a bit for each name from which this node has renamed it.
    left: [u8; 6],
}

impl Node {
    fn find(&self, name: Name) -> Option<usize> {
        let is_it = |entry: Entry| entry.is_listed && entry.name == name;
        self.entries.iter().position(|it| it.is_some_and(is_it))
    }

    fn entry(&mut self, at: usize) -> &mut Entry {
        self.entries[at].as_mut().expect("somebody refers to it")
    }

    fn insert(&mut self, name: Name, inode: u8) -> usize {
        let free = self.entries.iter().position(Option::is_none);
        let at = free.unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() - 1
        });
        self.entries[at] = Some(Entry {
            name,
            inode,
            life: 0,
            is_listed: true,
            is_distrusted: false,
            has_mount: false,
        });
        at
    }
}

/// A step of a system call, in the kernel or in the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    /// Takes the kernel's lock on the directories of these names, for writing.
    Lock(Name, Name),
    /// Finds a name's entry. A rename's target is asked for even if it is cached.
    Walk {
        name: Name,
        is_target: bool,
    },
    Mount,
    Hold(usize, State),
    Answer(Name),
    Apply {
        name: Name,
        inode: Option<u8>,
        life: u8,
    },
    BeginRename(Name, Name),
    /// Tells the target's directory of the name that may come.
    Bring(Name),
    /// Removes the first name, and gives its file the second.
    Change(Name, Option<Name>),
    EndRename(Name, Name),
    ApplyChange {
        from: Name,
        to: Option<Name>,
        is_done: bool,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Thread {
    node: usize,
    /// The next one is last.
    steps: Vec<Step>,
    /// A bit for each directory that it has locked for writing.
    locked: u8,
    /// The name for which it makes a new entry, with the directory locked for reading at least.
    fills: Option<Name>,
    /// The entry of its last walk.
    entry: Option<usize>,
    /// The entry that its rename moves.
    source: Option<usize>,
    /// Whether its rename may move a lifetime.
    brings: bool,
    /// Whether it has an answer that begins or moves a lifetime.
    is_expected: bool,
}

impl Thread {
    fn new((node, ops): &(usize, Vec<Op>)) -> Self {
        let walk = |name, is_target| Step::Walk { name, is_target };
        let mut steps = Vec::new();
        for &op in ops {
            match op {
                Op::Stat(name) => steps.push(walk(name, false)),
                Op::Mount(name) => steps.extend([walk(name, false), Step::Mount]),
                Op::Unlink(name) => steps.extend([
                    Step::Lock(name, name),
                    walk(name, false),
                    Step::Hold(directory_of(name), State::Ex),
                    Step::Change(name, None),
                ]),
                Op::Rename(from, to) => {
                    steps.extend([Step::Lock(from, to), walk(from, false), walk(to, true)]);
                    steps.push(Step::BeginRename(from, to));
                    steps.extend(directories(from, to).map(|it| Step::Hold(it, State::Ex)));
                    steps.push(Step::Change(from, Some(to)));
                }
            }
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

    /// Returns whether the daemon has changed this name for it, and its call has not returned.
    fn is_changing(&self, name: Name) -> bool {
        match self.steps[..] {
            [.., Step::ApplyChange { from, to, .. }]
            | [.., Step::ApplyChange { from, to, .. }, Step::EndRename(..)] => {
                from == name || to == Some(name)
            }
            _ => false,
        }
    }
}

/// Lists the directories of two names, in the order in which they are locked.
fn directories(one: Name, other: Name) -> impl Iterator<Item = usize> {
    directory_of(one.min(other))..=directory_of(one.max(other))
}

/// The first number is a thread or a node. The second is a directory, or an expiry's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Thread(usize),
    Hear(usize, usize),
    EndHoldTime(usize, usize),
    Recall(usize, usize),
    Confirm(usize, usize),
    Expire(usize, usize),
    Clock(usize),
    Tick(usize, usize),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Pair {
    /// Each name's inode.
    stored: [Option<u8>; 6],
    nodes: [Shared<Node>; 2],
    threads: Vec<Thread>,
    locks: [Lock; 2],
    expiry: Expiry,
    is_mutual: bool,
    lingers: bool,
    sabotage: Option<Sabotage>,
    has_detached: bool,
}

/// The kernel.
impl Pair {
    fn threads_of(&self, node: usize) -> impl Iterator<Item = &Thread> {
        self.threads.iter().filter(move |it| it.node == node)
    }

    fn is_unlocked(&self, node: usize, directory: usize) -> bool {
        self.threads_of(node)
            .all(|it| !it.writes(directory) && it.fills.map(directory_of) != Some(directory))
    }

    fn drop_entry(&mut self, node: usize, at: usize) {
        let entry = self.nodes[node].edit().entry(at);
        entry.is_listed = false;
        self.has_detached |= entry.has_mount;
    }

    fn walk(&mut self, id: usize, name: Name, is_target: bool) -> Option<()> {
        let (node, directory) = (self.threads[id].node, directory_of(name));
        let mut found = self.nodes[node].find(name);
        let entry = found.and_then(|at| self.nodes[node].entries[at]);
        if let Some(at) = found.take_if(|_| entry.is_some_and(|it| it.is_distrusted)) {
            self.drop_entry(node, at);
        }
        if found.is_none() {
            let is_in_the_way = |it: &Thread| it.writes(directory) || it.fills == Some(name);
            only_if(
                self.threads[id].writes(directory) || !self.threads_of(node).any(is_in_the_way),
            )?;
            self.threads[id].fills = Some(name);
        }
        let thread = &mut self.threads[id];
        if is_target {
            thread.source = thread.entry;
        }
        thread.entry = found;
        if is_target || found.is_none() || entry.is_some_and(|it| it.life == 0) {
            let request = [Step::Answer(name), Step::Hold(directory, State::Sh)];
            thread.steps.extend(request);
        }
        Some(())
    }

    fn apply(&mut self, id: usize, name: Name, inode: Option<u8>, life: u8) {
        let thread = &mut self.threads[id];
        let (node, kernel) = (thread.node, self.nodes[thread.node].edit());
        if thread.fills.take().is_some() {
            thread.entry = inode.map(|inode| kernel.insert(name, inode));
        }
        let Some(at) = thread.entry else { return };
        if Some(kernel.entry(at).inode) == inode {
            kernel.entry(at).life = life;
            return;
        }
        thread.entry = None;
        let is_target = false;
        thread
            .steps
            .extend(inode.map(|_| Step::Walk { name, is_target }));
        self.drop_entry(node, at);
    }

    fn apply_change(&mut self, id: usize, to: Option<Name>, is_done: bool) {
        let thread = &mut self.threads[id];
        let (node, source, last) = (thread.node, thread.source.take(), thread.entry.take());
        thread.locked = 0;
        for at in source.into_iter().chain(last) {
            self.drop_entry(node, at);
        }
        if let (Some(at), Some(to), true) = (source, to, is_done) {
            let entry = self.nodes[node].edit().entry(at);
            (entry.name, entry.is_listed) = (to, true);
        }
    }

    /// Takes the next step of an expiry.
    fn expire(&mut self, masters: &Masters, node: usize, which: usize) -> Option<()> {
        let mut expiring = self.nodes[node].edit().expiries.remove(which);
        let (directory, round) = (expiring.directory, expiring.round);
        let locks = self.expiry == Expiry::UnderLock || expiring.found.is_some();
        if expiring.found.is_none() {
            let Some(name) = expiring.names.pop() else {
                self.tell(masters, node, directory, Input::Expired(round));
                return Some(());
            };
            expiring.found = self.nodes[node].find(name);
        }
        only_if(!locks || self.is_unlocked(node, directory))?;
        let kernel = self.nodes[node].edit();
        if let Some(at) = expiring.found.take_if(|_| locks) {
            kernel.entry(at).life = 0;
        }
        kernel.expiries.insert(which, expiring);
        Some(())
    }

    fn pass_time(&mut self, node: usize) {
        let node = self.nodes[node].edit();
        for entry in node.entries.iter_mut().flatten() {
            entry.life = entry.life.saturating_sub(1);
        }
        for directory in &mut node.directories {
            directory.cache.rebase(|at| Tick(at.0.saturating_sub(1)));
        }
    }

    /// Frees the dropped entries to which nobody refers, so that equal states look equal.
    fn free_entries(&mut self, node: usize) {
        for at in 0..self.nodes[node].entries.len() {
            let (kernel, it) = (&self.nodes[node], Some(at));
            if kernel.entries[at].is_some_and(|entry| !entry.is_listed)
                && kernel.expiries.iter().all(|one| one.found != it)
                && self
                    .threads_of(node)
                    .all(|one| one.entry != it && one.source != it)
            {
                self.nodes[node].edit().entries[at] = None;
            }
        }
    }
}

/// The daemon.
impl Pair {
    /// Steps a directory's machine, and acts on its outputs.
    fn tell(&mut self, masters: &Masters, node: usize, directory: usize, input: Input) {
        let (here, mut outputs) = (self.nodes[node].edit(), Vec::new());
        here.directories[directory]
            .cache
            .step(NOW, input, &mut outputs);
        for output in outputs {
            match output {
                Output::Lend(is_lent) => self.locks[directory].lend(masters, node, is_lent),
                Output::Confirm => {
                    let waits = self.sabotage != Some(Sabotage::NoConfirm);
                    let bit = |(id, it): (usize, &Thread)| {
                        u8::from(waits && it.node == node && it.is_expected) << id
                    };
                    let awaited = self.threads.iter().enumerate().map(bit).sum();
                    here.directories[directory].awaited = Some(awaited);
                }
                Output::Expire(round, names) => here.expiries.push(Expiring {
                    directory,
                    round,
                    names: names.iter().map(|name| name[0]).collect(),
                    found: None,
                }),
            }
        }
    }

    fn recall(&mut self, masters: &Masters, node: usize, directory: usize) {
        self.locks[directory].recalls[node] = false;
        if self.sabotage != Some(Sabotage::AllAtOnce) {
            return self.tell(masters, node, directory, Input::Recalled);
        }
        for entry in self.nodes[node].edit().entries.iter_mut().flatten() {
            entry.is_distrusted = true;
        }
        self.tell(masters, node, directory, Input::Evicted);
    }

    fn answer(&mut self, masters: &Masters, id: usize, name: Name) {
        let (node, directory) = (self.threads[id].node, directory_of(name));
        let inode = self.stored[usize::from(name)];
        let cache = &self.nodes[node].directories[directory].cache;
        let has_returned = |inode: u8| {
            self.nodes[node].left[usize::from(inode)] >> name & 1 == 1
                && self.sabotage != Some(Sabotage::CachesReturned)
        };
        let is_cached = inode.is_some_and(|inode| !has_returned(inode))
            && (node == 0 || self.is_mutual)
            && cache.may_cache(&[name]);
        if is_cached {
            self.threads[id].is_expected = true;
            self.tell(masters, node, directory, Input::Cached(vec![name]));
        }
        let life = if is_cached { LIFETIME } else { 0 };
        self.threads[id]
            .steps
            .push(Step::Apply { name, inode, life });
        self.locks[directory].release(masters, node, id);
    }

    fn begin_rename(&mut self, masters: &Masters, id: usize, from: Name, to: Name) {
        if self.sabotage == Some(Sabotage::HiddenRename) {
            return;
        }
        let node = self.threads[id].node;
        for name in [from, to] {
            self.tell(masters, node, directory_of(name), Input::Renaming(None));
        }
        let source = &self.nodes[node].directories[directory_of(from)];
        if source.cache.may_have(&[from]) {
            let steps = [Step::Bring(to), Step::Hold(directory_of(to), State::Sh)];
            self.threads[id].steps.extend(steps);
        }
    }

    fn end_rename(&mut self, masters: &Masters, id: usize, from: Name, to: Name) {
        let thread = &mut self.threads[id];
        let (node, brings) = (thread.node, std::mem::take(&mut thread.brings));
        thread.is_expected = brings;
        for name in [from, to].into_iter().chain(brings.then_some(to)) {
            self.tell(masters, node, directory_of(name), Input::Renamed);
        }
    }

    fn change(&mut self, masters: &Masters, id: usize, from: Name, to: Option<Name>) {
        let (thread, inode) = (&mut self.threads[id], self.stored[usize::from(from)].take());
        let is_done = inode.is_some();
        thread.steps.push(Step::ApplyChange { from, to, is_done });
        if let Some(to) = to {
            let target = &mut self.stored[usize::from(to)];
            *target = inode.or(*target);
            if let Some(inode) = inode {
                self.nodes[thread.node].edit().left[usize::from(inode)] |= 1 << from;
            }
            let is_followed = self.sabotage != Some(Sabotage::HiddenRename);
            thread
                .steps
                .extend(is_followed.then_some(Step::EndRename(from, to)));
        }
        let node = thread.node;
        let shows = matches!(
            self.sabotage,
            Some(Sabotage::ShowsEarly | Sabotage::HiddenRename)
        );
        if is_done && !shows {
            self.hide_change(masters, node, [from, to.unwrap_or(from)]);
        }
        for directory in directories(from, to.unwrap_or(from)) {
            if self.lingers {
                self.locks[directory].linger(masters, node);
            }
            self.locks[directory].release(masters, node, id);
        }
    }

    fn hide_change(&mut self, masters: &Masters, node: usize, names: [Name; 2]) {
        let cache = |pair: &Self, name| {
            pair.nodes[node].directories[directory_of(name)]
                .cache
                .clone()
        };
        if !names
            .iter()
            .any(|&name| cache(self, name).may_have(&[name]))
        {
            return;
        }
        for name in names {
            if !cache(self, name).is_lent() {
                self.tell(masters, node, directory_of(name), Input::Cached(vec![name]));
            }
            self.locks[directory_of(name)].raise_loan(masters, node);
        }
    }
}

/// The threads, which pass through both.
impl Pair {
    fn advance(&mut self, masters: &Masters, id: usize) -> Option<()> {
        let (node, step) = (self.threads[id].node, self.threads[id].steps.pop()?);
        let holds = |directory: usize| self.locks[directory].is_held_by(id);
        match step {
            Step::Lock(one, other) => {
                only_if(directories(one, other).all(|it| self.is_unlocked(node, it)))?;
                self.threads[id].locked = directories(one, other).map(|it| 1 << it).sum();
            }
            Step::Walk { name, is_target } => self.walk(id, name, is_target)?,
            Step::Mount => {
                let at = self.threads[id].entry.expect("the name exists");
                self.nodes[node].edit().entry(at).has_mount = true;
            }
            Step::Hold(directory, state) => {
                // A rename asks for its second directory once it has the first.
                only_if(
                    (0..directory)
                        .all(|it| state == State::Sh || !self.threads[id].writes(it) || holds(it)),
                )?;
                self.locks[directory].hold(masters, node, id, state);
            }
            Step::Answer(name) => {
                only_if(holds(directory_of(name)))?;
                self.answer(masters, id, name);
            }
            Step::Apply { name, inode, life } => {
                self.apply(id, name, inode, life);
                self.note_applied(id);
            }
            Step::BeginRename(from, to) => self.begin_rename(masters, id, from, to),
            Step::Bring(to) => {
                only_if(holds(directory_of(to)))?;
                self.threads[id].brings = true;
                let input = Input::Renaming(Some(vec![to]));
                self.tell(masters, node, directory_of(to), input);
                self.locks[directory_of(to)].release(masters, node, id);
            }
            Step::Change(from, to) => {
                only_if(directories(from, to.unwrap_or(from)).all(holds))?;
                self.change(masters, id, from, to);
            }
            Step::EndRename(from, to) => self.end_rename(masters, id, from, to),
            Step::ApplyChange { to, is_done, .. } => {
                self.apply_change(id, to, is_done);
                self.note_applied(id);
            }
        }
        let thread = &mut self.threads[id];
        thread.entry.take_if(|_| thread.steps.is_empty());
        Some(())
    }

    /// Returns whether nothing else can see or delay a thread's next step, so that the search need try no other order.
    fn is_unobserved(&self, id: usize) -> bool {
        let Thread { node, steps, .. } = &self.threads[id];
        let uses_glock = |step: &Step| {
            matches!(
                step,
                Step::Hold(..) | Step::Answer(_) | Step::Bring(_) | Step::Change(..)
            )
        };
        (*node == 1 && !self.is_mutual && self.threads_of(1).count() == 1)
            && steps.last().is_some_and(|step| !uses_glock(step))
    }

    fn note_applied(&mut self, id: usize) {
        self.threads[id].is_expected = false;
        for directory in &mut self.nodes[self.threads[id].node].edit().directories {
            directory.awaited = directory.awaited.map(|bits| bits & !(1 << id));
        }
    }
}

impl World for Pair {
    type Action = Action;

    fn candidates(&self) -> Vec<Action> {
        if let Some(id) = (0..self.threads.len()).find(|&id| self.is_unobserved(id)) {
            return vec![Action::Thread(id)];
        }
        let running = (0..self.threads.len()).filter(|&id| !self.threads[id].steps.is_empty());
        let mut all = Vec::from_iter(running.map(Action::Thread));
        for (node, here) in self.nodes.iter().enumerate() {
            for (at, (directory, lock)) in here.directories.iter().zip(&self.locks).enumerate() {
                all.extend(lock.has_news(node).then_some(Action::Hear(node, at)));
                let lingers = lock.waits_for_time(node);
                all.extend(lingers.then_some(Action::EndHoldTime(node, at)));
                all.extend(lock.recalls[node].then_some(Action::Recall(node, at)));
                all.extend((directory.awaited == Some(0)).then_some(Action::Confirm(node, at)));
                all.extend(directory.cache.is_lent().then_some(Action::Tick(node, at)));
            }
            all.extend((0..here.expiries.len()).map(|at| Action::Expire(node, at)));
            all.extend(
                (self.sabotage != Some(Sabotage::NoLifetime)).then_some(Action::Clock(node)),
            );
        }
        all.sort_unstable();
        all
    }

    fn act(&mut self, masters: &Masters, action: Action) -> Option<()> {
        match action {
            Action::Thread(id) => self.advance(masters, id)?,
            Action::Hear(node, directory) => self.locks[directory].hear(masters, node),
            Action::EndHoldTime(node, directory) => self.locks[directory].fire_timer(masters, node),
            Action::Recall(node, directory) => self.recall(masters, node, directory),
            Action::Confirm(node, directory) => {
                self.nodes[node].edit().directories[directory].awaited = None;
                self.tell(masters, node, directory, Input::Confirmed);
            }
            Action::Expire(node, which) => self.expire(masters, node, which)?,
            Action::Clock(node) => self.pass_time(node),
            Action::Tick(node, directory) => self.tell(masters, node, directory, Input::Tick),
        }
        (0..2).for_each(|node| self.free_entries(node));
        self.nodes.iter_mut().for_each(Shared::seal);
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
        let has_stale_name = |node: usize| {
            self.nodes[node].entries.iter().flatten().any(|entry| {
                let is_used = entry.is_listed && !entry.is_distrusted && entry.life > 0;
                let lock = &self.locks[directory_of(entry.name)];
                let is_read = |id: usize| self.threads[id].node != node && lock.is_held_by(id);
                let is_hidden = self.threads_of(node).any(|it| it.is_changing(entry.name))
                    && !(0..self.threads.len()).any(is_read);
                is_used && self.stored[usize::from(entry.name)] != Some(entry.inode) && !is_hidden
            })
        };
        let stale = (0..2).any(has_stale_name).then_some(Fault::StaleName);
        self.has_detached.then_some(Fault::DetachedMount).or(stale)
    }

    fn has_ended(&self) -> bool {
        self.threads.iter().all(|it| it.steps.is_empty())
    }
}
