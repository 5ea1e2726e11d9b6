//! Extended attributes. An inode's attribute records lie in one block, or in several under an indirect block. A value
//! that does not fit beside its name has blocks of its own.
//!
//! This module does not interpret values. A POSIX ACL is stored in the form that `getxattr` returns.

mod change;
mod name;
mod place;
mod read;
mod records;
mod release;

pub use change::{SetMode, remove, set};
pub use name::parse_name;
pub use read::{Attribute, get, list, value};
pub use release::release;
