//! Keeps a copy of the mount's list of unflushed and lost changes, so that the list survives the daemon's death. The
//! copy is a local file that lasts until the host reboots. Each line of the file adds or removes one [`Target`].

use std::collections::HashSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use fs_core::mount_life::{Losses, Target};
use serde::{Deserialize, Serialize};

/// How many outdated lines the file may have, in addition to one line for each target.
const SPARE_LINES: usize = 4096;

/// A line of the file: whether the target is added to the list or removed from it, and the target.
#[derive(Serialize, Deserialize)]
struct Line(bool, #[serde(with = "StoredTarget")] Target);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Target")]
enum StoredTarget {
    Inode(u64, u64),
    Path(String),
}

pub(super) struct ListCopy {
    path: PathBuf,
    /// The open file and its number of lines. `None` if the file has to be rewritten.
    file: Option<(File, usize)>,
}

impl ListCopy {
    /// Opens the copy, and returns what an earlier daemon has left there.
    pub(super) fn open(path: PathBuf) -> io::Result<(Self, Losses)> {
        let directory = path.parent().unwrap_or(&path);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        File::options().create(true).append(true).open(&path)?;
        let mut left = HashSet::new();
        for line in fs::read(&path)?.split(|&byte| byte == b'\n') {
            match serde_json::from_slice(line) {
                Ok(Line(true, target)) => _ = left.insert(target),
                Ok(Line(false, target)) => _ = left.remove(&target),
                // A truncated line belongs to a change that was not acknowledged.
                Err(_) => {}
            }
        }
        Ok((Self { path, file: None }, Losses::from_copy(left)))
    }

    /// Brings the copy up to date after these targets have changed, and after an earlier failure.
    pub(super) fn update(&mut self, losses: &Losses, targets: &[Target]) -> io::Result<()> {
        let lines_max = 2 * losses.count() + SPARE_LINES;
        self.file = Some(match self.file.take() {
            Some((mut file, count)) if count + targets.len() <= lines_max => {
                file.write_all(&lines(losses, targets.iter())?)?;
                (file, count + targets.len())
            }
            _ => {
                let draft = self.path.with_extension("new");
                let mut file = File::create(&draft)?;
                file.write_all(&lines(losses, losses.listed())?)?;
                fs::rename(draft, &self.path)?;
                (file, losses.listed().count())
            }
        });
        Ok(())
    }

    /// Removes the file, unless the next daemon needs it.
    pub(super) fn close(&mut self, losses: &Losses) {
        if losses.listed().next().is_none() {
            let _ = fs::remove_file(&self.path);
            self.file = None;
        }
    }
}

fn lines<'a>(losses: &Losses, targets: impl Iterator<Item = &'a Target>) -> io::Result<Vec<u8>> {
    let mut lines = Vec::new();
    for target in targets {
        serde_json::to_writer(&mut lines, &Line(losses.is_listed(target), target.clone()))?;
        lines.push(b'\n');
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_daemon_finds_what_is_listed_in_a_file_of_bounded_length() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("list");
        fs::write(
            &path,
            "[true,{\"Inode\":[1,2]}]\n[true,{\"Path\":\"a\\nb\"}]\n[true,{\"Ino",
        )
        .unwrap();
        let (mut copy, losses) = ListCopy::open(path.clone()).unwrap();
        assert_eq!(
            losses,
            Losses::from_copy([Target::Inode(1, 2), Target::Path("a\nb".into())])
        );
        for number in 0..SPARE_LINES as u64 {
            let passing = [Target::Inode(number, 1)];
            copy.update(
                &Losses::from_copy(losses.listed().chain(&passing).cloned()),
                &passing,
            )
            .unwrap();
            copy.update(&losses, &passing).unwrap();
        }
        copy.close(&losses);
        assert!(fs::read_to_string(&path).unwrap().lines().count() < SPARE_LINES + 8);
        assert_eq!(ListCopy::open(path).unwrap().1, losses);
    }

    #[test]
    fn a_copy_that_cannot_be_written_fails_each_update() {
        let directory = tempfile::tempdir().unwrap();
        let (mut copy, losses) = ListCopy::open(directory.path().join("list")).unwrap();
        drop(directory);
        assert!(copy.update(&losses, &[Target::Inode(1, 1)]).is_err());
        assert!(copy.update(&losses, &[]).is_err());
    }
}
