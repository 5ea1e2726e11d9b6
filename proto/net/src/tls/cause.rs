//! Turns a failed TLS handshake into a message with advice. The constants complete the sentence "the certificate …".

use std::io::{self, ErrorKind};

use rustls::{AlertDescription, CertificateError, Error};

const EXPIRED: &str = "has expired";
const EARLY: &str = "is not valid yet";
const OUT_OF_DATE: &str = "has expired or is not valid yet";
const FOREIGN: &str = "comes from an unknown authority";
const RENEW: &str = "renew it, or correct the clock";
pub(super) const VERSION: (&str, &str) = (
    "is not of X.509 version 3",
    "issue it with an extension, such as subjectAltName",
);
const PURPOSE: (&str, &str) = (
    "has the wrong key usage",
    "give it the extendedKeyUsage serverAuth to listen and clientAuth to connect",
);

/// Describes the cause, and how to fix it, for the side that connects.
pub(crate) fn for_dialer(error: &io::Error) -> String {
    match of_tls(error) {
        Some(Error::InvalidCertificate(error)) => {
            let (flaw, advice) = flaw(error);
            format!("its certificate {flaw}; {advice}")
        }
        Some(Error::AlertReceived(AlertDescription::CertificateRequired)) => {
            "it requires a client certificate; give --tls-cert and --tls-key".into()
        }
        Some(Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
            "it speaks TLS, but not gRPC; name the port of --listen".into()
        }
        Some(error) => match reported_flaw(error) {
            Some((flaw, advice)) => format!("it refuses our certificate, which {flaw}; {advice}"),
            None => format!("TLS failed: {error}; see its log"),
        },
        None if error.kind() == ErrorKind::UnexpectedEof => {
            "it closed the connection without a reply".into()
        }
        None => error.to_string(),
    }
}

/// Names the cause for the log of the side that listens.
pub(crate) fn for_listener(error: &io::Error) -> String {
    match of_tls(error) {
        Some(Error::InvalidCertificate(error)) => {
            format!("the caller's certificate {}", flaw(error).0)
        }
        Some(Error::NoCertificatesPresented) => "the caller has no certificate".into(),
        other => match other.and_then(reported_flaw) {
            Some((flaw, _)) => format!("the caller says that our certificate {flaw}"),
            None => format!("TLS failed: {error}"),
        },
    }
}

fn of_tls(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Describes what is wrong with the peer's certificate, and what to do.
fn flaw(error: &CertificateError) -> (String, &'static str) {
    use CertificateError as E;
    let (flaw, advice) = match error {
        E::Expired | E::ExpiredContext { .. } => (EXPIRED, RENEW),
        E::NotValidYet | E::NotValidYetContext { .. } => (EARLY, RENEW),
        // The signature is bad if another authority has the same name as ours.
        E::UnknownIssuer
        | E::BadSignature
        | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            (FOREIGN, "give the right one with --tls-ca")
        }
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => PURPOSE,
        E::NotValidForName | E::NotValidForNameContext { .. } => {
            let advice = "use a name from its subjectAltName, or add this one there";
            return (format!("is for another host ({error})"), advice);
        }
        // rustls has no dedicated variant for these two errors. Minimal openssl commands often create such
        // certificates.
        E::Other(other) if other.to_string().contains("CaUsedAsEndEntity") => (
            "is self-signed or is a CA certificate",
            "have the authority in --tls-ca issue one with CA:FALSE",
        ),
        E::Other(other) if other.to_string().contains("UnsupportedCertVersion") => VERSION,
        _ => return (format!("is not acceptable ({error})"), "make a new one"),
    };
    (flaw.into(), advice)
}

/// Describes what the peer's alert reveals about our certificate, and what to do.
const fn reported_flaw(error: &Error) -> Option<(&'static str, &'static str)> {
    use AlertDescription as A;
    let Error::AlertReceived(alert) = error else {
        return None;
    };
    Some(match alert {
        A::CertificateExpired => (OUT_OF_DATE, RENEW),
        A::UnknownCA | A::DecryptError => (FOREIGN, "use one from an authority in its tls-ca"),
        A::UnsupportedCertificate => PURPOSE,
        A::BadCertificate | A::CertificateUnknown => (
            "is not acceptable",
            "use one from an authority in its tls-ca, and see its log",
        ),
        _ => return None,
    })
}
