//! Tests of the client's TLS connection to a mock lock server, with server and client certificates.

use std::sync::Arc;

use dlm_locks::{ConnectError, Mode, Tls};
use glockwork_testing::certificates::{self, Authority, authority, authority_with, named};
use tonic::transport::{Certificate, Identity, ServerTlsConfig};

use super::mock::{MockServer, connect};
use crate::within;

/// Returns a new certificate for the loopback address, and its key, as PEM.
fn issue(by: &Authority) -> (String, String) {
    certificates::issue(by, &named("host", &["localhost", "127.0.0.1"]))
}

/// Starts a server that requires a client certificate. Also returns the authority that the server trusts.
async fn cluster() -> (Arc<MockServer>, Authority) {
    let authority = authority();
    let (certificate, key) = issue(&authority);
    let tls = ServerTlsConfig::new()
        .identity(Identity::from_pem(certificate, key))
        .client_ca_root(Certificate::from_pem(authority.pem()));
    (MockServer::start_with(Some(tls)).await, authority)
}

#[tokio::test]
async fn mutual_tls_connects_and_locks() {
    let (mock, authority) = cluster().await;
    let (certificate, key) = issue(&authority);
    let tls = Tls::new(&authority.pem(), Some((certificate.as_str(), key.as_str()))).unwrap();
    let client = connect(mock.servers().with_tls(tls)).await.unwrap();
    let space = client.lockspace("volume").await.unwrap();
    let guard = within(space.lock("x", Mode::Ex)).await.unwrap();
    within(guard.unlock()).await.unwrap();
}

#[tokio::test]
async fn connecting_fails_without_mutual_authentication() {
    let (mock, authority) = cluster().await;
    let (certificate, key) = issue(&authority);
    let no_certificate = Tls::new(&authority.pem(), None).unwrap();
    let other = authority_with(named("Another authority", &[]));
    let other_authority =
        Tls::new(&other.pem(), Some((certificate.as_str(), key.as_str()))).unwrap();
    for servers in [
        mock.servers(),
        mock.servers().with_tls(no_certificate),
        mock.servers().with_tls(other_authority),
    ] {
        let error = connect(servers).await.map(drop).unwrap_err();
        let said = error.to_string();
        assert!(matches!(error, ConnectError::Unreachable { .. }), "{said}");
        assert_eq!(said.lines().count(), 1, "{said}");
    }
    assert_eq!(mock.received(), [""; 0]);
}

#[test]
fn malformed_key_is_rejected_before_connecting() {
    let authority = authority();
    let (certificate, _) = issue(&authority);
    let error = Tls::new(&authority.pem(), Some((certificate.as_str(), "no key"))).unwrap_err();
    assert!(matches!(error, ConnectError::Tls { .. }), "{error:?}");
}
