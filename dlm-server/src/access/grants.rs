//! Checks a caller's rights to have sessions, give orders and fence.

use tonic::Status;

use super::{Caller, Known, Pattern, SESSIONS_DEFAULT, any_matches};

impl Caller {
    /// Checks that the caller may have a session.
    pub(crate) fn join(&self) -> Result<(), Status> {
        if self.has(|known| known.admin || !known.lockspaces.is_empty()) {
            return Ok(());
        }
        Err(self.denial("have a session", "lockspaces = [...]"))
    }

    /// Checks that the caller may give orders to the nodes of a volume, or of at least one if the name is empty.
    pub(crate) fn orders(&self, volume: &str) -> Result<(), Status> {
        let named = |orders: &[Pattern]| match volume {
            "" => !orders.is_empty(),
            _ => any_matches(orders, volume),
        };
        if self.has(|known| known.admin || named(&known.grants.orders)) {
            return Ok(());
        }
        Err(match volume {
            "" => self.denial("give orders to nodes", "orders = [...]"),
            _ => self.denial(
                &format!("give orders to the nodes of {volume:?}"),
                &format!("orders = [{volume:?}]"),
            ),
        })
    }

    /// Checks that the caller may order a fence. A lone server needs no `servers`, so the names in its `own` certificate count, too.
    pub(crate) fn fence(&self, own: &[String]) -> Result<(), Status> {
        if self.has(|known| !own.is_empty() && known.names == own) {
            return Ok(());
        }
        let denial = |error| format!("only lock servers may order a fence, and {error}");
        self.server()
            .map_err(|error| Status::permission_denied(denial(error)))
    }

    pub(crate) fn sessions_max(&self) -> usize {
        let said = self.0.as_ref().and_then(|known| known.grants.sessions_max);
        said.unwrap_or(SESSIONS_DEFAULT)
    }

    /// Tests a right. Without TLS everybody has all of them.
    pub(super) fn has(&self, right: impl FnOnce(&Known) -> bool) -> bool {
        self.0.as_ref().is_none_or(right)
    }

    /// Builds the error that names `what` the caller may not do, and which part of a rule it `lacks`.
    pub(crate) fn denial(&self, what: &str, lacks: &str) -> Status {
        let name = self.name().unwrap_or_default();
        Status::permission_denied(format!(
            "the certificate of {name:?} may not {what}; it needs a rule [[access]] with {lacks} in the servers' files"
        ))
    }
}
