//! The system calls that change names on a gfs2 volume (create, link, unlink, rename), each within one transaction.
//!
//! The caller holds the glocks of all inodes involved in EX, and locks parents before children. To give a directory
//! another parent, it takes the volume's rename glock first. A name may come to refer to another inode while the caller
//! waits for a glock. So a [`Dentry`] records the inode that the caller locked. If the name now refers to a different
//! inode, the operation fails with [`super::Need::Inode`], which names the inode to lock instead.
//!
//! Errors and their precedence match Linux. The caller checks permissions (modes, owners, sticky directories); this
//! module checks the inodes' flags.

mod ancestry;
mod create;
mod dentry;
mod link;
mod rename;

pub use ancestry::{check_move, is_ancestor, parent_of};
pub(super) use create::allocate;
pub use create::{Content, New, create, create_unnamed, goal};
pub use dentry::Dentry;
pub use link::{link, link_unnamed, remove_directory, unlink};
pub use rename::{RenameMode, rename, rename_with_whiteout};
