//! Searches one component of the model checker's state graph for a livelock: a cycle that a fair scheduler can repeat.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use crate::graph::Graph;

/// A strongly connected component that may contain a fair cycle.
pub(crate) struct Round<'a, A, F> {
    pub(crate) graph: &'a Graph<A>,
    /// The component's states.
    pub(crate) inside: BTreeSet<u32>,
    /// Returns each action's fairness.
    pub(crate) fairness: &'a F,
}

impl<A: Copy + Ord, F: Fn(&A) -> Fairness> Round<'_, A, F> {
    /// Returns the states with an enabled action that must eventually happen and always leaves the component. The set
    /// is empty if a fair scheduler can stay in the component.
    pub(crate) fn left_some_time(&self) -> BTreeSet<u32> {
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
    fn pay(&self, owed: &mut BTreeSet<A>, action: A, to: u32) {
        let there: BTreeSet<A> = self.graph.possible(to).collect();
        owed.retain(|one| {
            let paused = (self.fairness)(one) == Fairness::Weak && !there.contains(one);
            *one != action && !paused
        });
    }

    /// Returns a fair cycle from `start` through the component. Each weakly fair action that is enabled at `start` is
    /// taken or becomes disabled. Each strongly fair action that is enabled anywhere in the component is taken.
    pub(crate) fn walk(&self, start: u32) -> Vec<A> {
        let is = |fairness| move |action: &A| (self.fairness)(action) == fairness;
        let at_start = self.graph.possible(start).filter(is(Fairness::Weak));
        let anywhere = self
            .inside
            .iter()
            .flat_map(|&state| self.graph.possible(state));
        let mut owed: BTreeSet<A> = at_start
            .chain(anywhere.filter(is(Fairness::Strong)))
            .collect();
        let (mut way, mut at) = (Vec::new(), start);
        while !owed.is_empty() {
            let pays = |action, to| {
                let mut rest = owed.clone();
                self.pay(&mut rest, action, to);
                rest.len() < owed.len()
            };
            for (action, to) in self.way(at, pays) {
                self.pay(&mut owed, action, to);
                way.push(action);
                at = to;
            }
        }
        if at != start || way.is_empty() {
            let back = self.way(at, |_, to| to == start);
            way.extend(back.into_iter().map(|(action, _)| action));
        }
        way
    }

    /// Returns the shortest path within the component from `from` to an edge that satisfies `ends`.
    fn way(&self, from: u32, ends: impl Fn(A, u32) -> bool) -> Vec<(A, u32)> {
        let mut came: HashMap<u32, (u32, A)> = HashMap::new();
        let mut pending = VecDeque::from([from]);
        while let Some(state) = pending.pop_front() {
            for &(action, to) in self.graph.edges_of(state) {
                if !self.inside.contains(&to) {
                    continue;
                }
                if ends(action, to) {
                    let mut way = vec![(action, to)];
                    let mut at = state;
                    while at != from {
                        let (before, action) = came[&at];
                        way.push((action, at));
                        at = before;
                    }
                    way.reverse();
                    return way;
                }
                if to != from && !came.contains_key(&to) {
                    came.insert(to, (state, action));
                    pending.push_back(to);
                }
            }
        }
        unreachable!("everything in a component is reached from everywhere in it")
    }
}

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
