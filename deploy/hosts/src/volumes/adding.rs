//! `fs-node add`, which mounts a volume now and at every boot.
//!
//! Several hosts may run the command at the same time, and they must not put different volumes on the same directory.
//! The command therefore takes these steps while it holds the cluster lock:
//!
//! 1. Check the disk against the lock servers' volume records.
//! 2. Tell a majority of the hosts that this host uses the volume.
//! 3. Update the volume records.
//! 4. Write the mount's settings.
//!
//! It starts the mount after it has released the lock. If any step fails, the command restores the previous state.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use dlm_admin::inspect::{self, Overview};
use dlm_admin::machine::{self, Readers};
use dlm_locks::Servers;
use glockwork_proto::wire::VolumeRecord;

use super::binding::{bind, check_unmounted, with_older_hosts};
use super::disks::{Disk, Disks, Storage};
use super::fence::{self, Recorded};
use super::preparing::{describe, record_mounted, scan, uuid_on};
use super::records::Records;
use super::removing::delete_unit;
use super::rules::{Candidate, claim_for, of_volume, on_directory};
use super::settings::{Fence, Settings};
use super::unit::{HEADER, ORDER_DROP_IN, Record, TMPFS_COVER, Unit, announce, recorded, write};
use crate::calls::exchange_with_all;
use crate::cluster_lock::{self, ClusterLock};
use crate::member_list::{MOUNTS_MAX, MemberList, Volume};
use crate::store::Store;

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

/// The state of a mount point when the command started.
struct Before {
    settings: Option<Settings>,
    record: Option<Record>,
    has_directory: bool,
}

/// The state of the cluster when the command started.
struct Cluster {
    overview: Overview,
    records: Vec<VolumeRecord>,
    /// The other hosts, whose mounts show whether a record is still in use.
    others: MemberList,
}

struct Addition<'a> {
    unit: Unit<'a>,
    storage: &'a dyn Storage,
    wanted: &'a Wanted,
    replaces: bool,
    /// False on a host whose `client.conf` was written manually. Such a host has no member list.
    is_host: bool,
    /// `None` until the command changes a file.
    before: Option<Before>,
    /// The volume record to which the directory was assigned before. It is set once the command may have changed that
    /// assignment.
    former: Option<VolumeRecord>,
    report: String,
}

pub async fn add(
    store: &Store,
    servers: &Servers,
    storage: &dyn Storage,
    wanted: &Wanted,
) -> Result<String> {
    add_or_replace(store, servers, storage, wanted, false).await
}

/// Works like [`add`], but replaces the directory's current disk even if the new disk has an old copy of the volume, or
/// a different volume.
pub async fn replace(
    store: &Store,
    servers: &Servers,
    storage: &dyn Storage,
    wanted: &Wanted,
) -> Result<String> {
    add_or_replace(store, servers, storage, wanted, true).await
}

async fn add_or_replace(
    store: &Store,
    servers: &Servers,
    storage: &dyn Storage,
    wanted: &Wanted,
    replaces: bool,
) -> Result<String> {
    let (unit, is_host) = (Unit::of(store, &wanted.directory), store.find()?.is_some());
    if is_host {
        store.member()?;
    }
    // Ignore errors here. If an error concerns this mount point, the command runs into it again below.
    let _ = record_mounted(store, storage);
    let mut addition = Addition {
        unit,
        storage,
        wanted,
        replaces,
        is_host,
        before: None,
        former: None,
        report: String::new(),
    };
    // Start the mount after releasing the cluster lock: the start may wait for a host whose removal needs that lock.
    let written = cluster_lock::take(store, servers, async |cluster_lock| {
        addition.set_up(cluster_lock).await
    })
    .await;
    let started = written.and_then(|()| {
        let started = store.system.start_watched(&addition.unit.name());
        started.map_err(|why| anyhow!("the mount has not started: {why}"))
    });
    if started.is_err()
        && let Err(why) = addition.undo(servers).await
    {
        store.system.say(&format!("{why:#}"));
    }
    started?;
    let (directory, unit) = (&wanted.directory, addition.unit.name());
    ensure!(
        store.mounted_on(directory).is_some(),
        "{directory} is not mounted although its daemon is running, as happens after umount -l; stop the programs that \
         use it, and run systemctl restart {unit}"
    );
    Ok(addition.report)
}

impl Cluster {
    fn host_on(&self, directory: &str) -> Option<&str> {
        let mut mounts = self.others.mounts();
        mounts.find_map(|(host, at, _)| (at == directory).then_some(&*host.name))
    }

    /// Returns whether the volume is new to the cluster, or was first added by version 0.1.4 or later.
    fn allows_short_lease(&self, volume: &Volume) -> bool {
        of_volume(&self.records, volume.id()).is_none_or(|record| record.short_lease)
    }

    fn fence_of(&self, volume: &Volume) -> Recorded {
        let record = of_volume(&self.records, volume.id());
        let mut others = self.others.mounts().map(|(.., mount)| &mount.volume);
        let is_protected =
            others.any(|it| it.id() == volume.id() && (it.is_fenced || it.has_reservations));
        Recorded {
            is_fenced: self.shared(volume).map(|it| it.fenced),
            trusts_lease: record.is_some_and(|it| !it.fenced) && !is_protected,
        }
    }

    /// Returns the volume's record if another host uses the volume. A volume that no other host uses may get a new
    /// fencing method.
    fn shared(&self, volume: &Volume) -> Option<&VolumeRecord> {
        of_volume(&self.records, volume.id()).filter(|record| {
            record
                .directories
                .iter()
                .any(|it| self.host_on(it).is_some())
        })
    }
}

impl Addition<'_> {
    async fn set_up(&mut self, cluster_lock: &ClusterLock<'_>) -> Result<()> {
        let (store, directory) = (self.unit.store, &self.wanted.directory);
        let mut others = MemberList::default();
        if self.is_host {
            cluster_lock.share().await?;
            others = store.membership()?.member_list;
            others.remove(&store.authority()?.id());
        }
        let records = cluster_lock::retry(store, async || {
            Ok(Records::read(cluster_lock.servers).await?)
        })
        .await?;
        let cluster = Cluster {
            overview: inspect::overview(cluster_lock.servers).await?,
            records: with_older_hosts(records.all, &others)?,
            others,
        };
        let is_mounted = store.mounted_on(directory).is_some();
        let before = self.look(is_mounted)?;
        let (settings, record) = self.decide(cluster_lock, &before, &cluster)?;
        let has_changed = before.settings.as_ref() != Some(&settings);

        self.before = Some(before);
        self.unit.save(&record)?;
        if self.is_host {
            announce(store)?;
            cluster_lock.share().await?;
        }
        self.enter(cluster_lock, &record, &cluster).await?;
        self.write_unit(has_changed.then_some(&settings), is_mounted)?;

        let (unit, name) = (&self.unit, self.unit.name());
        self.report += &format!(
            "settings   {}\n           {}\nunit       {name}\n{} is mounted on {directory}, now and at every boot.\n",
            unit.settings_path().display(),
            unit.order_path().display(),
            record.mount.device,
        );
        if let Some(usual) = of_volume(&cluster.records, record.mount.volume.id())
            .and_then(|it| {
                it.directories
                    .iter()
                    .find(|it| cluster.host_on(it).is_some())
            })
            .filter(|usual| *usual != directory)
        {
            store.system.say(&format!(
                "other hosts have this volume on {usual}, so its files have different paths on this host"
            ));
        }
        if is_mounted && has_changed {
            self.report += &format!("The new options apply after: systemctl restart {name}\n");
        }
        if cluster.overview.status.servers.len() == 2 {
            self.report += machine::TWO_SERVERS;
        }
        Ok(())
    }

    /// Puts the volume into the cluster's records.
    async fn enter(
        &mut self,
        cluster_lock: &ClusterLock<'_>,
        record: &Record,
        cluster: &Cluster,
    ) -> Result<()> {
        let mut candidate = record.candidate();
        let known = of_volume(&cluster.records, candidate.id());
        // An edited file must not weaken the fence.
        let was_set_up = self.before.as_ref().is_some_and(|it| it.settings.is_some());
        candidate.is_fenced |=
            was_set_up && self.wanted.fence.is_none() && known.is_some_and(|it| it.fenced);
        let former = on_directory(&cluster.records, &record.directory);
        let changes = |it: &&VolumeRecord| {
            Some(*it) != known
                || it.fenced != candidate.is_fenced
                || record.mount.disk.as_ref().is_some_and(|id| *id != it.disk)
        };
        self.former = former.filter(changes).cloned();
        let member_list = cluster_lock.store.find()?.map(|all| all.member_list);
        bind(
            cluster_lock,
            (&candidate, cluster.allows_short_lease(&record.mount.volume)),
            record.mount.disk.as_deref(),
            member_list.as_ref(),
        )
        .await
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
            "this host has {MOUNTS_MAX} volumes from fs-node add, which is the limit; remove one, or use /etc/fstab"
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

    /// Creates the volume if asked to, and returns the contents of the mount unit's new files.
    fn decide(
        &mut self,
        cluster_lock: &ClusterLock<'_>,
        before: &Before,
        cluster: &Cluster,
    ) -> Result<(Settings, Record)> {
        let (wanted, storage, overview) = (self.wanted, self.storage, &cluster.overview);
        let disks = scan(cluster_lock.store, &wanted.device);
        let disk = disks.usable(&wanted.device)?;
        let (uuid, device) = (
            uuid_on(storage)(&disk.path),
            cluster_lock.store.name_of(&disk.path),
        );
        self.check_volume(uuid.as_deref(), before, cluster)?;
        self.check_mounted(disk, before)?;
        if let Some(journals) = wanted.create.filter(|_| uuid.is_none()) {
            let needs_disk = wanted.fence.is_none() && !overview.has_fence_command;
            if let Some(why) = storage
                .lacks_reservations(&disk.path)
                .filter(|_| needs_disk)
            {
                return Err(fence::none_found(&disk.path, &why));
            }
            storage.create(&disk.path, journals, &cluster_lock.client)?;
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
        // Keep the file's device name if it refers to the same disk, because it may be a better name.
        if cluster_lock
            .store
            .place(settings.get("VOLUME"))
            .canonicalize()
            .ok()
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
        self.check_disk(&disks, disk, &record)?;
        record.claim = self.check_generation(disk, &record, cluster)?;
        let is_other = before
            .record
            .as_ref()
            .is_some_and(|it| Some(&it.mount.volume.uuid) != uuid.as_ref());
        // A new volume lacks the persistent reservations of the volume that it replaces.
        let needs_fence = is_other && settings.fence() != Some(Fence::Manual);
        if before.settings.is_none() || wanted.fence.is_some() || needs_fence {
            let volume = &mut record.mount.volume;
            let recorded = cluster.fence_of(volume);
            fence::choose(
                volume,
                wanted.fence,
                (storage, &disk.path),
                (overview, recorded),
            )?;
            if before.settings.is_none() || fence::option_of(volume) != settings.fence() {
                let is_short = cluster.allows_short_lease(volume);
                self.report += &fence::apply(&mut settings, volume, overview, is_short)?;
            }
            record.implies_lease = Some(false);
        }
        Ok((settings, record))
    }

    /// If a volume is assigned to the directory, fails unless the disk contains that volume.
    fn check_volume(&self, uuid: Option<&str>, before: &Before, cluster: &Cluster) -> Result<()> {
        let Wanted {
            device, directory, ..
        } = self.wanted;
        let own = before
            .settings
            .as_ref()
            .and(before.record.as_ref())
            .map(|it| &it.mount);
        let record = on_directory(&cluster.records, directory);
        let belongs = record
            .map(|it| &*it.uuid)
            .or_else(|| Some(&own?.volume.uuid));
        let Some(belongs) = belongs.filter(|&it| Some(it) != uuid) else {
            return Ok(());
        };
        let has = uuid.map_or("none", |_| "another");
        let ways =
            "choose another directory, or add --replace to mount this disk on all hosts instead";
        match (own, cluster.host_on(directory)) {
            _ if self.replaces => record.map_or(Ok(()), |it| {
                check_unmounted(it, &cluster.overview, &self.unit.name())
            }),
            (Some(own), _) if own.volume.uuid == belongs => bail!(
                "{directory} is for the volume on {}, and {device} has {has}; {ways}",
                own.device
            ),
            (_, Some(host)) => bail!(
                "the host {host} has the volume {belongs} on {directory}, and {device} has {has}; name the shared \
                 disk, which lsblk -f shows by that UUID, or {ways}"
            ),
            // A host without a member list does not know who else uses the directory.
            (own, None) if own.is_some() || !self.is_host => {
                bail!("{directory} is for the volume {belongs}, and {device} has {has}; {ways}")
            }
            _ => Ok(()),
        }
    }

    /// Fails if this host's mount has another disk open.
    fn check_mounted(&self, disk: &Disk, before: &Before) -> Result<()> {
        let (store, directory) = (self.unit.store, &self.wanted.directory);
        let Some(source) = store.mounted_on(directory) else {
            return Ok(());
        };
        // The device name may refer to another disk by now, so prefer the disk id that was recorded when the mount
        // started.
        let noted = before.record.as_ref().and_then(|it| it.mount.disk.as_ref());
        let is_open = match noted {
            Some(id) => disk.has_id(id),
            None => scan(store, &source)
                .named
                .is_some_and(|open| disk.is_same(&open)),
        };
        ensure!(
            is_open,
            "{directory} is mounted from {source}, which is another disk; to move the volume, first run systemctl stop \
             {} on all its hosts",
            self.unit.name()
        );
        Ok(())
    }

    /// Fails if the disk has an old copy of the volume. Returns the claim with which the mount may take it anyway.
    fn check_generation(
        &self,
        disk: &Disk,
        own: &Record,
        cluster: &Cluster,
    ) -> Result<Option<u64>> {
        let (candidate, replaces) = (own.candidate(), self.replaces);
        let unmounted = |record| check_unmounted(record, &cluster.overview, &self.unit.name());
        // The UUID matches, but a different lockspace makes this a different volume.
        if let (Err(why), Some(_)) = (
            candidate.record(&cluster.records),
            cluster.host_on(&own.directory),
        ) {
            ensure!(replaces, why);
            on_directory(&cluster.records, &own.directory).map_or(Ok(()), unmounted)?;
        }
        let Some(record) = of_volume(&cluster.records, candidate.id()) else {
            return Ok(None);
        };
        let on_disk = self.storage.generation(&disk.path, record.id)?;
        let next = on_disk.map(|on_disk| candidate.next_generation(record, on_disk));
        match (next.transpose(), unmounted(record)) {
            (_, Ok(())) if replaces => Ok(Some(claim_for(record))),
            (Err(_), Err(mounted)) if replaces => Err(mounted),
            (next, _) => next.map(|_| None).map_err(Error::msg),
        }
    }

    /// Fails if the mount could not find the disk again, or if the volume is mounted on another directory.
    fn check_disk(&self, disks: &Disks, disk: &Disk, record: &Record) -> Result<()> {
        let volume = &record.mount.volume;
        disks.find(&volume.uuid, disk.id.as_ref(), uuid_on(self.storage))?;
        // A second mount would have the same node name, and would wait for the first mount to release that name.
        for (directory, other) in recorded(self.unit.store) {
            let is_same =
                other.volume.id() == volume.id() && other.node_name == record.mount.node_name;
            let is_mounted = || self.unit.store.mounted_on(&directory).is_some();
            ensure!(
                !(is_same && directory != record.directory && is_mounted()),
                "this host has that volume on {directory}; use mount --bind, or, if this disk is a copy, add -o \
                 lockspace=NAME"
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

    /// Writes the settings file, and preserves any permissions or symbolic link that the operator has set up for it.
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

    async fn undo(&self, servers: &Servers) -> Result<()> {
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
        let Some(former) = &self.former else {
            return Ok(());
        };
        let volume = Candidate {
            uuid: former.uuid.clone(),
            lockspace: former.lockspace.clone(),
            directory: self.wanted.directory.clone(),
            is_fenced: former.fenced,
            ..Candidate::default()
        };
        cluster_lock::take(unit.store, servers, async |cluster_lock| {
            let volume = (&volume, former.short_lease);
            bind(cluster_lock, volume, Some(&former.disk), None).await
        })
        .await
    }
}
