//! The permissions of a local user on a lock server without TLS.
//!
//! Such a server usually listens on loopback, where every user of the host can reach it. A user who could evict a
//! session or take a volume's locks would control root's mounts, and the lock graph shows the paths of their files. So
//! only root and the server's own user have all permissions, as on a filesystem node. Every other user is *untrusted*,
//! and may use only the lockspaces that do not belong to a volume.
//!
//! The kernel identifies users only on this host. A caller that does not come over loopback is therefore trusted.

use std::collections::BTreeSet;

use dlm_core::cluster::{ClusterOptions, ClusterState};
use glockwork_net::user::UntrustedUser;
use glockwork_proto::node::nodes_lockspace;

/// Returns the volume that a lockspace is named after. Filesystem nodes open two such lockspaces beside the volume's
/// own: one in which they announce themselves, and one for `fcntl` locks.
pub(super) fn volume_of(lockspace: &str) -> Option<&str> {
    let of_nodes = lockspace.strip_suffix(&nodes_lockspace(""));
    of_nodes.or_else(|| lockspace.strip_suffix(".ranges"))
}

/// Lists the volumes that have any of their lockspaces open. Only a volume has journals to replay.
pub(crate) fn open_volumes(state: &ClusterState) -> BTreeSet<String> {
    let mut volumes = BTreeSet::new();
    for lockspace in state.lockspaces().values() {
        let name = lockspace.name.as_str();
        if lockspace.options.replayed {
            volumes.insert(name.to_owned());
        }
        volumes.extend(volume_of(name).map(str::to_owned));
    }
    volumes
}

/// An untrusted user.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LocalUser {
    pub(crate) user: UntrustedUser,
    /// The result of [`open_volumes`]. Until a service has set it, any lockspace may be a volume's.
    pub(crate) volumes: Option<BTreeSet<String>>,
}

impl LocalUser {
    pub(super) fn may_lock(&self, lockspace: &str) -> bool {
        let volumes = self.volumes.as_ref();
        volume_of(lockspace).is_none() && volumes.is_some_and(|all| !all.contains(lockspace))
    }

    /// Returns whether the user may inspect a lockspace. That includes the announcements of nodes, which `dlm status`
    /// and `dlm node list` read.
    pub(super) fn sees(&self, lockspace: &str) -> bool {
        self.may_lock(lockspace) || lockspace.ends_with(&nodes_lockspace(""))
    }

    /// Returns whether the user may open a lockspace with these options. If the servers have a fence, the death of a
    /// session in a `fenced` lockspace stops a host.
    pub(crate) const fn may_open(options: ClusterOptions, has_fence: bool) -> bool {
        !(options.replayed || options.fenced && has_fence)
    }

    /// Returns the name of the user's session on servers that have a fence. The fence stops the host that a session is
    /// named after, so any name other than `HOST:PID` for this `host` gets a prefix.
    pub(crate) fn session_name(&self, wanted: &str, host: &str) -> String {
        let is_default = wanted
            .split_once(':')
            .is_some_and(|(its, pid)| its == host && pid.parse::<u32>().is_ok());
        match self.user.0 {
            _ if is_default => wanted.to_owned(),
            Some(user) => format!("user{user}~{wanted}"),
            None => format!("user~{wanted}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(volumes: Option<&str>) -> LocalUser {
        LocalUser {
            user: UntrustedUser(Some(7)),
            volumes: volumes.map(|name| [name.to_owned()].into()),
        }
    }

    #[test]
    fn a_user_keeps_plain_lockspaces_and_sees_only_the_nodes_of_a_volume() {
        for (lockspace, may_lock, sees) in [
            ("jobs", true, true),
            ("data", false, false),
            ("data.ranges", false, false),
            ("data.nodes", false, true),
            ("unmounted.ranges", false, false),
        ] {
            let user = user(Some("data"));
            let found = (user.may_lock(lockspace), user.sees(lockspace));
            assert_eq!(found, (may_lock, sees), "{lockspace}");
        }
        assert!(!user(None).may_lock("jobs") && !user(None).sees("jobs"));
    }

    #[test]
    fn a_users_session_is_not_named_after_another_host() {
        for (wanted, given) in [
            ("here:12", "here:12"),
            ("here", "user7~here"),
            ("there:12", "user7~there:12"),
            ("here:12 there", "user7~here:12 there"),
        ] {
            assert_eq!(user(None).session_name(wanted, "here"), given);
        }
    }
}
