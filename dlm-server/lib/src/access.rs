//! The lock server's access control: maps the names in a peer's certificate to its permissions.
//!
//! Every peer presents a certificate from the configured authority, so its names are trusted. Rules give permissions to
//! names. A peer has the permissions of all rules that match it, and none if no rule does. Without TLS, peers are
//! anonymous and may do everything, except for other users of this host (`local_user.rs`). That is meant for loopback,
//! or for a network that the operator trusts (`--insecure`).

mod grants;
pub(crate) mod local_user;
mod nonce;
pub(crate) mod owners;
mod rule;
mod session_names;

use std::net::IpAddr;

use dlm_core::call::Call;
use dlm_core::cluster::Text;
use glockwork_net::ConnectInfo;
use glockwork_net::user::UntrustedUser;
use glockwork_proto::internal::carriers::denial;
use thiserror::Error;
use tonic::Status;
use tonic::codegen::http::Extensions;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use self::local_user::{LocalUser, volume_of};
use crate::gate;

pub use rule::{Grants, Pattern, Rule, SESSIONS_DEFAULT};

/// The rules of a server.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Policy {
    /// No TLS: callers are anonymous and may do everything.
    #[default]
    Everything,
    /// Permissions depend on the caller's certificate.
    ByCertificate {
        /// The rules for clients.
        rules: Vec<Rule>,
        /// The names of the cluster's servers.
        servers: Vec<Pattern>,
    },
}

/// Why access is denied. The caller gets the text with `PERMISSION_DENIED`.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AccessError {
    #[error(
        "the certificate of {name:?} gives no access to lockspace {lockspace:?}; it needs a rule [[access]] with \
         lockspaces = [{lockspace:?}] in the servers' settings files"
    )]
    Lockspace {
        /// The name in the certificate.
        name: String,
        lockspace: String,
    },
    /// The action needs an operator's permissions.
    #[error(
        "the certificate of {name:?} may not {what}; it needs a rule [[access]] with admin = true in the servers' \
         settings files"
    )]
    Operator {
        /// The name in the certificate.
        name: String,
        /// The denied action.
        what: &'static str,
    },
    /// Only servers may make this call.
    #[error(
        "the certificate of {name:?} does not belong to a server of the cluster; its name must be among `servers` \
         in the servers' settings files"
    )]
    Server {
        /// The name in the certificate.
        name: String,
    },
    /// The server has no TLS, and the action needs root or the server's own user.
    #[error(
        "{user} may not {what}; run the command as root or as the lock server's user, or set up TLS"
    )]
    LocalUser {
        user: UntrustedUser,
        /// The denied action.
        what: String,
    },
    /// The certificate is missing or cannot be parsed.
    #[error(
        "the connection has no readable certificate; connect with one that the cluster's CA issued"
    )]
    NoCertificate,
}

impl From<AccessError> for Status {
    fn from(error: AccessError) -> Self {
        denial::status(error.to_string())
    }
}

/// A caller's identity and permissions. A caller with neither field has all permissions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Caller {
    certified: Option<Certified>,
    pub(crate) local_user: Option<LocalUser>,
}

#[derive(Clone, Debug, PartialEq)]
struct Certified {
    name: String,
    names: Vec<String>,
    grants: Grants,
    lockspaces: Vec<Pattern>,
    admin: bool,
    server: bool,
}

impl Policy {
    pub(crate) fn authorized(&self, extensions: &Extensions) -> Result<Caller, AccessError> {
        let Some(info) = extensions.get::<ConnectInfo<gate::Caller>>() else {
            return self.holder(None);
        };
        let mut caller = self.holder(info.certificate.as_deref().map(AsRef::as_ref))?;
        caller.local_user = info.untrusted_user.map(|user| LocalUser {
            user,
            volumes: None,
        });
        Ok(caller)
    }

    pub(crate) fn holder(&self, certificate: Option<&[u8]>) -> Result<Caller, AccessError> {
        if matches!(self, Self::Everything) {
            return Ok(Caller::default());
        }
        let names = certificate.and_then(names);
        Ok(self.caller(&names.ok_or(AccessError::NoCertificate)?))
    }

    /// Returns the permissions of a certificate with these names.
    #[must_use]
    pub fn caller(&self, names: &[String]) -> Caller {
        let Self::ByCertificate { rules, servers } = self else {
            return Caller::default();
        };
        let matches = |pattern: &Pattern| names.iter().any(|name| pattern.matches(name));
        let matching_rules = || rules.iter().filter(|rule| matches(&rule.name));
        let shown = names.first().map_or("(no name)", String::as_str);
        let certified = Certified {
            name: Text::<NAME_SHOWN_BYTES_MAX>::lossy(shown).as_str().into(),
            lockspaces: matching_rules()
                .flat_map(|rule| rule.lockspaces.clone())
                .collect(),
            names: names.to_vec(),
            grants: Grants::sum(matching_rules().map(|rule| &rule.grants)),
            admin: matching_rules().any(|rule| rule.admin),
            server: servers.iter().any(matches),
        };
        Caller {
            certified: Some(certified),
            local_user: None,
        }
    }
}

impl Caller {
    /// Fails for an untrusted local user. `what` names the action for the error.
    pub(crate) fn check_trusted(&self, what: &str) -> Result<(), AccessError> {
        match &self.local_user {
            Some(local) => Err(AccessError::LocalUser {
                user: local.user,
                what: what.into(),
            }),
            None => Ok(()),
        }
    }

    /// Checks that the caller may join, open, lock in and leave this lockspace.
    pub fn lockspace(&self, lockspace: &str) -> Result<(), AccessError> {
        if let Some(local) = &self.local_user
            && !local.may_lock(lockspace)
        {
            return self
                .check_trusted(&format!("use {lockspace:?}, which is a volume's lockspace"));
        }
        match &self.certified {
            Some(known) if !covers(&known.lockspaces, lockspace) => Err(AccessError::Lockspace {
                name: known.name.clone(),
                // A rule for the volume covers all lockspaces of its nodes.
                lockspace: volume_of(lockspace).unwrap_or(lockspace).into(),
            }),
            _ => Ok(()),
        }
    }

    /// Checks that the caller may change the cluster. `what` names the action for the error, as in "evict a session".
    pub fn operator(&self, what: &'static str) -> Result<(), AccessError> {
        self.check_trusted(what)?;
        match &self.certified {
            Some(known) if !known.admin => {
                let name = known.name.clone();
                Err(AccessError::Operator { name, what })
            }
            _ => Ok(()),
        }
    }

    /// Checks that the caller may act as a server of the cluster.
    pub fn server(&self) -> Result<(), AccessError> {
        self.check_trusted("act as a lock server")?;
        match &self.certified {
            Some(known) if !known.server => {
                let name = known.name.clone();
                Err(AccessError::Server { name })
            }
            _ => Ok(()),
        }
    }

    /// Returns the form of a session's nonce that the servers store. With certificates, this is a digest of the nonce
    /// and the caller's name, which binds the session to the name that joined. A caller with another name gets another
    /// digest, and cannot forge a match even if it knows the nonce.
    #[must_use]
    pub fn nonce(&self, nonce: u128) -> u128 {
        self.name().map_or(nonce, |name| nonce::bind(nonce, name))
    }

    /// Binds all nonces in a call to this caller's name.
    #[must_use]
    pub fn of_its_own(&self, mut call: Call) -> Call {
        match &mut call {
            Call::Join { nonce, attests, .. } => {
                *nonce = self.nonce(*nonce);
                if let Some(attests) = attests {
                    attests.nonce = self.nonce(attests.nonce);
                }
            }
            Call::KeepAlive { nonce, .. }
            | Call::Goodbye { nonce, .. }
            | Call::OpenLockspace { nonce, .. }
            | Call::LeaveLockspace { nonce, .. }
            | Call::Replayed { nonce, .. } => *nonce = self.nonce(*nonce),
            Call::Evict { .. }
            | Call::FenceConfirmed { .. }
            | Call::AddServer { .. }
            | Call::RemoveServer { .. }
            | Call::Map => {}
        }
        call
    }

    /// Returns the caller's name for logs, or `None` without a certificate.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.certified.as_ref().map(|known| known.name.as_str())
    }
}

/// Returns whether the patterns match a lockspace, or the volume that it belongs to.
fn covers(patterns: &[Pattern], lockspace: &str) -> bool {
    let mut names = volume_of(lockspace).into_iter().chain([lockspace]);
    names.any(|name| any_matches(patterns, name))
}

fn any_matches(patterns: &[Pattern], name: &str) -> bool {
    patterns.iter().any(|one| one.matches(name))
}

/// Longer names are truncated. A domain name has up to 253 bytes.
const NAME_SHOWN_BYTES_MAX: usize = 253;

/// Returns the names in a DER certificate: the subject's common names, then its alternative names (DNS, email, URI and
/// IP address). Returns `None` if it cannot be parsed.
#[must_use]
pub fn names(certificate: &[u8]) -> Option<Vec<String>> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let common = certificate.subject().iter_common_name();
    let mut names: Vec<String> = common
        .filter_map(|one| one.as_str().ok())
        .map(str::to_owned)
        .collect();
    let alternative = certificate.subject_alternative_name().ok()?;
    for name in alternative
        .iter()
        .flat_map(|names| &names.value.general_names)
    {
        match name {
            GeneralName::DNSName(name) | GeneralName::RFC822Name(name) | GeneralName::URI(name) => {
                names.push((*name).into())
            }
            GeneralName::IPAddress(bytes) => names.extend(address(bytes)),
            _ => {}
        }
    }
    Some(names)
}

fn address(bytes: &[u8]) -> Option<String> {
    let address = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = address.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    address.ok().map(|address| address.to_string())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    use super::*;

    fn rule(name: &str, lockspaces: &[&str], admin: bool) -> Rule {
        Rule {
            name: Pattern::new(name),
            lockspaces: lockspaces.iter().map(|one| Pattern::new(one)).collect(),
            admin,
            grants: Grants::default(),
        }
    }

    fn access() -> Policy {
        Policy::ByCertificate {
            rules: vec![
                rule("node*.example", &["vol*"], false),
                rule("node1.example", &["scratch"], false),
                rule("operator", &[], true),
            ],
            servers: vec![Pattern::new("dlm?.example")],
        }
    }

    fn caller(name: &str) -> Caller {
        access().caller(&[name.into()])
    }

    #[test]
    fn rights_of_all_rules_add_up() {
        let node1 = caller("node1.example");
        assert_eq!(node1.lockspace("vol7"), Ok(()));
        assert_eq!(node1.lockspace("scratch"), Ok(()));
        let node2 = caller("node2.example");
        assert_eq!(node2.lockspace("vol7"), Ok(()));
        let refused = node2.lockspace("scratch").unwrap_err().to_string();
        assert!(refused.contains("\"node2.example\"") && refused.contains("\"scratch\""));
    }

    #[test]
    fn a_rule_for_a_volume_covers_its_nodes_and_ranges_lockspaces() {
        let node1 = caller("node1.example");
        for name in ["scratch.nodes", "scratch.ranges"] {
            assert_eq!(node1.lockspace(name), Ok(()));
        }
        for name in ["scratch.other", "scratch.nodes.nodes", ".nodes"] {
            assert!(node1.lockspace(name).is_err(), "{name}");
        }
    }

    #[test]
    fn operator_and_server_rights_need_their_own_rules() {
        assert!(caller("node1.example").operator("evict a session").is_err());
        assert!(caller("node1.example").server().is_err());
        assert!(caller("operator").server().is_err());
        assert!(caller("operator").lockspace("vol1").is_err());
        assert_eq!(caller("operator").operator("evict a session"), Ok(()));
        assert_eq!(caller("dlm3.example").server(), Ok(()));
        assert!(caller("dlm3.example").operator("evict a session").is_err());
    }

    #[test]
    fn a_nonce_is_bound_to_the_callers_name() {
        let [node1, node2] = ["node1.example", "node2.example"].map(caller);
        assert_eq!(node1.nonce(7), caller("node1.example").nonce(7));
        assert_ne!(node1.nonce(7), node2.nonce(7));
        assert_ne!(node1.nonce(7), node1.nonce(8));
        assert_ne!(node1.nonce(7), 7);
        let plain = Policy::Everything.caller(&[]);
        assert_eq!(plain.nonce(7), 7);
    }

    #[test]
    fn a_pattern_must_match_the_whole_name() {
        for stranger in [
            "xnode1.example",
            "node1.example.org",
            "",
            "dlm12.example",
            "Operator",
        ] {
            let stranger = caller(stranger);
            assert!(stranger.lockspace("vol1").is_err(), "{stranger:?}");
            assert!(
                stranger.operator("evict a session").is_err(),
                "{stranger:?}"
            );
            assert!(stranger.server().is_err(), "{stranger:?}");
        }
    }

    #[test]
    fn without_rules_anonymous_callers_may_do_everything() {
        let caller = Policy::Everything.authorized(&Extensions::new()).unwrap();
        assert_eq!(caller.lockspace("any"), Ok(()));
        assert_eq!(caller.operator("evict a session"), Ok(()));
        assert_eq!(caller.server(), Ok(()));
        assert_eq!(caller.name(), None);
    }

    #[test]
    fn with_rules_a_certificate_is_needed() {
        let error = access().authorized(&Extensions::new()).unwrap_err();
        assert_eq!(error, AccessError::NoCertificate);
        let status = Status::from(error);
        assert_eq!(status.code(), tonic::Code::PermissionDenied);
    }

    #[test]
    fn all_names_of_a_certificate_are_found() {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "node 1");
        params
            .distinguished_name
            .push(DnType::OrganizationName, "not a name");
        params.subject_alt_names = vec![
            SanType::DnsName("node1.example".try_into().unwrap()),
            SanType::URI("spiffe://example/node1".try_into().unwrap()),
            SanType::Rfc822Name("node1@example".try_into().unwrap()),
            SanType::IpAddress("10.0.0.1".parse().unwrap()),
            SanType::IpAddress("2001:db8::1".parse().unwrap()),
        ];
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let expected = [
            "node 1",
            "node1.example",
            "spiffe://example/node1",
            "node1@example",
            "10.0.0.1",
            "2001:db8::1",
        ];
        assert_eq!(names(certificate.der()).unwrap(), expected);
        assert_eq!(names(b"no certificate"), None);
    }

    /// An authority can sign any name, but a name must not inject lines into a log.
    #[test]
    fn a_name_is_shown_in_one_line() {
        let named = access().caller(&[format!("a\nb{}", "c".repeat(1000))]);
        let name = named.name().unwrap();
        assert!(name.len() <= NAME_SHOWN_BYTES_MAX && name.starts_with("a?b"));
        assert_eq!(access().caller(&[]).name(), Some("(no name)"));
    }
}
