//! The commands for an unmounted volume: `mkfs`, `inspect`, `replay`, `quotacheck` and `reservations`.
//!
//! If the volume is mounted, commands that write refuse, and those that read warn. A `Reservation` is a session with
//! the lock servers that keeps nodes from mounting meanwhile. It is unrelated to the module `reservations`, which
//! handles the disk's SCSI or NVMe persistent reservations.

mod cluster;
mod reservations;

use std::io::stdout;
use std::path::Path;
use std::process::ExitCode;

use glockwork_volume::inspect::Inspect;
use glockwork_volume::mkfs::Mkfs;
use glockwork_volume::quotacheck::Quotacheck;
use glockwork_volume::replay::Replay;
use glockwork_volume::{Usage, Use};

use self::cluster::{Reservation, UserQuery, path_error, refuse_if_owned};
pub(crate) use self::cluster::{session_runtime, warn};
use crate::commands::cli::{ClusterArgs, Offline, ReservationsArgs};
use crate::commands::host::daemons::await_unmounted;

pub(crate) fn mkfs(Offline { cluster, command }: &Offline<Mkfs>) -> anyhow::Result<ExitCode> {
    // Without -O, mkfs never overwrites a volume.
    let reserved = command.overwrite.then(|| reserve(&command.device, cluster));
    let _reserved = reserved.transpose()?;
    reservations::keep_setting(&command.device, || Ok(command.run(&mut stdout().lock())?))?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn inspect(Offline { cluster, command }: &Offline<Inspect>) -> anyhow::Result<ExitCode> {
    warn_if_used(&command.image, cluster);
    command.run(&mut stdout().lock())?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn replay(Offline { cluster, command }: &Offline<Replay>) -> anyhow::Result<ExitCode> {
    let _reserved = reserve_unless(command.dry_run, &command.image, cluster)?;
    command.run(&mut stdout().lock())?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn quotacheck(
    Offline { cluster, command }: &Offline<Quotacheck>,
) -> anyhow::Result<ExitCode> {
    let _reserved = reserve_unless(command.dry_run, &command.image, cluster)?;
    command.run(&mut stdout().lock())?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn reservations(
    Offline { cluster, command }: &Offline<ReservationsArgs>,
) -> anyhow::Result<ExitCode> {
    let path = &command.volume;
    if command.on || command.off || command.clear {
        let _reserved = keep_nodes_out(path, cluster)?;
        let change = match (command.on, command.off) {
            (true, _) => reservations::turn_on,
            (_, true) => reservations::turn_off,
            _ => reservations::clear,
        };
        change(path).map_err(|error| path_error(path, error))?;
    }
    reservations::show(path, &mut stdout().lock()).map_err(|error| path_error(path, error))?;
    Ok(ExitCode::SUCCESS)
}

/// Turns reservations on for an unmounted volume. The inner error explains why its disk cannot use them.
pub(crate) fn try_reservations(
    path: &Path,
    cluster: &ClusterArgs,
) -> anyhow::Result<std::io::Result<()>> {
    if let Err(why) = fs_node::store::reservations::SharedDisk::find(path) {
        return Ok(Err(why));
    }
    let _reserved = keep_nodes_out(path, cluster)?;
    match reservations::try_on(path) {
        Err(error)
            if !reservations::is_unsupported(&error) && !reservations::is_foreign(&error) =>
        {
            Err(path_error(path, error))
        }
        result => Ok(result),
    }
}

/// Reserves the demo's volume until the result is dropped, because the demo's nodes share no locks with other nodes.
pub(crate) fn keep_for_demo(
    path: &Path,
    cluster: &ClusterArgs,
) -> anyhow::Result<(Usage, Option<Reservation>)> {
    await_unmounted(path);
    let usage = Usage::begin(path, Use::Demo).map_err(|error| path_error(path, error))?;
    Ok((usage, reserve_in_cluster(path, cluster, false)?))
}

/// Checks that the volume is unused before `mount --alone`, and warns of the risk that no check can rule out.
pub(crate) fn keep_for_alone(
    path: &Path,
    cluster: &ClusterArgs,
) -> anyhow::Result<Option<Reservation>> {
    refuse_if_used_here(path)?;
    let reserved = reserve_in_cluster(path, cluster, true)?;
    reservations::take_if_on(path).map_err(|error| path_error(path, error))?;
    let risk = "--alone takes no locks; if another host mounts the volume at the same time, the volume will be \
                corrupted";
    warn(path_error(path, risk));
    Ok(reserved)
}

/// Checks that the volume is unused, and reserves it, before `grow` or `add-journals` runs as its only node.
pub(crate) fn keep_for_growth(
    path: &Path,
    cluster: &ClusterArgs,
) -> anyhow::Result<Option<Reservation>> {
    let reserved = refuse_if_used_here(path).and_then(|()| reserve_in_cluster(path, cluster, true));
    let advice = "to change a mounted volume, give one of its mount points instead of the device";
    let reserved = reserved.map_err(|error| anyhow::anyhow!("{error}; {advice}"))?;
    reservations::take_if_on(path).map_err(|error| path_error(path, error))?;
    reserved
        .iter()
        .try_for_each(Reservation::defer_first_signal)?;
    Ok(reserved)
}

/// Fails if `fs-node demo` is using the volume, so that no other node mounts it.
pub(crate) fn refuse_during_demo(path: &Path) -> anyhow::Result<()> {
    match Usage::find(path) {
        Ok(Some(Use::Demo)) => Err(path_error(path, Use::Demo.refusal())),
        _ => Ok(()),
    }
}

fn reserve_unless(
    dry_run: bool,
    path: &Path,
    cluster: &ClusterArgs,
) -> anyhow::Result<Option<Reservation>> {
    if dry_run {
        warn_if_used(path, cluster);
        return Ok(None);
    }
    reserve(path, cluster)
}

/// Works like [`keep_nodes_out`], and also fences former nodes if the volume uses persistent reservations.
fn reserve(path: &Path, cluster: &ClusterArgs) -> anyhow::Result<Option<Reservation>> {
    let reserved = keep_nodes_out(path, cluster)?;
    reservations::take_if_on(path).map_err(|error| path_error(path, error))?;
    Ok(reserved)
}

/// Checks that the volume is unused, and reserves it so that no other host mounts it. This host's nodes are excluded
/// later, when the calling command opens the volume. That step also reports a path that cannot be opened.
fn keep_nodes_out(path: &Path, cluster: &ClusterArgs) -> anyhow::Result<Option<Reservation>> {
    refuse_if_used_here(path)?;
    let reserved = reserve_in_cluster(path, cluster, false)?;
    if let Some(reserved) = &reserved {
        reserved.defer_first_signal()?;
    }
    Ok(reserved)
}

/// Fails if a node or another command on this host still uses the volume after a short wait.
fn refuse_if_used_here(path: &Path) -> anyhow::Result<()> {
    await_unmounted(path);
    if let Ok(Some(_)) = Usage::find(path) {
        Usage::begin(path, Use::Write).map_err(|error| path_error(path, error))?;
    }
    Ok(())
}

/// Reserves the volume at the lock servers, and fails if they know a user. Then checks the volume for heartbeats, which
/// also reveal the nodes of other clusters. If no server can be reached, it only warns, unless `is_strict` is set and a
/// dirty journal shows that a node has mounted the volume.
fn reserve_in_cluster(
    path: &Path,
    cluster: &ClusterArgs,
    is_strict: bool,
) -> anyhow::Result<Option<Reservation>> {
    let reserved = UserQuery::new(path, cluster)?.map(|query| query.reserve(is_strict));
    let reserved = reserved.transpose()?.flatten();
    refuse_if_owned(path, cluster)?;
    Ok(reserved)
}

pub(crate) fn warn_if_used(path: &Path, cluster: &ClusterArgs) {
    await_unmounted(path);
    let who = match Usage::find(path) {
        Ok(Some(Use::Write)) => {
            Some("another command is writing it, or has mounted it without lock servers".to_owned())
        }
        Ok(Some(_)) => Some("a node has it mounted".to_owned()),
        _ => UserQuery::new(path, cluster)
            .ok()
            .flatten()
            .and_then(UserQuery::describe_users),
    };
    if let Some(who) = who {
        warn(path_error(
            path,
            format!("{who}, so what follows may be out of date or look damaged"),
        ));
    }
}
