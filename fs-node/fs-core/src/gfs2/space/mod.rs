//! Free space of a gfs2 volume: resource groups, their bitmaps, and allocating and freeing blocks in a transaction.

mod allocate;
mod bitmap;
mod check;
mod free;
mod index;
mod search;
#[cfg(test)]
mod tests;

pub use allocate::NewDinode;
pub use bitmap::{Bitmap, Part};
pub use index::{Index, IndexError, Space};
