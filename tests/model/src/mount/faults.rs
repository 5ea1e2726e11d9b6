//! The violations that four models of a FUSE mount on a cluster filesystem look for, and their shared exhaustive
//! search. The models check the kernel's cached names (`names.rs`), its parents of directories (`places.rs`) and its
//! file size (`sizes.rs`) while another node changes them, and the mount's life (`life.rs`).
//! `Masters` holds the lock manager's tables.

use std::cell::Cell;
use std::fmt::{Debug, Write};
use std::hash::Hash;

use stateright::Model;

use super::file::Broken;
use crate::check::STATES_MAX;
use crate::graph::Graph;
use crate::master::Masters;

/// A violated property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// A call has used a name that was changed before it began.
    StaleName,
    /// A rename has reported success, and has moved nothing.
    FalseRename,
    /// The kernel has dropped a name with a mount on it.
    DetachedMount,
    /// A call has failed with `ESTALE`, although no name has changed meanwhile.
    FalseStale,
    /// The daemon records one parent for a directory, but the kernel has it under another.
    MisplacedDirectory,
    /// A write that was meant for the end of the file has overwritten another program's data.
    Overwritten,
    /// A read has stopped at an outdated end of the file.
    ShortRead,
    /// A call has used a size from before a truncation.
    StaleSize,
    /// A load within the file has raised SIGBUS.
    Sigbus,
    /// A write's bytes were zeroed before the daemon had read them.
    ZeroedWrite,
    /// An acknowledged change is neither durable nor reported.
    HiddenLoss,
    /// A program goes on in its mount, although its lock has ended with the session.
    HiddenLock,
    /// A call has failed, although the session lives.
    NeedlessError,
    /// A property of the model for pages is violated.
    InFile(Broken),
    /// The programs can never end.
    Deadlock,
}

/// A fault, and the shortest trace that leads to it.
#[derive(Clone, Debug)]
pub struct Found {
    pub fault: Fault,
    pub trace: String,
}

/// One state of a model.
pub(super) trait World: Clone + Debug + Eq + Hash {
    type Action: Copy + Debug + Ord;

    /// Lists the actions that may be possible.
    fn candidates(&self) -> Vec<Self::Action>;
    /// Takes an action. Returns `None` if the action is blocked; the caller must then discard the state.
    fn act(&mut self, masters: &Masters, action: Self::Action) -> Option<()>;
    fn describe(&self, action: Self::Action) -> String;
    fn fault(&self) -> Option<Fault>;
    fn has_ended(&self) -> bool;

    fn after(&self, masters: &Masters, action: Self::Action) -> Option<Self> {
        let mut next = self.clone();
        next.act(masters, action).map(|()| next)
    }

    /// Runs the programs to their end, always with the first action that is possible.
    fn finish(&mut self, masters: &Masters) {
        while !self.has_ended() {
            let mut actions = self.candidates().into_iter();
            let next = actions.find_map(|action| self.after(masters, action));
            *self = next.expect("a program that runs alone ends");
        }
    }
}

/// Checks every state that is reachable from `start`, and that the programs can still end from each. Returns the number
/// of states.
pub(super) fn search<W: World>(masters: &Masters, start: W) -> Result<usize, Found> {
    let search = Search {
        masters,
        start,
        has_found: Cell::new(false),
    };
    let graph = Graph::explore(&search, STATES_MAX).expect("the model fits the limit on states");
    let Some(trap) = graph.trap() else {
        return Ok(graph.states());
    };
    let (mut world, mut trace) = (search.start, String::new());
    for action in graph.path_to(trap).into_iter().flatten() {
        let _ = writeln!(trace, "{}", world.describe(action));
        world
            .act(masters, action)
            .expect("the search has taken this action");
    }
    let fault = world.fault().unwrap_or(Fault::Deadlock);
    Err(Found { fault, trace })
}

struct Search<'a, W> {
    masters: &'a Masters,
    start: W,
    has_found: Cell<bool>,
}

impl<W: World> Model for Search<'_, W> {
    type State = W;
    /// `None` is a self-loop on every faulty or unfinished state. So one search for traps (components that no edge
    /// leaves) finds both faults and deadlocks.
    type Action = Option<W::Action>;

    fn init_states(&self) -> Vec<W> {
        vec![self.start.clone()]
    }

    fn actions(&self, world: &W, actions: &mut Vec<Self::Action>) {
        if self.has_found.get() {
            return;
        }
        if world.fault().is_some() {
            self.has_found.set(true);
            actions.push(None);
        } else if !world.has_ended() {
            actions.extend(world.candidates().into_iter().map(Some).chain([None]));
        }
    }

    fn next_state(&self, world: &W, action: Self::Action) -> Option<W> {
        match action {
            Some(action) => world.after(self.masters, action),
            None => Some(world.clone()),
        }
    }
}
