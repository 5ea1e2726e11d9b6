//! The *draft*: a file with the random identity that a new server draws before it founds or joins a cluster.
//!
//! Peers count the server under this identity as soon as they receive it, so it must be durable before it is sent: a
//! server that announced two identities could help to found two clusters. The file is removed once the storage is
//! created, before any write is acknowledged. So if the file exists, the server has promised nothing yet, and a storage
//! left incomplete by a crash can be created again.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use dlm_core::ServerId;
use dlm_machine::members::ServerIdentity;
use dlm_server_lib::storage::note;

use super::format::{DRAFT_FILE, digest};
use super::{StorageError, identity};

pub(super) const FILE: &str = DRAFT_FILE;

const FORMAT: u32 = 1;

/// A new server's identity, without a cluster yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Draft {
    pub(crate) server: ServerId,
    /// The random number that identifies its storage.
    pub(crate) server_identity: ServerIdentity,
}

impl Draft {
    /// Returns the identity that `server` drew in `dir` at its first start, or else makes one from `random`, which
    /// comes from the system's random source. The identity is durable on return. Creates `dir` if necessary.
    ///
    /// # Errors
    /// [`StorageError::Exists`] if the directory is in use (if it has a storage, open that), [`StorageError::Drafted`]
    /// if the identity belongs to another server, [`StorageError::Identity`] if the file is damaged, and I/O errors.
    pub(crate) fn find_or_draw(
        dir: &Path,
        server: ServerId,
        random: [u8; 16],
    ) -> Result<Self, StorageError> {
        let failed = |source| StorageError::io(format!("cannot create {}", dir.display()), source);
        fs::create_dir_all(dir).map_err(failed)?;
        match Self::load(dir)? {
            Some(draft) if draft.server == server && !dir.join(identity::FILE).exists() => {
                Ok(draft)
            }
            Some(Self { server: found, .. }) if found != server => Err(StorageError::Drafted {
                file: dir.join(FILE),
                found,
                server,
            }),
            None if is_alone(dir).map_err(failed)? => {
                // In a message, 0 means that the sender does not know the identity.
                let number = u128::from_le_bytes(random).max(1);
                let server_identity = ServerIdentity(number);
                let draft = Self {
                    server,
                    server_identity,
                };
                draft.save(dir)?;
                Ok(draft)
            }
            _ => {
                let dir = dir.to_owned();
                Err(StorageError::Exists { dir })
            }
        }
    }

    /// Reads the file, if it exists.
    pub(super) fn load(dir: &Path) -> Result<Option<Self>, StorageError> {
        let file = dir.join(FILE);
        let bytes = match fs::read(&file) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => {
                let what = format!("cannot read {}", file.display());
                return Err(StorageError::io(what, source));
            }
        };
        let draft = str::from_utf8(&bytes).ok().and_then(parse);
        let draft = draft.filter(|draft| draft.render().as_bytes() == bytes);
        draft.map(Some).ok_or_else(|| {
            let what = "its contents have changed".to_owned();
            StorageError::Identity { file, what }
        })
    }

    /// Durably removes the file, if it exists. Called once the storage is complete.
    pub(super) fn remove(dir: &Path) -> Result<(), StorageError> {
        let file = dir.join(FILE);
        let removed = match fs::remove_file(&file) {
            Ok(()) => File::open(dir).and_then(|dir| dir.sync_all()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        };
        removed
            .map_err(|source| StorageError::io(format!("cannot remove {}", file.display()), source))
    }

    /// Writes the file atomically.
    fn save(&self, dir: &Path) -> Result<(), StorageError> {
        let file = dir.join(FILE);
        note::replace(&file, self.render().as_bytes(), 0o666)
            .and_then(|()| note::sync_with_parents(dir))
            .map_err(|source| StorageError::io(format!("cannot write {}", file.display()), source))
    }

    fn render(&self) -> String {
        let text = format!(
            "founding {FORMAT}\nserver {}\nidentity {:032x}\n",
            self.server.0, self.server_identity.0
        );
        let check = digest(0, text.as_bytes());
        format!("{text}check {check:016x}\n")
    }
}

/// Checks that `dir` contains at most a draft and its temporary file.
pub(super) fn is_alone(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if name != FILE && !is_temporary(&name, FILE) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether `name` is a temporary file that a crash has left while `file` was written.
pub(super) fn is_temporary(name: &OsStr, file: &str) -> bool {
    let name = name.to_string_lossy();
    name.starts_with(&format!(".{file}.")) || name == format!("{file}.new")
}

fn parse(text: &str) -> Option<Draft> {
    let field = |name: &str| {
        let mut lines = text.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
    };
    Some(Draft {
        server: ServerId(field("server")?.parse().ok()?),
        server_identity: ServerIdentity(u128::from_str_radix(field("identity")?, 16).ok()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{ClusterId, EngineStorage, Founding, Identity};

    fn draw(dir: &Path, server: u64, random: u8) -> Result<Draft, StorageError> {
        Draft::find_or_draw(dir, ServerId(server), [random; 16])
    }

    fn create(dir: &Path, draft: Draft) -> Result<(), StorageError> {
        let identity = Identity {
            cluster: ClusterId(7),
            server: draft.server,
            server_identity: draft.server_identity,
        };
        EngineStorage::create(dir, identity, Founding::First)
    }

    #[test]
    fn a_draft_is_reused_after_a_restart() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path().join("data/server");
        let draft = draw(&dir, 3, 1).expect("drawn");
        assert_eq!(draft.server_identity, ServerIdentity(u128::MAX / 255));
        assert_eq!(draw(&dir, 3, 2).expect("found"), draft);
        let other = draw(&dir, 4, 2).expect_err("another server's");
        assert!(matches!(other, StorageError::Drafted { .. }));
        assert!(other.to_string().contains("--id 3"), "{other}");
    }

    #[test]
    fn a_directory_in_use_is_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("letter"), b"dear").expect("written");
        let refused = draw(dir.path(), 1, 1).expect_err("in use");
        assert!(matches!(refused, StorageError::Exists { .. }));
        fs::remove_file(dir.path().join("letter")).expect("removed");
        for leftover in ["founding.new", ".founding.a1B2c3"] {
            fs::write(dir.path().join(leftover), b"foun").expect("written");
        }
        let draft = draw(dir.path(), 1, 1).expect("a crash's leftover is ignored");
        create(dir.path(), draft).expect("created");
        let refused = draw(dir.path(), 1, 1).expect_err("has a storage");
        assert!(matches!(refused, StorageError::Exists { .. }));
    }

    #[test]
    fn a_damaged_draft_is_not_drawn_again() {
        let dir = tempfile::tempdir().expect("a directory");
        draw(dir.path(), 1, 1).expect("drawn");
        let file = dir.path().join(FILE);
        let text = fs::read(&file).expect("read");
        for at in 0..text.len() {
            let mut broken = text.clone();
            broken[at] ^= 1;
            for broken in [&broken[..], &text[..at]] {
                fs::write(&file, broken).expect("written");
                let refused = draw(dir.path(), 1, 2).expect_err("damaged");
                assert!(matches!(refused, StorageError::Identity { .. }));
            }
        }
    }

    #[test]
    fn an_interrupted_creation_can_be_repeated() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path();
        let draft = draw(dir, 1, 1).expect("drawn");
        let text = fs::read(dir.join(FILE)).expect("read");
        create(dir, draft).expect("created");
        assert!(!dir.join(FILE).exists(), "creation removes the draft");
        // Simulate a crash before the identity file is in place.
        fs::write(dir.join(FILE), &text).expect("written");
        fs::rename(dir.join(identity::FILE), dir.join("identity.new")).expect("renamed");
        fs::write(dir.join(".identity.a1B2c3"), b"form").expect("written");
        let refused = EngineStorage::open(dir).expect_err("not made");
        assert!(matches!(refused, StorageError::NotCreated { .. }));
        assert_eq!(draw(dir, 1, 2).expect("found"), draft);
        create(dir, draft).expect("created again");
        assert!(!dir.join(FILE).exists());
        // Simulate a crash after it is in place.
        fs::write(dir.join(FILE), &text).expect("written");
        let refused = create(dir, draft).expect_err("made already");
        assert!(matches!(refused, StorageError::Exists { .. }));
        let refused = draw(dir, 1, 2).expect_err("made already");
        assert!(matches!(refused, StorageError::Exists { .. }));
        let (_, stored) = EngineStorage::open(dir).expect("opened");
        assert_eq!(stored.identity.server_identity, draft.server_identity);
        assert!(!dir.join(FILE).exists(), "opening removes the draft");
    }

    #[test]
    fn creation_requires_the_drafted_identity() {
        let dir = tempfile::tempdir().expect("a directory");
        let draft = draw(dir.path(), 1, 1).expect("drawn");
        let other = Draft {
            server_identity: ServerIdentity(5),
            ..draft
        };
        let refused = create(dir.path(), other).expect_err("wrong identity");
        assert!(matches!(refused, StorageError::Exists { .. }));
        create(dir.path(), draft).expect("created");
    }

    #[test]
    fn a_storage_that_lost_its_identity_is_not_made_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let draft = draw(dir.path(), 1, 1).expect("drawn");
        create(dir.path(), draft).expect("created");
        EngineStorage::open(dir.path()).expect("opened");
        fs::remove_file(dir.path().join(identity::FILE)).expect("removed");
        let refused = draw(dir.path(), 1, 1).expect_err("damaged");
        assert!(matches!(refused, StorageError::Exists { .. }));
        let refused = EngineStorage::open(dir.path()).expect_err("damaged");
        assert!(matches!(refused, StorageError::Missing { .. }));
    }
}
