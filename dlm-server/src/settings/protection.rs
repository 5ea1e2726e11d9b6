//! Validates the security settings: certificates, plain text and access rules.

use std::net::SocketAddr;

use glockwork_net::tls::Material;

use super::file::FileContents;
use super::resolve::Resolver;
use super::{Key, Settings, value};
use crate::access::{Access, Pattern};
use crate::tls::{Tls, TlsFile, TlsFiles, check_alone, check_among_servers, names};

const TLS_KEYS: [Key; 3] = [Key::TlsCert, Key::TlsKey, Key::TlsCa];

impl Resolver {
    pub(super) fn tls(&mut self) -> Option<Tls> {
        let [cert, key, ca] = TLS_KEYS.map(|key| self.take(key, value::path));
        let missing = "TLS needs a certificate, its key and the CA certificates; set this one too";
        for key in TLS_KEYS {
            if self.has_tls() && !self.is_given(key) {
                self.report(key, missing);
            }
        }
        let (cert, key, ca) = (cert?, key?, ca?);
        let tls = Tls::read(&TlsFiles { cert, key, ca });
        for error in tls.as_ref().err().into_iter().flatten() {
            let key = match error.file {
                TlsFile::Certificate => Key::TlsCert,
                TlsFile::Key => Key::TlsKey,
                TlsFile::Authority => Key::TlsCa,
            };
            self.report(key, error.to_string());
        }
        tls.ok()
    }

    /// Checks that clients and peers will accept the certificate, and arranges the same check for each renewed
    /// certificate. Assumes that the peers share our certificate authority and access rules.
    pub(super) fn certificate_fits(&mut self, tls: &Tls, all: &Settings, servers: Vec<Pattern>) {
        let (path, advertise) = (tls.files().cert.clone(), all.advertise.clone());
        let is_alone = all.peers.is_empty();
        let objections = move |material: &Material| {
            if is_alone {
                return Vec::from_iter(check_alone(material, &path, &advertise).err());
            }
            let refused = check_among_servers(material, &path, &advertise).err();
            let mut found = Vec::from_iter(refused.map(|error| error.to_string()));
            let names = names(material);
            let is_server = |name: &String| servers.iter().any(|one| one.matches(name));
            if !names.iter().any(is_server) {
                found.push(format!(
                    "no name in the certificate ({}) is among `servers` in the file, which servers use to recognize \
                     each other; add one of the names",
                    names.join(", ")
                ));
            }
            found
        };
        let credentials = tls.credentials();
        for text in objections(&credentials.current()) {
            self.report(Key::TlsCert, text);
        }
        credentials.require(move |new| objections(new).into_iter().next().map_or(Ok(()), Err));
    }

    fn has_tls(&self) -> bool {
        TLS_KEYS.into_iter().any(|key| self.is_given(key))
    }

    pub(super) fn plain_text(&mut self, listen: Option<SocketAddr>, insecure: bool) {
        if self.has_tls() && insecure {
            let text = "this setting allows plain text, but TLS is set up; remove one of them";
            self.report(Key::Insecure, text);
        }
        let Some(listen) = listen.filter(|listen| !listen.ip().to_canonical().is_loopback()) else {
            return;
        };
        if !self.has_tls() && !insecure {
            let text = format!(
                "others can reach {listen}, and without TLS any of them has full access; set up TLS with --tls-cert, \
                 --tls-key and --tls-ca, or allow it with --insecure"
            );
            self.report(Key::Listen, text);
        }
    }

    pub(super) fn access(&mut self, contents: FileContents) -> Access {
        let (rules, sources): (Vec<_>, Vec<_>) = contents.rules.into_iter().unzip();
        if !self.has_tls() {
            for at in sources.into_iter().chain(contents.servers_at) {
                let text = "this setting applies to certificates, which need TLS; set up TLS with --tls-cert, --tls-key and \
                     --tls-ca, or remove it";
                self.report_at(at, text);
            }
            return Access::Everything;
        }
        if rules.is_empty() && self.is_given(Key::TlsCa) {
            let text = "with TLS, clients need a rule [[access]] in the file (--config), and there is none; \
                 docs/dlm-server.toml has examples";
            self.report(Key::TlsCa, text);
        }
        let servers = contents.servers;
        Access::ByCertificate { rules, servers }
    }
}
