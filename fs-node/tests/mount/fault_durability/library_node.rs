//! A process with a node of the Rust library, which makes the changes that the library's durability test sends it.
//!
//! Requests and replies are lines of JSON on a Unix socket, and each connection has a task of its own. Any error of
//! the library ends the process, and so fails the test.

use std::io::{self, BufRead, BufReader, Write};
use std::ops::Range;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{self, Stdio};
use std::{env, fs, panic, thread};

use dlm_locks::Servers;
use fs_node::gfs2::Error;
use fs_node::gfs2::attribute::SetMode;
use fs_node::gfs2::namespace::RenameMode;
use fs_node::{AlignedBuf, IoError, Node, NodeConfig, OnWithdraw};
use fs_node::{Mapping, Protection, QuotaMode, Share, Task, UserBuf};
use glockwork_testing::child::Killed;
use glockwork_testing::wait::until;
use serde::{Deserialize, Serialize};

use super::slot::{DIRECTORIES, SECTOR_BYTES, State, bytes, stamps_of};
use crate::stage::Stage;

pub(super) const NODES: usize = 3;
const VARIABLE: &str = "GLOCKWORK_LIBRARY_NODE";
/// The test that calls [`serve_if_asked`].
const ENTRY: &str = "fault_durability::library::killing_nodes_loses_no_durable_data";
const ATTRIBUTE: &str = "user.stamps";
const PAGE_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Way {
    Buffered,
    Direct,
    Mapped,
    Appended,
}

/// A change of the first of two paths. Positions are in sectors.
#[derive(Serialize, Deserialize)]
pub(super) enum Change {
    Write(Way, usize, Range<u64>),
    Resize(usize),
    Allocate(Range<usize>),
    Punch(Range<usize>),
    Attribute(Range<u64>),
    Rename,
    Link,
    Remove,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Change {
        paths: [PathBuf; 2],
        change: Change,
        syncs: bool,
    },
    /// Reads a file, and syncs it and its directory.
    Read(PathBuf, Way),
    /// Makes a change that no slot records, and checks that no write of a page is half visible.
    Churn(u64),
}

pub(super) struct Process {
    pub(super) node: usize,
    pub(super) name: String,
    socket: PathBuf,
    child: Killed,
}

impl Process {
    pub(super) fn start(stage: &Stage, node: usize, life: usize) -> Self {
        let (name, socket) = (
            format!("node{node}-{life}"),
            stage.path(&format!("socket{node}")),
        );
        let _ = fs::remove_file(&socket);
        let order = serde_json::to_string(&(&name, &stage.volume, stage.endpoints(), &socket));
        let mut command = stage.command(env::current_exe().unwrap());
        stage.leases.prepare_bidder(&mut command);
        command
            .args(["--exact", ENTRY, "--nocapture"])
            .env(VARIABLE, order.unwrap());
        let child = Killed(command.stdout(Stdio::null()).spawn().unwrap());
        Self {
            node,
            name,
            socket,
            child,
        }
    }

    pub(super) fn assert_runs(&mut self) {
        assert_eq!(self.child.0.try_wait().unwrap(), None, "{}", self.name);
    }

    pub(super) fn await_start(&mut self) {
        until("the node has started", || {
            self.assert_runs();
            self.socket.exists()
        });
    }

    pub(super) fn kill(&mut self) {
        self.assert_runs();
        self.child.0.kill().unwrap();
        self.child.0.wait().unwrap();
    }

    /// Makes the node leave the cluster. All callers must have been dropped.
    pub(super) fn stop(mut self) {
        fs::write(self.socket.with_extension("stop"), "").unwrap();
        UnixStream::connect(&self.socket).unwrap();
        assert!(self.child.0.wait().unwrap().success(), "{}", self.name);
    }
}

/// One thread's connections to the nodes.
pub(super) struct Caller([(PathBuf, Option<BufReader<UnixStream>>); NODES]);

impl Caller {
    pub(super) fn new(stage: &Stage) -> Self {
        Self([0, 1, 2].map(|node| (stage.path(&format!("socket{node}")), None)))
    }

    /// Fails if the node is dead, or has died since the last request.
    pub(super) fn ask(&mut self, node: usize, request: &Request) -> io::Result<Option<Vec<u64>>> {
        let (socket, kept) = &mut self.0[node];
        let mut stream = match kept.take() {
            Some(stream) => stream,
            None => BufReader::new(UnixStream::connect(socket)?),
        };
        writeln!(stream.get_ref(), "{}", serde_json::to_string(request)?)?;
        let mut line = String::new();
        stream.read_line(&mut line)?;
        let reply = serde_json::from_str(&line)?;
        *kept = Some(stream);
        Ok(reply)
    }

    pub(super) fn read(
        &mut self,
        node: usize,
        names: &[PathBuf; 2],
        way: Way,
    ) -> io::Result<State> {
        let mut read = |name: usize| self.ask(node, &Request::Read(names[name].clone(), way));
        Ok([read(0)?, read(1)?])
    }
}

/// Runs a node and exits, if this process was started by [`Process::start`].
pub(super) fn serve_if_asked() {
    let Ok(order) = env::var(VARIABLE) else {
        return;
    };
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        report(panic);
        process::exit(1);
    }));
    let (name, volume, servers, socket): (String, PathBuf, String, PathBuf) =
        serde_json::from_str(&order).unwrap();
    let config = NodeConfig {
        quotas: QuotaMode::Account,
        on_withdraw: OnWithdraw::new(|why| panic!("the node withdraws: {why}")),
        ..NodeConfig::new(name, volume, Servers::parse(&servers).unwrap())
    };
    let node = Node::start(config).unwrap();
    assert_eq!(
        node.counters().journals_found_dirty,
        0,
        "nobody has replayed the journal"
    );
    let task = node.task("start");
    for number in 0..DIRECTORIES {
        tolerate_races(task.make_directory(task.root(), format!("shared{number}")));
    }
    task.sync(task.root()).unwrap();
    drop(task);
    let (listener, stop) = (
        UnixListener::bind(&socket).unwrap(),
        socket.with_extension("stop"),
    );
    thread::scope(|scope| {
        for stream in listener.incoming().take_while(|_| !stop.exists()) {
            let (stream, node) = (stream.unwrap(), &node);
            scope.spawn(move || {
                let server = Server(node, node.task("caller"));
                for line in BufReader::new(&stream).lines() {
                    let reply = server.serve(serde_json::from_str(&line.unwrap()).unwrap());
                    writeln!(&stream, "{}", serde_json::json!(reply.unwrap())).unwrap();
                }
            });
        }
    });
    node.stop().unwrap();
    process::exit(0);
}

/// Returns `None` if another caller, or one that has died, has made or removed a name first.
fn tolerate_races<T>(result: Result<T, IoError>) -> Option<T> {
    match result {
        Err(IoError::Filesystem(Error::Exists | Error::NotFound)) => None,
        result => Some(result.unwrap()),
    }
}

const fn offset(sector: usize) -> u64 {
    (sector * SECTOR_BYTES) as u64
}

struct Server<'a>(&'a Node, Task);

impl Server<'_> {
    fn serve(&self, request: Request) -> Result<Option<Vec<u64>>, IoError> {
        let task = &self.1;
        match request {
            Request::Change {
                paths,
                change,
                syncs,
            } => {
                let places = [self.place(&paths[0])?, self.place(&paths[1])?];
                let changed = self.change(places, change)?;
                let mut inodes = changed
                    .into_iter()
                    .chain(places.map(|it| it.0))
                    .filter(|_| syncs);
                inodes.try_for_each(|inode| task.sync(inode))?;
            }
            Request::Read(path, way) => {
                let (directory, name) = self.place(&path)?;
                let inode = tolerate_races(task.look_up(directory, name));
                inode
                    .into_iter()
                    .chain([directory])
                    .try_for_each(|it| task.sync(it))?;
                let bytes = match inode {
                    Some(inode) if name.starts_with("attribute") => {
                        match task.attribute(inode, ATTRIBUTE) {
                            Err(IoError::Filesystem(Error::NoAttribute)) => None,
                            value => Some(value?),
                        }
                    }
                    Some(inode) => Some(self.read(inode, way)?),
                    None => None,
                };
                return Ok(bytes.as_deref().map(stamps_of));
            }
            Request::Churn(number) => self.churn(number)?,
        }
        Ok(None)
    }

    fn place<'p>(&self, path: &'p Path) -> Result<(u64, &'p str), IoError> {
        let path = path.to_str().unwrap();
        let (directory, name) = path.split_once('/').unwrap_or((".", path));
        Ok((self.1.resolve(directory)?, name))
    }

    /// Looks a file up, or creates it.
    fn file(&self, (directory, name): (u64, &str)) -> Result<u64, IoError> {
        let found = tolerate_races(self.1.look_up(directory, name));
        let made = found.or_else(|| tolerate_races(self.1.create_file(directory, name)));
        made.map_or_else(|| self.1.look_up(directory, name), Ok)
    }

    /// Returns the file's inode, unless it was removed.
    fn change(
        &self,
        [place, other]: [(u64, &str); 2],
        change: Change,
    ) -> Result<Option<u64>, IoError> {
        let (task, inode) = (&self.1, self.file(place)?);
        let range = |sectors: Range<usize>| offset(sectors.start)..offset(sectors.end);
        match change {
            Change::Write(way, at, stamps) => self.write(inode, way, offset(at), &bytes(stamps))?,
            Change::Resize(sectors) => task.truncate(inode, offset(sectors))?,
            Change::Allocate(sectors) => task.allocate(inode, range(sectors), true)?,
            Change::Punch(sectors) => task.punch_hole(inode, range(sectors))?,
            Change::Attribute(stamps) => {
                task.set_attribute(inode, ATTRIBUTE, &bytes(stamps), SetMode::Any)?
            }
            Change::Rename => task.rename(place, other, RenameMode::Replace)?,
            Change::Link => task.link(inode, other.0, other.1)?,
            Change::Remove => {
                // A mapping keeps the file readable.
                let before = self.read(inode, Way::Buffered)?;
                let mapping = (!before.is_empty()).then(|| self.map(inode, before.len()));
                task.unlink(place.0, place.1)?;
                assert_eq!(
                    mapping.map_or_else(Vec::new, |it| load(&it, before.len())),
                    before
                );
                return Ok(None);
            }
        }
        Ok(Some(inode))
    }

    fn map(&self, inode: u64, bytes: usize) -> Mapping {
        let bytes = bytes.next_multiple_of(PAGE_BYTES);
        self.0
            .map(inode, 0, bytes, Share::Shared, Protection::ReadWrite)
            .unwrap()
    }

    fn write(&self, inode: u64, way: Way, at: u64, bytes: &[u8]) -> Result<(), IoError> {
        let mut buffer = AlignedBuf::new(bytes.len());
        let buffer = &mut buffer[..bytes.len()];
        buffer.copy_from_slice(bytes);
        let (task, buffers) = (&self.1, [UserBuf::of(buffer)]);
        let written = match way {
            Way::Buffered => task.write(inode, at, &buffers)?,
            Way::Direct => task.direct_write(inode, at, &buffers)?,
            Way::Appended => task.append(inode, &buffers)?,
            Way::Mapped => {
                let mapping = self.map(inode, at as usize + bytes.len());
                for (word, at) in bytes.as_chunks().0.iter().zip((at as usize..).step_by(8)) {
                    mapping.try_store_u64(at, u64::from_le_bytes(*word))?;
                }
                return Ok(());
            }
        };
        assert_eq!(written.bytes, bytes.len());
        Ok(())
    }

    fn read(&self, inode: u64, way: Way) -> Result<Vec<u8>, IoError> {
        let size = self.1.attributes(inode)?.size as usize;
        let mut buffer = AlignedBuf::new(size.next_multiple_of(PAGE_BYTES).max(PAGE_BYTES));
        let read = match way {
            Way::Mapped if size > 0 => return Ok(load(&self.map(inode, size), size)),
            Way::Direct => self.1.direct_read(inode, 0, &[UserBuf::of(&mut buffer)])?,
            _ => self.1.read(inode, 0, &[UserBuf::of(&mut buffer)])?,
        };
        Ok(buffer[..read.bytes].to_vec())
    }

    fn churn(&self, number: u64) -> Result<(), IoError> {
        let (task, root) = (&self.1, self.1.root());
        let (page, way) = (
            self.file((root, "page"))?,
            [Way::Buffered, Way::Direct][number as usize >> 3 & 1],
        );
        let directory = format!("directory{}", number >> 4 & 3);
        match number % 8 {
            0 => self.write(page, way, 0, &number.to_le_bytes().repeat(PAGE_BYTES / 8))?,
            1 | 2 => {
                let read = self.read(page, way)?;
                assert!(
                    read.chunks(8).all(|word| word == &read[..8]),
                    "half of a write is visible"
                );
            }
            3 => _ = tolerate_races(task.make_directory(root, directory)),
            4 => _ = tolerate_races(task.remove_directory(root, directory)),
            _ => {}
        }
        Ok(())
    }
}

fn load(mapping: &Mapping, bytes: usize) -> Vec<u8> {
    let words = (0..bytes)
        .step_by(8)
        .map(|at| mapping.try_load_u64(at).unwrap());
    words.flat_map(u64::to_le_bytes).collect()
}
