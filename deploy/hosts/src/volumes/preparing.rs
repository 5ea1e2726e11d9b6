//! Runs before each start of the systemd unit `glockwork-mount@`.
//!
//! The unit cannot use the mount's settings file directly: the file may have syntax that systemd does not accept, and
//! the device that it names may now be a different disk. This module parses the settings, finds the device that
//! contains the volume, and passes both to systemd.

use std::path::Path;
use std::time::Duration;

use anyhow::{Error, Result, anyhow, ensure};
use dlm_admin::internal::volumes::list;
use dlm_admin::machine::Readers;
use dlm_locks::Servers;
use glockwork_proto::wire::VolumeRecord;
use tokio::time::timeout;

use super::binding::with_older_hosts;
use super::disks::{Disk, Disks, Storage};
use super::rules::on_directory;
use super::settings::{Fence, Settings};
use super::unit::{Record, Unit, write};
use crate::member_list::{Mount, Volume};
use crate::store::Store;

const LIST_WAIT_MAX: Duration = Duration::from_secs(3);

/// The reason why a mount has to wait, such as a disk that has not appeared yet.
#[derive(Debug, PartialEq, Eq)]
pub struct NotReady(pub String);

/// Writes the settings for the next start of a unit's instance. This needs no lock server, because the mount verifies
/// its disk itself.
pub fn prepare(
    store: &Store,
    storage: &dyn Storage,
    instance: &str,
) -> Result<Result<(), NotReady>> {
    write_values(&covered_unit(store, instance)?, storage, Vec::new())
}

/// Works like [`prepare`]. If the servers reply, it also rejects an outdated copy of the volume, and finds a volume
/// that has moved to another disk.
pub async fn prepare_with_servers(
    store: &Store,
    servers: &Servers,
    storage: &dyn Storage,
    instance: &str,
) -> Result<Result<(), NotReady>> {
    let unit = covered_unit(store, instance)?;
    let mut records = Vec::new();
    if unit.is_added()
        && let Ok(Ok(table)) = timeout(LIST_WAIT_MAX, list(servers)).await
    {
        records = table.records;
    }
    write_values(&unit, storage, records)
}

/// Returns the unit, after write-protecting its mount point with a tmpfs if needed. This is the first step, because the
/// boot continues while the mount waits or fails, and programs could write into the bare directory.
fn covered_unit<'a>(store: &'a Store, instance: &str) -> Result<Unit<'a>> {
    let unit = Unit {
        store,
        instance: instance.into(),
    };
    if unit.needs_cover() {
        cover(&unit)?;
    }
    Ok(unit)
}

fn write_values(
    unit: &Unit<'_>,
    storage: &dyn Storage,
    mut records: Vec<VolumeRecord>,
) -> Result<Result<(), NotReady>> {
    let store = unit.store;
    // The settings file may be missing, because a systemd drop-in can name another file.
    let mut settings = unit.settings()?.unwrap_or_default();
    if unit.is_added() {
        // A damaged member list must not prevent the mount.
        let all = store.public();
        if let Some(all) = all.as_ref().filter(|_| !store.has_certificate()) {
            let why = store.standing(all).problem(&all.own);
            return Ok(Err(NotReady(why.unwrap_or_else(|| {
                "this host has no certificate; start glockwork-host".into()
            }))));
        }
        let (member_list, name) = all
            .map(|all| (all.member_list, all.own.node_name))
            .unwrap_or_default();
        unit.path_in(Some(&settings), "VOLUME")?;
        unit.path_in(Some(&settings), "DIRECTORY")?;
        let noted = unit.record()?;
        // Version 0.1.1 wrote no local record.
        if noted.is_none() {
            records = with_older_hosts(records, &member_list)?;
        }
        let record = match find(unit, &settings, storage, noted.as_ref(), &records) {
            Ok(record) => record,
            Err(why) => return Ok(Err(NotReady(format!("{why:#}")))),
        };
        // A full system disk must not prevent the mount, so only log the error.
        unit.save(&record)
            .unwrap_or_else(|why| store.system.say(&format!("{why:#}")));
        let name = name
            .map(|name| format!("--name={name} "))
            .unwrap_or_default();
        let fence = if record.implies_lease() {
            "--fence lease "
        } else {
            ""
        };
        let options = format!(
            "--uuid={} --recorded={} {name}{fence}{}",
            record.mount.volume.uuid,
            record.claim.unwrap_or(0),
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

/// Write-protects the mount point of the unit's next start.
fn cover(unit: &Unit<'_>) -> Result<()> {
    let directory = unit.next_directory()?;
    let covered = unit.store.system.cover(&unit.store.place(&directory));
    covered.map_err(|why| {
        anyhow!("cannot write-protect the mount point {directory}: {why}; repeat fs-node add")
    })
}

/// Records which disks are mounted now, so that the next boot cannot pick other disks. Version 0.1.1 recorded no disk,
/// and version 0.1.2 could record a copy of the volume.
pub fn record_mounted(store: &Store, storage: &dyn Storage) -> Result<()> {
    let record = |unit: &Unit<'_>| {
        let source = store.mounted_on(&unit.directory()?);
        let (noted, Some(settings), Some(source)) = (unit.record()?, unit.settings()?, source)
        else {
            return Ok(());
        };
        if noted.as_ref().is_some_and(|it| it.mount.device == source) {
            return Ok(());
        }
        let found = describe(
            unit,
            &settings,
            storage,
            scan(store, &source).usable(&source)?,
        )?;
        match noted {
            None => unit.save(&found),
            // The device name now refers to another disk.
            Some(noted) if noted.mount.volume.uuid != found.mount.volume.uuid => Ok(()),
            Some(noted) => unit.save(&Record {
                named: noted.named,
                ..found
            }),
        }
    };
    // Process all units before returning the first error.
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

/// Finds the disk that this host mounted last, unless the cluster has moved the volume to another disk.
fn find(
    unit: &Unit<'_>,
    settings: &Settings,
    storage: &dyn Storage,
    noted: Option<&Record>,
    records: &[VolumeRecord],
) -> Result<Record> {
    let named = unit.path_in(Some(settings), "VOLUME")?;
    let wanted = on_directory(records, &unit.path_in(Some(settings), "DIRECTORY")?);
    let uuid = wanted
        .map(|it| &it.uuid)
        .or_else(|| Some(&noted?.mount.volume.uuid));
    let disks = scan(unit.store, &named);
    let accept = |disk: &Disk, claim| {
        let found = Record {
            claim,
            ..describe(unit, settings, storage, disk)?
        };
        let candidate = found.candidate();
        ensure!(
            uuid.is_none_or(|uuid| *uuid == candidate.uuid),
            "{named} has another volume than the one last mounted on {}; correct VOLUME, or run fs-node add --replace",
            found.directory
        );
        if let Some(record) = candidate.record(records).map_err(Error::msg)?
            && let Some(on_disk) = storage.generation(&disk.path, record.id)?
        {
            candidate
                .next_generation(record, on_disk)
                .map_err(Error::msg)?;
        }
        Ok(found)
    };
    let by_id = |uuid, id| disks.find(uuid, id, uuid_on(storage));
    let own = match noted.filter(|it| it.named == named).zip(uuid) {
        Some((noted, uuid)) => {
            by_id(uuid, noted.mount.disk.as_ref()).and_then(|disk| accept(disk, noted.claim))
        }
        // The operator has named another disk.
        None => return accept(disks.usable(&named)?, None),
    };
    // Another host may have recorded this disk by one of its paths. If this host used a multipath map, it must wait for
    // the map instead of using a single path.
    let has_had_map = noted
        .and_then(|it| it.mount.disk.as_ref())
        .is_some_and(|id| id.contains("mpath-"));
    let moved =
        wanted.filter(|it| !it.disk.is_empty() && (!has_had_map || it.disk.contains("mpath-")));
    own.or_else(|why| {
        moved
            .and_then(|it| accept(by_id(&it.uuid, Some(&it.disk)).ok()?, None).ok())
            .ok_or(why)
    })
}

/// Makes the record of a unit with these settings, whose volume is on `disk`.
pub(super) fn describe(
    unit: &Unit<'_>,
    settings: &Settings,
    storage: &dyn Storage,
    disk: &Disk,
) -> Result<Record> {
    let label = storage.label(&disk.path)?;
    // Ignore errors: the mount itself reports a volume that it cannot read.
    let has_reservations = storage.has_reservations(&disk.path).unwrap_or(false);
    let was_lease_implied = match unit.record()? {
        Some(noted) => noted.implies_lease(),
        // Version 0.1.1 wrote settings, but no record.
        None => unit.settings_path().exists(),
    };
    let implies_lease = was_lease_implied && settings.fence().is_none() && !has_reservations;
    let is_fenced = match settings.fence() {
        Some(fence) => fence == Fence::Manual,
        None => !has_reservations && !implies_lease,
    };
    let volume = Volume {
        uuid: label.uuid,
        lockspace: settings.lockspace().map_or(label.lockspace, str::to_owned),
        is_fenced,
        has_reservations,
    };
    Ok(Record {
        directory: unit.path_in(Some(settings), "DIRECTORY")?,
        named: unit.path_in(Some(settings), "VOLUME")?,
        claim: None,
        implies_lease: Some(implies_lease),
        mount: Mount {
            volume,
            device: unit.store.name_of(&disk.path),
            disk: disk.id.clone(),
            node_name: settings.option("name").map(str::to_owned),
            is_set_up: true,
        },
    })
}
