//! Refuses exclusive locks on the mount's directories with `ENOLCK`.
//!
//! FUSE does not pass a lock on a directory to the daemon, so each host's kernel would grant it to a different program.
//! Only `flock` with `LOCK_EX` can conflict with another lock: an exclusive `fcntl` lock needs a descriptor that is open
//! for writing, which a directory cannot have. Shared locks therefore stay allowed.
//!
//! The program overrides the result of `security_file_lock`. An LSM program would be the usual choice, but it attaches
//! and then does nothing if the kernel was booted without the BPF security module.
//!
//! The program recognizes the mount by its device number. The kernel gives that number to another filesystem right after
//! an unmount, possibly before the daemon runs again. So the number is kept in a map, from which a second program
//! removes it when the kernel destroys the superblock.

use std::io;
use std::os::fd::OwnedFd;

use super::assembler::Condition::{Equal, NotEqual};
use super::assembler::Operation::And;
use super::assembler::Program;
use super::assembler::Register::{R0, R1, R2, R3};
use super::assembler::Width::{U16, U32, U64};
use super::system_call::{Hook, Map};
use super::types::Types;

/// The stack slot of the device number.
const DEVICE: i16 = -8;

/// The attached programs.
pub(super) struct DirectoryLocks {
    _links: Vec<OwnedFd>,
}

impl DirectoryLocks {
    /// Takes the kernel's internal form of the device number, and a function that says whether the mount still exists.
    pub(super) fn refuse(device: u32, is_mounted: impl FnOnce() -> bool) -> io::Result<Self> {
        let devices = Map::new("glockwork_dev", 1)?;
        devices.insert([device.into()])?;
        let types = Types::of_kernel()?;
        let mut links = vec![forget_at_unmount(types, &devices)?];
        // That program has missed an earlier unmount.
        if is_mounted() {
            links.push(refuse_locks(types, &devices)?);
        }
        Ok(Self { _links: links })
    }
}

fn forget_at_unmount(types: &Types, devices: &Map<1, 1>) -> io::Result<OwnedFd> {
    let mut program = Program::default();
    // The argument is the superblock.
    program.load(R2, U64, R1, 0);
    program.load(R2, U32, R2, types.offset("super_block.s_dev")?);
    program.store(DEVICE, R2);
    program.remove(devices, DEVICE);
    let hook = Hook::Before(types.get("security_sb_delete")?);
    program.attach("glockwork_gone", hook)
}

fn refuse_locks(types: &Types, devices: &Map<1, 1>) -> io::Result<OwnedFd> {
    let mut program = Program::default();
    // The arguments are the open file and the type of the lock.
    program.load(R2, U32, R1, 8);
    program.stop_if(R2, NotEqual, libc::F_WRLCK);
    program.load(R2, U64, R1, 0);
    program.load(R2, U64, R2, types.offset("file.f_inode")?);
    program.load(R3, U16, R2, types.offset("inode.i_mode")?);
    program.compute(R3, And, libc::S_IFMT.cast_signed());
    program.stop_if(R3, NotEqual, libc::S_IFDIR.cast_signed());

    program.load(R2, U64, R2, types.offset("inode.i_sb")?);
    program.load(R2, U32, R2, types.offset("super_block.s_dev")?);
    program.store(DEVICE, R2);
    program.look_up(devices, DEVICE);
    program.stop_if(R0, Equal, 0);
    program.exit(-libc::ENOLCK);
    let hook = Hook::Instead(types.get("security_file_lock")?);
    program.attach("glockwork_flock", hook)
}
