//! Parses a program's TLS files (CA certificates, own certificate and key), checks that they fit together, and builds
//! the rustls configurations. A reload of the files creates a new [`Material`].

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

use super::pem::{self, Block};
use super::provider::provider;
use super::{Expiry, TlsError, TlsFile, TlsWhy, TrustedCluster, cause};

const KEY_LABELS: [&str; 3] = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];

/// The certificates and configurations for new connections.
pub struct Material {
    /// Our certificate and its intermediate certificates. Empty if we have no certificate.
    pub chain: Vec<CertificateDer<'static>>,
    /// The authorities that we trust.
    pub roots: Arc<RootCertStore>,
    pub(crate) client: Arc<ClientConfig>,
    /// None without a certificate.
    pub(crate) server: Option<Arc<ServerConfig>>,
    expiry: Option<Expiry>,
    cluster: TrustedCluster,
    /// The files' contents, indexed by [`TlsFile`].
    pem: [String; 3],
}

/// A file's role, its path, and the result of reading it.
pub(super) type Content = (TlsFile, PathBuf, std::io::Result<Vec<u8>>);

impl Material {
    /// Parses either the CA file alone or all three files, and reports every error found.
    pub(super) fn parse(contents: Vec<Content>) -> Result<Self, Vec<TlsError>> {
        let (mut chain, mut key, mut roots) = (None, None, RootCertStore::empty());
        let (mut pem, mut errors) = (<[String; 3]>::default(), Vec::new());
        let (mut authorities, mut cluster) = (Vec::new(), TrustedCluster::Any);
        for (file, path, bytes) in contents {
            let parsed = bytes.map_err(TlsWhy::Read).and_then(|bytes| {
                let blocks = pem::blocks(&bytes)?;
                pem[file as usize] = blocks.iter().map(Block::text).collect();
                match file {
                    TlsFile::Certificate => {
                        chain = Some((certificates(&blocks, None)?, path.clone()))
                    }
                    TlsFile::Key => key = Some((private_key(&blocks)?, path.clone())),
                    TlsFile::Authority => {
                        authorities = certificates(&blocks, Some(&mut roots))?;
                        cluster = TrustedCluster::in_file(&bytes);
                    }
                }
                Ok(())
            });
            errors.extend(parsed.err().map(|why| TlsError { file, path, why }));
        }
        let identity = chain.zip(key).map(|((chain, certificate), (key, path))| {
            let identity = CertifiedKey::new(chain, key);
            if let Err(why) = identity.keys_match() {
                let (file, why) = (TlsFile::Key, TlsWhy::Key { certificate, why });
                errors.push(TlsError { file, path, why });
            }
            identity
        });
        if !errors.is_empty() {
            return Err(errors);
        }
        let mut material = Self::new(Arc::new(roots), identity, pem);
        material.expiry = Expiry::of(&material.chain, &authorities);
        material.cluster = cluster;
        Ok(material)
    }

    /// Builds the client and server configurations. Session resumption is disabled, because it would accept an expired
    /// certificate.
    fn new(roots: Arc<RootCertStore>, identity: Option<CertifiedKey>, pem: [String; 3]) -> Self {
        const SUPPORTED: &str = "ring supports the default versions";
        let provider = provider();
        let chain = identity.as_ref().map(|own| own.cert.clone());
        let identity = identity.map(|own| Arc::new(SingleCertAndKey::from(own)));
        let client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect(SUPPORTED)
            .with_root_certificates(Arc::clone(&roots));
        let mut client = match identity.clone() {
            Some(identity) => client.with_client_cert_resolver(identity),
            None => client.with_no_client_auth(),
        };
        client.alpn_protocols = vec![b"h2".into()];
        client.resumption = Resumption::disabled();
        let server = identity.map(|identity| {
            let verifier = WebPkiClientVerifier::builder_with_provider(
                Arc::clone(&roots),
                Arc::clone(&provider),
            );
            let mut server = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .expect(SUPPORTED)
                .with_client_cert_verifier(verifier.build().expect("parse found an authority"))
                .with_cert_resolver(identity);
            server.alpn_protocols = vec![crate::greeting::LINK_ALPN.into(), b"h2".into()];
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            Arc::new(server)
        });
        Self {
            chain: chain.unwrap_or_default(),
            roots,
            client: Arc::new(client),
            server,
            expiry: None,
            cluster: TrustedCluster::Any,
            pem,
        }
    }

    /// Returns a file in the strict form that other libraries read.
    #[must_use]
    pub fn pem(&self, file: TlsFile) -> &str {
        &self.pem[file as usize]
    }

    #[must_use]
    pub const fn cluster(&self) -> TrustedCluster {
        self.cluster
    }

    /// Returns `None` if we have no certificate.
    #[must_use]
    pub const fn expiry(&self) -> Option<&Expiry> {
        self.expiry.as_ref()
    }

    /// Returns a line for the operator if our certificate or its authority's expires soon.
    #[must_use]
    pub fn expiry_warning(&self) -> Option<String> {
        self.expiry()?.warning(SystemTime::now())
    }

    /// Returns the error if our certificate has expired or is not yet valid.
    #[must_use]
    pub fn out_of_date(&self) -> Option<TlsWhy> {
        let (_, own) = X509Certificate::from_der(self.chain.first()?).ok()?;
        let validity = own.validity();
        (!validity.is_valid()).then(|| TlsWhy::Time {
            from: validity.not_before.to_string(),
            to: validity.not_after.to_string(),
        })
    }
}

/// Decodes the certificates, and adds them to `roots` if they are authorities.
fn certificates(
    blocks: &[Block],
    mut roots: Option<&mut RootCertStore>,
) -> Result<Vec<CertificateDer<'static>>, TlsWhy> {
    let mut found = Vec::new();
    for block in blocks.iter().filter(|block| block.label == "CERTIFICATE") {
        let unusable = |why: String| TlsWhy::Certificate {
            place: found.len() + 1,
            why: format!(
                "it begins in line {} and is damaged ({why}); copy it again",
                block.line
            ),
        };
        let one: CertificateDer<'static> = block.decode()?;
        match &mut roots {
            Some(roots) => roots
                .add(one.clone())
                .map_err(|why| unusable(why.to_string()))?,
            None => match X509Certificate::from_der(&one) {
                Ok(([], own)) if found.is_empty() && own.version() != X509Version::V3 => {
                    let (flaw, advice) = cause::VERSION;
                    return Err(pem::wrong(
                        block.line,
                        &format!("the certificate {flaw}; {advice}"),
                    ));
                }
                Ok(([], _)) => {}
                Ok(_) => return Err(unusable("it is too long".into())),
                Err(why) => return Err(unusable(why.to_string())),
            },
        }
        found.push(one);
    }
    if found.is_empty() {
        return Err(missing(blocks, "CERTIFICATE"));
    }
    Ok(found)
}

fn private_key(blocks: &[Block]) -> Result<Arc<dyn SigningKey>, TlsWhy> {
    let Some(block) = blocks
        .iter()
        .find(|block| KEY_LABELS.contains(&&*block.label))
    else {
        let encrypted = blocks
            .iter()
            .find(|block| block.label == "ENCRYPTED PRIVATE KEY");
        return Err(match encrypted {
            Some(block) => pem::wrong(block.line, pem::ENCRYPTED),
            None => missing(blocks, "PRIVATE KEY"),
        });
    };
    rustls::crypto::ring::sign::any_supported_type(&block.decode()?).map_err(|_| {
        let why = "the key is damaged or of an unsupported kind; use Ed25519, P-256, P-384, or RSA of 2048 to 4096 bits";
        pem::wrong(block.line, why)
    })
}

fn missing(blocks: &[Block], wanted: &'static str) -> TlsWhy {
    let Some(Block { line, label, .. }) = blocks.first() else {
        return TlsWhy::Nothing(wanted);
    };
    pem::wrong(
        *line,
        &format!("found {label}, and no {wanted}; name the right file"),
    )
}
