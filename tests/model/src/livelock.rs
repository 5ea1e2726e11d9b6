//! Finds livelocks in a stateright model: executions that never end.
//!
//! A model checker that examines only states, or paths to terminal states, misses executions in which tasks stay busy
//! forever without progress. stateright's *eventually* properties treat a cycle as a successful path. So this module
//! keeps the whole state graph, and searches it for a cycle that a fair scheduler could repeat forever. Each action has
//! its own [`Fairness`].
//!
//! The search first finds the strongly connected components (Tarjan). If a fair action is enabled in every state of a
//! component and always leads out of it, the execution eventually leaves. If a strongly fair action is enabled in some
//! states and always leads out, a fair cycle must avoid those states. The search removes them and examines the
//! components of the remainder.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::Hash;

use stateright::Model;

use crate::graph::Graph;
pub use crate::graph::TooMany;

/// When an enabled action must eventually happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fairness {
    /// Never.
    None,
    /// If it stays enabled forever, like a thread that is ready to run.
    Weak,
    /// If it is enabled infinitely often, like a timer that other tasks cannot stop.
    Strong,
}

/// An execution that never ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Livelock<A> {
    /// The actions that lead to the cycle.
    pub before: Vec<A>,
    /// The actions that repeat forever.
    pub cycle: Vec<A>,
}

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Search<A> {
    pub states: usize,
    /// Whether a state can recur. If none can, every execution ends, however unfair the scheduler is.
    pub cyclic: bool,
    /// An execution that never ends though the scheduler is fair, if there is one.
    pub livelock: Option<Livelock<A>>,
}

/// Searches `model` for an infinite execution that satisfies `fairness`.
///
/// # Errors
/// There are more than `states_max` states. Each costs some 50 bytes.
pub fn search<M>(
    model: &M,
    states_max: usize,
    fairness: impl Fn(&M::Action) -> Fairness,
) -> Result<Search<M::Action>, TooMany>
where
    M: Model,
    M::State: Hash,
    M::Action: Copy + Ord,
{
    let graph = Graph::explore(model, states_max)?;
    let states = graph.states();
    let mut pending = graph.components(&vec![true; states]);
    let cyclic = !pending.is_empty();
    // Start with the earliest component, so that the path to it is short.
    pending.reverse();
    while let Some(component) = pending.pop() {
        let candidate = Component {
            graph: &graph,
            inside: component.iter().copied().collect(),
            fairness: &fairness,
        };
        let exits = candidate.forced_exits();
        if exits.is_empty() {
            let (before, cycle) = (
                graph.path_to(component[0]),
                candidate.fair_cycle(component[0]),
            );
            return Ok(Search {
                states,
                cyclic,
                livelock: Some(Livelock { before, cycle }),
            });
        }
        let mut rest = vec![false; states];
        for &state in component.iter().filter(|state| !exits.contains(state)) {
            rest[state as usize] = true;
        }
        pending.extend(graph.components(&rest));
    }
    Ok(Search {
        states,
        cyclic,
        livelock: None,
    })
}

/// A strongly connected component that may contain a fair cycle.
struct Component<'a, A, F> {
    graph: &'a Graph<A>,
    /// The component's states.
    inside: BTreeSet<u32>,
    fairness: &'a F,
}

impl<A: Copy + Ord, F: Fn(&A) -> Fairness> Component<'_, A, F> {
    /// Returns the states with an enabled action that must eventually happen and always leaves the component. The set
    /// is empty if a fair scheduler can stay in the component.
    fn forced_exits(&self) -> BTreeSet<u32> {
        let mut possible: BTreeMap<A, usize> = BTreeMap::new();
        let mut stays = BTreeSet::new();
        for &state in &self.inside {
            for &(action, to) in self.graph.edges_of(state) {
                *possible.entry(action).or_default() += 1;
                if self.inside.contains(&to) {
                    stays.insert(action);
                }
            }
        }
        possible.retain(|action, &mut count| {
            let has_to_happen = match (self.fairness)(action) {
                Fairness::None => false,
                Fairness::Weak => count == self.inside.len(),
                Fairness::Strong => true,
            };
            has_to_happen && !stays.contains(action)
        });
        let leaves = |&&state: &&u32| {
            let mut here = self.graph.possible(state);
            here.any(|action| possible.contains_key(&action))
        };
        self.inside.iter().filter(leaves).copied().collect()
    }

    /// Removes from `owed` the obligations that taking `action` to state `to` meets: the action itself, and weakly fair
    /// actions that are disabled in `to`.
    fn discharge(&self, owed: &mut BTreeSet<A>, action: A, to: u32) {
        let there: BTreeSet<A> = self.graph.possible(to).collect();
        owed.retain(|one| {
            let paused = (self.fairness)(one) == Fairness::Weak && !there.contains(one);
            *one != action && !paused
        });
    }

    /// Returns a fair cycle from `start` through the component. Each weakly fair action that is enabled at `start` is
    /// taken or becomes disabled. Each strongly fair action that is enabled anywhere in the component is taken.
    fn fair_cycle(&self, start: u32) -> Vec<A> {
        let is = |fairness| move |action: &A| (self.fairness)(action) == fairness;
        let at_start = self.graph.possible(start).filter(is(Fairness::Weak));
        let anywhere = self
            .inside
            .iter()
            .flat_map(|&state| self.graph.possible(state));
        let mut owed: BTreeSet<A> = at_start
            .chain(anywhere.filter(is(Fairness::Strong)))
            .collect();
        let (mut path, mut at) = (Vec::new(), start);
        while !owed.is_empty() {
            let discharges = |action, to| {
                let mut rest = owed.clone();
                self.discharge(&mut rest, action, to);
                rest.len() < owed.len()
            };
            for (action, to) in self.shortest_path(at, discharges) {
                self.discharge(&mut owed, action, to);
                path.push(action);
                at = to;
            }
        }
        if at != start || path.is_empty() {
            let back = self.shortest_path(at, |_, to| to == start);
            path.extend(back.into_iter().map(|(action, _)| action));
        }
        path
    }

    /// Returns the shortest path within the component from `from` to an edge that satisfies `ends`.
    fn shortest_path(&self, from: u32, ends: impl Fn(A, u32) -> bool) -> Vec<(A, u32)> {
        let mut parents: HashMap<u32, (u32, A)> = HashMap::new();
        let mut pending = VecDeque::from([from]);
        while let Some(state) = pending.pop_front() {
            for &(action, to) in self.graph.edges_of(state) {
                if !self.inside.contains(&to) {
                    continue;
                }
                if ends(action, to) {
                    let mut path = vec![(action, to)];
                    let mut at = state;
                    while at != from {
                        let (before, action) = parents[&at];
                        path.push((action, at));
                        at = before;
                    }
                    path.reverse();
                    return path;
                }
                if to != from && !parents.contains_key(&to) {
                    parents.insert(to, (state, action));
                    pending.push_back(to);
                }
            }
        }
        unreachable!("everything in a component is reached from everywhere in it")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A graph given by its edges. The initial state is 0.
    struct EdgeList(&'static [(u32, char, u32)]);

    impl Model for EdgeList {
        type State = u32;
        type Action = char;

        fn init_states(&self) -> Vec<u32> {
            vec![0]
        }

        fn actions(&self, state: &u32, actions: &mut Vec<char>) {
            let edges = self.0.iter().filter(|(from, ..)| from == state);
            actions.extend(edges.map(|&(_, action, _)| action));
        }

        fn next_state(&self, state: &u32, action: char) -> Option<u32> {
            let mut edges = self.0.iter();
            let edge = edges.find(|&&(from, by, _)| (from, by) == (*state, action));
            edge.map(|&(.., to)| to)
        }
    }

    /// Makes `x` optional, `s` strongly fair, and all other actions weakly fair.
    fn fairness(action: &char) -> Fairness {
        match action {
            'x' => Fairness::None,
            's' => Fairness::Strong,
            _ => Fairness::Weak,
        }
    }

    fn livelock(edges: &'static [(u32, char, u32)]) -> Option<(String, String)> {
        let search = search(&EdgeList(edges), 100, fairness).expect("few states");
        let text = |actions: Vec<char>| actions.into_iter().collect::<String>();
        search
            .livelock
            .map(|found| (text(found.before), text(found.cycle)))
    }

    fn some(before: &str, cycle: &str) -> Option<(String, String)> {
        Some((before.to_owned(), cycle.to_owned()))
    }

    #[test]
    fn a_graph_without_a_cycle_ends() {
        assert_eq!(
            livelock(&[(0, 'a', 1), (0, 'b', 2), (1, 'b', 3), (2, 'a', 3)]),
            None
        );
    }

    #[test]
    fn a_cycle_is_found_with_the_path_to_it() {
        let edges = &[(0, 'a', 1), (1, 'b', 2), (2, 'c', 3), (3, 'd', 1)];
        assert_eq!(livelock(edges), some("a", "bcd"));
        assert_eq!(livelock(&[(0, 'a', 1), (1, 'b', 1)]), some("a", "b"));
    }

    #[test]
    fn a_cycle_that_needs_an_unfair_scheduler_is_no_livelock() {
        // `c` is always enabled but never scheduled.
        let unfair = &[(0, 'a', 1), (1, 'b', 0), (0, 'c', 2), (1, 'c', 2)];
        assert_eq!(livelock(unfair), None);
        // Here `c` is disabled once in each round.
        assert_eq!(
            livelock(&[(0, 'a', 1), (1, 'b', 0), (0, 'c', 2)]),
            some("", "ab")
        );
        let search = search(&EdgeList(unfair), 100, fairness).expect("few states");
        assert!(search.cyclic);
        // And `x` need not happen.
        let edges = &[(0, 'a', 1), (1, 'b', 0), (0, 'x', 2), (1, 'x', 2)];
        assert_eq!(livelock(edges), some("", "ab"));
    }

    #[test]
    fn a_strongly_fair_action_ends_a_cycle_that_sometimes_enables_it() {
        assert_eq!(livelock(&[(0, 'a', 1), (1, 'b', 0), (0, 's', 2)]), None);
        // `s` does not end a cycle that avoids the state in which it is enabled.
        let edges = &[
            (0, 'a', 1),
            (1, 'b', 0),
            (0, 's', 3),
            (1, 'c', 2),
            (2, 'd', 1),
        ];
        assert_eq!(livelock(edges), some("a", "cd"));
        // Nor does it end a cycle that it is part of.
        assert_eq!(livelock(&[(0, 's', 1), (1, 'b', 0)]), some("", "sb"));
    }

    #[test]
    fn the_reported_cycle_includes_every_action_that_fairness_requires() {
        // The shortest cycle omits `c`, although `c` is enabled throughout.
        let edges = &[
            (0, 'a', 1),
            (1, 'b', 0),
            (0, 'c', 2),
            (1, 'c', 2),
            (2, 'd', 0),
        ];
        let (before, cycle) = livelock(edges).expect("the graph has a fair cycle");
        assert_eq!(before, "");
        assert!(cycle.contains('c'), "{cycle}");
    }

    #[test]
    fn too_many_states_are_refused() {
        let edges = &[(0, 'a', 1), (1, 'a', 2), (2, 'a', 3)];
        assert_eq!(search(&EdgeList(edges), 2, fairness), Err(TooMany(2)));
    }
}
