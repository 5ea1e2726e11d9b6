//! A replacement for fs/dlm's C library. It sends each call to `dlm agent`, the local daemon that holds the session
//! with the lock servers. This file has the functions of `libdlm.h`, where their arguments are explained. It is built
//! twice: as `libdlm.so.3` with the feature `threads`, and as `libdlm_lt.so.3` without.
//!
//! # Safety
//! Every pointer must be null or as `libdlm.h` describes it. A status block, a callback and its argument must stay
//! valid until the lock's last callback.

#![allow(clippy::missing_safety_doc, reason = "one rule holds for all")]
#![allow(clippy::too_many_arguments, reason = "the signatures are libdlm's")]

mod lockspace;
mod status_block;
#[cfg(feature = "threads")]
mod thread;

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::ptr;

use dlm_socket::{Addresses, Call, FORCE, Kind};
use libc::mode_t;
use rustix::io::{Errno, Result};

use lockspace::{CONVERT, Lockspace};
use status_block::StatusBlock;

type Callback = Option<unsafe extern "C" fn(*mut c_void)>;

const VALBLK: u32 = 0x8;
/// The library's own flag: the call returns when the operation has completed.
const WAIT: u32 = 0x8000_0000;
const NAME_BYTES_MAX: usize = 64;

/// The version of the kernel's interface since Linux 3.19. With an older one, lvmlockd works around a kernel bug.
const VERSION: [u32; 3] = [6, 0, 2];
/// The node id that programs use for their own host. It is the same on every host.
const NODE: c_int = 1;

fn set_errno(errno: Errno) {
    status_block::outcome(errno.raw_os_error());
}

/// Converts a result to C's convention.
fn c_result(result: Result<c_int>) -> c_int {
    result.inspect_err(|&errno| set_errno(errno)).unwrap_or(-1)
}

fn address(callback: Callback) -> u64 {
    callback.map_or(0, |function| function as usize as u64)
}

/// Returns a name's bytes. Truncates an overlong name so that it fits into a message but is still long enough for the
/// agent to refuse it.
unsafe fn name_bytes(name: *const c_char) -> Result<Vec<u8>> {
    if name.is_null() {
        return Err(Errno::INVAL);
    }
    // SAFETY: the caller passes a C string.
    let bytes = unsafe { CStr::from_ptr(name) }.to_bytes();
    Ok(bytes[..bytes.len().min(NAME_BYTES_MAX + 1)].to_vec())
}

unsafe fn opened<'a>(lockspace: *mut Lockspace) -> Result<&'a Lockspace> {
    // SAFETY: the caller passes null, or a handle that it has not closed.
    unsafe { lockspace.as_ref() }.ok_or(Errno::NOTCONN)
}

unsafe fn open(kind: Kind, name: *const c_char, mode: mode_t, flags: u32) -> *mut Lockspace {
    // SAFETY: the caller passes a C string.
    let opened =
        unsafe { name_bytes(name) }.and_then(|name| Lockspace::open(kind, name, mode, flags));
    let opened = opened.inspect_err(|&errno| set_errno(errno));
    opened.map_or(ptr::null_mut(), Box::into_raw)
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_library_version(major: *mut u32, minor: *mut u32, patch: *mut u32) {
    for (target, number) in [major, minor, patch].into_iter().zip(VERSION) {
        if !target.is_null() {
            // SAFETY: the caller passes room for a number.
            unsafe { target.write_unaligned(number) };
        }
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_kernel_version(
    major: *mut u32,
    minor: *mut u32,
    patch: *mut u32,
) -> c_int {
    let answered = dlm_socket::call(&dlm_socket::directory(), Call::of(Kind::Ping));
    c_result(answered.map(|_| {
        // SAFETY: the arguments are the caller's.
        unsafe { dlm_library_version(major, minor, patch) };
        0
    }))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_create_lockspace(name: *const c_char, mode: mode_t) -> *mut Lockspace {
    // SAFETY: the arguments are the caller's.
    unsafe { open(Kind::Create, name, mode, 0) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_new_lockspace(
    name: *const c_char,
    mode: mode_t,
    flags: u32,
) -> *mut Lockspace {
    // SAFETY: the arguments are the caller's.
    unsafe { open(Kind::Create, name, mode, flags) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_open_lockspace(name: *const c_char) -> *mut Lockspace {
    // SAFETY: the arguments are the caller's.
    unsafe { open(Kind::Open, name, 0, 0) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_close_lockspace(lockspace: *mut Lockspace) -> c_int {
    if !lockspace.is_null() {
        // SAFETY: `open` made the box, and the caller gives it up.
        unsafe { Box::from_raw(lockspace) }.close();
    }
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_release_lockspace(
    name: *const c_char,
    lockspace: *mut Lockspace,
    force: c_int,
) -> c_int {
    // SAFETY: the arguments are the caller's.
    let name = unsafe {
        dlm_close_lockspace(lockspace);
        name_bytes(name)
    };
    c_result(name.and_then(|name| {
        let call = Call {
            name,
            flags: if force == 0 { 0 } else { FORCE },
            ..Call::of(Kind::Release)
        };
        dlm_socket::call(&dlm_socket::directory(), call).map(|_| 0)
    }))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_ls_get_fd(lockspace: *mut Lockspace) -> c_int {
    // SAFETY: the argument is the caller's.
    c_result(unsafe { opened(lockspace) }.map(|it| it.handle.events().as_raw_fd()))
}

#[unsafe(no_mangle)]
pub extern "C" fn dlm_get_fd() -> c_int {
    // SAFETY: the default lockspace is open.
    in_default(|lockspace| unsafe { dlm_ls_get_fd(lockspace) })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_dispatch(fd: c_int) -> c_int {
    if fd < 0 {
        return c_result(Err(Errno::BADF));
    }
    // Unlike the original, this leaves the descriptor non-blocking, because another reader may take an event first.
    // SAFETY: the caller passes a lockspace's descriptor.
    c_result(unsafe { status_block::dispatch(BorrowedFd::borrow_raw(fd)) }.map(|()| 0))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_ls_lockx(
    lockspace: *mut Lockspace,
    mode: u32,
    block: StatusBlock,
    flags: u32,
    name: *const c_void,
    length: c_uint,
    _parent: u32,
    completion: Callback,
    argument: *mut c_void,
    blocking: Callback,
    _transaction: *mut u64,
    timeout_cs: *mut u64,
) -> c_int {
    let length = if flags & CONVERT == 0 {
        length as usize
    } else {
        0
    };
    let has_value = !block.is_null()
        && (flags & VALBLK == 0 || {
            // SAFETY: the caller passes a status block.
            unsafe { block.has_buffer() }
        });
    if !has_value || length > NAME_BYTES_MAX || (name.is_null() && length > 0) {
        return c_result(Err(Errno::INVAL));
    }
    let waits = flags & WAIT != 0;
    // SAFETY: the caller passes `length` bytes of name, a status block, and null or a number.
    let call = unsafe {
        Call {
            name: (0..length).map(|at| *name.cast::<u8>().add(at)).collect(),
            mode,
            flags: flags & !WAIT,
            lock: block.lock(),
            value: block.value(),
            addresses: Addresses {
                status_block: block.address(),
                completion: if waits { 0 } else { address(completion) },
                completion_argument: argument as u64,
                blocking: address(blocking),
                blocking_argument: argument as u64,
            },
            waits,
            timeout_ms: if timeout_cs.is_null() {
                0
            } else {
                timeout_cs.read_unaligned().saturating_mul(10)
            },
            ..Call::of(Kind::Lock)
        }
    };
    // SAFETY: the arguments are the caller's.
    c_result(unsafe { opened(lockspace).and_then(|it| it.operate(call, block)) })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_ls_lock(
    lockspace: *mut Lockspace,
    mode: u32,
    block: StatusBlock,
    flags: u32,
    name: *const c_void,
    length: c_uint,
    parent: u32,
    completion: Callback,
    argument: *mut c_void,
    blocking: Callback,
    range: *mut c_void,
) -> c_int {
    if !range.is_null() {
        return c_result(Err(Errno::NOSYS));
    }
    let none = ptr::null_mut();
    // SAFETY: the arguments are the caller's.
    unsafe {
        dlm_ls_lockx(
            lockspace, mode, block, flags, name, length, parent, completion, argument, blocking,
            none, none,
        )
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_ls_lock_wait(
    lockspace: *mut Lockspace,
    mode: u32,
    block: StatusBlock,
    flags: u32,
    name: *const c_void,
    length: c_uint,
    parent: u32,
    argument: *mut c_void,
    blocking: Callback,
    range: *mut c_void,
) -> c_int {
    let flags = flags | WAIT;
    // SAFETY: the arguments are the caller's.
    unsafe {
        dlm_ls_lock(
            lockspace, mode, block, flags, name, length, parent, None, argument, blocking, range,
        )
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_ls_unlock(
    lockspace: *mut Lockspace,
    lock: u32,
    flags: u32,
    block: StatusBlock,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: the argument is the caller's.
    c_result(unsafe { opened(lockspace) }.and_then(|lockspace| {
        if lock == 0 || block.is_null() {
            return Err(Errno::INVAL);
        }
        let call = Call {
            lock,
            flags: flags & !WAIT,
            // SAFETY: only with this flag does the caller promise that the block's pointer is valid.
            value: (flags & VALBLK != 0)
                .then(|| unsafe { block.value() })
                .flatten(),
            addresses: Addresses {
                status_block: block.address(),
                completion_argument: argument as u64,
                ..Addresses::default()
            },
            waits: flags & WAIT != 0,
            ..Call::of(Kind::Unlock)
        };
        // SAFETY: the caller passes a status block.
        unsafe { lockspace.operate(call, block) }
    }))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_ls_unlock_wait(
    lockspace: *mut Lockspace,
    lock: u32,
    flags: u32,
    block: StatusBlock,
) -> c_int {
    // SAFETY: the arguments are the caller's.
    unsafe { dlm_ls_unlock(lockspace, lock, flags | WAIT, block, ptr::null_mut()) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_ls_deadlock_cancel(
    lockspace: *mut Lockspace,
    lock: u32,
    _flags: u32,
) -> c_int {
    let call = Call {
        lock,
        ..Call::of(Kind::BreakDeadlock)
    };
    // SAFETY: the argument is the caller's.
    c_result(unsafe { opened(lockspace) }.and_then(|it| it.call(call)))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_ls_purge(
    lockspace: *mut Lockspace,
    node: c_int,
    process: c_int,
) -> c_int {
    if node != 0 && node != NODE {
        return c_result(Err(Errno::OPNOTSUPP));
    }
    let call = Call {
        process: process.cast_unsigned(),
        ..Call::of(Kind::Purge)
    };
    // SAFETY: the argument is the caller's.
    c_result(unsafe { opened(lockspace) }.and_then(|it| it.call(call)))
}

fn in_default(act: impl FnOnce(*mut Lockspace) -> c_int) -> c_int {
    c_result(lockspace::default().map(act))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_lock(
    mode: u32,
    block: StatusBlock,
    flags: u32,
    name: *const c_void,
    length: c_uint,
    parent: u32,
    completion: Callback,
    argument: *mut c_void,
    blocking: Callback,
    range: *mut c_void,
) -> c_int {
    // SAFETY: the arguments are the caller's.
    in_default(|it| unsafe {
        dlm_ls_lock(
            it, mode, block, flags, name, length, parent, completion, argument, blocking, range,
        )
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_lock_wait(
    mode: u32,
    block: StatusBlock,
    flags: u32,
    name: *const c_void,
    length: c_uint,
    parent: u32,
    argument: *mut c_void,
    blocking: Callback,
    range: *mut c_void,
) -> c_int {
    // SAFETY: the arguments are the caller's.
    unsafe {
        dlm_lock(
            mode,
            block,
            flags | WAIT,
            name,
            length,
            parent,
            None,
            argument,
            blocking,
            range,
        )
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_unlock(
    lock: u32,
    flags: u32,
    block: StatusBlock,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: the arguments are the caller's.
    unsafe { dlm_ls_unlock(lockspace::default_if_open(), lock, flags, block, argument) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_unlock_wait(lock: u32, flags: u32, block: StatusBlock) -> c_int {
    // SAFETY: the arguments are the caller's.
    unsafe { dlm_unlock(lock, flags | WAIT, block, ptr::null_mut()) }
}

#[cfg(feature = "threads")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_ls_pthread_init(lockspace: *mut Lockspace) -> c_int {
    // SAFETY: the argument is the caller's.
    let started = unsafe { opened(lockspace) }.and_then(|it| it.thread.start(it.handle.events()));
    c_result(started.map(|()| 0))
}

#[cfg(feature = "threads")]
#[unsafe(no_mangle)]
pub extern "C" fn dlm_pthread_init() -> c_int {
    // SAFETY: the default lockspace is open.
    in_default(|it| unsafe { dlm_ls_pthread_init(it) })
}

#[cfg(feature = "threads")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dlm_pthread_cleanup() -> c_int {
    // SAFETY: the caller promises that no other thread uses the default lockspace.
    unsafe { dlm_close_lockspace(lockspace::take_default()) }
}

#[cfg(feature = "threads")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn lock_resource(
    name: *const c_char,
    mode: c_int,
    flags: c_int,
    lock: *mut c_int,
) -> c_int {
    if lockspace::default_if_open().is_null()
        && dlm_pthread_init() < 0
        && lockspace::default_if_open().is_null()
    {
        return -1;
    }
    // SAFETY: the caller passes a C string.
    let (Ok(name), false) = (unsafe { name_bytes(name) }, lock.is_null()) else {
        return c_result(Err(Errno::INVAL));
    };
    let (mode, flags) = (mode.cast_unsigned(), flags.cast_unsigned());
    let (bytes, length, none) = (name.as_ptr().cast(), name.len() as c_uint, ptr::null_mut());
    // SAFETY: the caller passes room for a lock id, which is initialized for a conversion. The block outlives the wait.
    unsafe {
        let known = if flags & CONVERT == 0 {
            0
        } else {
            lock.read_unaligned()
        };
        let mut fields = status_block::Fields::of(known.cast_unsigned());
        if dlm_lock_wait(
            mode,
            fields.block(),
            flags,
            bytes,
            length,
            0,
            none,
            None,
            none,
        ) < 0
        {
            return -1;
        }
        lock.write_unaligned(fields.lock.cast_signed());
        status_block::outcome(fields.status)
    }
}

#[cfg(feature = "threads")]
#[unsafe(no_mangle)]
pub extern "C" fn unlock_resource(lock: c_int) -> c_int {
    let mut fields = status_block::Fields::of(0);
    // SAFETY: the block outlives the wait.
    if unsafe { dlm_unlock_wait(lock.cast_unsigned(), 0, fields.block()) } < 0 {
        return -1;
    }
    status_block::outcome(fields.status)
}
