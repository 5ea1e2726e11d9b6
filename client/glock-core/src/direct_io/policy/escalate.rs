//! The direct-I/O policy `escalate`: behave as `nofault`, and take the glocks in order only when a retry has made no
//! progress.
//!
//! On a fast link, the pages that `nofault` has faulted in are usually still there when it retries, and the I/O never
//! waits for one glock under another. On a slow link, another node takes those pages away first, which is how `nofault`
//! livelocks. So after the first such round, the I/O continues as `ordered`, which keeps the glocks of its buffer.
//!
//! Under gfs2's hold rule, this policy can starve a writer on a slow link. The node that takes its glocks in order
//! loses its own glock, because that glock's hold time runs out while the node waits for the other glock.

use alloc::vec::Vec;

use super::{Guarantee, Policy, Rules, nofault, ordered};
use crate::direct_io::action::Action;
use crate::direct_io::lock_set::{AfterSubmit, LockSet, Page};

pub(super) const RULES: Rules = Rules {
    name: "escalate",
    title: "order as a fallback",
    method: "An I/O behaves as in today's gfs2, and takes its glocks in order once a retry has made no progress.",
    guarantee: Guarantee::Bounded { fault_ins: 1 },
    submitted,
    ..nofault::RULES
};

/// Handles a page that is missing, once the pages before it are transferred.
fn submitted(set: &mut LockSet, page: Page, _: AfterSubmit, out: &mut Vec<Action>) {
    if set.failed_rounds == 0 {
        return nofault::fault_in(set, out);
    }
    set.release_mappings(out);
    set.policy = Policy::Ordered;
    ordered::page(set, page, out);
}
