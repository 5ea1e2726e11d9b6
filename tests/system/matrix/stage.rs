//! [`Stage`], the fixture that repeats a read or write that was recorded on Linux's gfs2, to compare the results.
//!
//! It has two filesystem nodes. One does the I/O on file A, with a buffer that may map A or another file, B. The other
//! node writes the files before and checks them after. So the first starts with a cold cache, and the check sees the
//! data as the rest of the cluster does.

use fs_core::direct_io::Direction;
use fs_core::limits::PAGE_BYTES;
use fs_node::{AlignedBuf, Mapping, Node, Policy, Protection, Share, Task, UserBuf};
use tests::cluster::{Cluster, file};

use super::recording::{Answer, Case, Memory};

/// The maximum length of an I/O. The files are twice as long.
const BYTES_MAX: usize = 1 << 20;
const FILE_BYTES: usize = 2 * BYTES_MAX;
const A: u64 = file(1);
const B: u64 = file(2);
/// Variants of B: one that ends inside the buffer, and one without blocks.
const SHORT: u64 = file(3);
const HOLE: u64 = file(4);
/// How many bytes the short B extends past the buffer's middle. Any value from 1 to the page size gives the recorded
/// results.
const TAIL: usize = 100;

/// Volume and nodes.
pub(crate) struct Stage {
    cluster: Cluster,
    node: Node,
    other: Node,
}

/// A buffer and its expected contents.
struct Buffer {
    mapping: Option<Mapping>,
    plain: AlignedBuf,
    /// The readable bytes. Shorter than the buffer if the mapped file ends first.
    content: Vec<u8>,
}

impl Stage {
    pub(crate) fn new(policy: Policy) -> Self {
        let cluster = Cluster::new(4, FILE_BYTES as u64);
        let (node, other) = (cluster.node("node1", policy), cluster.node("node2", policy));
        Self {
            cluster,
            node,
            other,
        }
    }

    pub(crate) fn endpoint(&self) -> &str {
        self.cluster.endpoint()
    }

    /// Runs a case and returns its result. Panics if the contents of the buffer or file do not match that result.
    pub(crate) fn run(&self, case: Case) -> Answer {
        let mut file = pattern(1, 2 * case.len);
        self.write(A, &file);
        let (task, len) = (self.node.task("task"), case.len);
        let mut buffer = self.buffer(case);
        let buf = match &buffer.mapping {
            Some(mapping) => mapping.buf(0, len),
            None => UserBuf::of(&mut buffer.plain[..len]),
        };
        let io = match (case.is_direct, case.direction) {
            (true, Direction::Read) => Task::direct_read,
            (true, Direction::Write) => Task::direct_write,
            (false, Direction::Read) => Task::read,
            (false, Direction::Write) => Task::write,
        };
        let (bytes, answer) = match io(&task, A, 0, &[buf]) {
            Ok(outcome) => (outcome.bytes, Answer::Bytes(outcome.bytes)),
            Err(error) => {
                let text = error.to_string();
                let name = text.split(':').next().unwrap_or_default();
                (0, Answer::Error(name.to_owned()))
            }
        };
        let mut content = buffer.content.clone();
        match case.direction {
            Direction::Read => {
                let seen = bytes.min(content.len());
                content[..seen].copy_from_slice(&file[..seen]);
                if case.memory == Memory::SameFile {
                    file.copy_within(..bytes, len);
                }
            }
            Direction::Write => {
                // The mapping reads as zeros from the end of its file to the end of the page.
                let mut source = content.clone();
                source.resize(len, 0);
                file[..bytes].copy_from_slice(&source[..bytes]);
            }
        }
        assert!(buffer.contents() == content, "{case:?}: the buffer");
        drop(buffer);
        assert!(self.read(file.len()) == file, "{case:?}: the file");
        answer
    }

    /// Creates a case's buffer, and touches it if the case requires that.
    fn buffer(&self, case: Case) -> Buffer {
        let len = case.len;
        let shared = |inode, offset: usize| (inode, offset as u64, Share::Shared);
        let (inode, offset, share) = match case.memory {
            Memory::Plain => {
                let content = match case.is_touched {
                    true => pattern(3, len),
                    false => vec![0; len],
                };
                let mut plain = AlignedBuf::new(len);
                if case.is_touched {
                    plain[..len].copy_from_slice(&content);
                }
                return Buffer {
                    mapping: None,
                    plain,
                    content,
                };
            }
            Memory::Other | Memory::ReadOnly => shared(B, 0),
            Memory::PastEnd => shared(SHORT, 0),
            Memory::Hole => shared(HOLE, 0),
            Memory::SameFile => shared(A, len),
            Memory::SameBytes => shared(A, 0),
            Memory::Private => (A, 0, Share::Private),
        };
        let mut content = self.fill(case, inode);
        let protection = match case.memory {
            Memory::ReadOnly => Protection::Read,
            _ => Protection::ReadWrite,
        };
        let mapping = self.node.map(inode, offset, len, share, protection);
        let mapping = mapping.expect("a mapping");
        if case.is_touched {
            touch(&mapping, &mut content, protection, share);
        }
        Buffer {
            mapping: Some(mapping),
            plain: AlignedBuf::new(1),
            content,
        }
    }

    /// Makes the file that is mapped, and returns the mapping's expected contents.
    fn fill(&self, case: Case, inode: u64) -> Vec<u8> {
        let len = case.len;
        let other = self.other.task("before");
        match inode {
            B => {
                self.write(B, &pattern(2, len));
                pattern(2, len)
            }
            SHORT => {
                let content = pattern(2, len / 2 + TAIL);
                other.truncate(SHORT, 0).expect("an empty file");
                let written = other.write(SHORT, 0, &[UserBuf::of(&mut content.clone())]);
                assert_eq!(written.expect("written").bytes, content.len());
                content
            }
            HOLE => {
                other.truncate(HOLE, 0).expect("an empty file");
                other.truncate(HOLE, len as u64).expect("a hole");
                vec![0; len]
            }
            _ if case.memory == Memory::SameFile => pattern(1, 2 * len).split_off(len),
            _ => pattern(1, len),
        }
    }

    fn write(&self, inode: u64, content: &[u8]) {
        let mut buf = AlignedBuf::new(content.len());
        buf.copy_from_slice(content);
        let task = self.other.task("before");
        let written = task.direct_write(inode, 0, &[UserBuf::of(&mut buf)]);
        assert_eq!(written.expect("written").bytes, content.len());
    }

    fn read(&self, len: usize) -> Vec<u8> {
        let mut content = vec![0; len];
        let task = self.other.task("after");
        let read = task.read(A, 0, &[UserBuf::of(&mut content)]);
        assert_eq!(read.expect("read").bytes, len);
        content
    }

    /// Unmounts, and returns the volume's cluster.
    pub(crate) fn end(self) -> Cluster {
        self.node.stop().expect("stopping a node");
        self.other.stop().expect("stopping a node");
        self.cluster
    }
}

impl Buffer {
    /// Reads the buffer's current contents.
    fn contents(&self) -> Vec<u8> {
        let Some(mapping) = &self.mapping else {
            return self.plain[..self.content.len()].to_vec();
        };
        let words = (0..self.content.len()).step_by(8);
        let mut seen: Vec<u8> = words
            .flat_map(|at| mapping.load_u64(at).to_le_bytes())
            .collect();
        seen.truncate(self.content.len());
        seen
    }
}

/// Loads a word from each page of the file and, if the mapping is writable, stores one. In a private mapping it stores
/// a different word, which must not reach the file.
fn touch(mapping: &Mapping, content: &mut [u8], protection: Protection, share: Share) {
    for at in (0..content.len()).step_by(PAGE_BYTES) {
        let word = mapping.load_u64(at);
        if protection == Protection::ReadWrite {
            let word = match share {
                Share::Shared => word,
                Share::Private => !word,
            };
            mapping.store_u64(at, word);
            content[at..at + 8].copy_from_slice(&word.to_le_bytes());
        }
    }
}

/// Generates words that are unique to the file and offset.
fn pattern(file: u64, len: usize) -> Vec<u8> {
    let words = (0..len.div_ceil(8) as u64).map(|at| (file << 56) + at + 1);
    let mut bytes: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
    bytes.truncate(len);
    bytes
}
