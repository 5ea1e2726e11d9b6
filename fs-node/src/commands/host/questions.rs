//! Handles the Pacemaker resource agent's queries about a mount (`deploy/ocf/mount`). After an unmount, a mount can
//! still exist in another mount namespace. The queries therefore start from the daemon, and not from this process's
//! mount table.

use std::fs;
use std::io::{Write, stdout};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::daemons::{Daemon, Field};
use super::directory;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Question {
    /// Succeed if the daemon replies to a request
    Health,
    /// Print the daemon's process id
    Daemon,
    /// Print the ids of the other processes that use the mount
    Users,
}

/// Runs a query for the resolved directory `at`. Only [`Question::Health`] sends a FUSE request, which might never
/// return.
pub(crate) fn answer(question: Question, at: &Path) -> anyhow::Result<ExitCode> {
    let processes = match question {
        Question::Health => {
            statx(CWD, at, AtFlags::STATX_FORCE_SYNC, StatxFlags::SIZE)?;
            Vec::new()
        }
        Question::Daemon => daemons(at).into_iter().map(|it| it.process).collect(),
        Question::Users => users(at),
    };
    for id in processes.iter().filter_map(|process| id_of(process)) {
        writeln!(stdout(), "{id}")?;
    }
    Ok(ExitCode::SUCCESS)
}

fn id_of(process: &Path) -> Option<u32> {
    process.iter().nth(2)?.to_str()?.parse().ok()
}

/// Lists the daemons for a directory. Omits a container's own daemon, whose directory merely has the same path.
fn daemons(at: &Path) -> Vec<Daemon> {
    let namespace = |process: &Path| fs::read_link(process.join("ns/mnt")).ok();
    let (ours, mounted) = (namespace("/proc/self".as_ref()), directory::mounted_on(at));
    let is_here = |daemon: &Daemon| {
        namespace(&daemon.process) == ours
            || mounted.is_some() && daemon.get(Field::Identity) == mounted
    };
    Daemon::all()
        .filter(|it| it.has(Field::Directory, at) && is_here(it))
        .collect()
}

fn users(at: &Path) -> Vec<PathBuf> {
    let daemons = daemons(at);
    let mut processes = Vec::from_iter(entries("/proc".as_ref()).filter(|it| id_of(it).is_some()));
    // Once the mount is gone from all namespaces, its device number may belong to another filesystem.
    let exists = |identity: &String| {
        processes
            .iter()
            .any(|it| directory::identities(it).contains(identity))
    };
    let elsewhere = || {
        daemons
            .iter()
            .filter_map(|it| it.get(Field::Identity))
            .find(exists)
    };
    let identity = directory::mounted_on(at).or_else(elsewhere);
    let Some(device) = identity.and_then(|it| directory::device_number(&it)) else {
        return Vec::new();
    };
    let is_spared = |id| id == Some(1) || daemons.iter().any(|it| id_of(&it.process) == id);
    processes.retain(|process| !is_spared(id_of(process)) && uses(process, device));
    processes
}

/// Returns whether a process uses the mount. Compares device numbers, because a path can have a different meaning
/// inside a container.
fn uses(process: &Path, (major, minor): (u32, u32)) -> bool {
    let is_on_mount = |link: PathBuf| {
        let found = statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::empty());
        found.is_ok_and(|it| (it.stx_dev_major, it.stx_dev_minor) == (major, minor))
    };
    let mut links = entries(&process.join("fd")).chain(["cwd", "root"].map(|it| process.join(it)));
    let (maps, device) = (
        fs::read(process.join("maps")).unwrap_or_default(),
        format!("{major:02x}:{minor:02x}"),
    );
    let is_mapped = |line: &str| line.split(' ').nth(3) == Some(&device);
    links.any(is_on_mount) || String::from_utf8_lossy(&maps).lines().any(is_mapped)
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}
