//! Tests of the client's TLS connection to a mock lock server, with server and client certificates.

use std::sync::Arc;

use dlm_locks::{ConnectError, Mode, Tls};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tonic::transport::{Certificate, Identity, ServerTlsConfig};

use super::mock::{MockServer, connect};
use crate::within;

/// A certificate authority.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Its certificate.
    pem: String,
}

impl Authority {
    fn new(name: &str) -> Self {
        let key = KeyPair::generate().unwrap();
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = parameters.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(parameters, key);
        Self { issuer, pem }
    }

    /// Returns a new certificate for the loopback address, and its key, as PEM.
    fn issue(&self) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let parameters = CertificateParams::new(names).unwrap();
        let certificate = parameters.signed_by(&key, &self.issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    }
}

/// Starts a server that requires a client certificate. Also returns the authority that the server trusts.
async fn cluster() -> (Arc<MockServer>, Authority) {
    let authority = Authority::new("Test authority");
    let (certificate, key) = authority.issue();
    let tls = ServerTlsConfig::new()
        .identity(Identity::from_pem(certificate, key))
        .client_ca_root(Certificate::from_pem(&authority.pem));
    (MockServer::start_with(Some(tls)).await, authority)
}

#[tokio::test]
async fn mutual_tls_connects_and_locks() {
    let (mock, authority) = cluster().await;
    let (certificate, key) = authority.issue();
    let tls = Tls::new(&authority.pem, Some((certificate.as_str(), key.as_str()))).unwrap();
    let client = connect(mock.servers().with_tls(tls)).await.unwrap();
    let space = client.lockspace("volume").await.unwrap();
    let guard = within(space.lock("x", Mode::Ex)).await.unwrap();
    within(guard.unlock()).await.unwrap();
}

#[tokio::test]
async fn connecting_fails_without_mutual_authentication() {
    let (mock, authority) = cluster().await;
    let (certificate, key) = authority.issue();
    let no_certificate = Tls::new(&authority.pem, None).unwrap();
    let other = Authority::new("Another authority");
    let other_authority = Tls::new(&other.pem, Some((certificate.as_str(), key.as_str()))).unwrap();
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
    let authority = Authority::new("Test authority");
    let (certificate, _) = authority.issue();
    let error = Tls::new(&authority.pem, Some((certificate.as_str(), "no key"))).unwrap_err();
    assert!(matches!(error, ConnectError::Tls { .. }), "{error:?}");
}
