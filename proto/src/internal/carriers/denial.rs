//! Distinguishes a lock server's refusal of a permission or a lease from other `PERMISSION_DENIED` errors, such as
//! those of a firewall or a proxy.
//!
//! A server marks its refusal in the gRPC metadata. Older clients and servers identify a refusal only by the first
//! words of its message, so these words must not change.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::keys::DENIAL_KEY;

pub const CERTIFICATE: &str = "the certificate of";
pub const CANNOT_FENCE: &str = "the lock servers cannot fence";
pub const ALLOWED: &str = "the lock servers allow";

/// Builds a `PERMISSION_DENIED` status that is marked as coming from a lock server.
#[must_use]
pub fn status(message: String) -> Status {
    let mut status = Status::permission_denied(message);
    let mark = MetadataValue::from_static("1");
    status.metadata_mut().insert(DENIAL_KEY, mark);
    status
}

#[must_use]
pub fn is_denial(status: &Status) -> bool {
    status.code() == Code::PermissionDenied
        && (status.metadata().contains_key(DENIAL_KEY) || has_released_words(status.message()))
}

#[must_use]
pub fn has_released_words(message: &str) -> bool {
    let starts = [CERTIFICATE, CANNOT_FENCE, ALLOWED];
    starts.iter().any(|start| message.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_has_the_mark_or_the_words_of_an_earlier_server() {
        assert!(is_denial(&status("in other words".into())));
        for released in [
            "the certificate of \"a\" may not",
            "the lock servers cannot fence this session",
            "the lock servers allow a lease of at most 5 s",
        ] {
            assert!(is_denial(&Status::permission_denied(released)));
            assert!(!is_denial(&Status::unavailable(released)));
        }
        assert!(!is_denial(&Status::permission_denied("HTTP 403")));
    }
}
