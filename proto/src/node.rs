//! The names of the locks with which filesystem nodes announce themselves.

/// Returns the lockspace in which a volume's nodes advertise their addresses.
#[must_use]
pub fn nodes_lockspace(lockspace: &str) -> String {
    format!("{lockspace}.nodes")
}

/// The name prefix of the lock with which a node advertises its address.
pub const NODE_AT: &str = "at ";
/// The name prefix of the lock that keeps a node's name unique.
pub const NODE_NAMED: &str = "named ";
