//! Creates BPF maps, and loads and attaches BPF programs, with the system call bpf(2).
//!
//! A map or an attached program lives only as long as its descriptor, which the kernel closes on `exec`. So nothing
//! outlives the process, however it ends.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

const MAP_CREATE: u32 = 0;
const MAP_UPDATE_ELEM: u32 = 2;
const MAP_DELETE_ELEM: u32 = 3;
const PROG_LOAD: u32 = 5;
const RAW_TRACEPOINT_OPEN: u32 = 17;

const MAP_TYPE_LRU_HASH: u32 = 9;
const PROG_TYPE_TRACING: u32 = 26;

/// Where a program runs. Each variant has the BTF id of the tracepoint or the kernel function.
#[derive(Clone, Copy)]
pub(super) enum Hook {
    Tracepoint(u32),
    Before(u32),
    After(u32),
    /// Before the function, which the kernel skips if the program returns an error.
    Instead(u32),
}

/// A hash table in the kernel, whose keys have `K` words and whose values have `V` words. If it is full, an insertion
/// evicts the least recently used entry.
pub(super) struct Map<const K: usize, const V: usize>(OwnedFd);

// The following structures are the variants of the kernel's `union bpf_attr`, up to the last field that we need.

#[repr(C)]
#[derive(Default)]
struct NewMap {
    kind: u32,
    key_bytes: u32,
    value_bytes: u32,
    entries_max: u32,
    _unused: [u32; 3],
    name: [u8; 16],
}

#[repr(C)]
#[derive(Default)]
struct Entry {
    map: RawFd,
    _padding: u32,
    key: u64,
    value: u64,
}

#[repr(C)]
#[derive(Default)]
struct NewProgram {
    kind: u32,
    instruction_count: u32,
    instructions: u64,
    licence: u64,
    _log_and_flags: [u32; 6],
    name: [u8; 16],
    _interface: u32,
    attach_type: u32,
    _debug_information: [u32; 9],
    attach_id: u32,
}

#[repr(C)]
#[derive(Default)]
struct NewLink {
    _name: u64,
    program: RawFd,
    _padding: u32,
}

impl<const K: usize, const V: usize> Map<K, V> {
    pub(super) fn new(name: &str, entries_max: u32) -> io::Result<Self> {
        let map = NewMap {
            kind: MAP_TYPE_LRU_HASH,
            key_bytes: 8 * K as u32,
            value_bytes: 8 * V as u32,
            entries_max,
            name: padded(name),
            ..NewMap::default()
        };
        // SAFETY: the command takes no address.
        unsafe { create(MAP_CREATE, &map) }.map(Self)
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Adds a key whose value is zero.
    pub(super) fn insert(&self, key: [u64; K]) -> io::Result<()> {
        let value = [0_u64; V];
        let entry = Entry {
            map: self.descriptor(),
            key: key.as_ptr() as u64,
            value: value.as_ptr() as u64,
            ..Entry::default()
        };
        // SAFETY: the key and the value have the map's sizes, and the kernel only reads them.
        unsafe { bpf(MAP_UPDATE_ELEM, &entry) }.map(drop)
    }

    /// Removes a key, and returns whether the map had it.
    pub(super) fn remove(&self, key: [u64; K]) -> bool {
        let entry = Entry {
            map: self.descriptor(),
            key: key.as_ptr() as u64,
            ..Entry::default()
        };
        // SAFETY: the key has the map's size, and the kernel only reads it.
        unsafe { bpf(MAP_DELETE_ELEM, &entry) }.is_ok()
    }
}

/// Makes the kernel run a program at `hook`, until the returned descriptor is closed.
pub(super) fn attach(name: &str, hook: Hook, instructions: &[[u8; 8]]) -> io::Result<OwnedFd> {
    // These are `BPF_TRACE_RAW_TP`, `BPF_TRACE_FENTRY`, `BPF_TRACE_FEXIT` and `BPF_MODIFY_RETURN`.
    let (attach_type, attach_id) = match hook {
        Hook::Tracepoint(id) => (23, id),
        Hook::Before(id) => (24, id),
        Hook::After(id) => (25, id),
        Hook::Instead(id) => (26, id),
    };
    let program = NewProgram {
        kind: PROG_TYPE_TRACING,
        instruction_count: instructions.len() as u32,
        instructions: instructions.as_ptr() as u64,
        // Only a program with a GPL-compatible licence may read the kernel's structures.
        licence: c"Dual MIT/GPL".as_ptr() as u64,
        name: padded(name),
        attach_type,
        attach_id,
        ..NewProgram::default()
    };
    let program = loop {
        // SAFETY: the kernel only reads the instructions and the licence, whose lengths it is told.
        match unsafe { create(PROG_LOAD, &program) } {
            // A signal has interrupted the verifier.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => break result?,
        }
    };
    let link = NewLink {
        program: program.as_raw_fd(),
        ..NewLink::default()
    };
    // SAFETY: the command gets no address.
    unsafe { create(RAW_TRACEPOINT_OPEN, &link) }
}

/// Returns the name that `bpftool` shows, which has at most 15 bytes.
fn padded(name: &str) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..name.len()].copy_from_slice(name.as_bytes());
    bytes
}

/// Runs a command that returns a new descriptor.
///
/// # Safety
/// As for [`bpf`].
unsafe fn create<T>(command: u32, attributes: &T) -> io::Result<OwnedFd> {
    // SAFETY: the caller has checked the addresses, and nothing else owns the new descriptor.
    unsafe { Ok(OwnedFd::from_raw_fd(bpf(command, attributes)?)) }
}

/// # Safety
/// Each address in `attributes` must be valid for the command.
unsafe fn bpf<T>(command: u32, attributes: &T) -> io::Result<RawFd> {
    // SAFETY: the kernel reads only the given length of the attributes.
    match unsafe { libc::syscall(libc::SYS_bpf, command, attributes, size_of::<T>()) } {
        -1 => Err(io::Error::last_os_error()),
        result => Ok(result as RawFd),
    }
}
