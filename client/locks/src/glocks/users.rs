//! Lets the user of a glock table name the programs and files behind its locks, for the servers' lock graph (who waits
//! for whom). The names travel as task names under reserved owner ids (`Note`), so a long path is split into pieces.

use dlm_core::Owner;
use glock_core::GlockName;
use glockwork_proto::Name;
use glockwork_proto::holders::Note;
use glockwork_proto::limits::NAME_BYTES_MAX;

/// A holder or waiter of a glock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct User {
    /// The glock.
    pub name: GlockName,
    /// The task.
    pub owner: Owner,
    /// False while it waits.
    pub granted: bool,
}

/// The names that [`super::Objects::describe`] adds to the lock graph. Control characters become `?`.
#[derive(Debug, Default)]
pub struct Description(pub(super) Vec<(Owner, Name)>);

impl Description {
    /// Gives a task another name in this report.
    pub fn task(&mut self, owner: Owner, name: &str) {
        self.0.push((owner, Name::lossy(name)));
    }

    /// Names the program behind an owner whose locks are plain requests of the same session, not glocks.
    pub fn program(&mut self, owner: Owner, name: &str) {
        self.note(Note::Program(owner), name);
    }

    /// Sets the path of a file. A path of more than about 480 bytes is cut at the front.
    pub fn path(&mut self, inode: u64, path: &str) {
        // A piece ends up to three bytes early, between two characters.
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
        for (piece, text) in (0..).zip(pieces) {
            self.note(Note::Path { inode, piece }, &text);
        }
    }

    fn note(&mut self, note: Note, text: &str) {
        self.0
            .extend(note.owner().map(|owner| (owner, Name::lossy(text))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_path_keeps_its_end() {
        let joined = |path: &str| {
            let mut description = Description::default();
            description.path(7, path);
            String::from_iter(description.0.iter().map(|(_, piece)| piece.as_str()))
        };
        let fits = "/🔒".repeat(90);
        assert_eq!(joined(&fits), fits);
        for filler in ["x", "é", "🔒"] {
            let cut = joined(&format!("{}/end\n", filler.repeat(1000)));
            assert!(cut.starts_with('…') && cut.ends_with("/end?"), "{cut}");
        }
    }
}
