//! Encodes a node's [`Details`] in its report, which has no field for them. Each item is stored as an extra entry in
//! the report's list of task names, under an owner number that no lock uses.

use std::collections::BTreeMap;

use dlm_core::Owner;

use super::names::program_and_process;
use crate::Name;
use crate::holders::Note;
use crate::internal::details::{Details, Fact, Process, ProcessKind, Program};
use crate::limits::NAME_BYTES_MAX;

/// The owner of a [`Note::Program`] may have one of these tags above its lower 56 bits.
const MACHINE: u64 = 1;
const HOST: u64 = 2;
const THREAD: u64 = 3;
const PROCESS: u64 = 4;
const TAG_SHIFT: u32 = 56;

const fn word(kind: ProcessKind) -> &'static str {
    match kind {
        ProcessKind::Single => "single",
        ProcessKind::Dlm => "dlm",
        ProcessKind::Other => "other",
    }
}

/// Appends an item of the details to a report's task list.
pub fn pack(fact: Fact<'_>, tasks: &mut Vec<(Owner, Name)>) {
    let mut add =
        |note: Note, text: &str| tasks.extend(note.owner().map(|it| (it, Name::lossy(text))));
    let tagged = |tag: u64, number: u64| Note::Program(Owner(tag << TAG_SHIFT | number));
    match fact {
        Fact::Host(name) => add(tagged(HOST, 0), name),
        Fact::Machine(id) => add(tagged(MACHINE, 0), id),
        Fact::Program(owner, name) => add(Note::Program(owner), name),
        Fact::Thread(owner, id) => add(tagged(THREAD, owner.0), &id.to_string()),
        Fact::Process(id, Process { kind, child }) => add(
            tagged(PROCESS, id.into()),
            &format!("{} {}", word(kind), child.unwrap_or(0)),
        ),
        Fact::Path(inode, path) => {
            for (piece, text) in (0..).zip(pieces(path)) {
                add(Note::Path { inode, piece }, &text);
            }
        }
    }
}

/// Splits a path into pieces that each fit into a name. Truncates the start of the path if it needs too many pieces.
fn pieces(path: &str) -> Vec<String> {
    // A piece must end at a UTF-8 character boundary, which can waste up to three bytes.
    let room = (NAME_BYTES_MAX - 4) * usize::from(Note::PIECES_MAX);
    let start = (path.len().saturating_sub(room)..).find(|&at| path.is_char_boundary(at));
    let path = match start {
        Some(start @ 1..) => format!("…{}", &path[start..]),
        _ => path.to_owned(),
    };
    let mut pieces: Vec<String> = Vec::new();
    for each in path.chars() {
        match pieces.last_mut() {
            Some(last) if last.len() + each.len_utf8() <= NAME_BYTES_MAX => last.push(each),
            _ => pieces.push(each.into()),
        }
    }
    pieces
}

/// Decodes a report's task list. If an owner has several entries, the last one is used.
#[must_use]
pub fn unpack(tasks: &[(Owner, String)]) -> Details {
    let mut details = Details::default();
    for (owner, text) in BTreeMap::from_iter(tasks.iter().map(|(owner, text)| (*owner, text))) {
        match Note::of(owner) {
            None => _ = details.tasks.insert(owner, program(text)),
            Some(Note::Path { inode, .. }) => {
                details.paths.entry(inode).or_default().push_str(text)
            }
            Some(Note::Program(owner)) => {
                if unpack_tagged(owner, text, &mut details).is_none() {
                    details.programs.insert(owner, program(text));
                }
            }
        }
    }
    details
}

/// Adds a tagged item to `details`. Returns `None` if the entry is not a valid tagged item, which can happen because
/// users of the client library may give a program any owner number.
fn unpack_tagged(Owner(owner): Owner, text: &str, details: &mut Details) -> Option<()> {
    match (owner >> TAG_SHIFT, owner % (1 << TAG_SHIFT)) {
        (HOST, 0) => details.host = Some(text.into()),
        (MACHINE, 0) => details.machine = Some(text.into()),
        (THREAD, owner) => _ = details.threads.insert(Owner(owner), text.parse().ok()?),
        (PROCESS, id) => {
            let (kind, child) = text.split_once(' ')?;
            let mut known = [ProcessKind::Single, ProcessKind::Dlm].into_iter();
            let process = Process {
                kind: known.find(|&it| word(it) == kind).unwrap_or_default(),
                child: child.parse().ok().filter(|&child| child != 0),
            };
            details.processes.insert(id.try_into().ok()?, process);
        }
        _ => return None,
    }
    Some(())
}

fn program(label: &str) -> Program {
    let (name, process) = program_and_process(label).unzip();
    Program {
        label: label.into(),
        name: name.unwrap_or(label).into(),
        process,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fact_keeps_its_released_form() {
        let (owner, high, path) = (Owner(5), Owner(3 << 56 | 6), "/d".repeat(40));
        let process = Process {
            kind: ProcessKind::Single,
            child: Some(9),
        };
        let mut tasks = Vec::new();
        for fact in [
            Fact::Machine("m"),
            Fact::Host("h"),
            Fact::Thread(owner, 8),
            Fact::Process(7, process),
            Fact::Program(owner, "a[1]b[7]"),
            Fact::Program(high, "job"),
            Fact::Path(2, &path),
        ] {
            pack(fact, &mut tasks);
        }
        let released = [
            (0x81, 0, "m"),
            (0x82, 0, "h"),
            (0x83, 5, "8"),
            (0x84, 7, "single 9"),
            (0x80, 5, "a[1]b[7]"),
            (0x83, 6, "job"),
            (0xc0, 16, &path[..64]),
            (0xc0, 17, &path[64..]),
        ];
        let released = released.map(|(tag, number, text): (u64, u64, &str)| {
            (Owner(tag << 56 | number), text.to_owned())
        });
        assert_eq!(
            Vec::from_iter(
                tasks
                    .into_iter()
                    .map(|(owner, name)| (owner, String::from(name)))
            ),
            released
        );

        let details = unpack(&released);
        assert_eq!(
            [details.machine.unwrap(), details.host.unwrap()],
            ["m", "h"]
        );
        assert_eq!(
            (
                details.threads[&owner],
                details.processes[&7],
                &details.paths[&2]
            ),
            (8, process, &path)
        );
        let programs = Vec::from_iter(
            details
                .programs
                .values()
                .map(|it| (it.name.as_str(), it.process)),
        );
        assert_eq!(programs, [("a[1]b", Some(7)), ("job", None)]);
    }
}
