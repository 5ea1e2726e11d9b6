//! Finds when a program's certificates expire, and formats a warning ahead of the expiry.

use std::time::{SystemTime, UNIX_EPOCH};

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

const HOUR_SECONDS: i64 = 3600;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;

/// How long before the expiry the warnings begin. `deploy/alerts.yml` has the same figure.
const NOTICE_SECONDS: i64 = 30 * DAY_SECONDS;

/// The earliest expiry in a program's certificate chain, including the authority's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// In seconds since 1970.
    pub at: i64,
    subject: String,
    is_authority: bool,
}

impl Expiry {
    /// Returns `None` if `chain` is empty. Ignores authorities that did not issue it, because a file may keep old ones.
    pub(super) fn of(
        chain: &[CertificateDer<'_>],
        authorities: &[CertificateDer<'_>],
    ) -> Option<Self> {
        let (chain, authorities) = (parse(chain), parse(authorities));
        let issuer = chain.last()?.issuer().as_raw();
        let end = |one: &X509Certificate<'_>| one.validity().not_after.timestamp();
        // A renewed authority may be in the file twice, so use its later expiry.
        let issuers = (authorities.iter()).filter(|one| one.subject().as_raw() == issuer);
        let all = chain.iter().chain(issuers.max_by_key(|one| end(one)));
        let (place, first) = all.enumerate().min_by_key(|(_, one)| end(one))?;
        Some(Self {
            at: end(first),
            subject: first.subject().to_string(),
            is_authority: place > 0,
        })
    }

    /// Returns a line for the operator if the certificate expires soon, or has expired.
    #[must_use]
    pub fn warning(&self, now: SystemTime) -> Option<String> {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        let when = match self.at - now.as_secs().cast_signed() {
            NOTICE_SECONDS.. => return None,
            ..0 => "has expired".into(),
            left if left < 2 * HOUR_SECONDS => format!("expires in {} min", left / 60),
            left if left < 2 * DAY_SECONDS => format!("expires in {} hours", left / HOUR_SECONDS),
            left => format!("expires in {} days", left / DAY_SECONDS),
        };
        let whose = if self.is_authority {
            "the authority's"
        } else {
            "the"
        };
        let subject = &self.subject;
        Some(format!("{whose} certificate {subject:?} {when}; renew it"))
    }
}

fn parse<'a>(all: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    let parsed = all.iter().map(|one| X509Certificate::from_der(one));
    parsed.flatten().map(|(_, one)| one).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_warning_begins_a_month_before_and_counts_down() {
        let expiry = Expiry {
            at: 100 * DAY_SECONDS,
            subject: "CN=one\n".into(),
            is_authority: false,
        };
        for (left, when) in [
            (NOTICE_SECONDS, None),
            (NOTICE_SECONDS - 1, Some("expires in 29 days")),
            (DAY_SECONDS, Some("expires in 24 hours")),
            (90, Some("expires in 1 min")),
            (-1, Some("has expired")),
        ] {
            let now = UNIX_EPOCH + Duration::from_secs((expiry.at - left).cast_unsigned());
            let line = when.map(|when| format!("the certificate \"CN=one\\n\" {when}; renew it"));
            assert_eq!(expiry.warning(now), line);
        }
    }
}
