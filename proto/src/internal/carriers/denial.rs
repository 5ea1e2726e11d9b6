//! Distinguishes a lock server's refusal of a permission or a lease from other `PERMISSION_DENIED` errors, such as
//! those of a firewall or a proxy.
//! A server marks its refusal in the gRPC metadata.

use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::keys::DENIAL_KEY;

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
    status.code() == Code::PermissionDenied && status.metadata().contains_key(DENIAL_KEY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_marked_status_is_a_denial() {
        assert!(is_denial(&status("no".into())));
        assert!(!is_denial(&Status::permission_denied("HTTP 403")));
    }
}
