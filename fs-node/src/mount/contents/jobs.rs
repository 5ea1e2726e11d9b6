//! Stores a FUSE request while it waits in its file's state machine (`machine.rs`), and converts the state machine's
//! result into the reply to the kernel.

use std::any::Any;
use std::ops::Range;
use std::sync::Once;

use dlm_locks::Owner;
use fs_core::gfs2::disk::Dinode;
use fs_core::mounted_file::{self as file, Refusal, Request, Route};
use fs_node_filesystem::for_mount::WriteKind;

use super::spill::Spilled;
use super::{Contents, DirectWrite};
use crate::mount::call::Call;
use crate::mount::callers::caller::Caller;
use crate::mount::inodes::{Inode, InodeState};
use crate::mount::kernels::last_page::SentWrite;
use crate::mount::reply::{DataReply, EIO, ESTALE, Errno, Reply};

/// The error for a request of the daemon's own system call, if that call is to have no effect.
pub(crate) const REFUSED: Errno = Errno(libc::EAGAIN);

pub(crate) enum Job {
    /// Needs only the state machine's result. The reply function must not block.
    Wait(Reply<()>),
    /// Truncates or allocates. The function does that work as the given task, and replies.
    Resize(Reply<Owner>),
    Read(Reader, Range<u64>, DataReply),
    Write(Write, Reply<u32>),
    /// A write that was applied, with its result.
    Written(Result<u32, Errno>, Reply<u32>),
    DirectWrite(DirectWrite),
    /// The request by which the daemon corrects the kernel's size (`sizes.rs`), until it has read the attributes.
    Correction(Call, Reply<(Dinode, bool)>),
    /// Attributes that wait to be sent. They may be outdated by then, so the kernel must not cache them.
    Attributes(Box<Dinode>, Reply<(Dinode, bool)>),
}

impl Job {
    pub(crate) fn answer(self, inode: &Inode, result: Result<(), Refusal>) {
        if let Self::Attributes(dinode, _) = &self {
            inode.state().note_sent(dinode);
        }
        match (self, result) {
            (Self::Wait(reply), Ok(())) => reply(Ok(())),
            (Self::Written(result, reply), Ok(())) => reply(result),
            (Self::Attributes(dinode, reply), Ok(())) => reply(Ok((*dinode, false))),
            (Self::Attributes(_, reply), Err(Refusal::Retry)) => reply(Err(REFUSED)),
            (job, Err(refusal)) => job.fail(report(inode, refusal)),
            (_, Ok(())) => unreachable!("any other job succeeds on the thread that serves it"),
        }
    }

    pub(crate) fn fail(self, errno: Errno) {
        match self {
            Self::Wait(reply) => reply(Err(errno)),
            Self::Resize(reply) => reply(Err(errno)),
            Self::Read(.., reply) => reply(Err(errno)),
            Self::Write(_, reply) | Self::Written(_, reply) => reply(Err(errno)),
            Self::DirectWrite(write) => (write.reply)(Err(errno)),
            Self::Correction(_, reply) | Self::Attributes(_, reply) => reply(Err(errno)),
        }
    }
}

impl InodeState {
    pub(super) fn keep_job(&mut self, id: u64, job: Job) {
        self.busy().jobs.insert(id, Box::new(job));
    }

    pub(super) fn has_waiting_read(&mut self) -> bool {
        self.busy().jobs.values().any(|job| is_read(&**job))
    }

    pub(super) fn is_waiting_read(&mut self, id: u64) -> bool {
        self.busy().jobs.get(&id).is_some_and(|job| is_read(&**job))
    }
}

fn is_read(job: &dyn Any) -> bool {
    matches!(job.downcast_ref(), Some(Job::Read(..)))
}

impl Inode {
    pub(super) fn take_job(&self, id: u64) -> Job {
        let mut state = self.state();
        let job = state.busy().jobs.remove(&id);
        state.shrink();
        let job = job.expect("the machine names only the jobs that wait in it");
        *job.downcast().expect("`keep_job` stores only this type")
    }
}

/// Returns a refusal's error, and logs what the administrator can do about it.
fn report(inode: &Inode, refusal: Refusal) -> Errno {
    static WARNING: Once = Once::new();
    match refusal {
        Refusal::Failed => EIO,
        Refusal::Retry => Errno(libc::EINTR),
        Refusal::Unreachable if inode.state().is_unreadable => EIO,
        Refusal::Unreachable => {
            WARNING.call_once(|| tracing::warn!(
                "the daemon cannot reach a file through its own mount, so calls on it fail with ESTALE until it is closed; do not move, cover or detach the mount"
            ));
            ESTALE
        }
        Refusal::Late => {
            tracing::error!(
                inode = inode.number,
                "the kernel wrote a page back after the file had passed to another node, so the changes in that page are lost and msync reports EIO; mount as root, or use Linux 6.16 or later"
            );
            EIO
        }
    }
}

/// The origin of a read that fills the kernel's cache.
#[derive(Clone, Copy)]
pub(crate) struct Reader {
    pub(crate) thread: Option<u32>,
    pub(crate) request: u64,
    /// Whether the read's handle allows a writable shared mapping.
    pub(crate) can_map: bool,
}

pub(crate) struct Write {
    pub(crate) caller: Caller,
    pub(crate) offset: u64,
    /// This is empty as long as the data is `spilled`.
    pub(crate) data: Vec<u8>,
    pub(crate) spilled: Option<Spilled>,
    /// Whether the spilled data could not be read back, so that the write must fail.
    pub(crate) is_unreadable: bool,
    pub(crate) kind: WriteKind,
    /// Whether the kernel has copied the bytes into its pages.
    pub(crate) cached: bool,
    /// Whether the handle has `O_APPEND`, or the system call has `RWF_APPEND`.
    pub(crate) append: bool,
    pub(crate) drops_privileges: bool,
}

impl Write {
    pub(crate) fn bytes(&self) -> Range<u64> {
        let len = self.spilled.as_ref().map_or(self.data.len(), |it| it.len);
        self.offset..self.offset + len as u64
    }

    pub(super) fn as_sent(&mut self) -> SentWrite<'_> {
        SentWrite {
            caller: self.caller,
            offset: self.offset,
            data: &mut self.data,
        }
    }

    /// Reads the data back if it was spilled. A postponed write is served again, and then gets the same result.
    pub(super) fn load(&mut self) -> Result<(), Errno> {
        if let Some(spilled) = self.spilled.take() {
            self.data = vec![0; spilled.len];
            self.is_unreadable = spilled.load(&mut self.data).is_err();
        }
        if self.is_unreadable { Err(EIO) } else { Ok(()) }
    }

    /// Describes the write for its file's state machine.
    pub(crate) fn request(&self, contents: &Contents) -> Request {
        let (bytes, appends) = (self.bytes(), self.append);
        let route = match self.kind {
            WriteKind::WriteBack => {
                let follows_pause = contents.life.pause_length().is_some();
                return Request::WriteBack {
                    bytes,
                    follows_pause,
                };
            }
            _ if self.cached => Route::Cached,
            WriteKind::Direct => Route::Direct,
            _ => Route::Uncached,
        };
        Request::Write(file::Write {
            bytes,
            route,
            appends,
        })
    }
}
