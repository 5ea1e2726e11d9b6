//! A certificate authority for TLS tests, and the certificates that it issues.

use std::fs;

use glockwork_testing::certificates;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose};
use tempfile::TempDir;

use super::{Tls, TlsFiles};

/// The purposes that a server's certificate needs.
pub(crate) const BOTH: [ExtendedKeyUsagePurpose; 2] = [
    ExtendedKeyUsagePurpose::ServerAuth,
    ExtendedKeyUsagePurpose::ClientAuth,
];

/// A certificate authority. Its files are in a temporary directory that is removed on drop.
pub(crate) struct Authority {
    directory: TempDir,
    issuer: certificates::Authority,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let authority = Self {
            directory: TempDir::new().unwrap(),
            issuer: certificates::authority(),
        };
        authority.write("ca.pem", &authority.issuer.pem());
        authority
    }

    /// Writes a file in the directory, and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> String {
        let path = self.directory.path().join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    /// Returns the path of the authority's own certificate.
    pub(crate) fn ca(&self) -> String {
        self.directory.path().join("ca.pem").display().to_string()
    }

    /// Issues a certificate for `host`. Returns the paths of the certificate, its key and the authority's certificate.
    pub(crate) fn issue(&self, host: &str, purposes: &[ExtendedKeyUsagePurpose]) -> [String; 3] {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        params.extended_key_usages = purposes.to_vec();
        self.issue_with(host, params)
    }

    /// Names the files after `host`, because a running server reloads its certificate if the file changes.
    pub(crate) fn issue_with(&self, host: &str, params: CertificateParams) -> [String; 3] {
        let (certificate, key) = certificates::issue(&self.issuer, &params);
        let cert = self.write(&format!("{host}.pem"), &certificate);
        let key = self.write(&format!("{host}.key"), &key);
        [cert, key, self.ca()]
    }

    /// Issues a server certificate for `host`, and loads it.
    pub(crate) fn tls(&self, host: &str) -> Tls {
        let [cert, key, ca] = self.issue(host, &BOTH).map(Into::into);
        Tls::read(&TlsFiles { cert, key, ca }).unwrap()
    }
}
