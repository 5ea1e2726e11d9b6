//! The path of a gRPC request that one lock server relays to another: `/glockwork.v1.Relay/TARGET/SESSION`, followed by
//! the method's usual path.
//!
//! If the target were in a header, a server that cannot relay would ignore the header and handle the request itself.
//! With the target in the path, such a server rejects the request as an unknown service.

use dlm_core::cluster::Endpoint;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tonic::transport::Uri;

use crate::Name;

pub const SERVICE: &str = "glockwork.v1.Relay";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayPath {
    /// The destination server, identified by its address in the slot map.
    pub target: Endpoint,
    /// The caller's session, only for fault injection.
    pub session: Option<Name>,
    pub method: Uri,
}

/// Returns the origin for a gRPC client whose channel leads to a relay. `session` may be empty.
#[must_use]
pub fn origin(target: &Endpoint, session: &str) -> Uri {
    let [target, session] =
        [target.as_str(), session].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
    let path = format!("/{SERVICE}/{target}/{session}");
    path.parse().expect("all special characters are encoded")
}

#[must_use]
pub fn parse(path: &str) -> Option<RelayPath> {
    let mut parts = path.splitn(5, '/').skip(2);
    let mut text = || Some(percent_decode_str(parts.next()?).decode_utf8_lossy());
    Some(RelayPath {
        target: Endpoint::new(text()?.into_owned()).ok()?,
        session: Name::new(&*text()?).ok(),
        method: format!("/{}", parts.next()?).parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_path_keeps_any_address_and_name() {
        let (target, method) = (Endpoint::lossy("[fe80::1%eth0]:7170"), "/a.B/C");
        for name in ["one:/srv/d ä?#", ""] {
            let path = parse(&format!("{}{method}", origin(&target, name))).unwrap();
            assert_eq!((&path.target, path.method.path()), (&target, method));
            assert_eq!(path.session, Name::new(name).ok());
        }
        assert_eq!(parse("/glockwork.v1.Relay/a"), None);
    }
}
