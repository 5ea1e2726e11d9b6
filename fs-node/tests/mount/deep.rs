//! Makes many direct reads or writes at once with Linux AIO, as a virtual machine does.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::{io, mem, ptr};

use crate::page::PAGE_BYTES;

#[derive(Clone, Copy)]
#[repr(align(4096))]
pub(crate) struct Aligned(pub(crate) [u8; PAGE_BYTES]);

/// `IOCB_CMD_PREAD` and `IOCB_CMD_PWRITE`
#[derive(Clone, Copy)]
pub(crate) enum Way {
    Read = 0,
    Write = 1,
}

/// An AIO context for up to 64 requests. Its end takes the kernel tens of milliseconds.
pub(crate) struct Context(pub(crate) usize);

impl Context {
    pub(crate) fn new() -> Self {
        let mut context = 0_usize;
        // SAFETY: the kernel only writes the context.
        let status = unsafe { libc::syscall(libc::SYS_io_setup, 64_usize, &raw mut context) };
        assert_eq!(status, 0);
        Self(context)
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: the context is ours.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.0) };
    }
}

/// Submits a transfer for each of up to 64 pages from `first` on, and calls `meanwhile`. Returns their bytes' count.
pub(crate) fn at_once(
    file: &File,
    (way, first): (Way, usize),
    pages: Vec<Aligned>,
    meanwhile: impl FnOnce(),
) -> io::Result<usize> {
    thread_local!(static CONTEXT: Context = Context::new());
    // A panic must not free what the kernel still uses.
    let (context, mut pages) = (CONTEXT.with(|it| it.0), mem::ManuallyDrop::new(pages));
    let (count, mut events, mut ended) = (pages.len(), vec![[0_i64; 4]; pages.len()], 0);
    // SAFETY: zeros are a valid request, and each pointer is to as much memory as its call is told.
    unsafe {
        let mut requests = Vec::from_iter((first..).zip(pages.iter_mut()).map(|(page, buffer)| {
            let mut request: libc::iocb = mem::zeroed();
            (request.aio_lio_opcode, request.aio_fildes) = (way as u16, file.as_raw_fd() as u32);
            (request.aio_buf, request.aio_nbytes) =
                (buffer.0.as_mut_ptr() as u64, PAGE_BYTES as u64);
            request.aio_offset = (page * PAGE_BYTES) as i64;
            request
        }));
        let list = Vec::from_iter(requests.iter_mut().map(ptr::from_mut));
        let submitted = libc::syscall(libc::SYS_io_submit, context, count, list.as_ptr());
        assert_eq!(submitted, count as i64);
        meanwhile();
        while ended < count {
            let (to, rest) = (events[ended..].as_mut_ptr(), count - ended);
            let forever = ptr::null::<libc::timespec>();
            let got = libc::syscall(libc::SYS_io_getevents, context, rest, rest, to, forever);
            ended += usize::try_from(got).unwrap_or(0);
        }
    }
    drop(mem::ManuallyDrop::into_inner(pages));
    events.iter().map(|it| completed(it[2] as i32)).sum()
}

/// Decodes a result as the kernel returns it: a count, or a negated errno.
pub(crate) fn completed(result: i32) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
}
