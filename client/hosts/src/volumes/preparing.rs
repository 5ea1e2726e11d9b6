//! Prepares each start of `glockwork-mount@`: reads its settings, finds its volume, and hands both to systemd.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use dlm_admin::machine::Readers;

use super::disks::{Disk, Disks, Storage};
use super::settings::Settings;
use super::unit::{Record, Unit, write};
use crate::roster::{Mount, Roster, Volume};
use crate::store::Store;

/// The reason why a mount has to wait, such as a disk that comes late.
#[derive(Debug, PartialEq, Eq)]
pub struct NotReady(pub String);

/// Writes the values for the next start of a unit's instance.
pub fn prepare(
    store: &Store,
    storage: &dyn Storage,
    instance: &str,
) -> Result<Result<(), NotReady>> {
    let unit = Unit {
        store,
        instance: instance.into(),
    };
    // This comes first, because the boot goes on while the mount waits or fails.
    if unit.needs_cover() {
        cover(&unit)?;
    }
    // A drop-in may name another file.
    let mut settings = unit.settings()?.unwrap_or_default();
    if unit.is_added() {
        // A damaged list of hosts must not keep a volume away.
        let all = store.public();
        if let Some(all) = all.as_ref().filter(|_| !store.has_certificate()) {
            let why = store.standing(all).problem(&all.own);
            return Ok(Err(NotReady(why.unwrap_or_else(|| {
                "this host has no certificate; start glockwork-host".into()
            }))));
        }
        let (roster, name) = all
            .map(|all| (all.roster, all.own.node_name))
            .unwrap_or_default();
        let (named, _) = (
            unit.path_in(Some(&settings), "VOLUME")?,
            unit.path_in(Some(&settings), "DIRECTORY")?,
        );
        let disks = scan(store, &named);
        let found = match unit.record()? {
            Some(record) => find_recorded(&disks, storage, &record, &named),
            None => find_unrecorded(&disks, storage, &roster, (&named, &unit.directory()?)),
        };
        let record = match found.and_then(|disk| describe(&unit, &settings, storage, disk)) {
            Ok(record) => record,
            Err(why) => return Ok(Err(NotReady(format!("{why:#}")))),
        };
        // Nor must a full system disk.
        unit.save(&record)
            .unwrap_or_else(|why| store.system.say(&format!("{why:#}")));
        let name = name
            .map(|name| format!("--name={name} "))
            .unwrap_or_default();
        let options = format!(
            "--uuid={} {name}{}",
            record.mount.volume.uuid,
            settings.get("OPTIONS")
        );
        settings.set("OPTIONS", options.trim())?;
        settings.set("VOLUME", &record.mount.device)?;
    }
    write(
        &unit.prepared_path(),
        &settings.for_systemd(),
        Readers::Owner,
    )
    .map(Ok)
}

/// Covers the directory that the settings name, or the last one if they cannot be read.
fn cover(unit: &Unit<'_>) -> Result<()> {
    let named = unit
        .settings()
        .and_then(|all| unit.path_in(all.as_ref(), "DIRECTORY"));
    let directory = named.or_else(|_| unit.directory())?;
    let covered = unit.store.system.cover(&unit.store.place(&directory));
    covered.map_err(|why| anyhow!("cannot cover {directory}: {why}; repeat fs-node add"))
}

/// Records the mounted volumes that 0.1.1 has set up, before a boot can exchange their devices.
pub fn record_mounted(store: &Store, storage: &dyn Storage) -> Result<()> {
    let record = |unit: &Unit<'_>| {
        let source = store.system.mounted_on(&store.place(&unit.directory()?));
        let (None, Some(settings), Some(source)) = (unit.record()?, unit.settings()?, source)
        else {
            return Ok(());
        };
        let source = store.name_of(&source);
        unit.save(&describe(
            unit,
            &settings,
            storage,
            scan(store, &source).usable(&source)?,
        )?)
    };
    // One unit's failure must not leave the others out.
    Vec::from_iter(Unit::all(store).iter().map(record))
        .into_iter()
        .collect()
}

pub(super) fn scan(store: &Store, named: &str) -> Disks {
    let others = Unit::all(store)
        .into_iter()
        .filter_map(|unit| unit.settings().ok()?);
    Disks::scan(
        store,
        named,
        others.map(|settings| settings.get("VOLUME").to_owned()),
    )
}

pub(super) fn uuid_on(storage: &dyn Storage) -> impl Fn(&Path) -> Option<String> {
    |device| Some(storage.label(device).ok()?.uuid)
}

fn find_recorded<'a>(
    disks: &'a Disks,
    storage: &dyn Storage,
    record: &Record,
    named: &str,
) -> Result<&'a Disk> {
    let uuid = &record.mount.volume.uuid;
    if named == record.named {
        return disks.find(uuid, record.mount.disk.as_ref(), uuid_on(storage));
    }
    // The operator has named another disk.
    let disk = disks.usable(named)?;
    ensure!(
        storage.label(&disk.path)?.uuid == *uuid,
        "{named} has another volume than {} had; correct VOLUME, or run fs-node remove and fs-node add",
        record.directory
    );
    Ok(disk)
}

/// Finds the volume of a unit from 0.1.1 that was not mounted during the upgrade. Only other hosts can know better than
/// the device's name.
fn find_unrecorded<'a>(
    disks: &'a Disks,
    storage: &dyn Storage,
    roster: &Roster,
    (named, directory): (&str, &str),
) -> Result<&'a Disk> {
    let disk = disks.usable(named)?;
    let (uuid, theirs) = (storage.label(&disk.path)?.uuid, roster.mounts_on(directory));
    ensure!(
        theirs.is_empty() || theirs.iter().any(|(_, mount)| mount.volume.uuid == uuid),
        "{named} has another volume than {} has on {directory}; run fs-node add with the right device",
        theirs[0].0.name
    );
    Ok(disk)
}

/// Makes the record of a unit with these settings, whose volume is on `disk`.
pub(super) fn describe(
    unit: &Unit<'_>,
    settings: &Settings,
    storage: &dyn Storage,
    disk: &Disk,
) -> Result<Record> {
    let label = storage.label(&disk.path)?;
    let volume = Volume {
        uuid: label.uuid,
        lockspace: settings.lockspace().map_or(label.lockspace, str::to_owned),
        is_fenced: settings.is_fenced(),
        // The mount itself reports a volume that it cannot read.
        has_reservations: storage.has_reservations(&disk.path).unwrap_or(false),
    };
    Ok(Record {
        directory: unit.path_in(Some(settings), "DIRECTORY")?,
        named: unit.path_in(Some(settings), "VOLUME")?,
        mount: Mount {
            volume,
            device: unit.store.name_of(&disk.path),
            disk: disk.id.clone(),
            node_name: settings.node_name().map(str::to_owned),
            is_set_up: true,
        },
    })
}
