//! Extended attributes. An inode's attribute records lie in one block, or in several under an indirect block. A value
//! that does not fit beside its name has blocks of its own.
//!
//! This module does not interpret values. A POSIX ACL is stored in the form that `getxattr` returns.

mod change;
mod place;
mod read;
mod records;
mod release;

pub use change::{SetMode, remove, set};
pub use read::{Attribute, get, list, value};
pub use release::release;

use super::Error;
use super::disk::AttributeClass;

/// The first on-disk format that supports `trusted.` attributes.
const FORMAT_TRUSTED: u32 = 1802;

/// The only `system.` names that gfs2 offers to programs.
const SYSTEM_NAMES: [&[u8]; 2] = [b"posix_acl_access", b"posix_acl_default"];

/// Splits a full name, such as `user.colour`, into its class and the rest. `format` is the volume's on-disk format.
///
/// # Errors
/// [`Error::NotSupported`] if the volume does not support the class, or the `system.` name; [`Error::Invalid`] if
/// nothing follows the prefix of another class.
pub fn parse_name(name: &[u8], format: u32) -> Result<(AttributeClass, &[u8]), Error> {
    let mut classes = AttributeClass::ALL.into_iter();
    let found = classes.find_map(|class| {
        let rest = name.strip_prefix(class.prefix().as_bytes())?;
        Some((class, rest))
    });
    let (class, rest) = found.ok_or(Error::NotSupported)?;
    match class {
        AttributeClass::Trusted if format < FORMAT_TRUSTED => Err(Error::NotSupported),
        AttributeClass::System if !SYSTEM_NAMES.contains(&rest) => Err(Error::NotSupported),
        _ if rest.is_empty() => Err(Error::Invalid),
        _ => Ok((class, rest)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_need_a_class_that_the_volume_supports() {
        let user = parse_name(b"user.a.b", 1801);
        assert_eq!(user, Ok((AttributeClass::User, &b"a.b"[..])));
        let trusted = parse_name(b"trusted.x", 1802);
        assert_eq!(trusted, Ok((AttributeClass::Trusted, &b"x"[..])));
        for (name, format, error) in [
            (&b"trusted.x"[..], 1801, Error::NotSupported),
            (b"system.other", 1802, Error::NotSupported),
            (b"colour", 1802, Error::NotSupported),
            (b"", 1802, Error::NotSupported),
            (b"user.", 1802, Error::Invalid),
        ] {
            assert_eq!(parse_name(name, format), Err(error));
        }
    }
}
