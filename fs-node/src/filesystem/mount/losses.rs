//! Lists the files whose acknowledged changes are not durable yet, so that `fsync` can report them if they are lost.
//!
//! A program may write through one descriptor and sync through another, long after the kernel has forgotten the inode,
//! and even after the daemon has died. So the list is apart from the table of inodes, and has a copy in a file that
//! lasts until the machine boots. Each line there adds or removes one [`Target`].

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The limit on unsaved targets. At the limit, a change is saved before it is acknowledged.
const UNSAVED_MAX: usize = 1 << 16;

/// The limit on lost targets that no `fsync` has reported.
const LOSSES_MAX: usize = 1 << 20;

/// How many outdated lines the file may have beyond one for each target.
const SPARE_LINES: usize = 4096;

/// The number of a change that has failed, and that no save covers.
const NEVER: u64 = u64::MAX;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Target {
    /// An inode's block and generation.
    Inode(u64, u64),
    /// A path that was given to a file. If that is lost, the path leads to another inode, or a later open creates one.
    Path(String),
}

/// Who has been told of a loss.
#[derive(PartialEq, Eq, Hash)]
enum Told {
    /// One of the loss's suspects, or `None` for any other process.
    Process(Option<u32>),
    Handle(u64),
}

struct Loss {
    /// The processes that ran at the time, any of which may have made the change.
    suspects: Arc<HashSet<u32>>,
    told: HashSet<Told>,
}

#[derive(Default)]
pub(super) struct Losses {
    /// The number of the last change.
    last: u64,
    /// The number of each target's last change.
    unsaved: HashMap<Target, u64>,
    lost: HashMap<Target, Loss>,
    path: Option<PathBuf>,
    /// The open copy and its number of lines, unless it has to be written anew.
    file: Option<(File, usize)>,
}

impl Losses {
    /// Keeps the copy in `path`. What an earlier daemon has left there counts as unsaved.
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let folder = path.parent().unwrap_or(&path);
        (DirBuilder::new().recursive(true).mode(0o700)).create(folder)?;
        let mut options = File::options();
        options.create(true).append(true).open(&path)?;
        let mut unsaved = HashMap::new();
        // A line that was cut short belongs to a change that was not acknowledged.
        for line in fs::read(&path)?.split(|&byte| byte == b'\n') {
            match serde_json::from_slice(line) {
                Ok((true, target)) => unsaved.insert(target, NEVER),
                Ok((false, target)) => unsaved.remove(&target),
                Err(_) => None,
            };
        }
        Ok(Self {
            unsaved,
            path: Some(path),
            ..Self::default()
        })
    }

    pub(super) const fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    pub(super) fn has_lost(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Notes a change. Returns false if the caller has to save it, because the list is full or cannot be written.
    pub(super) fn change(&mut self, target: Target) -> bool {
        self.last += 1;
        self.add(target, self.last) && self.unsaved.len() < UNSAVED_MAX
    }

    /// Notes a change that can no longer be saved.
    pub(super) fn fail(&mut self, target: Target) {
        self.add(target, NEVER);
    }

    fn add(&mut self, target: Target, number: u64) -> bool {
        if let Some(last) = self.unsaved.get_mut(&target) {
            *last = number.max(*last);
            return self.write(&[]).is_ok();
        }
        self.unsaved.insert(target.clone(), number);
        self.write(&[target]).is_ok()
    }

    /// Notes that the changes up to number `last` are durable, for the targets that the save `covers`.
    pub(super) fn save(&mut self, last: u64, covers: impl Fn(&Target) -> bool) {
        let saved = (self.unsaved).extract_if(|target, number| *number <= last && covers(target));
        let saved = Vec::from_iter(saved.map(|(target, _)| target));
        // Each save walks the whole table.
        self.unsaved.shrink_to(2 * self.unsaved.len() + 16);
        if !saved.is_empty() {
            let _ = self.write(&saved);
        }
    }

    /// Counts all unsaved changes as lost. `suspects` are the processes that run now.
    pub(super) fn lose(&mut self, suspects: HashSet<u32>) -> io::Result<()> {
        if self.lost.len() + self.unsaved.len() > LOSSES_MAX {
            self.lost.retain(|_, loss| loss.told.is_empty());
        }
        if self.lost.len() + self.unsaved.len() > LOSSES_MAX {
            return Err(io::Error::other(format!(
                "over {LOSSES_MAX} files have lost changes since this machine booted; reboot it"
            )));
        }
        let suspects = Arc::new(suspects);
        for (target, _) in self.unsaved.drain() {
            let (suspects, told) = (Arc::clone(&suspects), HashSet::new());
            self.lost.insert(target, Loss { suspects, told });
        }
        Ok(())
    }

    /// Returns whether an `fsync` must fail. Each suspect is told once, and so is the first of all other processes,
    /// which may be the `sync` of a suspect's script. A handle that has been told never succeeds again.
    pub(super) fn tell(
        &mut self,
        target: Target,
        handle: u64,
        process: impl FnOnce() -> Option<u32>,
    ) -> bool {
        let Some(loss) = self.lost.get_mut(&target) else {
            return false;
        };
        let suspect = process().filter(|process| loss.suspects.contains(process));
        if !loss.told.insert(Told::Process(suspect)) {
            return loss.told.contains(&Told::Handle(handle));
        }
        loss.told.insert(Told::Handle(handle));
        let _ = self.write(&[target]);
        true
    }

    /// Forgets a loss, because a program has discarded all that the target had.
    pub(super) fn discard(&mut self, target: Target) {
        if self.lost.remove(&target).is_some() {
            let _ = self.write(&[target]);
        }
    }

    /// Removes the copy, unless the next daemon needs it.
    pub(super) fn close(&mut self) {
        let is_needed = self.listed().next().is_some();
        if let Some(path) = self.path.as_ref().filter(|_| !is_needed) {
            let _ = fs::remove_file(path);
            self.file = None;
        }
    }

    /// Returns whether the next daemon would have to report the target.
    fn is_listed(&self, target: &Target) -> bool {
        let is_untold = |loss: &Loss| loss.told.is_empty();
        self.unsaved.contains_key(target) || self.lost.get(target).is_some_and(is_untold)
    }

    fn listed(&self) -> impl Iterator<Item = &Target> {
        let all = self.unsaved.keys().chain(self.lost.keys());
        all.filter(|target| self.is_listed(target))
    }

    /// Brings the copy up to date after these targets have changed.
    fn write(&mut self, targets: &[Target]) -> io::Result<()> {
        let Some(path) = &self.path else {
            return Ok(());
        };
        let lines_max = 2 * (self.unsaved.len() + self.lost.len()) + SPARE_LINES;
        self.file = Some(match self.file.take() {
            Some((mut file, lines)) if lines + targets.len() <= lines_max => {
                file.write_all(&self.lines(targets.iter())?)?;
                (file, lines + targets.len())
            }
            _ => {
                let draft = path.with_extension("new");
                let mut file = File::create(&draft)?;
                file.write_all(&self.lines(self.listed())?)?;
                fs::rename(draft, path)?;
                (file, self.listed().count())
            }
        });
        Ok(())
    }

    fn lines<'a>(&self, targets: impl Iterator<Item = &'a Target>) -> io::Result<Vec<u8>> {
        let mut lines = Vec::new();
        for target in targets {
            serde_json::to_writer(&mut lines, &(self.is_listed(target), target))?;
            lines.push(b'\n');
        }
        Ok(lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn inode(number: u64) -> Target {
        Target::Inode(number, 1)
    }

    #[test]
    fn a_save_covers_neither_later_nor_failed_changes() {
        let mut losses = Losses::default();
        losses.fail(inode(1));
        assert!([1, 2, 3].iter().all(|&one| losses.change(inode(one))));
        let last = losses.last();
        assert!(losses.change(inode(3)));
        losses.save(last, |_| true);
        losses.lose(HashSet::new()).unwrap();
        let told = [1, 2, 3].map(|number| losses.tell(inode(number), 1, || None));
        assert_eq!(told, [true, false, true]);
    }

    #[test]
    fn no_other_process_takes_the_error_from_one_that_may_have_written() {
        let mut losses = Losses::default();
        losses.change(inode(1));
        losses.lose([10, 11].into()).unwrap();
        let syncs = [(20, 1), (21, 2), (10, 3), (11, 4), (10, 5), (10, 3)];
        let told = syncs.map(|(process, handle)| losses.tell(inode(1), handle, || Some(process)));
        assert_eq!(told, [true, false, true, true, false, true]);
    }

    #[test]
    fn the_next_daemon_finds_what_was_neither_saved_nor_reported() {
        let folder = tempfile::tempdir().unwrap();
        let (path, name) = (folder.path().join("list"), Target::Path("a\nb".into()));
        let mut losses = Losses::open(path.clone()).unwrap();
        assert!(losses.change(inode(1)) && losses.change(inode(2)));
        losses.lose(HashSet::new()).unwrap();
        assert!(losses.tell(inode(2), 1, || None));
        for number in 0..SPARE_LINES as u64 {
            assert!(losses.change(inode(number)));
            losses.save(losses.last(), |_| true);
        }
        assert!(losses.change(name.clone()));
        losses.close();
        assert!(fs::read_to_string(&path).unwrap().lines().count() < SPARE_LINES + 8);
        let next = Losses::open(path).unwrap();
        assert_eq!(next.unsaved, [(inode(1), NEVER), (name, NEVER)].into());
    }

    #[test]
    fn a_change_that_cannot_be_listed_has_to_be_saved() {
        let folder = tempfile::tempdir().unwrap();
        let mut losses = Losses::open(folder.path().join("list")).unwrap();
        drop(folder);
        assert!(!losses.change(inode(1)) && !losses.change(inode(1)));
        let mut losses = Losses::default();
        let listed = (0..).take_while(|&number| losses.change(inode(number)));
        assert_eq!(listed.count(), UNSAVED_MAX - 1);
    }
}
