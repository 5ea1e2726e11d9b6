//! Recovers, serves and hands over the lock table of one slot. A slot is a shard of the resources, its master is the
//! server that serves it, and each assignment to a master is a new epoch.
//!
//! A slot's lock table exists only in its master's memory. If the master is lost, the cluster assigns a new master
//! under a higher epoch, and every existing session reports (*claims*) its held and waiting locks in the slot. The slot
//! is served again once all sessions have sent their claims or been declared dead. If a session dies before sending its
//! claims, the only record of its locks is lost. The slot then defers grants in that session's lockspaces until the
//! cluster has removed the session.
//!
//! A planned move loses nothing: the old master stops and sends its table.
//!
//! | file | contents |
//! |---|---|
//! | `claim.rs` | a client's claim to one lock |
//! | `claims.rs` | the claims that a master has received |
//! | `message.rs` | a master's inputs and outputs |
//! | `master.rs` | the master: its phases, and its sessions |
//! | `queue.rs` | operations that arrive before the slot is served |
//! | `conflicts.rs` | invalid and conflicting claims |
//! | `values.rs` | recovering a value block |
//! | `rebuild.rs` | rebuilding a table from claims |
//! | `image.rs` | transferring a table to another master |

mod claim;
mod claims;
mod conflicts;
mod image;
mod master;
mod message;
mod queue;
mod rebuild;
mod values;

pub use claim::{Claim, ClaimedState, KnownValue, surely_held};
pub use conflicts::{ClaimError, EvictReason};
pub use image::{IMAGE_ENTRIES_MAX, StreamPart};
pub use image::{ImageChunk, ImageEntry, ImageLock, ImageResource, ImageStart, entries};
pub use master::{PhaseName, SlotMaster};
pub use message::{
    Begin, Config, MasterOutputs, Member, SlotInput, SlotOutput, SlotRefusal, Standing,
};
