//! `fs-node remove`, which unmounts volumes permanently. It removes either all of the requested volumes or none.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use dlm_admin::machine;
use rustix::mount::UnmountFlags;

use super::unit::{Unit, announce};
use crate::calls::exchange_with_all;
use crate::store::Store;

/// Removes the volume on `directory`, or all volumes, and notifies the hosts that are reachable.
pub async fn remove(store: &Store, directory: Option<&str>) -> Result<String> {
    let report = remove_here(store, directory)?;
    if store.member().is_ok() {
        announce(store)?;
        exchange_with_all(store).await?;
    }
    Ok(report)
}

pub(crate) fn remove_here(store: &Store, wanted: Option<&str>) -> Result<String> {
    let mut units = Vec::new();
    for unit in wanted.map_or_else(
        || Unit::all(store),
        |directory| vec![Unit::of(store, directory)],
    ) {
        let directory = unit.is_added().then(|| unit.directory()).transpose()?;
        let directory = directory.filter(|found| wanted.is_none_or(|wanted| wanted == found));
        let missing = || {
            anyhow!(
                "{}: fs-node add has not set up a volume there",
                wanted.unwrap_or_default()
            )
        };
        units.push((directory.ok_or_else(missing)?, unit));
    }
    // Unmount a nested mount before the mount that contains it.
    units.sort_by(|one, other| other.0.cmp(&one.0));
    unmount_all_or_none(store, &units)?;
    let mut report = String::new();
    for (directory, unit) in &units {
        delete_unit(unit, &store.place(directory))?;
        report += &format!(
            "{directory} is unmounted, and will not be mounted at boot. The volume keeps its files.\n"
        );
    }
    Ok(report)
}

/// Unmounts the volumes explicitly, because stopping a unit would remove its mount even while programs use the files.
fn unmount_all_or_none(store: &Store, units: &[(String, Unit<'_>)]) -> Result<()> {
    let system = &store.system;
    let busy = |at: &Path| {
        anyhow!(
            "cannot unmount {}: it is busy; end the programs that use it (fuser -m lists them)",
            at.display()
        )
    };
    let mut mounted = Vec::from_iter(
        units
            .iter()
            .map(|(directory, unit)| (store.place(directory), unit)),
    );
    mounted.retain(|(at, _)| system.mounted_on(at).is_some());
    for (count, (at, _)) in mounted.iter().enumerate() {
        let has_inner = mounted[..count]
            .iter()
            .any(|(inner, _)| inner.starts_with(at));
        ensure!(has_inner || !system.is_busy(at), busy(at));
    }
    for (count, (at, _)) in mounted.iter().enumerate() {
        // This can still fail: a program may have started to use the mount since the check, or may use it from another
        // mount namespace.
        if let Err(error) = system.unmount(at) {
            for (_, unit) in mounted[..count].iter().rev() {
                system
                    .systemctl(&["restart", &unit.name()])
                    .unwrap_or_else(|why| system.say(&why.to_string()));
            }
            return Err(match error.kind() {
                ErrorKind::ResourceBusy => busy(at),
                _ => anyhow!("cannot unmount {}: {error}", at.display()),
            });
        }
    }
    Ok(())
}

/// Stops a unit and deletes its files. The unit's record is deleted last, because a repeated command needs the record
/// to find the unit.
pub(super) fn delete_unit(unit: &Unit<'_>, directory: &Path) -> Result<()> {
    let (system, order) = (&unit.store.system, unit.order_path());
    // The package that provides the unit may have been uninstalled.
    if system
        .check_unit("glockwork-mount@.service", "glockwork-node")
        .is_ok()
    {
        system.systemctl(&["disable", "--now", &unit.name()])?;
    }
    if unit.needs_cover() {
        // The covering tmpfs is missing if the unit has not started in this boot.
        let _ = rustix::mount::unmount(directory, UnmountFlags::DETACH);
    }
    // Ignore errors: there may be no immutable flag and no failed state, and a leftover one is harmless.
    let _ = system.set_immutable(directory, false);
    let _ = system.systemctl(&["reset-failed", &unit.name()]);
    for path in [
        &order,
        &unit.prepared_path(),
        &unit.settings_path(),
        &unit.record_path(),
    ] {
        machine::delete(path)?;
    }
    for path in [order, unit.record_path()] {
        let _ = fs::remove_dir(path.with_file_name(""));
    }
    Ok(system.systemctl(&["daemon-reload"])?)
}
