//! Resolves a file's path to its inode number, so that a user can give a path where a command expects a resource.
//!
//! The lock servers know a file's glock only by its inode number, such as `inode 0x102ab`, but users know paths. Each
//! mount reports the paths of the files that it is using, so we look there first. We also look the path up in this
//! host's mounts, which finds files that are not in use, and files that have replaced a reported file.
//!
//! The local lookup can hang: the user is often investigating a stuck lock, and the lookup may need that same lock. So
//! the lookup runs in a child process, which we abandon after a timeout.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{self, Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;
use std::{env, fs};

use dlm_admin::graph::Object;
use dlm_admin::inspect::{self, ServerStatus};
use dlm_admin::nodes::{find_mounts, nodes_lockspace};
use dlm_admin::pattern::{fits, fits_object};
use dlm_locks::Servers;
use glockwork_common::mount_table::{self, Mount};
use glockwork_views::names::names;
use tokio::process::Command;
use tokio::time::timeout;

use crate::error::CommandError;
use crate::warning;

/// The `argv[0]` of the process that looks paths up.
pub(crate) const LOOKUP: &str = "dlm-lookup";

/// How long a lookup may take. The second, shorter timeout applies if a mount has already reported the path. The lookup
/// can then only find a file that has replaced the reported file.
const LOOKUP_WAIT_MAX: Duration = Duration::from_secs(3);
const KNOWN_LOOKUP_WAIT_MAX: Duration = Duration::from_millis(500);

/// A volume's lockspace, and an inode number there.
pub(crate) type File = (String, u64);

/// The resources that a user's pattern or path stands for.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    pub(crate) pattern: Option<String>,
    pub(crate) files: BTreeSet<File>,
    /// Whether the pattern is a path in a volume, or may be one.
    pub(crate) is_path: bool,
}

pub(crate) fn volumes(status: &ServerStatus) -> Vec<&str> {
    let (suffix, names) = (nodes_lockspace(""), status.lockspaces.iter());
    names
        .filter_map(|name| name.strip_suffix(&suffix))
        .collect()
}

impl Selection {
    pub(crate) async fn find(
        servers: &Servers,
        pattern: Option<&str>,
    ) -> Result<Self, CommandError> {
        let mut found = Self {
            pattern: pattern.map(str::to_owned),
            ..Self::default()
        };
        // Text that parses as two different resource names is a glock's short form, such as `2/102ab`, and not a path.
        let Some(text) = pattern.filter(|it| !it.is_empty() && names(it.as_bytes()).len() < 2)
        else {
            return Ok(found);
        };
        let (path, here) = (path::absolute(text).unwrap_or_default(), mounts_here());
        if !text.contains('/') && !here.iter().any(|(_, top)| path.starts_with(top)) {
            return Ok(found);
        }
        for volume in volumes(&inspect::status(servers).await?) {
            let (mounts, known) = tokio::join!(
                find_mounts(servers, volume),
                inspect::paths(servers, volume)
            );
            // The caller may lack the permission to look at a volume, or its mounts cannot be listed during a recovery.
            let mounts = mounts.unwrap_or_default();
            let tops = BTreeSet::from_iter(mounts.iter().map(|it| Path::new(&it.directory)));
            let below = Vec::from_iter(tops.iter().filter_map(|top| path.strip_prefix(top).ok()));
            // The same file has a path on each mount.
            let mut paths = BTreeSet::from([path.clone()]);
            paths.extend(
                tops.iter()
                    .flat_map(|top| below.iter().map(|rest| top.join(rest))),
            );
            let is_it = |known: &str| {
                let is_like = |it: &str| fits(it, known) || it == dlm_core::visible(known);
                is_like(text) || paths.iter().any(|it| is_like(&it.to_string_lossy()))
            };
            let known = known.into_iter().flatten().filter(|(_, path)| is_it(path));
            found
                .files
                .extend(known.map(|(inode, _)| (volume.into(), inode)));
            let ours = Vec::from_iter(here.iter().filter(|(_, top)| tops.contains(top.as_path())));
            if !ours.is_empty() {
                let looked_up = look_up_aside(&paths, !found.files.is_empty()).await;
                let inodes = looked_up.lines().filter_map(|line| {
                    let (device, inode) = line.split_once(' ')?;
                    inode
                        .parse()
                        .ok()
                        .filter(|_| ours.iter().any(|it| it.0 == device))
                });
                found
                    .files
                    .extend(inodes.map(|inode| (volume.into(), inode)));
            }
            let is_within = !below.is_empty() || here.iter().any(|(_, top)| path.starts_with(top));
            found.is_path |= is_within && text.contains('/') || text.starts_with('/');
        }
        Ok(found)
    }

    pub(crate) fn has(&self, object: &Object) -> bool {
        self.pattern
            .as_ref()
            .is_none_or(|pattern| fits_object(pattern, object))
            || object.file().is_some_and(|file| self.files.contains(&file))
    }

    /// Returns a pattern that the servers understand, and that matches at least the files' resources.
    pub(crate) fn pattern_for_servers(&self) -> Option<String> {
        match Vec::from_iter(&self.files)[..] {
            [] => self.pattern.clone(),
            [(_, inode)] => Some(format!("*{inode:x}*")),
            _ => None,
        }
    }

    /// Warns if no file was found for a path, because an empty listing then does not prove that the file has no locks.
    /// This is not an error, because the path may be the name of a lock that is free.
    pub(crate) fn warn_if_unknown(&self) {
        self.doubt().iter().for_each(warning::say);
    }

    pub(crate) fn doubt(&self) -> Option<String> {
        let path = self
            .pattern
            .as_ref()
            .filter(|_| self.is_path && self.files.is_empty())?;
        Some(format!(
            "no node is using a file {path:?}, and it was not found on this host; if you mean a file, give its inode number from ls -i"
        ))
    }
}

/// Lists the device number and the directory of each mount of a volume on this host.
fn mounts_here() -> Vec<(String, PathBuf)> {
    let table = mount_table::read("/proc/self").unwrap_or_default();
    let ours = table.into_iter().filter(Mount::is_glockwork);
    ours.map(|it| (format!("{}:{}", it.device.0, it.device.1), it.directory))
        .collect()
}

/// Returns the output of [`print_inodes`], or nothing if that takes too long.
async fn look_up_aside(paths: &BTreeSet<PathBuf>, is_known: bool) -> String {
    let limit = if is_known {
        KNOWN_LOOKUP_WAIT_MAX
    } else {
        LOOKUP_WAIT_MAX
    };
    let mut command = Command::new(env::current_exe().unwrap_or_default());
    command
        .arg0(LOOKUP)
        .args(paths)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    match timeout(limit, command.output()).await {
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stdout).into_owned(),
        _ => String::new(),
    }
}

/// Prints the device and the inode number of each path that exists.
pub(crate) fn print_inodes(paths: impl Iterator<Item = OsString>) -> ExitCode {
    for path in paths.map(PathBuf::from) {
        // Read the inode number from the directory. Unlike stat(2), this neither waits for the file's glock, nor takes
        // the glock from the node that has it.
        let listed = || {
            let (directory, name) = (path.parent()?, path.file_name()?);
            let entry = fs::read_dir(directory)
                .ok()?
                .map_while(Result::ok)
                .find(|it| it.file_name() == name)?;
            entry.file_type().ok().filter(fs::FileType::is_file)?;
            Some((directory.metadata().ok()?.dev(), entry.ino()))
        };
        if let Some((device, inode)) =
            listed().or_else(|| path.metadata().ok().map(|it| (it.dev(), it.ino())))
        {
            println!(
                "{}:{} {inode}",
                rustix::fs::major(device),
                rustix::fs::minor(device)
            );
        }
    }
    ExitCode::SUCCESS
}
