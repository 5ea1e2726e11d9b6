//! The record that a server without a data directory leaves for the next *run* (server process) at its address.
//!
//! Such a server forgets its sessions, but their clients rely on their locks until their leases expire, and shared
//! storage remembers their fencing tokens, which grow with the *epoch*. So each run keeps a one-line file, named
//! `PORT-IP-RANDOM`:
//!
//! ```text
//! FORMAT EPOCH LEASE_US HELD_UNTIL_US
//! ```
//!
//! The next run starts above that epoch, and grants nothing before that time (in `CLOCK_BOOTTIME`). Each run has its
//! own file, because servers in different network namespaces can use the same address at the same time.

use std::env;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dlm_core::Epoch;
use dlm_core::cluster::limits::EPOCH_MAX;
use glockwork_clock::boot_us;
use rustix::fs::{Access, FlockOperation, access, flock};
use rustix::process::geteuid;

use super::{StorageError, note};

const FORMAT: u64 = 1;

/// The file name suffix of a run whose port the kernel chose. A successor on that port starts soon or never, so such a
/// file is removed after `ANY_PORT_KEPT`.
const ANY_PORT: &str = ".any";
const ANY_PORT_KEPT: Duration = Duration::from_secs(600);

/// The name prefix of the file that lists a run's sessions to fence. The name of the run's own file follows.
pub(super) const GUARDED: &str = "guarded-";

/// The fallback directories, which a reboot empties.
const FLEETING: [&str; 2] = ["/tmp", "/dev/shm"];

/// The directories for run files that the current user owns.
#[derive(Debug, Default)]
pub(crate) struct Directories {
    /// The first writable directory.
    pub(crate) writable: Option<PathBuf>,
    /// The writable directory and the candidates before it, which may have been writable for a previous run.
    pub(crate) readable: Vec<PathBuf>,
    /// Whether the writable directory survives a reboot.
    pub(crate) lasts: bool,
}

/// Finds the directories, and creates the writable one if necessary.
pub(crate) fn directories() -> Directories {
    let user = geteuid().as_raw();
    let named = [
        ("STATE_DIRECTORY", "last-run"),
        ("XDG_STATE_HOME", "glockwork"),
        ("HOME", ".local/state/glockwork"),
    ];
    let named = named.into_iter().filter_map(|(variable, below)| {
        Some(
            env::split_paths(&env::var_os(variable)?)
                .next()?
                .join(below),
        )
    });
    let own = |dir| PathBuf::from(format!("{dir}/glockwork-{user}"));
    let (mut found, fleeting) = (Directories::default(), FLEETING.map(own));
    for dir in named.chain([own("/var/tmp")]).chain(fleeting.clone()) {
        let is_ours = dir.is_absolute()
            && DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&dir)
                .is_ok()
            && fs::symlink_metadata(&dir).is_ok_and(|found| found.uid() == user);
        if is_ours && access(&dir, Access::READ_OK).is_ok() {
            found.readable.push(dir.clone());
            if access(&dir, Access::WRITE_OK).is_ok() {
                found.lasts = !fleeting.contains(&dir);
                found.writable = Some(dir);
                break;
            }
        }
    }
    found
}

#[derive(Clone, Copy, Debug, Default)]
struct Line {
    epoch: u32,
    lease_us: u64,
    held_until_us: u64,
}

impl Line {
    fn parse(text: &str) -> Option<Self> {
        let numbers: Result<Vec<u64>, _> = text.split_whitespace().map(str::parse).collect();
        let [FORMAT, epoch, lease_us, held_until_us] = numbers.ok()?[..] else {
            return None;
        };
        Some(Self {
            epoch: epoch.try_into().ok().filter(|epoch| *epoch < EPOCH_MAX.0)?,
            lease_us,
            held_until_us,
        })
    }

    /// Returns how much longer the run's clients may hold locks. After a reboot `held_until_us` is meaningless, but the
    /// run ended before the boot, so its leases expire at most one lease after the boot.
    fn left_us(self, now_us: u64) -> u64 {
        let until_us = self.held_until_us.max(self.lease_us);
        until_us.saturating_sub(now_us).min(self.lease_us)
    }
}

/// The constraints that previous runs impose on this one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Former {
    /// The highest epoch that their tokens may have.
    pub(crate) epoch: Epoch,
    /// How long their clients may still rely on a lock.
    pub(crate) wait_us: u64,
}

/// This run's file.
#[derive(Debug)]
pub(crate) struct LastRun {
    file: File,
    path: PathBuf,
    line: Line,
    /// Until when the clients of former runs may hold locks.
    inherited_us: u64,
}

impl LastRun {
    /// Takes over from the previous runs at the server's bound address. If the kernel chose the port (`any_port`), the
    /// server inherits nothing.
    pub(crate) fn begin(
        dir: &Path,
        (bound, any_port): (SocketAddr, bool),
        lease_us: u64,
        random: u64,
    ) -> Result<(Self, Former), StorageError> {
        let successor_at = (!any_port).then_some(bound);
        let (former, outdated) = read_former(dir, successor_at)?;
        let end = if any_port { ANY_PORT } else { "" };
        let path = dir.join(format!("{}-{}-{random:x}{end}", bound.port(), bound.ip()));
        let file = File::create_new(&path).map_err(failed(&path))?;
        // The lock shows other servers that this one is running. If the file system has no locks, they remove no files.
        let _ = flock(&file, FlockOperation::LockExclusive);
        let line = Line {
            epoch: former.epoch.0 + 1,
            lease_us: lease_us.max(former.wait_us),
            held_until_us: boot_us() + former.wait_us,
        };
        let run = Self {
            file,
            path,
            line,
            inherited_us: line.held_until_us,
        };
        run.write()?;
        if !any_port {
            let synced = run
                .file
                .sync_all()
                .and_then(|()| note::sync_with_parents(dir));
            synced.map_err(failed(&run.path))?;
        }
        for path in outdated {
            let _ = fs::remove_file(path);
        }
        Ok((run, former))
    }

    /// Returns the path of the file that lists this run's sessions to fence.
    pub(crate) fn guarded_path(&self) -> PathBuf {
        guarded_beside(&self.path)
    }

    /// Makes an epoch durable before the server gives out tokens of that epoch.
    pub(crate) fn reach(&mut self, epoch: Epoch) -> Result<(), StorageError> {
        if epoch.0 <= self.line.epoch {
            return Ok(());
        }
        self.line.epoch = epoch.0;
        self.write()?;
        self.file.sync_data().map_err(failed(&self.path))
    }

    /// Makes the length of a lease durable before a client learns of it.
    pub(crate) fn allow(&mut self, lease_us: u64) -> Result<(), StorageError> {
        self.line.lease_us = self.line.lease_us.max(lease_us);
        self.write()?;
        self.file.sync_data().map_err(failed(&self.path))
    }

    /// Records that clients may hold locks for another `time_us`. This needs no sync: see [`Line::left_us`].
    pub(crate) fn held_for(&mut self, time_us: u64) -> Result<(), StorageError> {
        self.line.held_until_us = self.inherited_us.max(boot_us() + time_us);
        self.write()
    }

    fn write(&self) -> Result<(), StorageError> {
        let Line {
            epoch,
            lease_us,
            held_until_us,
        } = self.line;
        // The line has a fixed length and fits into one sector, so it is overwritten atomically.
        let text = format!("{FORMAT} {epoch:8} {lease_us:20} {held_until_us:20}\n");
        self.file
            .write_all_at(text.as_bytes(), 0)
            .map_err(failed(&self.path))
    }
}

/// Combines the records of the runs whose clients could connect to this address. Also returns the files that can be
/// removed once this run's record is written.
fn read_former(dir: &Path, at: Option<SocketAddr>) -> Result<(Former, Vec<PathBuf>), StorageError> {
    let (mut former, mut outdated) = (Former::default(), Vec::new());
    for entry in fs::read_dir(dir).map_err(failed(dir))? {
        let entry = entry.map_err(failed(dir))?;
        let (name, path) = (
            entry.file_name().to_string_lossy().into_owned(),
            entry.path(),
        );
        let Some(theirs) = address_in(&name) else {
            continue;
        };
        let precedes = at.is_some_and(|ours| overlap(ours, theirs));
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        let expired = name.ends_with(ANY_PORT) && age() > Some(ANY_PORT_KEPT);
        if !precedes && !expired {
            continue;
        }
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened.map_err(failed(&path))?,
        };
        if precedes && let Some(line) = read(&file, &path)? {
            former.epoch = former.epoch.max(Epoch(line.epoch));
            former.wait_us = former.wait_us.max(line.left_us(boot_us()));
        }
        let has_ended = flock(&file, FlockOperation::NonBlockingLockShared).is_ok();
        if has_ended && expired && !precedes {
            outdated.push(guarded_beside(&path));
        }
        if has_ended && (expired || at.is_some_and(|ours| ours.ip() == theirs.ip())) {
            outdated.push(path);
        }
    }
    Ok((former, outdated))
}

/// Reads a run's line. Returns `None` if the run ended before writing one, and so served no client.
fn read(file: &File, path: &Path) -> Result<Option<Line>, StorageError> {
    let mut bytes = Vec::new();
    file.take(512)
        .read_to_end(&mut bytes)
        .map_err(failed(path))?;
    if bytes.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let line = Line::parse(&String::from_utf8_lossy(&bytes));
    let damaged = "it is damaged (if you remove it, fencing tokens start over)";
    line.map(Some)
        .ok_or_else(|| failed(path)(io::Error::other(damaged)))
}

fn guarded_beside(run: &Path) -> PathBuf {
    let name = run.file_name().unwrap_or_default();
    run.with_file_name(format!("{GUARDED}{}", name.display()))
}

pub(super) fn address_in(name: &str) -> Option<SocketAddr> {
    let mut parts = name.split('-');
    let port = parts.next()?.parse().ok()?;
    Some(SocketAddr::new(parts.next()?.parse().ok()?, port))
}

/// Returns whether one endpoint can resolve to both addresses. `localhost`, for example, has one of each family.
pub(super) fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let [a, b]: [IpAddr; 2] = [one, other].map(|at| at.ip().to_canonical());
    let same_host =
        a == b || a.is_unspecified() || b.is_unspecified() || a.is_ipv4() != b.is_ipv4();
    one.port() == other.port() && same_host
}

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> StorageError {
    move |source| StorageError::io(format!("cannot use {}", path.display()), source)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE_US: u64 = 5_000_000;

    fn begin(dir: &Path, at: &str) -> Result<(LastRun, Former), StorageError> {
        LastRun::begin(dir, (at.parse().unwrap(), false), LEASE_US, boot_us())
    }

    #[test]
    fn a_run_inherits_only_from_runs_at_overlapping_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let (mut first, former) = begin(dir.path(), "127.0.0.1:7170").unwrap();
        assert_eq!(former, Former::default());
        first.reach(Epoch(9)).unwrap();
        first.held_for(1000 * LEASE_US).unwrap();
        drop(first);
        for other in ["127.0.0.1:7171", "127.0.0.2:7170"] {
            assert_eq!(begin(dir.path(), other).unwrap().1, Former::default());
        }
        for (epoch, same) in (9..).zip(["0.0.0.0:7170", "[::1]:7170", "127.0.0.1:7170"]) {
            let (_, former) = begin(dir.path(), same).unwrap();
            assert_eq!((former.epoch, former.wait_us), (Epoch(epoch), LEASE_US));
        }
    }

    #[test]
    fn a_run_without_sessions_causes_no_wait_and_a_damaged_file_is_named() {
        let dir = tempfile::tempdir().unwrap();
        drop(begin(dir.path(), "127.0.0.1:7170").unwrap());
        let (second, former) = begin(dir.path(), "127.0.0.1:7170").unwrap();
        assert_eq!((former.epoch, former.wait_us), (Epoch(1), 0));
        fs::write(&second.path, "1 x").unwrap();
        let said = begin(dir.path(), "127.0.0.1:7170").unwrap_err().to_string();
        assert!(said.contains(second.path.to_str().unwrap()), "{said}");
    }

    #[test]
    fn the_wait_lasts_until_at_least_one_lease_after_boot() {
        let line = Line::parse("1 3 60000000 0").unwrap();
        assert_eq!(line.left_us(20_000_000), 40_000_000);
        assert_eq!(line.left_us(60_000_000), 0);
    }
}
