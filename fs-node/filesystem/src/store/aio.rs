//! A wrapper for Linux's native asynchronous I/O (AIO), which lets one thread keep many transfers in flight.
//!
//! A node must not start a write after its lease has ended, and its writes must not outlive its process. io_uring
//! guarantees neither. Its worker threads may look up the file descriptor and start a write long after the submission,
//! and thus long after the lease was checked. It also finishes a dead process's requests in the background
//! (`io_ring_exit_work`). With AIO, `io_submit` looks up the descriptor and starts the write in the calling thread, and
//! `exit_aio` waits for all requests. These statements are based on the source of Linux 6.1.

use std::os::fd::RawFd;
use std::sync::Mutex;
use std::time::Duration;
use std::{io, mem, ptr};

use super::RawBuf;
use crate::locked;
use crate::stop_points::stop_point;

/// From `linux/aio_abi.h`.
const PREAD: u16 = 0;
const PWRITE: u16 = 1;

/// The description of one transfer for the kernel. Only an `IoPermit` creates one.
#[derive(Clone, Copy)]
pub struct Submission {
    pub(super) descriptor: RawFd,
    pub(super) writes: bool,
    pub(super) offset: u64,
    pub(super) buffer: RawBuf,
}

impl Submission {
    pub const fn bytes(&self) -> usize {
        self.buffer.len
    }

    fn request(&self, slot: usize) -> libc::iocb {
        // SAFETY: all zeros are a valid iocb.
        let mut request: libc::iocb = unsafe { mem::zeroed() };
        request.aio_data = slot as u64;
        request.aio_lio_opcode = if self.writes { PWRITE } else { PREAD };
        request.aio_fildes = self.descriptor.cast_unsigned();
        request.aio_buf = self.buffer.addr as u64;
        request.aio_nbytes = self.buffer.len as u64;
        request.aio_offset = self.offset.cast_signed();
        request
    }
}

/// A queue of transfers. Each has a `T`, which owns the transfer's buffer and stays here until the transfer has ended.
pub struct Aio<T> {
    context: libc::c_ulong,
    slots: Mutex<Slots<T>>,
}

struct Slots<T> {
    owners: Vec<Option<T>>,
    free: Vec<usize>,
}

/// `io_event`
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Event {
    slot: u64,
    _request: u64,
    result: i64,
    _more: i64,
}

impl<T> Aio<T> {
    /// Creates a queue for `depth` transfers, which count against the host's limit `fs.aio-max-nr`.
    pub fn new(depth: usize) -> io::Result<Self> {
        let mut context: libc::c_ulong = 0;
        // SAFETY: the kernel only writes the context.
        if unsafe { libc::syscall(libc::SYS_io_setup, depth, &raw mut context) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let slots = Mutex::new(Slots {
            owners: (0..depth).map(|_| None).collect(),
            free: (0..depth).collect(),
        });
        Ok(Self { context, slots })
    }

    pub fn is_empty(&self) -> bool {
        let slots = locked(&self.slots);
        slots.free.len() == slots.owners.len()
    }

    /// Starts transfers with one system call. Returns the owners of the transfers that were not submitted, because the
    /// queue is full or the kernel has refused them. The call blocks if the device's own queue is full, or if the
    /// filesystem that contains an image file has to wait.
    pub fn submit(&self, batch: Vec<T>, submission_of: fn(&T) -> Submission) -> Vec<T> {
        let (mut requests, mut refused) = (Vec::with_capacity(batch.len()), Vec::new());
        let mut slots = locked(&self.slots);
        for owner in batch {
            let Some(slot) = slots.free.pop() else {
                refused.push(owner);
                continue;
            };
            requests.push(submission_of(&owner).request(slot));
            slots.owners[slot] = Some(owner);
        }
        drop(slots);
        let list = Vec::from_iter(requests.iter_mut().map(ptr::from_mut));
        stop_point("before-submission");
        // SAFETY: the kernel copies the requests. Each slot keeps its buffer until the request's event has been read.
        let sent =
            unsafe { libc::syscall(libc::SYS_io_submit, self.context, list.len(), list.as_ptr()) };
        let unsent = &requests[usize::try_from(sent).unwrap_or(0)..];
        refused.extend(
            unsent
                .iter()
                .map(|it| locked(&self.slots).take(it.aio_data as usize)),
        );
        refused
    }

    /// Waits up to `patience` for a transfer to end, and appends all that have ended, each with its byte count.
    pub fn wait(&self, patience: Duration, ended: &mut Vec<(T, io::Result<usize>)>) {
        let mut events = [Event::default(); 64];
        let timeout = libc::timespec {
            tv_sec: patience.as_secs().cast_signed(),
            tv_nsec: patience.subsec_nanos().into(),
        };
        let (call, room, to) = (libc::SYS_io_getevents, events.len(), events.as_mut_ptr());
        // SAFETY: there is room for that many events, and the timeout is valid for the call.
        let count = unsafe {
            libc::syscall(
                call,
                self.context,
                1_usize,
                room,
                to,
                ptr::from_ref(&timeout),
            )
        };
        let mut slots = locked(&self.slots);
        // The only error is EINTR.
        for event in &events[..usize::try_from(count).unwrap_or(0)] {
            let error = |_| io::Error::from_raw_os_error(-event.result as i32);
            let result = usize::try_from(event.result).map_err(error);
            ended.push((slots.take(event.slot as usize), result));
        }
    }
}

impl<T> Slots<T> {
    fn take(&mut self, slot: usize) -> T {
        self.free.push(slot);
        self.owners[slot].take().expect("a transfer ends once")
    }
}

impl<T> Drop for Aio<T> {
    fn drop(&mut self) {
        // SAFETY: the context is ours. The call waits for all transfers, so their buffers may be freed afterwards.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.context) };
    }
}
