//! A workload of the coherence checker for two mounts: all programs create, look up, rename and remove the same few
//! names in two directories. Each runs `play` and saves its calls on the `Board`, the state that the programs share
//! outside the volume. `verify` then checks that the history is linearizable.
//!
//! A name is an index: even names lie in one directory, and odd names in the other. Names 0 and 1 are only ever
//! replaced, so they always exist.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, RenameFlags};
use rustix::fs::{openat, unlinkat};
use rustix::io::Errno;

use super::order::{self, Call, Entry, Event, NAMES, Names};
use super::program::{Board, Checked, PROGRAMS, Program, require};
use super::ways::Lock;
use crate::stage::open_or_create;

const DIRECTORIES: [&str; 2] = ["left", "right"];
const LEAVES: [&str; NAMES / 2] = ["always", "x", "y"];
/// Bounds the time of the search in [`order::check`].
const STEPS_MAX: usize = 1500;

// Indexes of the shared counters of `Player::visit` calls, which put a temporary file into a directory.
const VISITS_BEGUN: usize = 0;
const VISITS_DONE: usize = 1;

#[derive(Clone, Copy, Debug)]
enum Verb {
    Stat,
    Open,
    List,
    /// Opens the name as a directory, lists it, and creates and removes a file in it.
    Visit,
    Create,
    CreateExclusive,
    Mkdir,
    Link,
    /// Renames a new file over the name.
    Replace,
    Unlink,
    Rmdir,
    Rename,
    RenameNoReplace,
    Exchange,
}

const LOOKS: [Verb; 4] = [Verb::Stat, Verb::Open, Verb::List, Verb::Visit];
const MAKES: [Verb; 5] = [
    Verb::Create,
    Verb::CreateExclusive,
    Verb::Mkdir,
    Verb::Link,
    Verb::Replace,
];
const MOVES: [Verb; 3] = [Verb::Rename, Verb::RenameNoReplace, Verb::Exchange];

struct Player<'a> {
    program: &'a Program,
    events: Vec<Event>,
    /// The two directories, which stay open.
    listings: Vec<Dir>,
    /// A file that stays open whatever becomes of its name, with its inode number.
    kept: Option<(File, u64)>,
    /// The inode number of the file to which this program makes links.
    linked: u64,
}

fn relative(name: usize) -> PathBuf {
    Path::new(DIRECTORIES[name % 2]).join(LEAVES[name / 2])
}

/// Makes a file that holds its own inode number, and returns the number.
fn make_signed(path: &Path) -> io::Result<u64> {
    let file = File::create_new(path)?;
    let inode = file.metadata()?.ino();
    file.write_all_at(&inode.to_le_bytes(), 0)?;
    Ok(inode)
}

fn entry(found: io::Result<fs::Metadata>) -> io::Result<Entry> {
    match found {
        Ok(found) if found.is_dir() => Ok(Entry::Directory),
        Ok(found) => Ok(Entry::File(found.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Entry::Absent),
        Err(error) => Err(error),
    }
}

pub(super) fn prepare(board: &Board, dir: &Path) -> io::Result<()> {
    // A program that cannot begin leaves no history.
    (0..PROGRAMS).for_each(|number| board.save(&format!("events{number}"), &[(); 0]));
    let mut names = [Entry::Absent; NAMES];
    for (name, directory) in DIRECTORIES.iter().enumerate() {
        fs::create_dir(dir.join(directory))?;
        names[name] = Entry::File(make_signed(&dir.join(relative(name)))?);
    }
    board.save("names", &names);
    Ok(())
}

pub(super) fn play(program: &Program) -> Checked {
    let looks = program.shared_subset(&LOOKS);
    let mut changes = [program.shared_subset(&MAKES), program.shared_subset(&MOVES)].concat();
    changes.extend([Verb::Unlink, Verb::Rmdir]);
    let lock = program.pick_shared(&[None, None, None, Some(Lock::Flock), Some(Lock::Fcntl)]);
    // Names are cached for long only if few programs change them.
    let changes_names = program.number < program.pick_shared(&[1, 2, 4, PROGRAMS]);
    let failed = |error: io::Error| format!("a program cannot begin: {error}");
    let lock_file = open_or_create(program.dir.join("lock")).map_err(failed)?;
    let list = |name| Ok(Dir::new(File::open(program.dir.join(name))?)?);
    let listings: io::Result<_> = DIRECTORIES.into_iter().map(list).collect();
    let linked = program.dir.join(format!("linked{}", program.number));
    let mut player = Player {
        program,
        events: Vec::new(),
        listings: listings.map_err(failed)?,
        kept: None,
        linked: make_signed(&linked).map_err(failed)?,
    };
    let played = program.repeat(STEPS_MAX, || {
        if !changes_names || program.one_in(3) {
            return player.step(program.pick(&looks));
        }
        let set = |kind| lock.map_or(Ok(()), |lock| lock.set(&lock_file, kind));
        set(libc::F_WRLCK).map_err(|error| format!("locking failed: {error}"))?;
        player.step(program.pick(&changes))?;
        set(libc::F_UNLCK).map_err(|error| format!("unlocking failed: {error}"))
    });
    (program.board).save(&format!("events{}", program.number), &player.events);
    played
}

/// Checks the history, to which it adds a final `stat` of each name on both mounts.
pub(super) fn verify(board: &Board, dirs: &[PathBuf; 2]) -> Checked {
    let load = |number| board.load::<Vec<Event>>(&format!("events{number}"));
    let mut events: Vec<Event> = (0..PROGRAMS).flat_map(load).collect();
    for (side, dir) in dirs.iter().enumerate() {
        let last = Program::new(0, side, dir.clone(), Board::open(&board.dir));
        for name in 0..NAMES {
            let (began, path) = (board.tick(), relative(name));
            let found = entry(fs::metadata(dir.join(&path)));
            let found = found.map_err(|error| format!("{path:?}: {error}"))?;
            events.push(Event {
                call: Call::Find(name, found),
                errno: 0,
                line: last.line(began, format!("the last stat of {path:?} = {found:?}")),
            });
        }
        check_link_counts(dir).map_err(|error| error.to_string())?;
    }
    order::check(board.load::<Names>("names"), &events)
}

fn check_link_counts(dir: &Path) -> io::Result<()> {
    let linked = (0..PROGRAMS).map(|number| format!("linked{number}").into());
    let paths = (0..NAMES).map(relative).chain(linked);
    let found = paths.filter_map(|path| fs::metadata(dir.join(path)).ok());
    let files: Vec<_> = found.filter(fs::Metadata::is_file).collect();
    for file in &files {
        let (inode, links) = (file.ino(), file.nlink());
        let names = files.iter().filter(|other| other.ino() == inode).count();
        if names as u64 != links {
            let why = format!("inode {inode} has {names} names and counts {links}");
            return Err(io::Error::other(why));
        }
    }
    Ok(())
}

impl Player<'_> {
    fn path(&self, name: usize) -> PathBuf {
        self.program.dir.join(relative(name))
    }

    fn step(&mut self, verb: Verb) -> Checked {
        let program = self.program;
        let name = match verb {
            Verb::Unlink | Verb::Rmdir | Verb::Rename | Verb::RenameNoReplace | Verb::Exchange => {
                program.within(2..NAMES)
            }
            _ => program.within(0..NAMES),
        };
        match verb {
            Verb::List => return self.list(name % 2),
            Verb::Visit => return self.visit(name),
            _ => {}
        }
        // The target of a rename: another name than `name`, and not 0 or 1.
        let to = 2 + (name.saturating_sub(2) + program.within(1..NAMES - 2)) % (NAMES - 2);
        let fresh = program.dir.join(DIRECTORIES[program.within(0..2)]);
        let fresh = fresh.join(format!("fresh{}", program.number));
        let new = match verb {
            Verb::Replace => program.call("make a new file", || make_signed(&fresh))?,
            _ => self.linked,
        };
        let (visits, began) = (program.board.get(VISITS_DONE), program.board.tick());
        let (call, result) = self.make_call(verb, [name, to], (&fresh, Entry::File(new)));
        let errno = result.as_ref().err().and_then(io::Error::raw_os_error);
        let said = result.map_or_else(|error| error.to_string(), |()| "ok".into());
        let text = format!("{verb:?} {:?}: {call:?} = {said}", relative(name));
        // `ENOTEMPTY` may be due to the temporary file of a visit. The history lacks those, so leave such a call out.
        let is_visited = program.board.get(VISITS_BEGUN) > visits;
        if errno != Some(libc::ENOTEMPTY) || !is_visited {
            self.record(began, call, errno.unwrap_or(0), text.clone());
        }
        let expected = [
            libc::ENOENT,
            libc::EEXIST,
            libc::EISDIR,
            libc::ENOTDIR,
            libc::ENOTEMPTY,
            libc::ESTALE,
        ];
        require(errno.is_none_or(|errno| expected.contains(&errno)), || text)?;
        if matches!(verb, Verb::Replace) && errno.is_some() {
            program.call("remove the new file", || fs::remove_file(&fresh))?;
        }
        self.check_kept()
    }

    fn record(&mut self, began: u64, call: Call, errno: i32, text: String) {
        let line = self.program.line(began, text.clone());
        self.events.push(Event { call, errno, line });
        self.program.note(began, text);
    }

    /// Makes the system call, and returns its description for the history and its result. `fresh` is the path of the
    /// file for `Replace`, and `new` is the inode that `Replace` or `Link` puts under the name.
    fn make_call(
        &mut self,
        verb: Verb,
        [name, to]: [usize; 2],
        (fresh, new): (&Path, Entry),
    ) -> (Call, io::Result<()>) {
        let (path, target) = (self.path(name), self.path(to));
        let linked = self
            .program
            .dir
            .join(format!("linked{}", self.program.number));
        let caller = self.program.caller;
        let rename = |flags| caller.rename(&path, &target, flags);
        let finding = |call: fn(usize, Entry) -> Call, found: io::Result<Entry>| {
            let entry = *found.as_ref().unwrap_or(&Entry::Absent);
            (call(name, entry), found.map(drop))
        };
        match verb {
            Verb::Stat => finding(Call::Find, entry(fs::metadata(&path))),
            Verb::Open => finding(Call::Find, entry(self.keep_open(File::open(&path)))),
            Verb::Create | Verb::CreateExclusive => {
                let (call, file): (fn(_, _) -> _, _) = match verb {
                    Verb::Create => (Call::OpenOrCreate, open_or_create(&path)),
                    _ => (Call::Make, File::create_new(&path)),
                };
                let found = self.keep_open(file);
                finding(call, found.map(|found| Entry::File(found.ino())))
            }
            Verb::Mkdir => (
                Call::Make(name, Entry::Directory),
                caller.make_directory(&path),
            ),
            Verb::Link => (Call::Make(name, new), fs::hard_link(linked, &path)),
            Verb::Replace => (
                Call::Replace(name, new),
                caller.rename(fresh, &path, RenameFlags::empty()),
            ),
            Verb::Unlink => (Call::Unlink(name), caller.remove(&path, AtFlags::empty())),
            Verb::Rmdir => (Call::Rmdir(name), caller.remove(&path, AtFlags::REMOVEDIR)),
            Verb::Rename => (Call::Rename(name, to), rename(RenameFlags::empty())),
            Verb::RenameNoReplace => (
                Call::RenameNoReplace(name, to),
                rename(RenameFlags::NOREPLACE),
            ),
            Verb::Exchange => (Call::Exchange(name, to), rename(RenameFlags::EXCHANGE)),
            Verb::List | Verb::Visit => unreachable!("these are several calls"),
        }
    }

    /// Keeps a file open until the next file is opened, and returns its metadata.
    fn keep_open(&mut self, file: io::Result<File>) -> io::Result<fs::Metadata> {
        let file = file?;
        let found = file.metadata().expect("fstat of an open file");
        self.kept = found.is_file().then(|| (file, found.ino()));
        Ok(found)
    }

    /// Checks that the open file has its own content: none if `open` has made it, and otherwise its inode number.
    fn check_kept(&mut self) -> Checked {
        let Some((file, inode)) = self.kept.take() else {
            return Ok(());
        };
        let mut bytes = [0; 8];
        let look = || Ok((file.read_at(&mut bytes, 0)?, file.metadata()?.len()));
        let sizes = (self.program).call(format_args!("pread and fstat of {inode}"), look)?;
        let is_itself = sizes == (0, 0) || (sizes == (8, 8) && bytes == inode.to_le_bytes());
        self.kept = self.program.one_in(2).then_some((file, inode));
        require(is_itself, || format!("{inode} holds {bytes:?}: {sizes:?}"))
    }

    /// Lists a directory through a descriptor that stays open.
    fn list(&mut self, directory: usize) -> Checked {
        let began = self.program.board.tick();
        let listing = &mut self.listings[directory];
        listing.rewind();
        let listed: Result<Vec<_>, _> = listing.collect();
        let listed = listed.map_err(|error| format!("a listing failed: {error}"))?;
        for name in (directory..NAMES).step_by(2) {
            let leaf = LEAVES[name / 2].as_bytes();
            let found = listed
                .iter()
                .filter(|one| one.file_name().to_bytes() == leaf);
            let found = found.map(|one| match one.file_type() {
                FileType::Directory => Entry::Directory,
                _ => Entry::File(one.ino()),
            });
            let mut found: Vec<Entry> = found.collect();
            found.resize(found.len().max(1), Entry::Absent);
            for entry in found {
                let text = format!("List {:?}: {entry:?}", relative(name));
                self.record(began, Call::Find(name, entry), 0, text);
            }
        }
        Ok(())
    }

    /// Works in a directory that others may move or remove at any moment, as a backup or a build does.
    fn visit(&mut self, name: usize) -> Checked {
        const STALE: &str = "ESTALE";
        let (program, path, began) = (self.program, self.path(name), self.program.board.tick());
        let leaf = format!("visitor{}", program.number);
        let visit = || {
            let dir = match openat(CWD, &path, OFlags::DIRECTORY, Mode::empty()) {
                Err(Errno::NOENT | Errno::NOTDIR) => return Ok("no directory"),
                Err(Errno::STALE) => return Ok(STALE),
                dir => dir?,
            };
            // This iterator takes the `ENOENT` of a removed directory for its end.
            match Dir::read_from(&dir) {
                Err(Errno::NOENT) => {}
                listing => listing?.try_for_each(|one| one.map(drop))?,
            }
            rustix::fs::fstat(&dir)?;
            match openat(&dir, &leaf, OFlags::CREATE | OFlags::EXCL, Mode::RUSR) {
                Err(Errno::NOENT) => return Ok("removed"),
                file => drop(file?),
            }
            unlinkat(&dir, &leaf, AtFlags::empty())?;
            Ok("visited")
        };
        program.board.add(VISITS_BEGUN, 1);
        let visited = program.call(format_args!("Visit {:?}", relative(name)), visit);
        program.board.add(VISITS_DONE, 1);
        if visited? == STALE {
            let text = format!("the open of a visit {:?} = {STALE}", relative(name));
            self.record(began, Call::Find(name, Entry::Absent), libc::ESTALE, text);
        }
        Ok(())
    }
}
