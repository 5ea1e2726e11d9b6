//! Checks the permissions that the lock server's access rules give to a caller: to have sessions, to inspect the
//! cluster (`look`), to request a fence, and to send node commands (`orders`) to a volume's filesystem nodes.

use glockwork_proto::internal::carriers::denial;
use tonic::Status;

use super::{Caller, Certified, Pattern, SESSIONS_DEFAULT, any_matches, covers};

impl Caller {
    /// Checks that the caller may have a session.
    pub(crate) fn check_join(&self) -> Result<(), Status> {
        let may_lock = self.has(|known| known.admin || !known.lockspaces.is_empty());
        if may_lock || self.local_user.is_some() {
            return Ok(());
        }
        Err(self.denial("have a session", "lockspaces = [...]"))
    }

    /// Checks that the caller may send commands to the nodes of a volume, or of at least one if the name is empty.
    pub(crate) fn check_orders(&self, volume: &str) -> Result<(), Status> {
        let named = |orders: &[Pattern]| match volume {
            "" => !orders.is_empty(),
            _ => any_matches(orders, volume),
        };
        if self.has(|known| known.admin || named(&known.grants.orders)) {
            return Ok(());
        }
        Err(match volume {
            "" => self.denial("send node commands", "orders = [...]"),
            _ => self.denial(
                &format!("send commands to the nodes of {volume:?}"),
                &format!("orders = [{volume:?}]"),
            ),
        })
    }

    /// Checks that the caller may request a fence. A lone server needs no setting `servers`, so the names in its
    /// `own` certificate count, too.
    pub(crate) fn check_fence(&self, own: &[String]) -> Result<(), Status> {
        if self.has(|known| !own.is_empty() && known.names == own) {
            return Ok(());
        }
        let denial = |error| format!("only lock servers may request a fence, and {error}");
        self.server()
            .map_err(|error| Status::permission_denied(denial(error)))
    }

    pub(crate) fn sessions_max(&self) -> usize {
        let max = self
            .certified
            .as_ref()
            .and_then(|known| known.grants.sessions_max);
        max.unwrap_or(SESSIONS_DEFAULT)
    }

    /// Tests a permission. Without TLS, a trusted caller has all permissions, and an untrusted user has none.
    pub(super) fn has(&self, right: impl FnOnce(&Certified) -> bool) -> bool {
        self.local_user.is_none() && self.certified.as_ref().is_none_or(right)
    }

    /// Builds the error that names `what` the caller may not do, and which part of a rule it `lacks`.
    pub(crate) fn denial(&self, what: &str, lacks: &str) -> Status {
        if let Err(error) = self.check_trusted(what) {
            return error.into();
        }
        let name = self.name().unwrap_or_default();
        denial::status(format!(
            "the certificate of {name:?} may not {what}; it needs a rule [[access]] with {lacks} in the servers' \
             settings files"
        ))
    }

    /// Checks that the caller may see the servers, the sessions, and the names and counts of lockspaces.
    pub(crate) fn check_look(&self) -> Result<(), Status> {
        let sees_some = self.has(|known| visible(known).any(|list| !list.is_empty()));
        if sees_some || self.sees_all() || self.local_user.is_some() {
            return Ok(());
        }
        Err(self.denial("inspect the cluster", "look = [...]"))
    }

    /// Checks a request for one lockspace. An empty name asks for all that the caller [`sees`](Self::sees).
    pub(crate) fn check_look_at(&self, lockspace: &str) -> Result<(), Status> {
        match lockspace {
            "" => self.check_look(),
            _ if self.sees(lockspace) => Ok(()),
            _ => Err(self.denial(
                &format!("inspect lockspace {lockspace:?}"),
                &format!("look = [{lockspace:?}]"),
            )),
        }
    }

    /// Returns whether the caller may see the resources, locks, glocks and events of a lockspace.
    pub(crate) fn sees(&self, lockspace: &str) -> bool {
        if let Some(local) = &self.local_user {
            return local.sees(lockspace);
        }
        self.sees_all() || self.has(|known| visible(known).any(|list| covers(list, lockspace)))
    }

    /// Returns whether the caller may read the value blocks of a lockspace.
    pub(crate) fn sees_values(&self, lockspace: &str) -> bool {
        self.sees_all() || self.lockspace(lockspace).is_ok()
    }

    /// Returns whether the caller may see everything, including all value blocks.
    pub(crate) fn sees_all(&self) -> bool {
        self.has(|known| known.admin || known.server)
    }
}

fn visible(known: &Certified) -> impl Iterator<Item = &Vec<Pattern>> {
    [&known.lockspaces, &known.grants.look, &known.grants.orders].into_iter()
}
