//! The state graph of a stateright model, with only the actions and state numbers. The model checker searches its
//! strongly connected components for livelocks and deadlocks.

use std::collections::{HashMap, VecDeque};
use std::error::Error;
use std::fmt;
use std::hash::Hash;

use stateright::Model;

use crate::shared::hash_of;

/// The state graph. States are numbered in order of discovery.
pub(crate) struct Graph<A> {
    /// The index of each state's first edge, plus a final entry for the end.
    first: Vec<u32>,
    edges: Vec<(A, u32)>,
    /// The index of the edge by which each state was discovered.
    found: Vec<u32>,
}

impl<A: Copy + Ord> Graph<A> {
    /// Explores all states breadth-first.
    ///
    /// # Errors
    /// There are more than `states_max` states.
    pub(crate) fn explore<M>(model: &M, states_max: usize) -> Result<Self, TooMany>
    where
        M: Model<Action = A>,
        M::State: Hash,
    {
        let mut numbers: HashMap<u64, u32> = HashMap::new();
        let mut pending: VecDeque<M::State> = VecDeque::new();
        let mut graph = Self {
            first: Vec::new(),
            edges: Vec::new(),
            found: Vec::new(),
        };
        for state in model.init_states() {
            numbers.insert(hash_of(&state), graph.found.len() as u32);
            graph.found.push(u32::MAX);
            pending.push_back(state);
        }
        let mut actions = Vec::new();
        while let Some(state) = pending.pop_front() {
            graph.first.push(graph.edges.len() as u32);
            model.actions(&state, &mut actions);
            for action in actions.drain(..) {
                let Some(next) = model.next_state(&state, action) else {
                    continue;
                };
                let number = *numbers.entry(hash_of(&next)).or_insert_with(|| {
                    graph.found.push(graph.edges.len() as u32);
                    pending.push_back(next);
                    graph.found.len() as u32 - 1
                });
                graph.edges.push((action, number));
            }
            if graph.found.len() > states_max {
                return Err(TooMany(states_max));
            }
        }
        graph.first.push(graph.edges.len() as u32);
        Ok(graph)
    }

    pub(crate) const fn states(&self) -> usize {
        self.found.len()
    }

    /// Returns a state's enabled actions, each with its successor state.
    pub(crate) fn edges_of(&self, state: u32) -> &[(A, u32)] {
        let [from, to] = [state, state + 1].map(|at| self.first[at as usize] as usize);
        &self.edges[from..to]
    }

    /// Returns the earliest state of the first *trap*: a component that no edge leaves.
    pub(crate) fn trap(&self) -> Option<u32> {
        let is_trap = |states: &&Vec<u32>| {
            let mut edges = states.iter().flat_map(|&state| self.edges_of(state));
            edges.all(|(_, to)| states.binary_search(to).is_ok())
        };
        let components = self.components(&vec![true; self.states()]);
        components.iter().find(is_trap).map(|states| states[0])
    }

    /// Returns the strongly connected components that contain an edge, among the states selected by `part`. Each is
    /// sorted, and they are ordered by their earliest state.
    pub(crate) fn components(&self, part: &[bool]) -> Vec<Vec<u32>> {
        const NEW: u32 = u32::MAX;
        let states = self.found.len();
        // Tarjan's index and lowlink for each state.
        let (mut visited, mut lowest) = (vec![NEW; states], vec![NEW; states]);
        let mut on_stack = vec![false; states];
        let (mut stack, mut path, mut visits) = (Vec::new(), Vec::new(), 0);
        let mut components = Vec::new();
        for root in 0..states as u32 {
            if visited[root as usize] != NEW || !part[root as usize] {
                continue;
            }
            path.push((root, 0));
            while let Some((state, next)) = path.pop() {
                let at = state as usize;
                if next == 0 {
                    (visited[at], lowest[at], on_stack[at]) = (visits, visits, true);
                    visits += 1;
                    stack.push(state);
                }
                if let Some(&(_, to)) = self.edges_of(state).get(next) {
                    path.push((state, next + 1));
                    if !part[to as usize] {
                        continue;
                    }
                    if visited[to as usize] == NEW {
                        path.push((to, 0));
                    } else if on_stack[to as usize] {
                        lowest[at] = lowest[at].min(visited[to as usize]);
                    }
                    continue;
                }
                if let Some(&(above, _)) = path.last() {
                    lowest[above as usize] = lowest[above as usize].min(lowest[at]);
                }
                if lowest[at] == visited[at] {
                    let from = stack.iter().rposition(|&one| one == state);
                    let mut component =
                        stack.split_off(from.expect("the component's root is on the stack"));
                    for &one in &component {
                        on_stack[one as usize] = false;
                    }
                    let has_self_loop = self.edges_of(state).iter().any(|&(_, to)| to == state);
                    if component.len() > 1 || has_self_loop {
                        component.sort_unstable();
                        components.push(component);
                    }
                }
            }
        }
        components.sort_unstable();
        components
    }

    /// Returns a state's enabled actions.
    pub(crate) fn possible(&self, state: u32) -> impl Iterator<Item = A> {
        self.edges_of(state).iter().map(|&(action, _)| action)
    }

    /// Returns the path by which the state was discovered.
    pub(crate) fn path_to(&self, state: u32) -> Vec<A> {
        let mut path = Vec::new();
        let mut at = state;
        while self.found[at as usize] != u32::MAX {
            let edge = self.found[at as usize];
            path.push(self.edges[edge as usize].0);
            at = self.first.partition_point(|&first| first <= edge) as u32 - 1;
        }
        path.reverse();
        path
    }
}

/// The number of states exceeds the search's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooMany(pub usize);

impl fmt::Display for TooMany {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "there are more than {} states; take fewer nodes or tasks",
            self.0
        )
    }
}

impl Error for TooMany {}
