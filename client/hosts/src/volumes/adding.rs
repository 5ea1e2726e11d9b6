//! `fs-node add`, which has a volume mounted now and at every boot.
//!
//! In its *turn*, the command compares the disk with the other hosts' records, tells most hosts its own, and only then
//! writes the settings. If it fails, it puts back what it has found.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result, anyhow, bail, ensure};
use dlm_admin::inspect::{self, Overview};
use dlm_admin::machine::{self, Readers};
use dlm_locks::Servers;

use super::disks::{Disk, Disks, Storage};
use super::fence::{self, Fence};
use super::preparing::{describe, record_mounted, scan, uuid_on};
use super::removing::delete_unit;
use super::settings::Settings;
use super::unit::{HEADER, ORDER_DROP_IN, Record, TMPFS_COVER, Unit, announce, recorded, write};
use crate::calls::exchange_with_all;
use crate::roster::{MOUNTS_MAX, Roster};
use crate::store::Store;
use crate::turn::{self, Turn};

/// What the operator has asked for. The paths are absolute, and have no quotes or control characters.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    pub device: String,
    pub directory: String,
    /// If the disk has no volume, make one with this many journals.
    pub create: Option<usize>,
    pub fence: Option<Fence>,
    /// Lists of options to add.
    pub options: Vec<String>,
}

/// A mount point as the command has found it.
struct Before {
    settings: Option<Settings>,
    record: Option<Record>,
    has_directory: bool,
}

struct Addition<'a> {
    unit: Unit<'a>,
    storage: &'a dyn Storage,
    wanted: &'a Wanted,
    /// False on a machine whose `client.conf` was written by hand. That has no roster.
    is_host: bool,
    /// `None` until the command changes a file.
    before: Option<Before>,
    report: String,
}

pub async fn add(
    store: &Store,
    servers: &Servers,
    storage: &dyn Storage,
    wanted: &Wanted,
) -> Result<String> {
    let (unit, is_host) = (Unit::of(store, &wanted.directory), store.find()?.is_some());
    if is_host {
        store.member()?;
    }
    // If this mount point is the cause, the command fails with it below.
    let _ = record_mounted(store, storage);
    let mut addition = Addition {
        unit,
        storage,
        wanted,
        is_host,
        before: None,
        report: String::new(),
    };
    // The start comes after the turn, because it may wait for a host whose removal needs a turn.
    let written = turn::take(store, servers, async |turn| addition.set_up(turn).await).await;
    let started = written.and_then(|()| {
        let started = store.system.start_watched(&addition.unit.name());
        started.map_err(|why| anyhow!("the mount has not started: {why}"))
    });
    if started.is_err()
        && let Err(why) = addition.undo().await
    {
        store.system.say(&format!("{why:#}"));
    }
    started.map(|()| addition.report)
}

impl Addition<'_> {
    async fn set_up(&mut self, turn: &Turn<'_>) -> Result<()> {
        let (store, directory) = (self.unit.store, &self.wanted.directory);
        let mut others = Roster::default();
        if self.is_host {
            turn.share().await?;
            others = store.membership()?.roster;
            others.remove(&store.authority()?.id());
        }
        let overview = inspect::overview(turn.servers).await?;
        let is_mounted = store.system.mounted_on(&store.place(directory)).is_some();
        let before = self.look(is_mounted)?;
        let (settings, mut record) = self.decide(turn, &before, &overview, &others)?;
        let (is_new, has_changed) = (
            before.settings.is_none(),
            before.settings.as_ref() != Some(&settings),
        );

        self.before = Some(before);
        record.mount.is_set_up = !is_new;
        self.unit.save(&record)?;
        if self.is_host {
            announce(store)?;
            turn.share().await?;
        }
        self.write_unit(has_changed.then_some(&settings), is_mounted)?;

        let (unit, name) = (&self.unit, self.unit.name());
        self.report += &format!(
            "settings   {}\n           {}\nunit       {name}\n{} is mounted on {directory}, now and at every boot.\n",
            unit.settings_path().display(),
            unit.order_path().display(),
            record.mount.device,
        );
        if let Some(usual) = others
            .usual_directory(&record.mount.volume)
            .filter(|usual| usual != directory)
        {
            store.system.say(&format!(
                "other hosts have this volume on {usual}, so its files have other paths here"
            ));
        }
        if is_mounted && has_changed {
            self.report += &format!("The new options apply after: systemctl restart {name}\n");
        }
        if overview.status.servers.len() == 2 {
            self.report += machine::TWO_SERVERS;
        }
        Ok(())
    }

    /// Checks that the mount point is free, or that the command is repeated.
    fn look(&self, is_mounted: bool) -> Result<Before> {
        let (unit, directory) = (&self.unit, &self.wanted.directory);
        let (settings, record) = (unit.settings()?, unit.record()?);
        if settings.is_some() {
            ensure!(
                unit.is_added() && unit.path_in(settings.as_ref(), "DIRECTORY")? == *directory,
                "{} is for another volume or directory; choose another directory, or run fs-node remove first",
                unit.settings_path().display()
            );
            return Ok(Before {
                settings,
                record,
                has_directory: true,
            });
        }
        ensure!(
            !is_mounted,
            "{directory}: a volume is mounted there; unmount it, and take it out of /etc/fstab"
        );
        ensure!(
            Unit::all(unit.store).len() < MOUNTS_MAX,
            "this host has {MOUNTS_MAX} volumes of fs-node add; remove one, or use /etc/fstab"
        );
        match fs::read_dir(unit.store.place(directory)).map(|mut entries| entries.next().is_none())
        {
            Ok(false) => bail!(
                "{directory} has files, which the volume would hide; name an empty or new directory"
            ),
            Err(error) if error.kind() != ErrorKind::NotFound => {
                bail!("{directory}: {error}; name a directory")
            }
            found => Ok(Before {
                settings,
                record,
                has_directory: found.is_ok(),
            }),
        }
    }

    /// Makes the volume if asked to, and returns the unit's new files.
    fn decide(
        &mut self,
        turn: &Turn<'_>,
        before: &Before,
        overview: &Overview,
        others: &Roster,
    ) -> Result<(Settings, Record)> {
        let (wanted, storage) = (self.wanted, self.storage);
        let disks = scan(turn.store, &wanted.device);
        let disk = disks.usable(&wanted.device)?;
        let (uuid, device) = (uuid_on(storage)(&disk.path), turn.store.name_of(&disk.path));
        self.check_volume(uuid.as_deref(), before, others)?;
        if let Some(journals) = wanted.create.filter(|_| uuid.is_none()) {
            let needs_disk = wanted.fence.is_none() && !overview.has_fence_command;
            if let Some(why) = storage
                .lacks_reservations(&disk.path)
                .filter(|_| needs_disk)
            {
                return Err(fence::none_found(&disk.path, &why));
            }
            storage.create(&disk.path, journals, &turn.client)?;
            self.report += &format!("volume     new, with journals for {journals} hosts\n");
        }

        let new = format!(
            "{HEADER}\nVOLUME='{device}'\nDIRECTORY='{}'\nOPTIONS=--rejoin\n",
            wanted.directory
        );
        let mut settings = before
            .settings
            .clone()
            .map_or_else(|| Settings::parse(new), Ok)?;
        // The file may have a better name for the same disk.
        if turn.store.place(settings.get("VOLUME")).canonicalize().ok()
            != disk.path.canonicalize().ok()
        {
            settings.set("VOLUME", &device)?;
        }
        for words in wanted
            .options
            .iter()
            .filter(|list| !list.is_empty())
            .map(|list| format!("-o {list}"))
        {
            settings.replace_options(&[&words], &words)?;
        }
        let mut record = describe(&self.unit, &settings, storage, disk)?;
        self.check_disk(&disks, disk, &record, others)?;
        if before.settings.is_none() || wanted.fence.is_some() {
            let volume = &mut record.mount.volume;
            fence::choose(
                volume,
                wanted.fence,
                (storage, &disk.path),
                (overview, others),
            )?;
            if before.settings.is_none() || volume.is_fenced != settings.is_fenced() {
                self.report += &fence::apply(&mut settings, volume, overview)?;
            }
        }
        Ok((settings, record))
    }

    /// Fails unless the disk has the volume that belongs on the directory, if one does.
    fn check_volume(&self, uuid: Option<&str>, before: &Before, others: &Roster) -> Result<()> {
        let Wanted {
            device, directory, ..
        } = self.wanted;
        let has = uuid.map_or("none", |_| "another");
        if let (Some(_), Some(Record { mount, .. })) = (&before.settings, &before.record) {
            ensure!(
                Some(&*mount.volume.uuid) == uuid,
                "{directory} is for the volume on {}, and {device} has {has}; choose another directory, or run \
                 fs-node remove first",
                mount.device
            );
            return Ok(());
        }
        let theirs = others.mounts_on(directory);
        ensure!(
            theirs.is_empty()
                || theirs
                    .iter()
                    .any(|(_, mount)| Some(&*mount.volume.uuid) == uuid),
            "the host {} has the volume {} on {directory}, and {device} has {has}; name the shared disk, which \
             lsblk -f shows by that UUID, or choose another directory",
            theirs[0].0.name,
            theirs[0].1.volume.uuid
        );
        Ok(())
    }

    /// Fails if the disk has only a copy of the volume, if the mount could not tell, or if it is mounted elsewhere.
    fn check_disk(
        &self,
        disks: &Disks,
        disk: &Disk,
        record: &Record,
        others: &Roster,
    ) -> Result<()> {
        let (volume, device) = (&record.mount.volume, &record.mount.device);
        disks.find(&volume.uuid, disk.id.as_ref(), uuid_on(self.storage))?;
        let theirs = others
            .mounts()
            .filter(|(.., one)| one.volume.id() == volume.id());
        for (host, id) in theirs.filter_map(|(host, _, one)| Some((&host.name, one.disk.as_ref()?)))
        {
            if !disk.has_id(Some(id))
                && let Ok(original) = disks.find(&volume.uuid, Some(id), uuid_on(self.storage))
            {
                bail!(
                    "{device} has a copy of the volume that the host {host} uses; name {}, or detach that if the \
                     volume has moved",
                    original.path.display()
                );
            }
        }
        // A second mount would wait for the first one's name.
        for (directory, other) in recorded(self.unit.store) {
            let is_same =
                other.volume.id() == volume.id() && other.node_name == record.mount.node_name;
            let is_mounted = || {
                self.unit
                    .store
                    .system
                    .mounted_on(&self.unit.store.place(&directory))
                    .is_some()
            };
            ensure!(
                !(is_same && directory != record.directory && is_mounted()),
                "this host has that volume on {directory}; use mount --bind, or give a copy -o lockspace=NAME"
            );
        }
        Ok(())
    }

    fn write_unit(&self, settings: Option<&Settings>, is_mounted: bool) -> Result<()> {
        let (unit, system) = (&self.unit, &self.unit.store.system);
        let directory = unit.store.place(&self.wanted.directory);
        if !is_mounted {
            fs::create_dir_all(&directory)
                .with_context(|| format!("cannot make {}", directory.display()))?;
        }
        settings.map_or(Ok(()), |settings| self.write_settings(settings))?;
        // Only a directory without a mount can be made immutable, and a repeated `add` finds the volume mounted.
        if !unit.order_path().exists() {
            let mut text = ORDER_DROP_IN.to_owned();
            if is_mounted || system.set_immutable(&directory, true).is_err() {
                text += TMPFS_COVER;
            }
            write(&unit.order_path(), &text, Readers::All)?;
        }
        Ok(system.systemctl(&["enable", &unit.name()])?)
    }

    /// Writes the settings file, and keeps the rights or the link that the operator has given it.
    fn write_settings(&self, settings: &Settings) -> Result<()> {
        let path = self.unit.settings_path();
        let (Ok(path), Ok(old)) = (path.canonicalize(), path.metadata()) else {
            return write(&path, &settings.text, Readers::All);
        };
        machine::replace(
            &path,
            &settings.text,
            Some(old.uid()),
            Some(old.gid()),
            old.mode(),
        )
        .with_context(|| format!("cannot write {}", path.display()))
    }

    async fn undo(&self) -> Result<()> {
        let (unit, Some(before)) = (&self.unit, &self.before) else {
            return Ok(());
        };
        let directory = unit.store.place(&self.wanted.directory);
        match (&before.settings, &before.record) {
            (None, _) => delete_unit(unit, &directory)?,
            (Some(_), Some(record)) => unit.save(record)?,
            (Some(_), None) => machine::delete(&unit.record_path())?,
        }
        if unit.settings()? != before.settings
            && let Some(settings) = &before.settings
        {
            self.write_settings(settings)?;
        }
        if !before.has_directory {
            let _ = fs::remove_dir(directory);
        }
        if self.is_host {
            announce(unit.store)?;
            exchange_with_all(unit.store).await?;
        }
        Ok(())
    }
}
