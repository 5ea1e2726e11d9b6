//! Checks that a history of concurrent filesystem calls on a few names is linearizable: some order explains it.
//!
//! Each call must take effect at one moment between its beginning and its end. The search walks through the history,
//! and keeps every state that the calls so far can have left.

use std::collections::HashSet;

use libc::{EEXIST, EISDIR, ENOENT, ENOTDIR, ESTALE};
use serde::{Deserialize, Serialize};

use super::program::{Checked, Line};

pub(super) const NAMES: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Entry {
    Absent,
    Directory,
    /// A regular file, with its inode number.
    File(u64),
}

pub(super) type Names = [Entry; NAMES];

/// A call, with the indices of its names.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// `stat`, `open`, or one name of a listing, which need not show all names at the same moment.
    Find(usize, Entry),
    /// `O_EXCL`, `mkdir` or `link`.
    Make(usize, Entry),
    OpenOrCreate(usize, Entry),
    /// `rename` from a name that no other program uses.
    Replace(usize, Entry),
    Unlink(usize),
    Rmdir(usize),
    Rename(usize, usize),
    RenameNoReplace(usize, usize),
    Exchange(usize, usize),
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Event {
    pub(super) call: Call,
    pub(super) errno: i32,
    pub(super) line: Line,
}

impl Call {
    fn names(self) -> [usize; 2] {
        match self {
            Self::Find(name, _)
            | Self::Make(name, _)
            | Self::OpenOrCreate(name, _)
            | Self::Replace(name, _)
            | Self::Unlink(name)
            | Self::Rmdir(name) => [name; 2],
            Self::Rename(from, to) | Self::RenameNoReplace(from, to) | Self::Exchange(from, to) => {
                [from, to]
            }
        }
    }

    /// Applies the call as a local filesystem would, and returns the errno, or -1 if the call has found another entry.
    fn apply(self, names: &mut Names) -> i32 {
        use Entry::{Absent, Directory, File};
        let [first, second] = self.names();
        match (self, names[first], names[second]) {
            (Self::Find(_, found), there, _) => return if found == there { 0 } else { -1 },
            (Self::Make(_, new) | Self::OpenOrCreate(_, new), Absent, _) => names[first] = new,
            (Self::Make(..), ..) => return EEXIST,
            (Self::OpenOrCreate(..) | Self::Replace(..) | Self::Unlink(_), Directory, _) => {
                return EISDIR;
            }
            (Self::OpenOrCreate(_, found), there, _) => return if found == there { 0 } else { -1 },
            (Self::Replace(_, new), ..) => names[first] = new,
            (_, Absent, _) | (Self::Exchange(..), _, Absent) => return ENOENT,
            (Self::Rmdir(_), File(_), _) | (Self::Rename(..), Directory, File(_)) => {
                return ENOTDIR;
            }
            (Self::Unlink(_) | Self::Rmdir(_), ..) => names[first] = Absent,
            (Self::Exchange(..), ..) => names.swap(first, second),
            (Self::RenameNoReplace(..), _, Directory | File(_)) => return EEXIST,
            (_, File(_), Directory) => return EISDIR,
            // Renaming a file onto another of its links does nothing.
            (_, File(one), File(other)) if one == other => {}
            (_, moved, _) => (names[first], names[second]) = (Absent, moved),
        }
        0
    }
}

impl Event {
    /// Returns the names after this call, or `None` if its result is impossible with `names`.
    fn after(&self, mut names: Names) -> Option<Names> {
        (self.call.apply(&mut names) == self.errno).then_some(names)
    }

    /// Returns whether the manual allows this call to fail, without any effect, if it races with the other mount:
    ///
    /// - The kernel refuses a rename for its target, having seen the source before a change and the target after it.
    /// - The kernel repeats a call once after `ESTALE`, and the name changes again during that second attempt.
    fn is_refused_in_a_race(&self, events: &[Self]) -> bool {
        let (own, names) = (&self.line, self.call.names());
        let is_rival = |other: &&Self| {
            let shares_a_name = other.call.names().iter().any(|name| names.contains(name));
            let is_remote = own.program % 2 != other.line.program % 2;
            !other.changes_nothing() && is_remote && shares_a_name && other.line.began < own.ended
        };
        let rivals = || events.iter().filter(is_rival);
        let overlaps = || rivals().any(|other| own.began < other.line.ended);
        match self.errno {
            EEXIST | EISDIR | ENOTDIR => names[0] != names[1] && overlaps(),
            ESTALE => overlaps() && rivals().count() >= 2,
            _ => false,
        }
    }

    fn changes_nothing(&self) -> bool {
        self.errno != 0 || matches!(self.call, Call::Find(..))
    }
}

/// The names, and the calls under way that have yet to take effect.
type State = (Names, Vec<usize>);

/// Checks that some order of the calls explains the history.
pub(super) fn check(start: Names, events: &[Event]) -> Checked {
    // Faults of the daemon have looked like the race, so a run shows each case.
    for event in events.iter().filter(|event| event.errno == ESTALE) {
        eprintln!("ESTALE after\n{}", neighbours(event, events));
    }
    let moments = events.iter().enumerate();
    let moments = moments.filter(|(_, event)| !event.is_refused_in_a_race(events));
    let moments = moments.flat_map(|(index, Event { line, .. })| {
        [(line.began, false, index), (line.ended, true, index)]
    });
    let mut moments: Vec<_> = moments.collect();
    moments.sort_unstable();
    let mut states: Vec<State> = vec![(start, Vec::new())];
    for (_, ends, index) in moments {
        if !ends {
            states.iter_mut().for_each(|state| state.1.push(index));
            continue;
        }
        let next = settle(states.clone(), index, events);
        if next.is_empty() {
            return Err(explain(&events[index], &states, events));
        }
        states = next;
    }
    Ok(())
}

/// Returns the states in which the call `due` has taken effect, after any of the others that are under way.
fn settle(mut open: Vec<State>, due: usize, events: &[Event]) -> Vec<State> {
    let (mut seen, mut settled) = (HashSet::new(), Vec::new());
    while let Some((names, mut waiting)) = open.pop() {
        // A call that changes nothing can take effect at the first moment that fits, without ruling out any order.
        waiting.retain(|&one| !events[one].changes_nothing() || events[one].after(names).is_none());
        if !seen.insert((names, waiting.clone())) {
            continue;
        } else if !waiting.contains(&due) {
            settled.push((names, waiting));
            continue;
        }
        for &next in &waiting {
            let others = || waiting.iter().copied().filter(|&one| one != next).collect();
            open.extend(events[next].after(names).map(|names| (names, others())));
        }
    }
    settled
}

/// Shows a call that no order explains, with the last changes of its names.
fn explain(event: &Event, states: &[State], events: &[Event]) -> String {
    let names = event.call.names();
    let possible: HashSet<_> =
        (states.iter().map(|state| names.map(|name| state.0[name]))).collect();
    format!(
        "no order explains\n{}\nwhose names could be {possible:?} after\n{}",
        event.line,
        neighbours(event, events)
    )
}

/// Lists the last calls that used a name of `event` before its end.
fn neighbours(event: &Event, events: &[Event]) -> String {
    let names = event.call.names();
    let matters = |other: &&Event| {
        let shares_a_name = other.call.names().iter().any(|name| names.contains(name));
        shares_a_name && other.line.began < event.line.ended
    };
    let mut near: Vec<&Event> = events.iter().filter(matters).collect();
    near.sort_by_key(|other| std::cmp::Reverse(other.line.ended));
    let (looks, changes): (Vec<&Event>, _) = near.iter().partition(|one| one.changes_nothing());
    let mut shown: Vec<_> = looks.iter().take(5).chain(changes.iter().take(7)).collect();
    shown.sort_by_key(|other| other.line.began);
    let lines: Vec<String> = shown.iter().map(|other| other.line.to_string()).collect();
    lines.join("\n")
}

#[test]
fn a_name_may_be_missed_only_until_its_creation_has_ended() {
    let event = |began, ended, call| Event {
        call,
        errno: 0,
        line: Line {
            began,
            ended,
            program: 0,
            text: String::new(),
        },
    };
    let make = event(0, 5, Call::Make(0, Entry::Directory));
    let find = |at, entry| event(at, at + 1, Call::Find(0, entry));
    let fits =
        |first, second| check([Entry::Absent; NAMES], &[make.clone(), first, second]).is_ok();
    assert!(fits(find(1, Entry::Absent), find(3, Entry::Directory)));
    assert!(!fits(find(1, Entry::Directory), find(3, Entry::Absent)));
    assert!(!fits(find(1, Entry::Absent), find(6, Entry::Absent)));
}

#[test]
fn a_call_may_give_estale_only_if_the_other_mount_changes_its_name_again_meanwhile() {
    let event = |program, (began, ended), call, errno| Event {
        call,
        errno,
        line: Line {
            began,
            ended,
            program,
            text: String::new(),
        },
    };
    let fits = |changes: &[(usize, usize, (u64, u64))]| {
        let replace =
            |&(program, name, at)| event(program, at, Call::Replace(name, Entry::File(1)), 0);
        let mut events: Vec<_> = changes.iter().map(replace).collect();
        events.push(event(0, (10, 20), Call::Find(0, Entry::Absent), ESTALE));
        check([Entry::Absent; NAMES], &events).is_ok()
    };
    let (before, meanwhile) = ((1, 0, (1, 2)), (1, 0, (11, 12)));
    assert!(fits(&[before, meanwhile]));
    assert!(!fits(&[meanwhile]), "the name has changed once");
    assert!(!fits(&[before, (1, 0, (3, 4))]), "before the call");
    assert!(!fits(&[before, (1, 0, (21, 22))]), "after the call");
    assert!(!fits(&[before, (2, 0, (11, 12))]), "on the same mount");
    assert!(!fits(&[before, (1, 1, (11, 12))]), "another name");
}
