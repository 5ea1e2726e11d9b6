//! Reads the state of this host's mount daemons. This needs no lock server, so it works during an outage.
//!
//! A daemon publishes memory files (memfd), which root and the daemon's own user can open through /proc. So no user
//! needs a writable directory, and a crash leaves nothing behind. The *state* file begins with [`LINE_BYTES`] for the
//! daemon's current error message. The daemon's mount point and its lock servers' addresses follow. Each text ends with
//! a zero byte.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use dlm_locks::Servers;
use rustix::fs::{Mode, OFlags, open};
use serde::Serialize;

/// The name of the memory file with a daemon's state.
pub const STATE_NAME: &str = "glockwork-mount-state";
/// The space for the error message, including its zero byte.
pub const LINE_BYTES: usize = 2048;
const STATE_BYTES_MAX: usize = 32 << 10;

/// A memory file of a daemon.
#[derive(Debug)]
pub struct Published {
    /// The daemon's directory in /proc.
    pub process: PathBuf,
    /// The open file. It stays readable after the daemon has exited.
    pub file: File,
    /// Whether the daemon's main thread is gone. Another thread may still hang in the kernel.
    pub is_killed: bool,
}

/// A mount on this host whose daemon reports a problem: the mount is paused by an outage, has failed, or is waiting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Trouble {
    /// The mount point.
    pub directory: String,
    /// The daemon's error message.
    pub state: String,
}

/// Opens the memory file `name` of each daemon that this user may inspect.
pub fn published(name: &str) -> impl Iterator<Item = Published> + use<> {
    let link = PathBuf::from(format!("/memfd:{name} (deleted)"));
    entries("/proc".into()).filter_map(move |process| {
        fs::read(process.join("comm"))
            .ok()
            .filter(|name| name == b"fs-node\n")?;
        // Other commands have the file open too, but only for reading, which the link's mode shows.
        let is_own = |file: &PathBuf| {
            file.symlink_metadata()
                .is_ok_and(|it| !it.permissions().readonly())
        };
        let is_wanted =
            |file: &PathBuf| file.read_link().is_ok_and(|to| to == link) && is_own(file);
        let file_of = |thread: PathBuf| entries(thread.join("fd")).find(is_wanted);
        let is_killed = process.join("exe").read_link().is_err();
        let path = match is_killed {
            true => entries(process.join("task")).find_map(file_of)?,
            false => file_of(process.clone())?,
        };
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Some(Published {
            file: open(path, flags, Mode::empty()).ok()?.into(),
            process,
            is_killed,
        })
    })
}

/// Lists the mounts that report a problem and may belong to the cluster of `servers`. One server can have many names,
/// and DNS may be affected by the outage, so an equal port number counts as a match.
#[must_use]
pub fn troubles(servers: &Servers) -> Vec<Trouble> {
    let port = |endpoint: &str| endpoint.rsplit(':').next().map(str::to_owned);
    let ports = servers.endpoints().iter();
    let ports: Vec<_> = ports.map(|one| port(one.as_str())).collect();
    let troubles = published(STATE_NAME).filter_map(|daemon| {
        let mut bytes = vec![0; STATE_BYTES_MAX];
        daemon.file.read_at(&mut bytes, 0).ok()?;
        let (line, rest) = bytes.split_at(LINE_BYTES);
        let (state, mut rest) = (fields(line).next()?, fields(rest));
        let (directory, list) = (rest.next()?, rest.next()?);
        let is_ours = list.split(',').any(|one| ports.contains(&port(one)));
        (is_ours && !state.is_empty()).then_some(Trouble { directory, state })
    });
    troubles.collect()
}

fn fields(bytes: &[u8]) -> impl Iterator<Item = String> {
    let fields = bytes.split(|&byte| byte == 0);
    fields.map(|field| String::from_utf8_lossy(field).into_owned())
}

fn entries(directory: PathBuf) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}
