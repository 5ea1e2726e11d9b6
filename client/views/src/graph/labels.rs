//! Human-readable labels for the lock graph's resources (`Object`), modes, times and edges. A glock is a gfs2 lock.

use std::fmt;

use dlm_core::deadlock::{Reason, Role};
use dlm_core::{Mode, ResourceName};
use glock_core::{GlockName, GlockType, State};
use glockwork_proto::internal::details::FIRST_PROGRAM;

use super::{Edge, Object, nesting};
use crate::plural::counted;
use crate::ranges::{Bytes, SUFFIX};

const UNOPPOSED: &str = "with no conflicting lock";

impl Object {
    /// Decodes the name as a glock's, if it has gfs2's layout: 24 bytes, with the type in columns 0 to 7 and the
    /// number in columns 8 to 23, in hexadecimal.
    #[must_use]
    pub fn glock(&self) -> Option<GlockName> {
        GlockName::of_resource(&self.name)
    }

    /// Returns the number of the file that the resource belongs to, if it is a file's glock or one of its byte-range
    /// locks.
    #[must_use]
    pub fn inode(&self) -> Option<u64> {
        if self.lockspace.ends_with(SUFFIX) {
            let (file, _) = str::from_utf8(self.name.as_bytes()).ok()?.split_once(' ')?;
            return u64::from_str_radix(file, 16).ok();
        }
        let glock = self.glock()?;
        matches!(
            glock.kind,
            GlockType::Inode | GlockType::Iopen | GlockType::Flock
        )
        .then_some(glock.number)
    }

    /// Returns the lockspace of the file's volume, with [`Self::inode`].
    #[must_use]
    pub fn file(&self) -> Option<(String, u64)> {
        let volume = self
            .lockspace
            .strip_suffix(SUFFIX)
            .unwrap_or(&self.lockspace);
        self.inode().map(|inode| (volume.into(), inode))
    }

    /// Decodes the name as a range lock's: the file's number, and the bytes.
    pub(crate) fn range(&self) -> Option<(u64, Bytes)> {
        let inode = self.lockspace.ends_with(SUFFIX).then(|| self.inode())??;
        let (_, block) = str::from_utf8(self.name.as_bytes()).ok()?.split_once(' ')?;
        Some((inode, Bytes::of_block(block)?))
    }

    /// Formats a mode. For a glock, adds the glock state in parentheses if its name differs.
    #[must_use]
    pub fn mode(&self, mode: Mode) -> String {
        const STATES: [State; 4] = [State::Un, State::Sh, State::Df, State::Ex];
        let state = STATES.into_iter().find(|state| state.mode() == mode);
        match state.filter(|state| state.name() != mode.name()) {
            Some(state) if self.glock().is_some() => format!("{mode} ({state})"),
            _ if matches!(mode, Mode::Cr | Mode::Cw) && self.range().is_some() => {
                format!("{mode} part")
            }
            _ => mode.to_string(),
        }
    }

    /// Formats the resource without its lockspace: the object that a glock protects, a range, or the quoted name.
    #[must_use]
    pub fn resource(&self) -> String {
        if let Some((inode, bytes)) = self.range() {
            return format!("inode {inode:#x} {bytes}");
        }
        self.glock().map_or_else(|| quoted(&self.name), protected)
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{} {}", self.lockspace, self.resource()))
    }
}

fn quoted(name: &ResourceName) -> String {
    format!("{name:?}")
}

fn protected(glock: GlockName) -> String {
    let number = glock.number;
    match glock.kind {
        GlockType::Nondisk => format!("nondisk {number}"),
        GlockType::Inode => format!("inode {number:#x}"),
        GlockType::Rgrp => format!("rgrp {number:#x}"),
        GlockType::Meta => format!("meta {number}"),
        GlockType::Iopen => format!("iopen {number:#x}"),
        GlockType::Flock => format!("flock {number:#x}"),
        GlockType::Quota => format!("quota {number:#x}"),
        GlockType::Journal => format!("journal {number}"),
    }
}

/// Describes the purpose for which a task holds or wants a lock.
pub(super) fn role(role: Role, pins: u32) -> String {
    let pages = counted(pins.into(), "page");
    match (role, pins) {
        (Role::Operation, 0) => "operation".into(),
        (Role::Operation, _) => format!("operation, {pages}"),
        (Role::Pin, _) => format!("pin of {pages}"),
        (Role::Fault, _) => "fault".into(),
    }
}

/// Formats a duration with a unit and about three digits.
#[must_use]
pub fn time(us: u64) -> String {
    match us {
        0..1_000 => format!("{us} us"),
        1_000..1_000_000 => format!("{} ms", us / 1_000),
        1_000_000..100_000_000 => format!("{}.{} s", us / 1_000_000, us % 1_000_000 / 100_000),
        _ => format!("{} s", us / 1_000_000),
    }
}

impl fmt::Display for Edge {
    /// Writes one line: the waiting task, the resource, the wait's duration and the blocking task.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (waiter, object, holder) = (&self.waiter, &self.object, &self.holder);
        let wants = object.mode(self.wants);
        let waited = time(self.waited_us);
        write!(f, "{waiter} waits for {wants} of {object} since {waited}, ")?;
        let mode = object.mode(self.holds);
        match self.reason {
            Reason::Holds => {
                let (holder, role) = (holder.without_path(), role(self.role, self.pins));
                write!(f, "held by {holder} in {mode}, {role}")
            }
            Reason::Queued if self.is_nested() => write!(f, "through its command {holder}"),
            Reason::Queued if self.is_unopposed() => f.write_str(UNOPPOSED),
            Reason::Queued => write!(f, "queued behind {holder}, which wants {mode}"),
        }
    }
}

impl Edge {
    /// Describes the task that blocks the waiter, if there is one.
    #[must_use]
    pub fn blocker(&self) -> Option<String> {
        let task = self.holder.without_path();
        match self.reason {
            Reason::Holds => Some(format!("held by {task}")),
            Reason::Queued if self.is_unopposed() => None,
            Reason::Queued => Some(format!("queued behind {task}")),
        }
    }

    /// Returns whether the edge leads from a process to a command that it has started. Such an edge connects two `dlm
    /// lock` commands, or starts or ends at a program with a file lock.
    #[must_use]
    pub fn is_nested(&self) -> bool {
        let has_program = self.waiter.owner.max(self.holder.owner) >= FIRST_PROGRAM.0;
        nesting::outer(&self.holder.name.reported) == Some(self.waiter.session)
            || has_program && self.holds == Mode::Nl && !self.is_unopposed()
    }

    /// Returns whether the task waits only for its own node, or for a recovery.
    #[must_use]
    pub fn is_unopposed(&self) -> bool {
        (self.holder.session, self.holder.owner, self.holds) == (self.waiter.session, 0, Mode::Nl)
    }

    /// Returns the three lines that label the edge in a picture.
    pub(super) fn label(&self) -> String {
        let object = &self.object;
        let (wants, waited) = (object.mode(self.wants), time(self.waited_us));
        format!("{object}\nwants {wants}, {waited}\n{}", self.obstacle())
    }

    /// Describes the blocking lock, as a label for the edge's arrow.
    fn obstacle(&self) -> String {
        let mode = self.object.mode(self.holds);
        match self.reason {
            Reason::Holds => format!("held in {mode}, {}", role(self.role, self.pins)),
            Reason::Queued if self.is_nested() => "through its command".into(),
            Reason::Queued if self.is_unopposed() => UNOPPOSED.into(),
            Reason::Queued => format!("queued behind, wants {mode}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(name: &[u8]) -> Object {
        Object {
            lockspace: "volume".into(),
            name: ResourceName::new(name).unwrap(),
        }
    }

    #[test]
    fn a_glocks_name_is_decoded_and_no_other_is_taken_for_one() {
        let inode = object(b"       2           102ab");
        assert_eq!(inode.glock(), Some(GlockName::inode(0x102ab)));
        assert_eq!(inode.to_string(), "volume inode 0x102ab");
        let largest = GlockName {
            kind: GlockType::Journal,
            number: u64::MAX,
        };
        assert_eq!(object(largest.resource().as_bytes()).glock(), Some(largest));
        for other in [
            &b"nightly"[..],
            b"       7           102ab",
            b"       2           102AB",
            b"      +2           102ab",
            b"       2           102ab ",
            b"       2          \xff102ab",
            b"2       102ab           ",
        ] {
            assert_eq!(object(other).glock(), None, "{other:?}");
        }
        assert_eq!(object(b"a\n").to_string(), "volume \"a\\x0a\"");
    }

    #[test]
    fn glock_modes_also_show_their_gfs2_state() {
        let glock = object(b"       2           102ab");
        let said: Vec<_> = Mode::ALL.map(|mode| glock.mode(mode)).into();
        assert_eq!(said, ["NL (UN)", "CR", "CW (DF)", "PR (SH)", "PW", "EX"]);
        assert_eq!(object(b"nightly").mode(Mode::Pr), "PR");
    }

    #[test]
    fn times_have_few_digits_and_a_unit() {
        let said = [7, 85_000, 310_400, 1_249_000, 99_990_000, 7_200_000_000].map(time);
        assert_eq!(
            said,
            ["7 us", "85 ms", "310 ms", "1.2 s", "99.9 s", "7200 s"]
        );
    }
}
