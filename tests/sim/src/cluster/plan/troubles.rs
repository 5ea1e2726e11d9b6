//! The builder that all plans use.

use crate::{Fault, Faults, Gate, Kind, ProcessId, Random};

/// A plan under construction.
pub(super) struct Troubles<'a> {
    pub(super) random: Random,
    pub(super) faults: &'a Faults,
    pub(super) planned: Vec<(u64, Fault)>,
}

impl Troubles<'_> {
    pub(super) const fn between(&mut self, (least, most): (u64, u64)) -> u64 {
        self.random.between(least, most)
    }

    pub(super) fn server(&mut self) -> ProcessId {
        let server = self.random.pick(&self.faults.servers);
        server.expect("there are servers")
    }

    pub(super) fn client(&mut self) -> ProcessId {
        let client = self.random.pick(&self.faults.clients);
        client.expect("there are clients")
    }

    pub(super) fn add(&mut self, at: u64, fault: Fault) {
        self.planned.push((at, fault));
    }

    /// Crashes a process at `at` and restarts it at `end`.
    pub(super) fn dies(&mut self, one: ProcessId, at: u64, end: u64) {
        self.add(at, Fault::Crash(one));
        self.add(end, Fault::Start(one));
    }

    /// Shuts links from `at` until `end`.
    pub(super) fn shut(
        &mut self,
        kind: Kind,
        links: Vec<(ProcessId, ProcessId)>,
        gate: Gate,
        at: u64,
        end: u64,
    ) {
        let open = Fault::Open(links.clone());
        self.add(at, Fault::Shut { kind, links, gate });
        self.add(end, open);
    }
}

/// Returns all links between two groups, in both directions.
pub(super) fn links(some: &[ProcessId], others: &[ProcessId]) -> Vec<(ProcessId, ProcessId)> {
    let pairs = some
        .iter()
        .flat_map(|&one| others.iter().map(move |&other| (one, other)));
    let distinct = pairs.filter(|(one, other)| one != other);
    distinct
        .flat_map(|(one, other)| [(one, other), (other, one)])
        .collect()
}
