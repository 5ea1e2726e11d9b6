//! How much of the cluster a view (a listing, graph or status) shows. A slot is a shard of the lock resources.

use glockwork_proto::{WireError, convert, coverage, wire};
use serde::Serialize;

/// How many slots a view covers, and which servers it lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Coverage {
    /// How many of the [`SLOTS`] were read. The others are recovering or moving, or their master is missing or
    /// unreachable.
    pub slots: usize,
    /// The servers that were asked and did not reply.
    pub unreachable: Vec<Unreachable>,
}

/// How many slots a cluster has.
pub const SLOTS: usize = dlm_core::slot::SLOTS as usize;

/// A server that did not reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unreachable {
    pub server: u64,
    /// The address that was tried. `null` if the server has no known process.
    pub endpoint: Option<String>,
    /// Why there is no reply.
    pub why: String,
}

impl Coverage {
    /// Decodes the coverage of a reply to a client. If the field is absent, the result covers all slots: only an older,
    /// standalone server omits it, and such a server masters every slot. [`convert::coverage`], with which servers add
    /// up their peers' parts, counts an absent field as no slots.
    ///
    /// # Errors
    /// [`WireError`] if a field is out of range.
    pub fn read(wire: Option<wire::Coverage>) -> Result<Self, WireError> {
        match wire {
            None => Ok(Self {
                slots: SLOTS,
                unreachable: Vec::new(),
            }),
            wire => Ok(convert::coverage(wire)?.into()),
        }
    }

    /// Returns whether nothing is missing.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.slots == SLOTS && self.unreachable.is_empty()
    }

    /// Returns a human-readable line for each gap.
    #[must_use]
    pub fn complaints(&self) -> Vec<String> {
        let unreachable = self.unreachable.iter().map(|one| {
            let server = one.server;
            match &one.endpoint {
                Some(endpoint) => format!("server {server} at {endpoint}: {}", one.why),
                None => format!("server {server}: {}", one.why),
            }
        });
        let mut lines: Vec<String> = unreachable.collect();
        let missing = SLOTS.saturating_sub(self.slots);
        if missing > 0 {
            lines.push(format!(
                "{missing} of {SLOTS} slots were not seen: they are recovering, are moving, or belong to an \
                 unreachable server"
            ));
        }
        lines
    }
}

impl From<coverage::Coverage> for Coverage {
    fn from(coverage: coverage::Coverage) -> Self {
        let unreachable = coverage.unreachable.into_iter();
        let unreachable = unreachable.map(|(server, one)| Unreachable {
            server: server.0,
            endpoint: one.endpoint,
            why: one.why,
        });
        Self {
            slots: coverage.slots.len(),
            unreachable: unreachable.collect(),
        }
    }
}
