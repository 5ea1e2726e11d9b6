//! `fs-node reservations`, which shows or changes the fencing of a volume by SCSI or NVMe persistent reservations.
//!
//! A reserved disk accepts writes only from hosts with a registered *key*, so this file also registers a key for other
//! commands that write to an unmounted volume. The *setting* is a flag on the volume that makes nodes use reservations.

use std::io::{self, Write};
use std::path::Path;

use dlm_locks::internal;
use fs_core::reservations::{self, Failure, Key, Reservation};
use fs_node::store::reservations::{
    Paths, SharedDisk, is_set, repair, repair_in_passing, set, to_error,
};
use fs_node::store::{DeviceFile, live_owner};
use glockwork_volume::{Access, Device, Usage, Use};

use super::cluster::{path_error, warn};

/// Prints the setting, the reservation and the keys.
pub(super) fn show(path: &Path, out: &mut impl Write) -> io::Result<()> {
    let setting = if is_set(path)? { "on" } else { "off" };
    writeln!(out, "setting      {setting}")?;
    // The volume stores the setting in several places, because `fsck.gfs2` erases the only place that earlier versions
    // of fs-node read. Restore any missing copy now, because the user may run either program next.
    if let Err(error) = repair_in_passing(path) {
        let why = "fsck.gfs2 or an earlier version may miss the setting until the next mount, because a missing \
                   copy of the setting cannot be restored";
        warn(path_error(path, format!("{why}: {error}")));
    }
    let found = paths(path).and_then(|paths| {
        let state = reservations::state(&paths).map_err(to_error)?;
        Ok((state, reservations::keys_here(&paths).map_err(to_error)?))
    });
    let (state, here) = match found {
        Err(error) if is_unsupported(&error) => {
            return writeln!(out, "reservation  not possible: {error}");
        }
        found => found?,
    };
    let reservation = match state.reservation {
        Reservation::None => "none: every host may write",
        Reservation::AllRegistrants => "only hosts with a key may write",
        Reservation::Other => "another program's",
    };
    writeln!(out, "reservation  {reservation}")?;
    for key in state.others(Key::NONE) {
        let count = state.keys.iter().filter(|&&one| one == key).count();
        let plural = if count == 1 { "" } else { "s" };
        let whose = match here.contains(&key) {
            true => "this",
            false => "another",
        };
        writeln!(
            out,
            "key          {key}  {count} path{plural} of {whose} host"
        )?;
    }
    Ok(())
}

/// Gives this host the only key, and sets the volume to use reservations.
pub(super) fn turn_on(path: &Path) -> io::Result<()> {
    try_on(path).map_err(add_advice)
}

/// Works like [`turn_on`], but keeps the error's kind for [`is_unsupported`].
pub(super) fn try_on(path: &Path) -> io::Result<()> {
    let _usage = Usage::begin(path, Use::Write)?;
    check_volume(path)?;
    let (paths, own) = (paths(path)?, new_key()?);
    refuse_if_mounted(path)?;
    let was_on = is_set(path)?;
    let taken = reservations::take(&paths, own).and_then(|()| reservations::try_fence(&paths, own));
    let taken = taken
        .map_err(to_error)
        .and_then(|()| check_keys_persist(&paths));
    if taken.as_ref().is_err_and(is_unsupported) && !was_on {
        // The setting stays off, so other hosts will register no keys. Remove our key, or the reservation would block
        // their writes.
        reservations::unregister(&paths, own);
    }
    taken?;
    set(path, true)
}

/// Undoes [`turn_on`], also on a copy whose device has no reservations.
pub(super) fn turn_off(path: &Path) -> io::Result<()> {
    let _usage = Usage::begin(path, Use::Write)?;
    check_volume(path)?;
    if !is_set(path)? {
        // The volume does not use reservations, so any keys on the disk belong to another program.
        return Ok(());
    }
    unless_unsupported(drop_keys(path))?;
    set(path, false)
}

/// Drops all keys and the reservation. The device need not have a volume.
pub(super) fn clear(path: &Path) -> io::Result<()> {
    let _usage = Usage::begin(path, Use::Write)?;
    drop_keys(path).map_err(add_advice)
}

/// Fences all other hosts if the volume uses reservations. The volume must have no live node.
pub(super) fn take_if_on(path: &Path) -> io::Result<()> {
    // The command itself reports a device that cannot be read.
    if !is_set(path).unwrap_or(false) {
        return Ok(());
    }
    let _usage = Usage::begin(path, Use::Write)?;
    // An image file that was copied from a reserved disk has the setting too, but cannot be reserved.
    unless_unsupported(take(path))?;
    repair(path, &DeviceFile::open(path).map_err(io::Error::other)?)
}

/// Runs `mkfs`, which erases the setting, and restores the setting, because the disk's reservation survives `mkfs`.
pub(super) fn keep_setting(
    path: &Path,
    mkfs: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let was_on = is_set(path).unwrap_or(false) && SharedDisk::find(path).is_ok();
    mkfs()?;
    if was_on {
        set(path, true)?;
    }
    Ok(())
}

fn check_keys_persist(paths: &Paths) -> io::Result<()> {
    let why = "it does not keep its keys through a power loss (PTPL)";
    let lasts = paths.keeps_keys()?.then_some(());
    lasts.ok_or_else(|| io::Error::new(io::ErrorKind::Unsupported, why))
}

/// Fails if a node is still writing heartbeats to the volume, because removing that node's key would fence it. This
/// check also runs with `--no-cluster-check`, which only ignores what the lock servers say.
fn refuse_if_mounted(path: &Path) -> io::Result<()> {
    live_owner(path)?.map_or(Ok(()), |owner| {
        let why = format!("{owner} has it mounted; unmount it there first");
        Err(io::Error::other(why))
    })
}

fn check_volume(path: &Path) -> io::Result<()> {
    let found = Device::find(path, Access::Read);
    found.map(drop).map_err(io::Error::other)
}

fn paths(path: &Path) -> io::Result<Paths> {
    SharedDisk::find(path)?.paths()
}

fn take(path: &Path) -> io::Result<()> {
    reservations::take(&paths(path)?, new_key()?).map_err(to_error)
}

fn drop_keys(path: &Path) -> io::Result<()> {
    let paths = paths(path)?;
    refuse_if_mounted(path)?;
    reservations::clear(&paths, new_key()?).map_err(to_error)
}

fn new_key() -> io::Result<Key> {
    Ok(Key::of(internal::draw()?.seed, 0))
}

pub(super) fn is_unsupported(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported
}

/// Returns whether another program, such as `fence_scsi`, has reserved the disk.
pub(super) fn is_foreign(error: &io::Error) -> bool {
    let failure = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(failure, Some(Failure::<io::Error>::Foreign))
}

fn unless_unsupported(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if is_unsupported(&error) => Ok(()),
        other => other,
    }
}

fn add_advice(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::Unsupported => io::Error::other(format!(
            "it cannot be reserved, because {error}; use a whole SCSI or NVMe disk that supports persistent \
             reservations, or a fence command"
        )),
        _ => error,
    }
}
