//! Session records: the files in which a host remembers its sessions with the lock servers.
//!
//! After a crash or a reboot, a host can attest that a former session has stopped writing, so that the session needs no
//! fence. To do so, the host needs the session's ID and nonce, and proof that the session is no longer in use. The
//! record provides both. It contains one line of JSON, and gets a second line when the session has ended.
//!
//! The session's process holds an `flock` on the record. The kernel releases that lock when the last thread of the
//! process has exited, so an unlocked record proves that the process cannot start another write. A write that it has
//! already started may still reach the disk, unless the node's [`Counter`] is zero or the type of storage rules out
//! late writes.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, mem};

use dlm_locks::internal::{self, Attest};
use dlm_locks::{Client, ConnectOptions, Servers, SessionId, Tls};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, OFlags, flock};
use serde::{Deserialize, Serialize};

use super::counter::Counter;
use super::machine::Machine;
use crate::machine::DIRECTORY;

/// The environment variable that names the directory of the records.
pub const DIRECTORY_VARIABLE: &str = "GLOCKWORK_SESSIONS";

/// The limit on records that no process has locked. The oldest are removed first, so records of clusters that no longer
/// exist disappear eventually.
const RECORDS_MAX: usize = 256;
const RECORD_BYTES_MAX: u64 = 64 << 10;
const EXTENSION: &str = "session";
/// The second line of a record whose session has ended.
const ENDED_LINE: &str = "over\n";

/// Who writes under a session's locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Writer {
    /// Only the process that owns the session, on storage where a write cannot complete after its system call has
    /// returned.
    Process,
    /// Other programs on the host and the kernel, which can keep writing after the session's process has exited.
    Machine,
}

/// What a record says about its session's writes. Earlier versions cannot parse `Local` or `Counted`,
/// and so do not attest for such a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Writes {
    /// A node of an earlier version, which marked its session as ended even after a failed write.
    #[serde(rename = "Process")]
    Uncounted,
    /// As [`Writer::Process`].
    Local,
    Counted(Counter),
    /// As [`Writer::Machine`].
    Machine,
}

impl Writes {
    fn remove_counter(self) {
        if let Self::Counted(counter) = self {
            counter.remove();
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Content {
    session: u64,
    nonce: u128,
    name: String,
    servers: Vec<String>,
    /// As [`Servers::cluster`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<u128>,
    /// As [`Tls::paths`], or `None` for plain text.
    tls: Option<Vec<PathBuf>>,
    lease: Duration,
    writer: Writes,
    machine: Machine,
    /// The record's own device and inode. They identify the original file: a free lock on a copy proves nothing.
    file: (u64, u64),
}

/// The record of a session that this process has.
#[derive(Debug)]
pub struct Record {
    path: PathBuf,
    writer: Writes,
    locked: Mutex<Option<File>>,
}

/// The evidence that a session has stopped writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    Ended,
    /// The host has rebooted. This proof is valid only after the session's lease has expired.
    Rebooted {
        lease: Duration,
    },
    /// There is no proof: the node has exited, but one of its writes may still reach the disk.
    Lacking,
}

/// A recorded session that this host no longer uses.
#[derive(Debug)]
pub(super) struct FormerSession {
    path: PathBuf,
    pub(super) attest: Attest,
    pub(super) proof: Proof,
    content: Content,
}

impl FormerSession {
    pub(super) fn remove(&self) {
        let _ = fs::remove_file(&self.path);
        self.content.writer.remove_counter();
    }

    pub(super) fn name(&self) -> &str {
        &self.content.name
    }

    /// Returns whether the session had the name in `options`, and used either one of the same servers or the same keys
    /// from `dlm cluster`. Such keys are valid for only one cluster, so they identify it even if all its addresses have
    /// changed.
    pub(super) fn belongs_to(&self, options: &ConnectOptions) -> bool {
        let mut servers = options.servers.endpoints().iter();
        let (keys, of_host) = (
            options.servers.tls().map(Tls::paths),
            Path::new(DIRECTORY).join("cluster"),
        );
        let is_same_host = keys == self.content.tls.as_deref()
            && keys
                .and_then(<[_]>::first)
                .is_some_and(|ca| ca.starts_with(of_host));
        without_process_id(self.name()) == without_process_id(&options.name)
            && (is_same_host || servers.any(|one| self.content.servers.contains(&one.to_string())))
    }

    /// Returns the options with which the session connected, or why they cannot be used again.
    pub(super) fn options(&self) -> Result<ConnectOptions, String> {
        let servers = Servers::parse(&self.content.servers.join(","));
        let mut servers = servers.map_err(|error| error.to_string())?;
        if let Some(id) = self.content.cluster {
            servers = servers.with_cluster(id);
        }
        if let Some(paths) = &self.content.tls {
            let [ca, identity @ ..] = &paths[..] else {
                return Err(
                    "its TLS certificates were not loaded from files, so they cannot be used again"
                        .into(),
                );
            };
            let identity = identity.first().zip(identity.get(1));
            let tls = Tls::read(
                ca,
                identity.map(|(certificate, key)| (&**certificate, &**key)),
            );
            servers = servers.with_tls(tls.map_err(|error| error.to_string())?);
        }
        let name = self.name().to_owned();
        Ok(ConnectOptions { servers, name })
    }
}

fn directory() -> io::Result<PathBuf> {
    let named = |variable| env::var_os(variable).filter(|value| !value.is_empty());
    let below = |variable, rest| named(variable).map(|base| Path::new(&base).join(rest));
    // The lock server's user owns /var/lib/glockwork.
    let of_root = || {
        rustix::process::geteuid()
            .is_root()
            .then(|| "/var/lib/glockwork-sessions".into())
    };
    named(DIRECTORY_VARIABLE)
        .map(PathBuf::from)
        .or_else(|| below("XDG_STATE_HOME", "glockwork-sessions"))
        .or_else(of_root)
        .or_else(|| below("HOME", ".local/state/glockwork-sessions"))
        .ok_or_else(|| io::Error::other("this user has no home directory"))
}

impl Record {
    /// Records a session durably, or takes over the existing record if this process continues an earlier one's session.
    /// It may block on the disk.
    ///
    /// # Errors
    /// A one-line message with advice. The session then needs a fence after a crash.
    pub fn keep(client: &Client, name: &str, writer: Writer) -> Result<Self, String> {
        let writer = match writer {
            Writer::Process => Writes::Local,
            Writer::Machine => Writes::Machine,
        };
        Self::keep_as(client, name, writer)
    }

    /// Works like [`Self::keep`], for a process whose writes may complete after it has exited. Also returns a file with
    /// one `u64` counter. The process must keep the counter above 0 while the storage has neither completed nor
    /// rejected one of its writes.
    ///
    /// # Errors
    /// As [`Self::keep`].
    pub fn keep_counted(client: &Client, name: &str) -> Result<(Self, io::Result<File>), String> {
        let counter = Counter(internal::draw().map_err(|error| error.to_string())?.seed);
        let record = Self::keep_as(client, name, Writes::Counted(counter))?;
        Ok((record, counter.create()))
    }

    fn keep_as(client: &Client, name: &str, writer: Writes) -> Result<Self, String> {
        let Attest { session, nonce } = internal::attestation(client);
        let content = Content {
            session: session.0,
            nonce,
            name: name.to_owned(),
            servers: Vec::from_iter(client.servers().endpoints().iter().map(ToString::to_string)),
            cluster: client.servers().cluster(),
            tls: client.servers().tls().map(|tls| tls.paths().to_vec()),
            lease: client.lease().map_or(Duration::ZERO, |lease| lease.whole),
            writer,
            machine: Machine::here(),
            file: (0, 0),
        };
        let kept = directory().and_then(|directory| {
            let named = |error| io::Error::other(format!("{}: {error}", directory.display()));
            Self::write(&directory, content).map_err(named)
        });
        kept.map_err(|error| {
            format!(
                "cannot record the session ({error}), so it must be fenced after a crash; set {DIRECTORY_VARIABLE} to \
                 a writable directory"
            )
        })
    }

    fn write(directory: &Path, mut content: Content) -> io::Result<Self> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        // Session ids repeat across clusters, so the name includes part of the nonce.
        let name = format!(
            "{}-{:08x}.{EXTENSION}",
            content.session, content.nonce as u32
        );
        let path = directory.join(name);
        let mut options = OpenOptions::new();
        let mut file = open(
            options.read(true).append(true).create(true).mode(0o600),
            &path,
        )?;
        // This does not block for long: a reader holds the lock only briefly.
        flock(&file, FlockOperation::LockExclusive)?;
        let meta = file.metadata()?;
        if meta.len() == 0 {
            content.file = (meta.dev(), meta.ino());
            file.write_all((serde_json::to_string(&content)? + "\n").as_bytes())?;
            file.sync_all()?;
            File::open(directory)?.sync_all()?;
        }
        Ok(Self {
            path,
            writer: content.writer,
            locked: Mutex::new(Some(file)),
        })
    }

    /// Calls `work` with the locked file, unless the session has ended.
    #[doc(hidden)]
    pub fn with_file<T>(&self, work: impl FnOnce(&File) -> T) -> Option<T> {
        let file = self.locked.lock();
        file.as_ref().map(work)
    }

    /// Notes that nothing writes under the session's locks, and nothing ever will. It may block on the disk.
    pub fn end(&self) {
        let file = self.locked.lock().take();
        if let Some(mut file) = file {
            // If this write fails, the other proofs still apply.
            let _ = file
                .write_all(ENDED_LINE.as_bytes())
                .and_then(|()| file.sync_data());
            // Unlock explicitly, because a child process that is being started may share the descriptor.
            let _ = flock(&file, FlockOperation::Unlock);
        }
    }

    /// Removes the record of a session that the cluster has forgotten.
    pub fn remove(&self) {
        let _ = fs::remove_file(&self.path);
        self.writer.remove_counter();
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        // Other threads may still write, so the lock has to last as long as the process.
        if self.writer != Writes::Machine {
            mem::forget(self.locked.get_mut().take());
        }
    }
}

fn open(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    options.custom_flags(flags.bits().cast_signed()).open(path)
}

/// Returns a session's name without the process id of `HOST:PID`.
fn without_process_id(name: &str) -> &str {
    let parts = name.rsplit_once(':');
    parts
        .filter(|(_, id)| id.parse::<u32>().is_ok())
        .map_or(name, |(host, _)| host)
}

/// Lists the sessions that this host no longer uses. Removes the oldest records if there are too many.
pub(super) fn list_former() -> Vec<FormerSession> {
    directory().map_or_else(
        |_| Vec::new(),
        |directory| former_in(&directory, &Machine::here()),
    )
}

fn former_in(directory: &Path, here: &Machine) -> Vec<FormerSession> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    let paths = paths.filter(|path| path.extension().is_some_and(|it| it == EXTENSION));
    let mut unowned = Vec::from_iter(paths.filter_map(|path| Some((read(&path).ok()?, path))));
    unowned.sort_by_key(|((meta, _), _)| -meta.mtime());
    for ((_, text), path) in unowned.split_off(unowned.len().min(RECORDS_MAX)) {
        let _ = fs::remove_file(path);
        if let Some((content, _)) = parse(&text) {
            content.writer.remove_counter();
        }
    }
    let if_former = |((meta, text), path): ((fs::Metadata, String), PathBuf)| {
        let (content, is_over) = parse(&text)?;
        let (session, nonce) = (SessionId(content.session), content.nonce);
        Some(FormerSession {
            path,
            attest: Attest { session, nonce },
            proof: proof(&content, is_over, &meta, here)?,
            content,
        })
    };
    unowned.into_iter().filter_map(if_former).collect()
}

/// Returns a record's content, and whether it says that the session is over.
fn parse(text: &str) -> Option<(Content, bool)> {
    let (line, rest) = text.split_once('\n')?;
    Some((serde_json::from_str(line).ok()?, rest == ENDED_LINE))
}

/// Returns what an unlocked record proves. Returns `None` if its session may be in use.
fn proof(content: &Content, is_over: bool, meta: &fs::Metadata, here: &Machine) -> Option<Proof> {
    if is_over && content.writer != Writes::Uncounted {
        return Some(Proof::Ended);
    }
    // Device numbers may change across a reboot.
    if here.is_other_boot(&content.machine) && content.file.1 == meta.ino() {
        let lease = content.lease;
        return Some(Proof::Rebooted { lease });
    }
    if !here.is_same_boot(&content.machine) || content.file != (meta.dev(), meta.ino()) {
        return None;
    }
    match content.writer {
        Writes::Local => Some(Proof::Ended),
        Writes::Counted(counter) if counter.is_zero(meta.uid()) => Some(Proof::Ended),
        Writes::Counted(_) | Writes::Uncounted => Some(Proof::Lacking),
        Writes::Machine => None,
    }
}

/// Reads a record, unless its owner has it locked.
fn read(path: &Path) -> io::Result<(fs::Metadata, String)> {
    let file = open(OpenOptions::new().read(true), path)?;
    flock(&file, FlockOperation::NonBlockingLockShared)?;
    let mut bytes = Vec::new();
    let read = (&file).take(RECORD_BYTES_MAX).read_to_end(&mut bytes);
    flock(&file, FlockOperation::Unlock)?;
    read?;
    Ok((file.metadata()?, String::from_utf8_lossy(&bytes).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(boot: &str, hardware: Option<&str>) -> Machine {
        Machine {
            boot: Some(boot.into()),
            identity: hardware.map(|hardware| (hardware.into(), "installed".into())),
        }
    }

    fn record(directory: &Path, session: u64, writer: Writes, machine: Machine) -> Record {
        let content = Content {
            session,
            nonce: u128::MAX - 7,
            name: "host:12".into(),
            servers: vec!["a:1".into(), "b:1".into()],
            cluster: None,
            tls: None,
            lease: Duration::from_secs(5),
            writer,
            machine,
            file: (0, 0),
        };
        Record::write(directory, content).unwrap()
    }

    fn crash(record: &Record) {
        let file = record.locked.lock().take().unwrap();
        flock(&file, FlockOperation::Unlock).unwrap();
    }

    fn count(directory: &Path, name: &str, servers: &str, here: &Machine) -> usize {
        let (servers, name) = (Servers::parse(servers).unwrap(), name.into());
        let (options, all) = (ConnectOptions { servers, name }, former_in(directory, here));
        let proven = all.iter().filter(|one| one.proof != Proof::Lacking);
        proven.filter(|one| one.belongs_to(&options)).count()
    }

    #[test]
    fn a_session_counts_as_stopped_only_after_its_end_its_process_exit_or_a_reboot() {
        let original = machine("first", Some("board"));
        let places = [
            original.clone(),
            machine("second", Some("board")),
            machine("second", Some("clone")),
            machine("second", None),
        ];
        let released = serde_json::from_str("\"Process\"").unwrap();
        let lost_count = Writes::Counted(Counter(0));
        type End = fn(&Record);
        // For each of `places`: the sessions found in the original directory, and in a copy of it.
        let cases: [(Writes, End, _, _); 9] = [
            (released, crash, [0, 1, 0, 0], [0, 0, 0, 0]),
            (released, Record::end, [0, 1, 0, 0], [0, 0, 0, 0]),
            (lost_count, crash, [0, 1, 0, 0], [0, 0, 0, 0]),
            (lost_count, Record::end, [1, 1, 1, 1], [1, 1, 1, 1]),
            (Writes::Local, |_| {}, [0, 0, 0, 0], [0, 0, 0, 0]),
            (Writes::Local, crash, [1, 1, 0, 0], [0, 0, 0, 0]),
            (Writes::Machine, crash, [0, 1, 0, 0], [0, 0, 0, 0]),
            (Writes::Local, Record::end, [1, 1, 1, 1], [1, 1, 1, 1]),
            (Writes::Machine, Record::end, [1, 1, 1, 1], [1, 1, 1, 1]),
        ];
        for (nth, (writer, end, of_file, of_copy)) in cases.into_iter().enumerate() {
            let [directory, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let record = record(directory.path(), 1, writer, original.clone());
            end(&record);
            fs::copy(&record.path, copy.path().join("1.session")).unwrap();
            drop(record);
            let counts = |at| {
                places
                    .each_ref()
                    .map(|here| count(at, "host:34", "b:1", here))
            };
            let found = (counts(directory.path()), counts(copy.path()));
            assert_eq!(found, (of_file, of_copy), "case {nth}");
        }
    }

    #[test]
    fn the_record_of_a_released_node_keeps_every_value() {
        for (release, writes) in [
            ("c9c9d6fb", Writes::Uncounted),
            ("471ada41", Writes::Local),
            ("ed9e852c", Writes::Local),
            ("e9b04e29", Writes::Local),
        ] {
            let path = format!(
                "{}/../../tests/data/released/{release}/session",
                env!("CARGO_MANIFEST_DIR")
            );
            let text = &fs::read_to_string(path).unwrap();
            let (content, is_over) = parse(text).unwrap();
            assert_eq!((content.writer, is_over), (writes, false));
            assert_eq!(serde_json::to_string(&content).unwrap(), text.trim_end());
        }
    }

    #[test]
    fn a_reboot_proves_nothing_on_a_machine_without_a_hardware_id() {
        let directory = tempfile::tempdir().unwrap();
        crash(&record(
            directory.path(),
            1,
            Writes::Local,
            machine("first", None),
        ));
        let count = |boot| count(directory.path(), "host", "a:1", &machine(boot, None));
        assert_eq!((count("first"), count("second")), (1, 0));
    }

    #[test]
    fn records_of_other_names_or_clusters_are_ignored_and_excess_files_are_removed() {
        let (directory, here) = (tempfile::tempdir().unwrap(), machine("first", None));
        let directory = directory.path();
        let live = record(directory, 1, Writes::Local, here.clone());
        record(directory, 2, Writes::Local, here.clone()).end();
        assert_eq!(count(directory, "other:12", "a:1", &here), 0);
        assert_eq!(count(directory, "host:12", "c:1", &here), 0);
        for nth in 0..RECORDS_MAX + 9 {
            fs::write(directory.join(format!("{nth}.session")), b"\xff torn").unwrap();
        }
        count(directory, "other", "a:1", &here);
        assert_eq!(fs::read_dir(directory).unwrap().count(), RECORDS_MAX + 1);
        assert!(live.path.exists());
    }
}
