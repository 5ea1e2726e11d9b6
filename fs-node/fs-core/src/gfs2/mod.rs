//! gfs2's on-disk format, and the filesystem operations on it.
//!
//! The structures come from the kernel's public header `linux/gfs2_ondisk.h`. How they relate comes from the output of
//! `gfs2_edit`, from volumes that the kernel wrote, and from what `fsck.gfs2` accepts.
//!
//! This module does no disk I/O. An operation reads from a source of [`Blocks`], under glocks that its caller holds,
//! and collects its changes in a [`Transaction`] without touching that source. So an operation that fails midway, or
//! finds that it needs another glock, has changed nothing. A completed operation goes to the journal atomically.
//!
//! The disk's contents are not trusted. The code validates what it reads before using it, and reports damage as
//! [`Error::Corrupt`], which names the block. Any function that reads blocks can fail with that, or with [`Error::Io`].

pub mod attribute;
mod block;
pub mod directory;
pub mod disk;
mod error;
pub mod file;
pub mod format;
pub mod generation;
mod image;
pub mod journal;
pub mod limits;
pub mod namespace;
pub mod placement;
pub mod quota;
pub mod space;
mod system;
mod transaction;

pub use block::{Block, Blocks};
pub use error::{Corrupt, Error, Flaw, Need};
pub use image::Image;
pub use system::{JournalFiles, System, inode};
pub use transaction::{Changed, Changes, Progress, Transaction};
