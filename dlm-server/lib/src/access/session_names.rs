//! Decides which name a session gets if its client joins with a TLS certificate.
//!
//! The fence command stops the host that a dead session is named after, so a session must not take another host's name.
//! If a fence command is configured, a name therefore gets the prefix `CERTIFICATE~` if the certificate does not own
//! the name and it may be a host's name. A name that the access rules forbid is refused. The name is decided once, at
//! the join, and only from the rules: it depends neither on other sessions nor on later leaders.

use std::net::IpAddr;

use dlm_core::cluster::Name;
use tonic::Status;

use super::{Caller, Certified, Pattern, Policy, any_matches};

/// The maximum length of the certificate's name in the prefix. This leaves half of a session name's bytes for the
/// requested name.
const PREFIX_CHARS_MAX: usize = 31;

impl Policy {
    /// Returns the name under which the caller joins if it asks for `wanted`.
    pub(crate) fn session_name(
        &self,
        caller: &Caller,
        wanted: &Name,
        has_fence_command: bool,
    ) -> Result<Name, Status> {
        let (Self::ByCertificate { rules, servers }, Some(known)) = (self, &caller.certified)
        else {
            return Ok(wanted.clone());
        };
        // A name is *reserved* if some rule lists it under `sessions`. A certificate *owns* the names that its rules
        // list there, and the names in the certificate itself. It also owns its own names with a domain added or
        // removed, unless that form is reserved.
        let is_reserved = |name: &str| {
            let mut given = rules.iter().flat_map(|rule| &rule.grants.sessions);
            given.any(|one| names_specifically(&one.text(), name))
        };
        let is_own = |name: &str| {
            let mut names = known.names.iter();
            any_matches(&known.grants.sessions, name)
                || names.any(|own| own == name || is_same_host(own, name) && !is_reserved(name))
        };
        let name = wanted.as_str();
        let keeps_it = if known.admin || is_own(name) || is_offline(name) {
            true
        } else if let Some(host) = host_of_process(name) {
            // A fence command may strip the process id and stop the host, so add the prefix to another host's known
            // name.
            let mut named = rules.iter().map(|rule| &rule.name).chain(servers);
            let is_named = named
                .any(|one| names_specifically(without_domain(&one.text()), without_domain(host)));
            is_own(host) || !(is_named || is_reserved(host) || is_reserved(without_domain(host)))
        } else if is_reserved(name) || !known.grants.sessions.is_empty() {
            return Err(caller.name_denial("join", name));
        } else {
            false
        };
        if keeps_it || !has_fence_command {
            return Ok(wanted.clone());
        }
        Ok(Name::lossy(&(prefix(known) + &one_word(name))))
    }
}

impl Caller {
    /// Checks that the session got the name that it requested. Otherwise the fence command would not find the session's
    /// host, and might report success while the host is still writing.
    pub(crate) fn can_be_fenced(&self, session: &Name) -> Result<(), Status> {
        let prefix = self.certified.as_ref().map(prefix);
        match prefix.and_then(|prefix| session.as_str().strip_prefix(&prefix)) {
            Some(wanted) => Err(self.name_denial("mount a volume or be fenced", wanted)),
            None => Ok(()),
        }
    }

    fn name_denial(&self, what: &str, name: &str) -> Status {
        self.denial(
            &format!("{what} as {name:?}"),
            &format!("sessions = [{name:?}]"),
        )
    }
}

fn prefix(known: &Certified) -> String {
    let mut name = one_word(&known.name);
    name.truncate(PREFIX_CHARS_MAX);
    name + "~"
}

/// Replaces characters that a script might treat as separators between names.
fn one_word(name: &str) -> String {
    name.replace(|c| !is_host_char(c) && c != ':' && c != '@', "_")
}

const fn is_host_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_')
}

/// Returns whether a pattern other than `*` matches the name. Ignores case, as host names do.
fn names_specifically(pattern: &str, name: &str) -> bool {
    pattern != "*" && Pattern::new(&pattern.to_lowercase()).matches(&name.to_lowercase())
}

/// Strips the domain.
fn without_domain(host: &str) -> &str {
    host.split_once('.').map_or(host, |(first, _)| first)
}

fn is_host(name: &str) -> bool {
    !name.starts_with('-') && name.chars().all(is_host_char) && name.parse::<IpAddr>().is_err()
}

fn is_same_host(one: &str, other: &str) -> bool {
    is_host(one) && is_host(other) && (without_domain(one) == other || one == without_domain(other))
}

/// Returns the host of `HOST:PID`, the form in which `dlm lock` names its sessions.
fn host_of_process(name: &str) -> Option<&str> {
    let (host, pid) = name.split_once(':')?;
    (is_host(host) && pid.parse::<u32>().is_ok()).then_some(host)
}

/// Recognizes `offline-UUID`, the session of a tool that works on an unmounted volume. Filesystem nodes look for this
/// exact name before they mount, and it names no host.
fn is_offline(name: &str) -> bool {
    let uuid = name.strip_prefix("offline-").unwrap_or_default();
    uuid.len() == 36 && uuid.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

#[cfg(test)]
mod tests {
    use super::super::{Grants, Rule};
    use super::*;

    fn joins(certificate: &str, wanted: &str, has_fence_command: bool) -> Option<String> {
        let rule = |name| Rule {
            name: Pattern::new(name),
            lockspaces: vec![Pattern::new("vol1")],
            admin: name == "operator",
            grants: Grants::default(),
        };
        let mut rack = rule("rack");
        rack.grants.sessions = vec![Pattern::new("blade?")];
        let access = Policy::ByCertificate {
            rules: vec![rule("*"), rule("node*.example"), rule("operator"), rack],
            servers: vec![Pattern::new("dlm?.example")],
        };
        let caller = access.caller(&[certificate.into()]);
        let name = access.session_name(&caller, &Name::lossy(wanted), has_fence_command);
        let name = name.ok()?;
        assert_eq!(caller.can_be_fenced(&name).is_ok(), name.as_str() == wanted);
        Some(name.into())
    }

    #[test]
    fn a_session_keeps_a_name_that_it_owns_or_that_names_no_machine() {
        for (certificate, name) in [
            ("node2.example", "node2"),
            ("node2.example", "node2.example"),
            ("node2.example", "node2:77"),
            ("node2", "node2.example"),
            ("rack", "blade1"),
            ("rack", "laptop:77"),
            ("rack", "offline-01234567-89ab-cdef-0123-456789abcdef"),
            ("operator", "blade1"),
        ] {
            assert_eq!(joins(certificate, name, true).unwrap(), name);
        }
    }

    #[test]
    fn with_a_fence_command_a_foreign_name_gets_a_prefix() {
        for (certificate, name, given) in [
            ("node1.example", "node2", "node1.example~node2"),
            ("node2.other", "node2.example", "node2.other~node2.example"),
            ("node2.x@example", "node2", "node2.x@example~node2"),
            ("app", "NODE2:1", "app~NODE2:1"),
            ("app", "blade1.example:1", "app~blade1.example:1"),
            ("app", "dlm1:1", "app~dlm1:1"),
            ("app", "app. node2", "app~app._node2"),
            ("app", "offline-node2", "app~offline-node2"),
            ("app", "other~job", "app~other_job"),
        ] {
            assert_eq!(joins(certificate, name, true).unwrap(), given);
            assert_eq!(joins(certificate, name, false).unwrap(), name);
        }
        assert!(joins(&"é".repeat(200), &"n".repeat(64), true).is_some());
    }

    #[test]
    fn a_rule_that_lists_session_names_reserves_them_and_allows_no_other_host_names() {
        for (certificate, name) in [
            ("app", "blade1"),
            ("blade1.other", "blade1"),
            ("rack", "node2"),
        ] {
            assert_eq!(joins(certificate, name, true), None);
            assert_eq!(joins(certificate, name, false), None);
        }
    }
}
