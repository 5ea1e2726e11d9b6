//! Finds deadlocks as cycles in the wait-for graph, whose edges lead from a waiting task to a task that blocks it.
//!
//! Tasks that all wait for each other, directly or not, form a strongly connected component. Each component with a
//! cycle is one deadlock and is shown as one shortest cycle. Among those, the cycle with the fewest `Queued` edges
//! wins, because `Holds` edges are more informative. Remaining ties go to the smaller task, so the same graph always
//! shows the same cycles.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use super::{Edge, Reason, Task};
use crate::ids::Owner;

/// The maximum number of start tasks in the search for a deadlock's shortest cycle. For a larger deadlock the result
/// is still a cycle: a shortest one through any of the start tasks.
const STARTS_MAX: usize = 256;

/// Returns one cycle for each deadlock among the edges that `usable` accepts, sorted by first task.
pub(super) fn cycles(edges: &[Edge], usable: impl Fn(&Edge) -> bool) -> Vec<Vec<usize>> {
    let graph = Adjacency::new(edges, usable);
    let mut cycles: Vec<Vec<usize>> = graph
        .components()
        .iter()
        .filter_map(|component| graph.shortest_cycle(component))
        .collect();
    cycles.sort_by_key(|cycle| cycle.first().map(|&edge| edges[edge].waiter));
    cycles
}

/// An edge between two task numbers.
#[derive(Clone, Copy)]
struct Arc {
    from: usize,
    to: usize,
    /// Its index among the edges.
    edge: usize,
    /// Whether its reason is `Reason::Queued`.
    queued: bool,
}

/// The graph as adjacency lists. A task's number is its index among the sorted tasks.
struct Adjacency {
    arcs_of: Vec<Vec<Arc>>,
}

impl Adjacency {
    fn new(edges: &[Edge], usable: impl Fn(&Edge) -> bool) -> Self {
        // Owner 0 represents a whole session. An edge from that owner to itself does not prove a deadlock, because the
        // waiter and the holder may be two different tasks.
        let is_vague = |edge: &Edge| edge.waiter == edge.holder && edge.waiter.owner == Owner(0);
        let usable: Vec<(usize, &Edge)> = edges
            .iter()
            .enumerate()
            .filter(|(_, edge)| usable(edge) && !is_vague(edge))
            .collect();
        let tasks: BTreeSet<Task> = usable
            .iter()
            .flat_map(|(_, edge)| [edge.waiter, edge.holder])
            .collect();
        let numbers: BTreeMap<Task, usize> = tasks.into_iter().zip(0..).collect();
        let mut arcs_of = vec![Vec::new(); numbers.len()];
        for (index, edge) in usable {
            let (from, to) = (numbers[&edge.waiter], numbers[&edge.holder]);
            let queued = edge.reason == Reason::Queued;
            arcs_of[from].push(Arc {
                from,
                to,
                edge: index,
                queued,
            });
        }
        Self { arcs_of }
    }

    /// Returns the strongly connected components that contain an arc, each sorted. Uses Tarjan's algorithm (1972) with
    /// an explicit stack, because a deep graph could overflow the call stack.
    fn components(&self) -> Vec<BTreeSet<usize>> {
        let mut search = Search::new(self.arcs_of.len());
        for root in 0..self.arcs_of.len() {
            if search.order[root].is_none() {
                search.visit(self, root);
            }
        }
        let mut components = search.components;
        components.retain(|component| component.iter().any(|&v| self.has_arc_within(v, component)));
        components
    }

    fn has_arc_within(&self, from: usize, component: &BTreeSet<usize>) -> bool {
        self.arcs_of[from]
            .iter()
            .any(|arc| component.contains(&arc.to))
    }

    /// Returns a shortest cycle within the component.
    fn shortest_cycle(&self, component: &BTreeSet<usize>) -> Option<Vec<usize>> {
        let mut best: Option<(usize, Vec<usize>)> = None;
        for &start in component.iter().take(STARTS_MAX) {
            let length_max = best
                .as_ref()
                .map_or(component.len(), |(_, cycle)| cycle.len());
            let Some((queued, cycle)) = self.shortest_cycle_from(start, component, length_max)
            else {
                continue;
            };
            let better = best
                .as_ref()
                .is_none_or(|(least, shortest)| (cycle.len(), queued) < (shortest.len(), *least));
            if better {
                best = Some((queued, cycle));
            }
        }
        best.map(|(_, cycle)| cycle)
    }

    /// Returns a shortest cycle through `start` of at most `length_max` arcs, and its number of queued arcs. Searches
    /// breadth first, a whole layer at a time, so that the shortest path to a task with the fewest queued arcs is known
    /// before the next layer is expanded.
    fn shortest_cycle_from(
        &self,
        start: usize,
        component: &BTreeSet<usize>,
        length_max: usize,
    ) -> Option<(usize, Vec<usize>)> {
        // For each task reached: the number of queued arcs on the path to it, and the path's last arc.
        let mut reached: BTreeMap<usize, (usize, Arc)> = BTreeMap::new();
        let mut layer = vec![(start, 0)];
        for _ in 0..length_max {
            let mut next: BTreeMap<usize, (usize, Arc)> = BTreeMap::new();
            for &(task, queued) in &layer {
                for &arc in &self.arcs_of[task] {
                    let is_new = component.contains(&arc.to) && !reached.contains_key(&arc.to);
                    let queued = queued + usize::from(arc.queued);
                    if is_new && next.get(&arc.to).is_none_or(|(least, _)| queued < *least) {
                        next.insert(arc.to, (queued, arc));
                    }
                }
            }
            if let Some(&(queued, last)) = next.get(&start) {
                let mut cycle = vec![last.edge];
                let mut task = last.from;
                while task != start {
                    let (_, arc) = reached[&task];
                    cycle.push(arc.edge);
                    task = arc.from;
                }
                cycle.reverse();
                return Some((queued, cycle));
            }
            layer = next
                .iter()
                .map(|(&task, &(queued, _))| (task, queued))
                .collect();
            reached.extend(next);
        }
        None
    }
}

/// The state of Tarjan's search.
struct Search {
    visited: usize,
    /// When each task was first seen.
    order: Vec<Option<usize>>,
    /// The earliest task on the stack that can be reached from each.
    low: Vec<usize>,
    /// Tasks whose component is not complete.
    stack: Vec<usize>,
    on_stack: Vec<bool>,
    components: Vec<BTreeSet<usize>>,
}

impl Search {
    fn new(tasks: usize) -> Self {
        Self {
            visited: 0,
            order: vec![None; tasks],
            low: vec![0; tasks],
            stack: Vec::new(),
            on_stack: vec![false; tasks],
            components: Vec::new(),
        }
    }

    fn enter(&mut self, task: usize) {
        self.order[task] = Some(self.visited);
        self.low[task] = self.visited;
        self.visited += 1;
        self.stack.push(task);
        self.on_stack[task] = true;
    }

    fn visit(&mut self, graph: &Adjacency, root: usize) {
        self.enter(root);
        // The tasks on the current path, each with the number of its arcs followed so far.
        let mut path = vec![(root, 0)];
        while let Some((task, followed)) = path.last_mut() {
            let task = *task;
            if let Some(arc) = graph.arcs_of[task].get(*followed) {
                *followed += 1;
                match self.order[arc.to] {
                    None => {
                        self.enter(arc.to);
                        path.push((arc.to, 0));
                    }
                    Some(order) if self.on_stack[arc.to] => {
                        self.low[task] = self.low[task].min(order);
                    }
                    Some(_) => {}
                }
                continue;
            }
            path.pop();
            if let Some(&(parent, _)) = path.last() {
                self.low[parent] = self.low[parent].min(self.low[task]);
            }
            if self.order[task] == Some(self.low[task]) {
                self.complete(task);
            }
        }
    }

    /// Pops the component whose root is `root` off the stack and records it.
    fn complete(&mut self, root: usize) {
        let mut component = BTreeSet::new();
        while let Some(task) = self.stack.pop() {
            self.on_stack[task] = false;
            component.insert(task);
            if task == root {
                break;
            }
        }
        self.components.push(component);
    }
}
