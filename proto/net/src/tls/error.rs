//! Errors in certificate and key files.

use std::path::PathBuf;

use rustls::pki_types::pem;
use thiserror::Error;

/// The file that an error refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFile {
    Certificate,
    Key,
    /// The CA certificates.
    Authority,
}

/// An error in one TLS file.
#[derive(Debug, Error)]
#[error("{}: {why}", path.display())]
pub struct TlsError {
    pub file: TlsFile,
    pub path: PathBuf,
    pub why: TlsWhy,
}

/// The cause of a TLS file error.
#[derive(Debug, Error)]
pub enum TlsWhy {
    #[error("cannot read the file: {0}")]
    Read(std::io::Error),
    /// The file is not valid PEM.
    #[error("the file is not PEM, or is damaged: {}", pem_cause(.0))]
    Pem(pem::Error),
    /// The file has no PEM section of the required kind.
    #[error("the file has no {0} in PEM: no -----BEGIN line announces one; name the right file")]
    Nothing(&'static str),
    /// A certificate in the file is malformed.
    #[error("certificate {place} of the file does not parse: {why}")]
    Certificate {
        /// The certificate's position in the file, from 1.
        place: usize,
        why: String,
    },
    /// The certificate has expired or is not yet valid.
    #[error("the certificate is valid from {from} to {to}, and not now; make a new one")]
    Time { from: String, to: String },
    /// The key is of an unsupported type, or does not match the certificate.
    #[error("the key cannot be used with the certificate in {}: {why}; give the key that it was issued for", certificate.display())]
    Key {
        certificate: PathBuf,
        why: rustls::Error,
    },
    /// The other servers would reject the certificate.
    #[error(
        "the other servers would refuse the certificate {as_what}: {why}; it must be issued by a \
         trusted authority, for both client and server use, and name the advertised host"
    )]
    Refused {
        /// The role in which it would be rejected.
        as_what: String,
        why: rustls::Error,
    },
}

/// Formats a PEM error without the prefix "I/O error": that variant carries our own messages, with line numbers.
fn pem_cause(error: &pem::Error) -> String {
    match error {
        pem::Error::Io(cause) => cause.to_string(),
        other => other.to_string(),
    }
}
