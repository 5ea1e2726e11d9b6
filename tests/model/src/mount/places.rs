//! A model of directories that another node moves between two parents, under one node's FUSE mount. It checks that the
//! kernel follows the moves, and that no call fails with a needless `ESTALE`.
//!
//! The kernel has a lock for each parent, and one for all renames between parents. If a lookup finds a directory under
//! a new parent, the kernel moves its cached entry only if it gets the old parent's lock and the rename lock without
//! waiting. Otherwise the lookup gives `ESTALE`, and the system call starts over once. A thread applies the daemon's
//! answer at any later step.
//!
//! The second attempt could fail on the same locks. So the daemon, or *driver*, starts a *fetch*: one of its own
//! threads looks up the new name until the kernel has moved the entry. The second attempt begins with a permission
//! check of the parent (a *search*), and the daemon delays that until the fetch has ended. A rename searches again
//! with its locks held, and must not be delayed then. The real [`KernelPlaces`], here the *machine*, decides both.
//!
//! If the new parent stays locked, as it does inside a rename, the fetch cannot run. The lookup then gets an *alias
//! inode*: the directory's attributes under another inode number, for which the kernel has no entry to move. A `stat`
//! gets one too if a rename is queued for the lock. The daemon then refuses it with `ESTALE`.
//!
//! # Abstractions
//!
//! The other node's moves take one step, and no name is cached. A rename replaces nothing. The driver's short
//! waits time out at once, and its long ones never. The kernel knows all directories from the start, because the
//! machine does not handle a late answer to a directory's very first lookup.

use fs_core::kernel_places::{Answer, Asker, Input, KernelPlaces, Outcome, Output, Place, Probe};

use super::faults::{Fault, Found, World, search};
use super::kernel::only_if;
use crate::master::Masters;

/// Names 0 and 1 are in the first parent, and 2 and 3 in the second.
pub type Name = u8;

const fn parent(name: Name) -> u64 {
    name as u64 / 2
}

const fn place(name: Name) -> Place {
    Place {
        parent: parent(name),
        name_hash: name as u64,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    Stat(Name),
    Rename(Name, Name),
}

impl Op {
    const fn names(self) -> [Name; 2] {
        match self {
            Self::Stat(name) => [name; 2],
            Self::Rename(from, to) => [from, to],
        }
    }
}

/// A deliberate bug in the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InjectedBug {
    /// Treats every parent as unlocked, and so never answers with an alias inode.
    NoAliasInode,
    /// Lets a thread's search of a parent proceed without waiting for that thread's fetch.
    NoWait,
    /// Delays every search of a thread until its fetch has ended.
    AlwaysWaits,
    /// Tells the machine that every fetch has found its directory.
    TrustsFetches,
}

/// The other node's moves, this node's programs, and the settings for one run of the model checker.
#[derive(Clone, Debug, Default)]
pub struct Scene {
    /// The directories' names at the start, on the volume and in the kernel.
    pub names: Vec<Name>,
    /// The other node's moves, of which the first precedes the programs.
    pub moves: Vec<(Name, Name)>,
    pub programs: Vec<Vec<Op>>,
    /// Whether each program's first call fails at its first `ESTALE`, as calls from inside the kernel do.
    pub has_no_retry: bool,
    pub injected_bug: Option<InjectedBug>,
}

/// Checks every state of a scene, and that the programs can still end from each. Returns the number of states.
pub fn check(scene: &Scene) -> Result<usize, Found> {
    let mut node = Node {
        stored: [None; 4],
        places: scene.names.clone(),
        moves: Vec::from_iter(scene.moves.iter().rev().copied()),
        threads: Vec::from_iter(scene.programs.iter().map(|ops| Thread::new(ops, false))),
        machine: KernelPlaces::default(),
        injected_bug: scene.injected_bug,
        fault: None,
    };
    for (number, &name) in (0..).zip(&scene.names) {
        node.stored[usize::from(name)] = Some(number);
        node.step_machine(Input::Made(place(name), number), name);
    }
    node.remote_move();
    node.threads
        .iter_mut()
        .for_each(|it| it.is_retry = scene.has_no_retry);
    search(&Masters::new(), node)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    /// Checks the parents' permissions.
    Search,
    Lock,
    /// Sends the lookup to the daemon. The value says whether the driver could lock the parent, if it has tried yet.
    Ask(Probe),
    /// Waits until the driver has got the parent's lock, or is blocked on it.
    Probe,
    /// Applies the answer with this directory, or with an alias inode.
    Apply(Option<u64>),
    /// Applies an answer that only confirms the kernel's entry, and so moves nothing.
    Confirm(u64),
    /// Searches again, and has the daemon rename if the name still exists. The value is what the lookup found.
    Change(Option<u64>),
    /// Moves the directory that the lookup found, in the kernel's cache.
    Move(Option<u64>),
    /// Ends a fetch.
    End(Outcome),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Thread {
    /// A stack: the running call is at the end.
    ops: Vec<Op>,
    step: Step,
    is_fetch: bool,
    /// The machine's count of *blind* renames before this thread's lookup. In those, the kernel may have moved a
    /// alias inode or a replaced directory instead of the real one. If the count changes during a fetch, it starts
    /// over.
    blind_renames: u64,
    /// Whether the call has had its one restart, so that the next `ESTALE` reaches the program.
    is_retry: bool,
    /// Whether a name has changed during the call. The call may then get `ESTALE` twice.
    has_raced: bool,
}

impl Thread {
    fn new(ops: &[Op], is_fetch: bool) -> Self {
        Self {
            ops: Vec::from_iter(ops.iter().rev().copied()),
            step: Step::Search,
            is_fetch,
            blind_renames: 0,
            is_retry: false,
            has_raced: false,
        }
    }

    /// Returns the running call, if it holds its parents' locks: shared for a lookup, and exclusive for a rename.
    fn locked(&self) -> Option<Op> {
        let has_locks = !matches!(self.step, Step::Search | Step::Lock | Step::End(_));
        self.ops.last().copied().filter(|_| has_locks)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    /// The number of the directory that each name refers to on the volume.
    stored: [Option<u64>; 4],
    /// Each directory's name in the kernel's cache.
    places: Vec<Name>,
    moves: Vec<(Name, Name)>,
    threads: Vec<Thread>,
    /// A call's handle is the index of its thread.
    machine: KernelPlaces<usize>,
    injected_bug: Option<InjectedBug>,
    fault: Option<Fault>,
}

impl Node {
    /// Steps the machine, which may start a fetch of `name`.
    fn step_machine(&mut self, input: Input<usize>, name: Name) {
        let mut outputs = Vec::new();
        self.machine.step(input, &mut outputs);
        self.machine.check_invariants();
        for output in outputs {
            if let Output::Start(_) = output {
                self.threads.push(Thread::new(&[Op::Stat(name)], true));
            }
        }
    }

    /// Renames on the volume. Returns the directory, or `None` if the rename fails.
    fn rename(&mut self, from: Name, to: Name) -> Option<u64> {
        only_if(self.stored[usize::from(to)].is_none())?;
        let number = self.stored[usize::from(from)].take()?;
        self.stored[usize::from(to)] = Some(number);
        for thread in &mut self.threads {
            thread.has_raced |=
                !thread.is_fetch && (thread.is_retry || thread.step != Step::Search);
        }
        Some(number)
    }

    /// Makes the other node's next move.
    fn remote_move(&mut self) {
        if let Some((from, to)) = self.moves.pop() {
            self.rename(from, to);
        }
    }

    /// Lists the running calls that hold this parent's lock.
    fn holders(&self, directory: u64) -> impl Iterator<Item = Op> {
        let all = self.threads.iter().filter_map(Thread::locked);
        all.filter(move |op| op.names().map(parent).contains(&directory))
    }

    fn is_exclusive(&self, directory: u64) -> bool {
        self.holders(directory)
            .any(|op| matches!(op, Op::Rename(..)))
    }

    /// Tries a parent's lock for the driver, which has to queue behind a waiting rename.
    fn probe(&self, directory: u64) -> Probe {
        let wants = |it: &Thread| {
            let is_rename = |op: &Op| {
                matches!(op, Op::Rename(..)) && op.names().map(parent).contains(&directory)
            };
            it.step != Step::Search && it.ops.last().is_some_and(is_rename)
        };
        match self.threads.iter().any(wants) && self.injected_bug != Some(InjectedBug::NoAliasInode)
        {
            true => Probe::Taken,
            false => Probe::Free,
        }
    }

    /// Returns whether the driver delays this thread's search of its call's parents.
    fn is_delayed(&self, id: usize, op: Op) -> bool {
        op.names().into_iter().any(|name| match self.injected_bug {
            Some(InjectedBug::NoWait) => false,
            Some(InjectedBug::AlwaysWaits) => self.machine.has_fetch(parent(name), Some(id as u32)),
            _ => self.machine.may_restart(parent(name), id as u32),
        })
    }

    fn can_lock(&self, op: Op) -> bool {
        match op {
            // The kernel sends one lookup of a name at a time.
            Op::Stat(name) => {
                !self.is_exclusive(parent(name))
                    && self.holders(parent(name)).all(|other| other != op)
            }
            Op::Rename(..) => op
                .names()
                .into_iter()
                .all(|name| self.holders(parent(name)).next().is_none()),
        }
    }

    fn advance(&mut self, id: usize) -> Option<()> {
        let op = *self.threads[id].ops.last()?;
        let [name, to] = op.names();
        self.threads[id].step = match self.threads[id].step {
            Step::Search => {
                only_if(!self.is_delayed(id, op))?;
                self.threads[id].blind_renames = self.machine.blind_renames();
                Step::Lock
            }
            Step::Lock => only_if(self.can_lock(op)).map(|()| Step::Ask(Probe::Untried))?,
            Step::Ask(probe) => self.look_up(id, name, probe),
            Step::Probe => Step::Ask(self.probe(parent(name))),
            Step::Apply(found) => self.apply(id, op, found, true),
            Step::Confirm(number) => self.apply(id, op, Some(number), false),
            Step::Change(_) if self.is_delayed(id, op) => return None,
            Step::Change(found) => match self.rename(name, to) {
                None => self.end_call(id),
                forth => {
                    let (from, to, back) = (place(name), place(to), None);
                    self.step_machine(
                        Input::Renamed {
                            from,
                            to,
                            forth,
                            back,
                        },
                        name,
                    );
                    Step::Move(found)
                }
            },
            Step::Move(found) => {
                found.inspect(|&number| self.places[number as usize] = to);
                self.end_call(id)
            }
            Step::End(outcome) => {
                self.step_machine(Input::Ended(id, outcome), name);
                self.end_call(id)
            }
        };
        Some(())
    }

    fn look_up(&mut self, id: usize, name: Name, probe: Probe) -> Step {
        let is_fetch = self.threads[id].is_fetch;
        let Some(number) = self.stored[usize::from(name)] else {
            return match is_fetch {
                true if self.injected_bug == Some(InjectedBug::TrustsFetches) => {
                    Step::End(Outcome::Found(0))
                }
                true => Step::End(Outcome::Missed),
                false => self.end_call(id),
            };
        };
        let (thread, spare) = (id as u32, self.threads.len());
        let (answer, asker) = match is_fetch {
            true => (Answer::Itself, Asker::Driver(id)),
            false => (
                self.machine.answer(parent(name), number, probe),
                Asker::Program { thread, spare },
            ),
        };
        self.step_machine(Input::Found(place(name), number, answer, asker), name);
        let is_stat = matches!(self.threads[id].ops.last(), Some(Op::Stat(_)));
        if probe == Probe::Free || answer == Answer::StandIn && is_stat {
            self.step_machine(Input::MayRestart(number, thread), name);
        }
        match answer {
            Answer::Itself if self.places[number as usize] == name => Step::Confirm(number),
            Answer::Itself => Step::Apply(Some(number)),
            Answer::StandIn => Step::Apply(None),
            Answer::Later => Step::Probe,
        }
    }

    /// Applies a lookup's answer, and returns the thread's next step. `found` is `None` for an alias inode. `moves`
    /// says whether the kernel has the directory under another name, and so has to move its entry.
    fn apply(&mut self, id: usize, op: Op, found: Option<u64>, moves: bool) -> Step {
        let moved = found.filter(|_| moves);
        let here = parent(op.names()[0]);
        let old = moved.map_or(here, |number| parent(self.places[number as usize]));
        // With only two parents, a thread that holds the rename lock also holds the old parent's.
        let is_refused = found.is_none() && matches!(op, Op::Stat(_));
        let is_stale = is_refused || old != here && self.is_exclusive(old);
        if let Some(number) = moved.filter(|_| !is_stale) {
            self.places[number as usize] = op.names()[0];
        }
        let thread = &mut self.threads[id];
        match op {
            _ if thread.is_fetch
                && (is_stale || thread.blind_renames != self.machine.blind_renames()) =>
            {
                Step::Search
            }
            _ if thread.is_fetch => Step::End(found.map_or(Outcome::Missed, Outcome::Found)),
            _ if is_stale && !thread.is_retry => {
                thread.is_retry = true;
                Step::Search
            }
            _ if is_stale => {
                self.fault = (!thread.has_raced).then_some(Fault::FalseStale);
                self.end_call(id)
            }
            Op::Stat(_) => self.end_call(id),
            Op::Rename(..) => Step::Change(found),
        }
    }

    fn end_call(&mut self, id: usize) -> Step {
        let thread = &mut self.threads[id];
        thread.ops.pop();
        (thread.is_retry, thread.has_raced, thread.blind_renames) = (false, false, 0);
        Step::Search
    }
}

impl World for Node {
    /// The thread that takes its next step, or `None` for the other node's next move.
    type Action = Option<usize>;

    fn candidates(&self) -> Vec<Self::Action> {
        let threads = (0..self.threads.len()).map(Some);
        Vec::from_iter(threads.chain((!self.moves.is_empty()).then_some(None)))
    }

    fn act(&mut self, _: &Masters, action: Self::Action) -> Option<()> {
        match action {
            Some(id) => self.advance(id)?,
            None => self.remote_move(),
        }
        let is_wrong = |(number, &real)| {
            self.machine
                .parent_of(number)
                .is_some_and(|it| it != parent(real))
        };
        if self.has_ended() && (0..).zip(&self.places).any(is_wrong) {
            self.fault = Some(Fault::MisplacedDirectory);
        }
        Some(())
    }

    fn describe(&self, action: Self::Action) -> String {
        let Some(id) = action else {
            return format!("the other node: {:?}", self.moves.last());
        };
        let Thread {
            ops,
            step,
            is_fetch,
            ..
        } = &self.threads[id];
        let kind = if *is_fetch { "fetch" } else { "thread" };
        format!("{kind} {id}, {:?}: {step:?}", ops.last())
    }

    fn fault(&self) -> Option<Fault> {
        self.fault
    }

    fn has_ended(&self) -> bool {
        self.threads.iter().all(|it| it.ops.is_empty())
    }
}
