//! The keys of `dlm cluster`: each host's own certificate authority, the certificates that it signs, and the tokens
//! that invite other hosts.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, anyhow};
use data_encoding::HEXLOWER;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType, SerialNumber, date_time_ymd,
};
use ring::digest::{SHA256, SHA256_OUTPUT_LEN};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, DnsName, PrivateKeyDer};

use crate::member_list::{Admission, Digest, Host};

/// The name in every host's certificate, to which the lock servers' access rules give all permissions.
pub(crate) const HOST_ROLE: &str = "glockwork:host";

const DAY_SECONDS: u64 = 24 * 3600;
const CERTIFICATE_SECONDS: u64 = 90 * DAY_SECONDS;
/// A certificate is renewed this long before it expires, which is before any program warns of the expiry.
pub(crate) const RENEWAL_SECONDS: u64 = 45 * DAY_SECONDS;

const SECRET_BYTES: usize = 16;

/// Returns the seconds since 1970.
pub(crate) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

pub(crate) fn digest(bytes: &[u8]) -> Digest {
    HEXLOWER.encode(ring::digest::digest(&SHA256, bytes).as_ref())
}

fn random() -> Result<[u8; SECRET_BYTES]> {
    let mut bytes = [0; SECRET_BYTES];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| anyhow!("cannot get random numbers from the kernel"))?;
    Ok(bytes)
}

pub(crate) struct Authority {
    key: KeyPair,
    pub(crate) certificate: CertificateDer<'static>,
    /// The certificate as PEM, without the key.
    pub(crate) pem: String,
}

impl Authority {
    /// Returns the file of a new authority: its key, and then its certificate.
    pub(crate) fn generate() -> Result<String> {
        let key = new_key()?;
        let certificate = authority_parameters(&key).self_signed(&key)?;
        Ok(key.serialize_pem() + &certificate.pem())
    }

    pub(crate) fn parse(file: &str) -> Result<Self> {
        let start = file.find("-----BEGIN CERTIFICATE");
        let (key, pem) = file.split_at(start.ok_or_else(|| anyhow!("it has no certificate"))?);
        Ok(Self {
            key: KeyPair::from_pem(key)?,
            certificate: CertificateDer::from_pem_slice(pem.as_bytes())?,
            pem: pem.to_owned(),
        })
    }

    pub(crate) fn id(&self) -> Digest {
        digest(&self.certificate)
    }

    pub(crate) fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(self.key.serialize_der().into())
    }

    pub(crate) fn seal(&self, host: Digest) -> Admission {
        let seal = hmac::sign(&self.sealing_key(), host.as_bytes())
            .as_ref()
            .into();
        Admission { host, seal }
    }

    pub(crate) fn has_sealed(&self, admission: &Admission) -> bool {
        hmac::verify(
            &self.sealing_key(),
            admission.host.as_bytes(),
            &admission.seal,
        )
        .is_ok()
    }

    fn sealing_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.key.serialized_der())
    }

    /// Signs the certificate that the host's programs present. It is valid from 1975 (rcgen's default), because the
    /// hosts' clocks may differ.
    pub(crate) fn issue(&self, host: &Host, key: &str, now: u64) -> Result<String> {
        let mut names = vec![host.name.clone(), host.address.clone()];
        names.dedup();
        let mut own = CertificateParams::new(names)?;
        own.subject_alt_names
            .push(SanType::URI(HOST_ROLE.try_into()?));
        own.distinguished_name = common_name(&host.name);
        own.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        own.use_authority_key_identifier_extension = true;
        own.serial_number = Some(SerialNumber::from_slice(&random()?));
        own.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(now + CERTIFICATE_SECONDS);
        let issuer = Issuer::new(authority_parameters(&self.key), &self.key);
        Ok(own.signed_by(&KeyPair::from_pem(key)?, &issuer)?.pem())
    }
}

/// Returns the parameters of an authority. It does not expire: only its host's removal revokes it.
fn authority_parameters(key: &KeyPair) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    let mark = digest(key.public_key_raw());
    parameters.distinguished_name = common_name(&format!("Glockwork authority {}", &mark[..16]));
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    parameters
}

fn common_name(name: &str) -> DistinguishedName {
    let mut whole = DistinguishedName::new();
    whole.push(DnType::CommonName, name);
    whole
}

/// Checks an address for a host's certificate and settings.
pub fn address(text: &str) -> Result<String, &'static str> {
    match text.parse::<IpAddr>() {
        Ok(ip) if !ip.is_unspecified() => Ok(ip.to_string()),
        Err(_) if DnsName::try_from(text).is_ok() => Ok(text.to_ascii_lowercase()),
        _ => Err("give one IP address or DNS name, without a port"),
    }
}

/// Returns a host's name without its domain, in lowercase.
pub fn host_name(text: &str) -> Result<String, &'static str> {
    let short = text.split('.').next().unwrap_or_default();
    match DnsName::try_from(short) {
        Ok(_) => Ok(short.to_ascii_lowercase()),
        Err(_) => Err("give the name that the command hostname prints on that host"),
    }
}

/// An invitation for a new host: the inviting host's address and authority, and the secret to present to it.
#[derive(Clone, Debug)]
pub struct Token {
    pub(crate) address: String,
    pub(crate) authority: Digest,
    pub(crate) secret: String,
}

impl Token {
    pub(crate) fn generate(address: &str, authority: Digest) -> Result<Self> {
        Ok(Self {
            address: address.to_owned(),
            authority,
            secret: HEXLOWER.encode(&random()?),
        })
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.address, self.authority, self.secret)
    }
}

impl FromStr for Token {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A terminal or a mail program may have broken the line.
        let mut text = text.to_ascii_lowercase();
        text.retain(|each| !each.is_whitespace() && each != '\u{feff}');
        let has = |part: &str, bytes| {
            part.len() == 2 * bytes && part.bytes().all(|digit| digit.is_ascii_hexdigit())
        };
        match Vec::from_iter(text.split('/'))[..] {
            [at, authority, secret]
                if address(at).is_ok()
                    && has(authority, SHA256_OUTPUT_LEN)
                    && has(secret, SECRET_BYTES) =>
            {
                Ok(Self {
                    address: at.to_owned(),
                    authority: authority.to_owned(),
                    secret: secret.to_owned(),
                })
            }
            _ => {
                Err("that is not a token; copy the whole line that dlm cluster invite has printed")
            }
        }
    }
}

/// Generates a P-256 key, which is the only kind that hosts accept from each other. rcgen's default kind varies with its
/// version.
pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_survives_line_breaks_but_not_truncation() {
        for at in ["10.0.0.1", "fd00::1", "one.example"] {
            let text = Token::generate(at, digest(b"")).unwrap().to_string();
            let mailed = format!(
                "\u{feff} {}\r\n{}\n",
                &text[..70],
                text[70..].to_uppercase()
            );
            assert_eq!(mailed.parse::<Token>().unwrap().to_string(), text);
            for end in 0..text.len() {
                assert!(text[..end].parse::<Token>().is_err());
            }
        }
    }

    #[test]
    fn names_and_addresses_that_could_corrupt_a_settings_file_are_refused() {
        assert_eq!(host_name("Two.example").unwrap(), "two");
        for bad in ["", "a b", "a\"", "a\nb", "a:1", "a,b", "0.0.0.0"] {
            assert!(address(bad).is_err() && host_name(bad).is_err(), "{bad}");
        }
    }
}
