//! The systemd unit and the files of one mount point.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use dlm_admin::machine::{Readers, put};
use serde::{Deserialize, Serialize};

use super::rules::Candidate;
use super::settings::Settings;
use crate::member_list::Mount;
use crate::store::{Store, read};

/// The first line of a new settings file.
pub(super) const HEADER: &str =
    "# fs-node add has written this file. You may change OPTIONS; fs-node mount --help lists them.";

/// A systemd drop-in that orders the mount at boot and shutdown.
pub(super) const ORDER_DROP_IN: &str = "\
# fs-node add has written this file. Services that follow remote-fs.target start after the mount, and stop before it.
[Unit]
Before=remote-fs.target
Wants=remote-fs.target
";

/// While the volume is not mounted, programs must not write into the bare mount point, so `fs-node add` makes the
/// directory immutable. If that fails, this line in the drop-in makes each start cover the directory with an empty,
/// read-only tmpfs. The tmpfs is only a fallback, because the directory then looks as if the volume were mounted.
/// Version 0.1.1 wrote the same line.
pub(super) const TMPFS_COVER: &str = "\
# The directory cannot be made immutable, so an empty filesystem keeps programs from writing beneath the mount.
";

/// A host's local record of a mount. It is separate from the settings file, which a tool such as Ansible may overwrite.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) directory: String,
    /// The value of `VOLUME` when the record was written. If the settings file has another value, the file has been
    /// edited.
    pub(super) named: String,
    /// See [`Candidate::claim`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) claim: Option<u64>,
    /// Whether settings that choose no fence mean `--fence lease`. Up to version 0.1.4, `fs-node add` stored that
    /// choice as the absence of `--fenced`, and wrote records without this field.
    #[serde(default)]
    pub(super) implies_lease: Option<bool>,
    #[serde(flatten)]
    pub(super) mount: Mount,
}

impl Record {
    pub(super) fn implies_lease(&self) -> bool {
        let volume = &self.mount.volume;
        self.implies_lease
            .unwrap_or(!volume.is_fenced && !volume.has_reservations)
    }

    pub(super) fn candidate(&self) -> Candidate {
        Candidate {
            claim: self.claim,
            ..candidate(&self.directory, &self.mount)
        }
    }
}

pub(super) fn candidate(directory: &str, mount: &Mount) -> Candidate {
    Candidate {
        uuid: mount.volume.uuid.clone(),
        lockspace: mount.volume.lockspace.clone(),
        device: mount.device.clone(),
        directory: directory.into(),
        is_fenced: mount.volume.is_fenced,
        claim: None,
    }
}

pub(super) struct Unit<'a> {
    pub(super) store: &'a Store,
    /// The directory's path with hyphens, such as `srv-data`.
    pub(super) instance: String,
}

fn instance_of(directory: &str) -> String {
    directory
        .trim_start_matches('/')
        .replace(|each: char| !each.is_ascii_alphanumeric(), "-")
}

pub(crate) fn unit_name(directory: &str) -> String {
    format!("glockwork-mount@{}", instance_of(directory))
}

impl<'a> Unit<'a> {
    pub(super) fn of(store: &'a Store, directory: &str) -> Self {
        let mut known = Self::all(store).into_iter();
        let found = known.find(|unit| unit.directory().is_ok_and(|known| known == directory));
        found.unwrap_or_else(|| Self {
            store,
            instance: instance_of(directory),
        })
    }

    /// Lists the mount points that `fs-node add` has set up, completely or partly.
    pub(super) fn all(store: &'a Store) -> Vec<Self> {
        let mut instances = BTreeSet::new();
        for (directory, start, end) in [("", "mount-", ".conf"), ("volumes", "", ".json")] {
            let files = fs::read_dir(store.directory().join(directory))
                .into_iter()
                .flatten()
                .flatten();
            let names = files.filter_map(|file| file.file_name().into_string().ok());
            instances.extend(
                names.filter_map(|name| {
                    Some(name.strip_prefix(start)?.strip_suffix(end)?.to_owned())
                }),
            );
        }
        let units = instances
            .into_iter()
            .map(|instance| Self { store, instance });
        units.filter(Self::is_added).collect()
    }

    /// Returns false for a unit that was set up by hand. Version 0.1.1 wrote no record, so its units are recognized by
    /// their drop-in.
    pub(super) fn is_added(&self) -> bool {
        let is_ours = |path| {
            fs::read_to_string(path).is_ok_and(|text| text.contains("fs-node add has written"))
        };
        // A copy of a settings file has the header too, but its file name does not match its `DIRECTORY`.
        let has_its_name = || {
            self.directory()
                .is_ok_and(|directory| instance_of(&directory) == self.instance)
        };
        self.record_path().exists()
            || is_ours(self.order_path())
            || (is_ours(self.settings_path()) && has_its_name())
    }

    pub(super) fn name(&self) -> String {
        format!("glockwork-mount@{}.service", self.instance)
    }

    pub(super) fn settings_path(&self) -> PathBuf {
        self.store
            .directory()
            .join(format!("mount-{}.conf", self.instance))
    }

    pub(super) fn record_path(&self) -> PathBuf {
        self.store
            .directory()
            .join(format!("volumes/{}.json", self.instance))
    }

    pub(super) fn order_path(&self) -> PathBuf {
        self.store
            .place(&format!("/etc/systemd/system/{}.d/order.conf", self.name()))
    }

    pub(super) fn needs_cover(&self) -> bool {
        fs::read_to_string(self.order_path()).is_ok_and(|text| text.contains(TMPFS_COVER))
    }

    /// Returns the file with the values for the unit's next start.
    pub(super) fn prepared_path(&self) -> PathBuf {
        self.store
            .place(&format!("/run/glockwork-mounts/{}.conf", self.instance))
    }

    pub(super) fn settings(&self) -> Result<Option<Settings>> {
        Settings::read(&self.settings_path())
    }

    pub(super) fn record(&self) -> Result<Option<Record>> {
        let path = self.record_path();
        let record = read(&path)?
            .map(|text| serde_json::from_str(&text))
            .transpose();
        record.map_err(|why| {
            anyhow!(
                "{} is damaged ({why}); run fs-node remove and fs-node add",
                path.display()
            )
        })
    }

    pub(super) fn save(&self, record: &Record) -> Result<()> {
        write(
            &self.record_path(),
            &(serde_json::to_string_pretty(record)? + "\n"),
            Readers::All,
        )
    }

    /// Returns the directory on which the unit has last started.
    pub(super) fn directory(&self) -> Result<String> {
        match self.record() {
            Ok(Some(record)) => Ok(record.directory),
            _ => self.path_in(self.settings()?.as_ref(), "DIRECTORY"),
        }
    }

    /// Returns the mount point that the settings name, or the previous mount point if the settings cannot be read.
    pub(super) fn next_directory(&self) -> Result<String> {
        self.settings()
            .and_then(|all| self.path_in(all.as_ref(), "DIRECTORY"))
            .or_else(|_| self.directory())
    }

    /// Returns a path from the settings, without a slash at its end.
    pub(super) fn path_in(&self, settings: Option<&Settings>, name: &str) -> Result<String> {
        let path =
            PathBuf::from_iter(Path::new(settings.map_or("", |all| all.get(name))).components());
        ensure!(
            path.is_absolute(),
            "{}: set {name} to an absolute path",
            self.settings_path().display()
        );
        Ok(path.display().to_string())
    }
}

/// Writes a file, and makes its directory if that is missing.
pub(super) fn write(path: &Path, text: &str, readers: Readers) -> Result<()> {
    let parent = path.with_file_name("");
    fs::create_dir_all(&parent).with_context(|| format!("cannot make {}", parent.display()))?;
    Ok(put(path, text, readers)?)
}

/// Lists this host's mounts for its entry in the member list.
pub(crate) fn recorded(store: &Store) -> BTreeMap<String, Mount> {
    let records = Unit::all(store)
        .into_iter()
        .filter_map(|unit| unit.record().ok()?);
    records
        .map(|record| (record.directory, record.mount))
        .collect()
}

/// Puts this host's mounts into its entry in the member list.
pub(super) fn announce(store: &Store) -> Result<()> {
    store.change(|all| all.revise(|own| own.mounts = recorded(store)))
}

/// Restarts the mounts that are still starting, so that they read the servers' addresses again.
pub(crate) fn restart_waiting(store: &Store) -> Result<()> {
    for name in Unit::all(store)
        .iter()
        .map(Unit::name)
        .filter(|name| store.system.is_starting(name))
    {
        store.system.systemctl(&["restart", "--no-block", &name])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_directory_names_a_valid_unit() {
        assert_eq!(
            super::unit_name("/no such/dir%"),
            "glockwork-mount@no-such-dir-"
        );
    }
}
