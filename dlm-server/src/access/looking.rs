//! What a caller may look at.

use tonic::Status;

use super::{Caller, Known, Pattern, covers};

impl Caller {
    /// Checks that it may see the servers, the sessions, and the names and counts of lockspaces.
    pub(crate) fn look(&self) -> Result<(), Status> {
        if self.sees_all() || self.has(|known| visible(known).any(|list| !list.is_empty())) {
            return Ok(());
        }
        Err(self.denial("look at the cluster", "look = [...]"))
    }

    /// Checks a request for one lockspace. An empty name asks for all that the caller [`sees`](Self::sees).
    pub(crate) fn look_at(&self, lockspace: &str) -> Result<(), Status> {
        match lockspace {
            "" => self.look(),
            _ if self.sees(lockspace) => Ok(()),
            _ => Err(self.denial(
                &format!("look at lockspace {lockspace:?}"),
                &format!("look = [{lockspace:?}]"),
            )),
        }
    }

    /// Says whether it may see the resources, locks, glocks and events of a lockspace.
    pub(crate) fn sees(&self, lockspace: &str) -> bool {
        self.sees_all() || self.has(|known| visible(known).any(|list| covers(list, lockspace)))
    }

    /// Says whether it may read the value blocks of a lockspace.
    pub(crate) fn sees_values(&self, lockspace: &str) -> bool {
        self.sees_all() || self.lockspace(lockspace).is_ok()
    }

    /// Says whether nothing has to be kept from it, not even a value block.
    pub(crate) fn sees_all(&self) -> bool {
        self.has(|known| known.admin || known.server)
    }
}

fn visible(known: &Known) -> impl Iterator<Item = &Vec<Pattern>> {
    [&known.lockspaces, &known.grants.look, &known.grants.orders].into_iter()
}
