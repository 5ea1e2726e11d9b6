//! TLS: the server's certificate, its key, and the authority that must have issued the certificates of clients and
//! other servers.
//!
//! The server checks these files as its peers will, so that a mistake is found at startup and not at the first
//! connection. Renewed files have to pass the same checks; [`glockwork_net::tls`] picks them up.

#[cfg(test)]
mod authority;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dlm_core::cluster::Endpoint;
use glockwork_net::address::certified_host;
use glockwork_net::tls::{Credentials, Material};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tonic::transport::{Certificate, ClientTlsConfig, Identity};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::access::Pattern;

pub use glockwork_net::tls::{TlsError, TlsFile, TlsWhy};

/// The paths of the TLS files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The server's certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authorities' certificates.
    pub ca: PathBuf,
}

/// The contents of the TLS files, checked to be consistent.
#[derive(Clone)]
pub struct Tls {
    files: TlsFiles,
    credentials: Credentials,
}

impl fmt::Debug for Tls {
    /// Omits the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.files).finish()
    }
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    /// Every problem found in the files.
    pub fn read(files: &TlsFiles) -> Result<Self, Vec<TlsError>> {
        let credentials = Credentials::read(&files.ca, Some((&files.cert, &files.key)))?;
        if let Some(why) = credentials.current().out_of_date() {
            return Err(vec![error(&files.cert, why)]);
        }
        let files = files.clone();
        Ok(Self { files, credentials })
    }

    pub(crate) fn credentials(&self) -> Credentials {
        self.credentials.clone()
    }

    /// Returns the paths of the files.
    #[must_use]
    pub const fn files(&self) -> &TlsFiles {
        &self.files
    }

    /// Returns the configuration for connecting to another server. That server must present a certificate that the
    /// authority issued for the dialed host.
    #[must_use]
    pub fn client(&self) -> ClientTlsConfig {
        let (identity, authority) = self.for_tonic();
        ClientTlsConfig::new()
            .identity(identity)
            .ca_certificate(authority)
    }

    fn for_tonic(&self) -> (Identity, Certificate) {
        let current = self.credentials.current();
        let identity =
            Identity::from_pem(current.pem(TlsFile::Certificate), current.pem(TlsFile::Key));
        (
            identity,
            Certificate::from_pem(current.pem(TlsFile::Authority)),
        )
    }

    /// Returns a line for the operator if the server's certificate or its authority's expires within 30 days.
    #[must_use]
    pub fn expiry_warning(&self) -> Option<String> {
        self.credentials.current().expiry_warning()
    }

    pub(crate) fn expires_at(&self) -> Option<i64> {
        Some(self.credentials.current().expiry()?.at)
    }

    /// Returns the names in the server's certificate, as [`access`](crate::access) sees them.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        names(&self.credentials.current())
    }

    /// Checks that clients will accept the certificate from a server at `endpoint`, and requires the same of each renewed
    /// certificate. In a cluster, `servers` has the servers' names, and the other servers must accept the certificate
    /// too. They are assumed to share this server's authority.
    ///
    /// # Errors
    /// One line that says why the certificate would be refused.
    pub fn require_fit(
        &self,
        endpoint: Endpoint,
        servers: Option<Vec<Pattern>>,
    ) -> Result<(), String> {
        let path = self.files.cert.clone();
        let check = move |material: &Material| {
            let Some(servers) = &servers else {
                return check_alone(material, &path, &endpoint);
            };
            check_among_servers(material, &path, &endpoint).map_err(|error| error.to_string())?;
            let names = names(material);
            let is_server = |name: &String| servers.iter().any(|one| one.matches(name));
            if names.iter().any(is_server) {
                return Ok(());
            }
            Err(format!(
                "no name in the certificate ({}) is among `servers` in the file, which servers use to recognize each \
                 other; add one of the names",
                names.join(", ")
            ))
        };
        check(&self.credentials.current())?;
        self.credentials.require(check);
        Ok(())
    }
}

fn names(material: &Material) -> Vec<String> {
    crate::access::names(&material.chain[0]).unwrap_or_default()
}

/// Checks that another server with the same authority would accept the certificate, both from a client and from a server
/// at `endpoint`.
fn check_among_servers(
    material: &Material,
    path: &Path,
    endpoint: &Endpoint,
) -> Result<(), Box<TlsError>> {
    let (own, between) = material
        .chain
        .split_first()
        .expect("the chain is not empty");
    let now = UnixTime::now();
    let provider = glockwork_net::tls::provider();
    let refused = |as_what: String, why: rustls::Error| {
        let why = TlsWhy::Refused { as_what, why };
        Box::new(error(path, why))
    };
    let as_client =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&material.roots), provider.clone())
            .build()
            .expect("`read` checked that there is an authority")
            .verify_client_cert(own, between, now);
    as_client.map_err(|why| refused("of a client".into(), why))?;

    let host = certified_host(endpoint.as_str());
    let as_what = format!("of a server at {host}");
    let name = ServerName::try_from(host).map_err(|_| {
        let why = rustls::Error::General("the host name is invalid".into());
        refused(as_what.clone(), why)
    })?;
    let as_server =
        WebPkiServerVerifier::builder_with_provider(Arc::clone(&material.roots), provider)
            .build()
            .expect("`read` checked that there is an authority")
            .verify_server_cert(own, between, &name, &[], now);
    as_server.map_err(|why| refused(as_what, why))?;
    Ok(())
}

/// Checks that clients would accept a lone server's certificate. It need not be valid as a client certificate, and
/// clients may trust a different authority than the server does, so only its purpose and its host can be checked.
fn check_alone(material: &Material, path: &Path, endpoint: &Endpoint) -> Result<(), String> {
    let own = &material.chain[0];
    let refused = |why: &str| {
        format!(
            "{}: clients would refuse the certificate: {why}",
            path.display()
        )
    };
    if let Ok((_, parsed)) = X509Certificate::from_der(own)
        && let Ok(Some(purposes)) = parsed.extended_key_usage()
        && !purposes.value.server_auth
    {
        return Err(refused(
            "it is not for servers; issue one with extendedKeyUsage=serverAuth,clientAuth",
        ));
    }
    let parsed = ParsedCertificate::try_from(own).map_err(|why| refused(&why.to_string()))?;
    let host = certified_host(endpoint.as_str());
    if ServerName::try_from(host).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok()) {
        return Ok(());
    }
    Err(refused(&format!(
        "they look for the server at {host}, which is not in its subjectAltName; issue one for that host, or name \
         the right one with --advertise"
    )))
}

/// Returns a target for tonic. It uses TLS with the current certificates, or plain text if `tls` is `None`.
///
/// # Errors
/// If the endpoint is not a valid address, or TLS cannot be set up.
pub fn to_server(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
) -> Result<tonic::transport::Endpoint, tonic::transport::Error> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let uri = format!("{scheme}://{}", endpoint.as_str());
    let to = tonic::transport::Endpoint::from_shared(uri)?;
    match tls {
        Some(tls) => to.tls_config(tls.client().domain_name(certified_host(endpoint.as_str()))),
        None => Ok(to),
    }
}

fn error(path: &Path, why: TlsWhy) -> TlsError {
    let (file, path) = (TlsFile::Certificate, path.to_owned());
    TlsError { file, path, why }
}
