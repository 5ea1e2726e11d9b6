//! Computes which pages of a file a FUSE request fills, locks or changes in the kernel's page cache.

use core::ops::Range;

use super::event::{Kind, Request};
use super::pages::{ALL, PAGE, covered, overlap, touched};

pub(super) const CACHED_APPEND: Kind = Kind::Write {
    cached: true,
    append: true,
};

/// Returns whether this write may be an append that continues in another request. The kernel splits a write after a
/// partial page that is not cached.
pub(super) fn may_continue(write: &Request) -> bool {
    write.kind == CACHED_APPEND
        && write.bytes.end.is_multiple_of(PAGE)
        && covered(&write.bytes).is_empty()
}

/// Returns whether `request` is a [`Request::keep`]: an empty read that only keeps the file's cluster lock.
pub(super) fn keeps(request: &Request) -> bool {
    request.kind == Kind::Read && request.bytes.is_empty()
}

/// Returns the pages that a request makes valid in the kernel.
pub(super) fn fills(request: &Request) -> Range<u64> {
    match request.kind {
        Kind::Read => touched(&request.bytes),
        Kind::Write { cached: true, .. } => covered(&request.bytes),
        _ => 0..0,
    }
}

/// Returns the pages that the kernel may keep locked until it gets the reply to a request.
pub(super) fn locked(request: &Request) -> Range<u64> {
    let pages = touched(&request.bytes);
    let last = pages.end.saturating_sub(1);
    match request.kind {
        Kind::Read => pages,
        Kind::Write { cached: true, .. } if !covered(&request.bytes).contains(&last) => {
            last..pages.end
        }
        _ => 0..0,
    }
}

/// Returns the pages that a request may read or change.
pub(super) fn reach(request: &Request) -> Range<u64> {
    match request.kind {
        Kind::Resize | Kind::Write { append: true, .. } => ALL,
        _ => touched(&request.bytes),
    }
}

/// Returns whether two requests must be served in order: they overlap, and are not both reads.
pub(super) fn conflict(one: &Request, other: &Request) -> bool {
    (one.kind, other.kind) != (Kind::Read, Kind::Read) && overlap(&reach(one), &reach(other))
}
