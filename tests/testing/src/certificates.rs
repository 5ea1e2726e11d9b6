//! Certificates for tests of TLS.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

pub type Authority = CertifiedIssuer<'static, KeyPair>;

#[must_use]
pub fn authority() -> Authority {
    authority_with(CertificateParams::default())
}

#[must_use]
pub fn authority_with(mut params: CertificateParams) -> Authority {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Authority::self_signed(params, KeyPair::generate().expect("a key")).expect("a certificate")
}

/// Describes a certificate with the common name `name`, which is valid for `hosts`.
#[must_use]
pub fn named(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts = Vec::from_iter(hosts.iter().map(|&host| host.to_owned()));
    let mut params = CertificateParams::new(hosts).expect("host names");
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Returns a new certificate and its key, as PEM.
#[must_use]
pub fn issue(by: &Authority, params: &CertificateParams) -> (String, String) {
    let key = KeyPair::generate().expect("a key");
    let certificate = params.signed_by(&key, by).expect("a certificate");
    (certificate.pem(), key.serialize_pem())
}
