//! Quotas: the block usage and limits of each user and group.
//!
//! As in gfs2, a node records each operation's change in usage ([`used`]) in its own file ([`Pending`]). It does so in
//! the same transaction, so that a crash loses nothing. Periodically it adds these changes to the shared quota file
//! ([`publish`]). Until then other nodes do not see them, as with a node's changes to the statfs counts.

mod count;
mod id;
mod pending;
mod record;

pub use count::{count, used};
pub use id::QuotaId;
pub use pending::{Duplicate, Pending};
pub use record::{Records, publish, record, records, set_record};
