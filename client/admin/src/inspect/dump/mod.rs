//! Writes a lock listing in the formats of fs/dlm's debugfs files, for the tools that read those: `dlm_tool lockdebug`,
//! glocktop, and scripts.
//!
//! Kernel fields that have no counterpart here hold the kernel's empty value: addresses, transaction numbers,
//! recovery counts and the time of the last blocking callback. The session id replaces the node id, and the task's
//! number in its session (0 if unspecified) replaces the process id. A lock's id is the session id times 2³² plus the
//! lock's id in its session. So it is the same in every view, and its low 32 bits are the id that the session uses for
//! the lock.
//!
//! Resource names that are visible text are printed unchanged, as in the kernel. In other names, every byte that is not
//! printable ASCII is a dot, so that a name cannot break a line. [`DlmFile::All`] prints such names in hexadecimal, and
//! the JSON listing keeps every name intact.

use std::fmt::{self, Write};

use dlm_core::deadlock::Queue;
use dlm_core::{Mode, ResourceName};

use super::{Lock, Resource};

const VALUE_BYTES_PER_LINE: usize = 16;

const QUEUES: [(Queue, &str); 3] = [
    (Queue::Granted, "Granted Queue"),
    (Queue::Converting, "Conversion Queue"),
    (Queue::Waiting, "Waiting Queue"),
];

const LOCKS_HEADER: &str =
    "id nodeid remid pid xid exflags flags sts grmode rqmode time_ms r_nodeid r_len r_name\n";

/// The version of each kind of row.
const ALL_HEADER: &str = "version rsb 1.1 lvb 1.1 lkb 1.1\n";

/// The resource flag for an invalid value block.
const VALUE_NOT_VALID: u32 = 0x2;

/// The lock flags for an orphan and for another node's lock.
const ORPHAN: u32 = 0x2;
const MASTER_COPY: u32 = 0x1_0000;

/// One of a lockspace's debugfs files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DlmFile {
    /// `<lockspace>`: human-readable.
    Human,
    /// `<lockspace>_locks`: a row for each lock.
    Locks,
    /// `<lockspace>_all`: rows for resources, values and locks, with all fields.
    All,
    /// `<lockspace>_waiters`: a row for each operation that has no reply yet. The server replies when an operation has
    /// completed, so the file lists all waiting and converting locks.
    Waiters,
}

impl DlmFile {
    /// All four files.
    pub const ALL: [Self; 4] = [Self::Human, Self::Locks, Self::All, Self::Waiters];

    /// Returns the part of the file name that follows the lockspace's name.
    #[must_use]
    pub const fn suffix(self) -> &'static str {
        match self {
            Self::Human => "",
            Self::Locks => "_locks",
            Self::All => "_all",
            Self::Waiters => "_waiters",
        }
    }
}

/// A writer for one debugfs file.
#[derive(Clone, Debug)]
pub struct DlmDump {
    file: DlmFile,
    view: View,
    resources: u64,
}

impl DlmDump {
    /// Starts a file by appending its header to `to`.
    #[must_use]
    pub fn begin(file: DlmFile, view: View, to: &mut String) -> Self {
        to.push_str(match file {
            DlmFile::Locks => LOCKS_HEADER,
            DlmFile::All => ALL_HEADER,
            DlmFile::Human | DlmFile::Waiters => "",
        });
        Self {
            file,
            view,
            resources: 0,
        }
    }

    /// Appends a resource with all its locks. `uptime_us` is the server's uptime at the time of the listing.
    pub fn resource(&mut self, resource: &Resource, uptime_us: u64, to: &mut String) {
        if !self.view.sees(resource) {
            return;
        }
        self.resources += 1;
        let viewed = ViewedResource {
            resource,
            number: self.resources,
            view: self.view,
            uptime_us,
        };
        let written = match self.file {
            DlmFile::Human => viewed.write_human(to),
            DlmFile::Locks => viewed.write_locks(to),
            DlmFile::All => viewed.write_all(to),
            DlmFile::Waiters => viewed.write_waiters(to),
        };
        written.expect("writing to a string");
    }
}

/// The viewpoint of a dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// The whole cluster: every lock shows its session's id as its node.
    Cluster,
    /// One session, as if its node mastered the resources that it has a lock on. Its own locks belong to node 0, as
    /// in the kernel, and other resources are omitted. A master waits for no reply, so the waiters file is empty:
    /// glocktop would take its rows for lost messages.
    Session(u64),
}

/// A resource together with the dump's viewpoint.
struct ViewedResource<'a> {
    resource: &'a Resource,
    /// The resource's position in the dump, which is printed in place of its kernel address.
    number: u64,
    view: View,
    uptime_us: u64,
}

impl View {
    fn sees(self, resource: &Resource) -> bool {
        match self {
            Self::Cluster => true,
            Self::Session(session) => resource.locks.iter().any(|lock| lock.session == session),
        }
    }

    /// Returns the lock's node id, which is 0 for the viewing session.
    fn node(self, lock: &Lock) -> u64 {
        match self {
            Self::Session(session) if session == lock.session => 0,
            _ => lock.session,
        }
    }

    /// Returns the `DLM_MSG_*` type of the lock's pending request, or 0 if there is none.
    fn wait_type(self, lock: &Lock) -> u8 {
        match (self, lock.queue) {
            (Self::Session(_), _) | (_, Queue::Granted) => 0,
            (Self::Cluster, Queue::Waiting) => 1,
            (Self::Cluster, Queue::Converting) => 2,
        }
    }

    /// Returns the lock's id on its own node, or 0 for the viewing session.
    fn remote(self, lock: &Lock) -> u64 {
        match self.node(lock) {
            0 => 0,
            _ => lock.lock,
        }
    }
}

impl ViewedResource<'_> {
    fn write_human(&self, to: &mut String) -> fmt::Result {
        let resource = self.resource;
        let name = &resource.object.name;
        let (number, length, name) = (self.number, name.as_bytes().len(), dotted(name));
        writeln!(
            to,
            "\nResource {number:016x} Name (len={length}) \"{name}\""
        )?;
        writeln!(to, "Master Copy")?;
        if let Some(value) = &resource.value {
            write_value(value, resource.value_valid, to)?;
        }
        for (queue, title) in QUEUES {
            writeln!(to, "{title}")?;
            let locks = resource.locks.iter();
            for lock in locks.filter(|lock| lock.queue == queue) {
                self.write_human_lock(lock, to)?;
            }
        }
        Ok(())
    }

    fn write_human_lock(&self, lock: &Lock, to: &mut String) -> fmt::Result {
        let name = |mode: Option<Mode>| mode.map_or("--", Mode::name);
        write!(to, "{:08x} {}", id(lock), name(lock.granted))?;
        if lock.queue != Queue::Granted {
            write!(to, " ({})", name(lock.requested))?;
        }
        match self.view.node(lock) {
            0 => {}
            node => write!(to, " Remote: {node:3} {:08x}", lock.lock)?,
        }
        match self.view.wait_type(lock) {
            0 => {}
            waits => write!(to, " wait_type: {waits}")?,
        }
        to.push('\n');
        Ok(())
    }

    fn write_locks(&self, to: &mut String) -> fmt::Result {
        let name = &self.resource.object.name;
        let (length, name) = (name.as_bytes().len(), dotted(name));
        for lock in &self.resource.locks {
            self.write_row_start(lock, to)?;
            writeln!(to, " {} 0 {length} \"{name}\"", lock.age_us)?;
        }
        Ok(())
    }

    fn write_all(&self, to: &mut String) -> fmt::Result {
        let resource = self.resource;
        let name = resource.object.name.as_bytes();
        let flags = if resource.value_valid {
            0
        } else {
            VALUE_NOT_VALID
        };
        let (number, length) = (self.number, name.len());
        write!(to, "rsb {number:016x} 0 0 {flags:x} 0 0 0 {length} ")?;
        if name.iter().all(|&byte| is_printable(byte)) {
            writeln!(to, "str {}", dotted(&resource.object.name))?;
        } else {
            to.push_str("hex");
            write_bytes(name, to)?;
        }
        if let Some(value) = &resource.value {
            write!(to, "lvb 0 {}", value.len())?;
            write_bytes(value, to)?;
        }
        for lock in &resource.locks {
            to.push_str("lkb ");
            self.write_row_start(lock, to)?;
            let (told, waits) = (mode_number(lock.told), self.view.wait_type(lock));
            let since_ns = self.uptime_us.saturating_sub(lock.age_us) * 1000;
            writeln!(to, " {told} 0 {waits} 0 {since_ns} 0")?;
        }
        Ok(())
    }

    fn write_waiters(&self, to: &mut String) -> fmt::Result {
        let name = dotted(&self.resource.object.name);
        for lock in &self.resource.locks {
            let wait_type = self.view.wait_type(lock);
            if wait_type != 0 {
                let (id, node) = (id(lock), self.view.node(lock));
                writeln!(to, "{id:x} {wait_type} {node} {name}")?;
            }
        }
        Ok(())
    }

    /// Writes the fields with which a lock's row begins in both `_locks` and `_all`.
    fn write_row_start(&self, lock: &Lock, to: &mut String) -> fmt::Result {
        let (id, node, remote) = (id(lock), self.view.node(lock), self.view.remote(lock));
        let (owner, flags, internal) = (lock.owner, lock.flags.bits(), self.internal_flags(lock));
        let status = status(lock.queue);
        let (granted, requested) = (mode_number(lock.granted), mode_number(lock.requested));
        write!(
            to,
            "{id:x} {node} {remote:x} {owner} 0 {flags:x} {internal:x} {status} {granted} {requested}"
        )
    }

    /// Returns the lock's internal flags, which the kernel calls `DLM_IFL_*`.
    fn internal_flags(&self, lock: &Lock) -> u32 {
        let orphan = if lock.orphan { ORPHAN } else { 0 };
        let copy = if self.view.node(lock) == 0 {
            0
        } else {
            MASTER_COPY
        };
        orphan | copy
    }
}

fn write_value(value: &[u8], valid: bool, to: &mut String) -> fmt::Result {
    let mut lines = value.chunks(VALUE_BYTES_PER_LINE).peekable();
    let mut start = "LVB:";
    while let Some(line) = lines.next() {
        to.push_str(start);
        start = "    ";
        for byte in line {
            write!(to, " {byte:02x}")?;
        }
        let end = lines.peek().is_none();
        to.push_str(if end && !valid { " (INVALID)\n" } else { "\n" });
    }
    Ok(())
}

/// Finishes a line with these bytes.
fn write_bytes(bytes: &[u8], to: &mut String) -> fmt::Result {
    for byte in bytes {
        write!(to, " {byte:02x}")?;
    }
    to.push('\n');
    Ok(())
}

/// Returns an id that is unique in the cluster: the session's id, then 32 bits of the lock's id in that session.
fn id(lock: &Lock) -> u64 {
    lock.session << 32 | lock.lock & 0xffff_ffff
}

/// Returns the `DLM_LOCK_*` number, or -1 for no mode.
fn mode_number(mode: Option<Mode>) -> i32 {
    mode.map_or(-1, |mode| mode as i32)
}

/// Returns the `DLM_LKSTS_*` number.
const fn status(queue: Queue) -> u8 {
    match queue {
        Queue::Waiting => 1,
        Queue::Granted => 2,
        Queue::Converting => 3,
    }
}

const fn is_printable(byte: u8) -> bool {
    byte >= 0x20 && byte < 0x7f
}

/// Returns the name unchanged if it is visible text, and otherwise with a dot for each unprintable byte.
fn dotted(name: &ResourceName) -> String {
    let shown = name.to_string();
    if shown.as_bytes() == name.as_bytes() {
        return shown;
    }
    let dot = |&byte: &u8| if is_printable(byte) { byte } else { b'.' };
    name.as_bytes().iter().map(dot).map(char::from).collect()
}

#[cfg(test)]
mod tests;
