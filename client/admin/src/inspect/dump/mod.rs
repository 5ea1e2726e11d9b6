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

mod fields;
mod human;
mod rows;

pub use self::fields::View;
use self::fields::ViewedResource;
use super::Resource;

/// One of a lockspace's debugfs files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DlmFile {
    /// `<lockspace>`: human-readable.
    Human,
    /// `<lockspace>_locks`: a row for each lock.
    Locks,
    /// `<lockspace>_all`: rows for resources, values and locks, with all fields.
    All,
    /// `<lockspace>_waiters`: a row for each operation that has no answer yet. The server answers when an
    /// operation has ended, so these are all locks that wait or convert.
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
            DlmFile::Locks => rows::LOCKS_HEADER,
            DlmFile::All => rows::ALL_HEADER,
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
        let seen = ViewedResource {
            resource,
            // Stands in for the kernel address.
            number: self.resources,
            view: self.view,
            uptime_us,
        };
        let written = match self.file {
            DlmFile::Human => human::write(&seen, to),
            DlmFile::Locks => rows::write_locks(&seen, to),
            DlmFile::All => rows::write_all(&seen, to),
            DlmFile::Waiters => rows::write_waiters(&seen, to),
        };
        written.expect("writing to a string");
    }
}

#[cfg(test)]
mod tests;
