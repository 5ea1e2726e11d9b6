//! Delivers the results of lock operations to a C program.
//!
//! With each operation, the program passes the addresses of a lock status block (`struct dlm_lksb`) and of its
//! callbacks. The agent cannot access the program's memory, so it returns these addresses in an event. This module then
//! fills in the status block and calls the callback.

use std::ffi::{c_int, c_void};
use std::os::fd::BorrowedFd;
use std::{mem, ptr};

use dlm_socket::{EUNLOCK, Event, VALUE_BYTES};
use rustix::io::Result;

/// `struct dlm_lksb`.
#[repr(C)]
pub(crate) struct Fields {
    pub(crate) status: c_int,
    pub(crate) lock: u32,
    flags: u8,
    buffer: *mut u8,
}

#[cfg(feature = "threads")]
impl Fields {
    pub(crate) const fn of(lock: u32) -> Self {
        Self {
            status: 0,
            lock,
            flags: 0,
            buffer: ptr::null_mut(),
        }
    }

    pub(crate) const fn block(&mut self) -> StatusBlock {
        StatusBlock(self)
    }
}

/// A pointer to a status block. lvmlockd keeps its blocks in byte arrays, so no access may assume alignment.
///
/// Each unsafe method requires a valid block, whose buffer is null or has [`VALUE_BYTES`] bytes.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub struct StatusBlock(*mut Fields);

impl StatusBlock {
    pub(crate) const fn is_null(self) -> bool {
        self.0.is_null()
    }

    pub(crate) fn address(self) -> u64 {
        self.0 as u64
    }

    pub(crate) const unsafe fn lock(self) -> u32 {
        // SAFETY: the block is valid.
        unsafe { (&raw const (*self.0).lock).read_unaligned() }
    }

    pub(crate) const unsafe fn set_lock(self, lock: u32) {
        // SAFETY: the block is valid.
        unsafe { (&raw mut (*self.0).lock).write_unaligned(lock) };
    }

    pub(crate) const unsafe fn set_status(self, status: c_int) {
        // SAFETY: the block is valid.
        unsafe { (&raw mut (*self.0).status).write_unaligned(status) };
    }

    const unsafe fn buffer(self) -> *mut u8 {
        // SAFETY: the block is valid.
        unsafe { (&raw const (*self.0).buffer).read_unaligned() }
    }

    pub(crate) const unsafe fn has_buffer(self) -> bool {
        // SAFETY: the block is valid.
        !unsafe { self.buffer() }.is_null()
    }

    pub(crate) unsafe fn value(self) -> Option<Vec<u8>> {
        // SAFETY: the block and its buffer are valid.
        unsafe { self.buffer().cast::<[u8; VALUE_BYTES]>().as_ref() }.map(|bytes| bytes.to_vec())
    }

    /// Writes a completion. The status comes last, because another thread may be watching it.
    pub(crate) unsafe fn complete(self, event: &Event) {
        // SAFETY: the block and its buffer are valid.
        unsafe {
            if let (Some(value), true) = (&event.value, self.has_buffer()) {
                let mut padded = value.clone();
                padded.resize(VALUE_BYTES, 0);
                ptr::copy_nonoverlapping(padded.as_ptr(), self.buffer(), VALUE_BYTES);
            }
            (&raw mut (*self.0).flags).write(event.flags as u8);
            self.set_lock(event.lock);
            std::sync::atomic::fence(std::sync::atomic::Ordering::Release);
            self.set_status(event.status);
        }
    }
}

/// Converts a completion's status, or an errno, to C's convention: 0, or -1 with `errno` set.
pub(crate) fn outcome(status: c_int) -> c_int {
    if status == 0 || status == EUNLOCK {
        return 0;
    }
    // SAFETY: the C library gives each thread this variable.
    unsafe { *libc::__errno_location() = status };
    -1
}

/// Updates the event's status block and runs its callback.
///
/// # Safety
/// The event has the addresses that this program passed, and they are still valid.
pub(crate) unsafe fn deliver(event: &Event) {
    let block = StatusBlock(event.status_block as *mut Fields);
    // SAFETY: as the caller promises.
    unsafe {
        if event.blocked_mode.is_none() && !block.is_null() {
            block.complete(event);
        }
        type Callback = Option<unsafe extern "C" fn(*mut c_void)>;
        if let Some(callback) = mem::transmute::<usize, Callback>(event.callback as usize) {
            callback(event.argument as *mut c_void);
        }
    }
}

/// Delivers all events that wait in a lockspace's pipe.
///
/// # Safety
/// As [`deliver`].
pub(crate) unsafe fn dispatch(events: BorrowedFd<'_>) -> Result<()> {
    while let Some(event) = dlm_socket::next_event(events)? {
        // SAFETY: as the caller promises.
        unsafe { deliver(&event) };
    }
    Ok(())
}
