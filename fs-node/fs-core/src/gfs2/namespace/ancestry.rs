//! Ancestry checks for `rename` on a gfs2 volume, which keep a directory from moving into itself. A directory is
//! identified by its inode's block number, and a glock is a cluster lock.

use super::RenameMode;
use super::dentry::Dentry;
use crate::gfs2::limits::NAME_BYTES_MAX;
use crate::gfs2::{Blocks, Corrupt, Error, Flaw, directory, system};

/// Returns the target of `..` in the directory in block `number`. A root is its own parent.
pub fn parent_of(blocks: &dyn Blocks, number: u64) -> Result<u64, Error> {
    let inode = system::inode(blocks, number)?;
    let found = directory::look_up(blocks, &inode, b"..")?;
    let missing = || Corrupt::pointer(number, 0);
    Ok(found.ok_or_else(missing)?.inum.address)
}

/// Checks whether directory `above` is `below` or one of its ancestors. `parent` takes a directory's glock in SH and
/// calls [`parent_of`]. The caller holds the volume's rename glock, which stops directories from moving. It holds no
/// inode glocks yet, because following parents goes against the lock order.
///
/// # Errors
/// The errors of `parent`; [`Error::Corrupt`] if the parents form a cycle.
pub fn is_ancestor<E: From<Error>>(
    above: u64,
    below: u64,
    mut parent: impl FnMut(u64) -> Result<u64, E>,
) -> Result<bool, E> {
    // A path has no length limit, so detect cycles with Brent's algorithm: mark a new directory after 1, 2, 4, ...
    // steps, and fail on reaching the marked one again.
    let (mut at, mut marked) = (below, below);
    let (mut steps, mut steps_max) = (0_u64, 1_u64);
    while at != above {
        let next = parent(at)?;
        if next == at {
            return Ok(false);
        }
        if next == marked {
            return Err(Error::from(Corrupt::new(at, Flaw::Loop)).into());
        }
        steps += 1;
        if steps == steps_max {
            marked = next;
            (steps, steps_max) = (0, steps_max * 2);
        }
        at = next;
    }
    Ok(true)
}

/// Checks that [`rename`](super::rename) would not put a directory inside itself. Call it first whenever a directory
/// changes its parent, with `parent` as for [`is_ancestor`]. Cases that `rename` refuses anyway pass this check.
///
/// # Errors
/// [`Error::Invalid`], [`Error::NotEmpty`] if a directory would be replaced by its descendant, and as [`is_ancestor`].
pub fn check_move<E: From<Error>>(
    from: &Dentry<'_>,
    to: &Dentry<'_>,
    mode: RenameMode,
    mut parent: impl FnMut(u64) -> Result<u64, E>,
) -> Result<(), E> {
    let is_refused = match mode {
        RenameMode::Replace => false,
        RenameMode::NoReplace => to.inode.is_some(),
        RenameMode::Exchange => to.inode.is_none(),
    };
    let is_refused = is_refused || to.name.len() > NAME_BYTES_MAX;
    if is_refused || from.is_dots() || to.is_dots() || from.directory == to.directory {
        return Ok(());
    }
    let Some(moved) = from.inode else {
        return Ok(());
    };
    if is_ancestor(moved, to.directory, &mut parent)? {
        return Err(Error::Invalid.into());
    }
    match to.inode {
        Some(target) if is_ancestor(target, from.directory, &mut parent)? => Err(match mode {
            RenameMode::Exchange => Error::Invalid.into(),
            _ => Error::NotEmpty.into(),
        }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the parent in a tree where each directory's parent has half its number, and 1 is the root.
    fn half(number: u64) -> Result<u64, Error> {
        Ok((number / 2).max(1))
    }

    #[test]
    fn ancestors_are_found() {
        for (above, below, expected) in [
            (5, 5, true),
            (5, 10, true),
            (5, 85, true),
            (1, 85, true),
            (10, 5, false),
            (4, 85, false),
        ] {
            let found = is_ancestor(above, below, half);
            assert_eq!(found, Ok(expected), "{above} above {below}");
        }
    }

    #[test]
    fn a_loop_is_found_wherever_it_begins() {
        for tail in 0..20 {
            for length in 2..20 {
                let parent = |number: u64| -> Result<u64, Error> {
                    let next = number + 1;
                    Ok(if next == tail + length { tail } else { next })
                };
                let found = is_ancestor(1000, 0, parent);
                assert!(
                    matches!(found, Err(Error::Corrupt(_))),
                    "{tail}, {length}: {found:?}"
                );
            }
        }
    }
}
