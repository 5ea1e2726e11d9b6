//! The lockspace handle that libdlm returns to a C program. Where the original libdlm opens a device of the kernel's
//! DLM, this handle is a connection to the local `dlm agent`.
//!
//! The library is built twice, and the builds differ in who runs the program's callbacks. With the feature `threads`, a
//! separate thread runs them. Without the feature, a call that waits for its operation has to run the callbacks itself.

use std::ffi::c_int;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

use dlm_socket::{Call, EINPROG, Handle, Kind};
use rustix::io::{Errno, Result};

use crate::status_block::{self, StatusBlock};

pub(crate) const CONVERT: u32 = 0x4;

/// What `dlm_lshandle_t` points to.
pub struct Lockspace {
    pub(crate) handle: Handle,
    #[cfg(feature = "threads")]
    pub(crate) thread: crate::thread::Dispatcher,
}

impl Lockspace {
    pub(crate) fn open(kind: Kind, name: Vec<u8>, mode: u32, flags: u32) -> Result<Box<Self>> {
        let call = Call {
            name,
            mode,
            flags,
            ..Call::of(kind)
        };
        Ok(Box::new(Self {
            handle: Handle::open(&dlm_socket::directory(), call)?,
            #[cfg(feature = "threads")]
            thread: crate::thread::Dispatcher::default(),
        }))
    }

    pub(crate) fn close(self) {
        #[cfg(feature = "threads")]
        self.thread.stop();
        self.handle.close();
    }

    pub(crate) fn call(&self, call: Call) -> Result<c_int> {
        self.handle.call(call, &mut |_| {}, None).map(|_| 0)
    }

    /// Starts a lock operation, and waits for its completion if `call.waits` is set. The result goes into `block`, the
    /// program's `dlm_lksb`. If an awaited operation fails, the build without threads also returns an error, and the
    /// build with threads does not. The original libraries differ in the same way.
    ///
    /// Unlike the original, the build without threads runs no completion callback for an awaited unlock, because
    /// lvmlockd adopts locks with callback pointers that do not point to functions.
    ///
    /// # Safety
    /// The block is valid, and so are the addresses of the lockspace's other locks.
    pub(crate) unsafe fn operate(&self, call: Call, block: StatusBlock) -> Result<c_int> {
        let is_new = call.kind() == Kind::Lock && call.flags & CONVERT == 0;
        // SAFETY: the block is valid.
        unsafe { block.set_status(EINPROG) };
        let mut accepted = |lock| {
            if is_new {
                // SAFETY: the block is valid.
                unsafe { block.set_lock(lock) };
            }
        };
        // Without threads, callbacks run during a wait: one of them may have to release the lock that blocks this call.
        // SAFETY: the addresses are valid.
        let mut dispatch = || _ = unsafe { status_block::dispatch(self.handle.events()) };
        let dispatches = call.waits && !cfg!(feature = "threads");
        let meanwhile = dispatches.then_some(&mut dispatch as &mut dyn FnMut());
        let Some(completion) = self.handle.call(call, &mut accepted, meanwhile)?.completion else {
            return Ok(0);
        };
        // Earlier events of this lock come first: the program may free its memory once this call returns.
        if dispatches {
            dispatch();
        }
        #[cfg(feature = "threads")]
        self.thread.catch_up(self.handle.events());
        // SAFETY: the block is valid.
        unsafe { block.complete(&completion) };
        Ok(status_block::outcome(if dispatches {
            completion.status
        } else {
            0
        }))
    }
}

static DEFAULT: AtomicPtr<Lockspace> = AtomicPtr::new(ptr::null_mut());

pub(crate) fn default_if_open() -> *mut Lockspace {
    DEFAULT.load(Ordering::Acquire)
}

#[cfg(feature = "threads")]
pub(crate) fn take_default() -> *mut Lockspace {
    DEFAULT.swap(ptr::null_mut(), Ordering::AcqRel)
}

/// Returns the lockspace "default", which it opens or creates at first use.
pub(crate) fn default() -> Result<*mut Lockspace> {
    let known = default_if_open();
    if !known.is_null() {
        return Ok(known);
    }
    let open = |kind| Lockspace::open(kind, b"default".to_vec(), 0o600, 0);
    let new = Box::into_raw(match open(Kind::Open) {
        Err(Errno::NOENT) => open(Kind::Create)?,
        opened => opened?,
    });
    let set = DEFAULT.compare_exchange(known, new, Ordering::AcqRel, Ordering::Acquire);
    Ok(set.map_or_else(
        |of_another_thread| {
            // SAFETY: the box was made above and not shared.
            unsafe { Box::from_raw(new) }.close();
            of_another_thread
        },
        |_| new,
    ))
}
