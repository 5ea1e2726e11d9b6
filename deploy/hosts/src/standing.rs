//! Decides whether this host is still the host to which its keys belong.
//!
//! A clone of a host's system disk has the original's keys, and could act in the original's name. But a host may also
//! get a new hostname, address or mainboard. To tell these cases apart, we compare three properties with their recorded
//! values:
//!
//! | hardware ID or machine ID | hostname | address | result |
//! |---|---|---|---|
//! | same | any | same | `Own` |
//! | same | any | different | `Moved` |
//! | different | same | same | `Own`: the host has a new mainboard, or is a clone that replaces its original |
//! | different | different | any | `Clone` |
//! | different | any | different | `Clone` |
//!
//! An address may be configured late during boot, so the result can be wrong for a while. No result therefore causes
//! the deletion of anything that the host cannot recreate.

use std::net::IpAddr;

use crate::member_list::{Host, Machine, Membership, short_name};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Own,
    Moved,
    Clone,
    /// See [`Membership::is_outdated`].
    Outdated,
}

impl Standing {
    /// Classifies this host. It calls `has_address` for a DNS name only if something else has changed, because a name
    /// may lead to a router, and its lookup may hang.
    pub(crate) fn of(all: &Membership, here: &Machine, has_address: impl Fn(&str) -> bool) -> Self {
        let (own, known) = (&all.own, all.own.machine.as_ref());
        let hostname = known.map_or(&own.name, |known| &known.hostname);
        let is_renamed = short_name(hostname) != short_name(&here.hostname);
        let is_other = known.is_some_and(|known| match (&known.hardware, &here.hardware) {
            (Some(then), Some(now)) => then != now,
            _ => known.installation != here.installation,
        });
        if all.is_outdated {
            Self::Outdated
        } else if is_other && (is_renamed || !has_address(&own.address)) {
            Self::Clone
        } else if (is_renamed || own.address.parse::<IpAddr>().is_ok())
            && !has_address(&own.address)
        {
            Self::Moved
        } else {
            Self::Own
        }
    }

    /// Returns whether this computer's programs must not act as the host to which the keys belong.
    pub(crate) const fn is_barred(self) -> bool {
        matches!(self, Self::Clone | Self::Outdated)
    }

    /// Says what is wrong, and what to do.
    pub(crate) fn problem(self, Host { name, address, .. }: &Host) -> Option<String> {
        let (anew, moved) = (
            "dlm cluster reset --yes",
            format!("dlm cluster address {name}=ADDRESS"),
        );
        Some(match self {
            Self::Own => return None,
            Self::Moved => format!(
                "this host lacks the address {address}, which the cluster has recorded for {name}; if the address has \
                 changed, run {moved}, or if this is a clone, run {anew}"
            ),
            Self::Clone => format!(
                "this host is a clone of the host {name}; run {anew} here and then join, or {moved} if it \
                 replaces its original"
            ),
            Self::Outdated => format!(
                "this host has gone back to a snapshot from before other hosts joined; run {anew} here and dlm \
                 cluster remove {name} on another host, and join again"
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member_list::MemberList;

    #[test]
    fn a_clone_is_told_from_a_renamed_a_moved_and_a_repaired_machine() {
        let machine = |hostname: &str, hardware: &str| Machine {
            hostname: hostname.into(),
            hardware: Some(hardware.into()),
            installation: Some("copied with the disk".into()),
        };
        for (address, here, has_address, expected) in [
            ("10.0.0.1", machine("new", "a"), true, Standing::Own),
            ("10.0.0.1", machine("One.example", "b"), true, Standing::Own),
            ("10.0.0.1", machine("one", "a"), false, Standing::Moved),
            ("10.0.0.1", machine("one", "b"), false, Standing::Clone),
            ("10.0.0.1", machine("two", "b"), true, Standing::Clone),
            ("one.example", machine("one", "a"), false, Standing::Own),
            ("one.example", machine("two", "a"), false, Standing::Moved),
        ] {
            let own = Host {
                address: address.into(),
                machine: Some(machine("one", "a")),
                ..Host::default()
            };
            let all = Membership::new(own, MemberList::default());
            assert_eq!(
                Standing::of(&all, &here, |_| has_address),
                expected,
                "{here:?}"
            );
        }
    }
}
