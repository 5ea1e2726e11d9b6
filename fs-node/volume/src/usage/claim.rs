//! Opens a block device with `O_EXCL` (the *claim*), so that the kernel refuses mounts, `fsck`, `mkfs` and `wipefs`.
//!
//! The kernel grants the claim to only one open file, but a host may run several nodes. So the nodes that have this
//! file open, the *holders*, share a socket on which a new node asks for a copy of the descriptor ([`handover`]). The
//! claim lasts until the last holder exits. A node that cannot reach this socket, for example from another container,
//! keeps trying to claim the device itself.
//!
//! If the device is busy, a node must distinguish another node's claim from another program's. So every holder sets a
//! *mark*, a byte-range lock that all processes see in `/proc/locks` (see [`super`]).

use std::fs::{File, OpenOptions};
use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::handover::{self, Requester};
use super::kernel::{self, Lock};

/// The pause between attempts to claim the device. If all holders exit and no other node has a copy of the descriptor,
/// the device stays unclaimed for this long.
const RETRY: Duration = Duration::from_millis(20);

/// How long a node waits for another program's claim to end. udev or a dying process may hold a claim briefly.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The pause between attempts to open the holders' socket, if a dying holder or another program has bound its name.
const LISTEN_RETRY: Duration = Duration::from_secs(1);

/// Returns the error for a device that something other than a node has claimed.
pub(crate) fn busy() -> io::Error {
    let why = "the kernel or a program uses it; unmount it first";
    io::Error::new(io::ErrorKind::ResourceBusy, why)
}

/// This node's share in the claim, until it is dropped.
#[derive(Debug)]
pub(super) struct Claim {
    stop: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Claim {
    /// Claims the block device `volume`, or gets a copy of another node's claim. Once this node is a holder, it locks
    /// the byte `mark` of the file `marks`. `is_marked` tells whether another node has set its mark.
    pub(super) fn take(
        path: &Path,
        volume: &File,
        (marks, mark): (&File, u64),
        is_marked: impl Fn() -> io::Result<bool>,
    ) -> io::Result<Self> {
        let (stop, stopped) = UnixStream::pair()?;
        let mut keeper = Keeper {
            path: path.canonicalize()?,
            device: volume.metadata()?.rdev(),
            marks: marks.try_clone()?,
            mark,
            stopped,
            held: None,
        };
        let requester = Requester::new(volume)?;
        let until = Instant::now() + WAIT_MAX;
        while !keeper.try_to_hold(&requester)? {
            let is_late = Instant::now() >= until;
            let is_asked = requester.request(keeper.device).is_ok();
            // No copy of the descriptor will arrive, but another node's claim protects the device. Continue, and let
            // the background thread keep trying.
            if (is_late || !is_asked) && is_marked()? {
                break;
            }
            // A holder may have exited since the last attempt, which also removes its mark. So try once more.
            if is_late && !keeper.try_to_hold(&requester)? {
                return Err(busy());
            }
            keeper.wait(Some(&requester), Some(RETRY));
        }
        let thread = thread::Builder::new().name("claim".into());
        let thread = Some(thread.spawn(move || keeper.run(requester))?);
        Ok(Self { stop, thread })
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Closing the stream would not wake the thread while a child process that is being started shares it.
        if self.stop.shutdown(Shutdown::Both).is_ok()
            && let Some(thread) = self.thread.take()
        {
            let _ = thread.join();
        }
    }
}

/// The state of the thread that gets the claim, and then passes copies of the descriptor to other nodes.
struct Keeper {
    path: PathBuf,
    device: u64,
    marks: File,
    mark: u64,
    stopped: UnixStream,
    /// The claim, and the holders' socket.
    held: Option<(File, Option<OwnedFd>)>,
}

impl Keeper {
    fn run(mut self, requester: Requester) {
        while !self.try_to_hold(&requester).unwrap_or(false) {
            // The request fails if the holders are unreachable.
            let _ = requester.request(self.device);
            if !self.wait(Some(&requester), Some(RETRY)) {
                return;
            }
        }
        drop(requester);
        let Some((claim, mut socket)) = self.held.take() else {
            return;
        };
        while self.wait(socket.as_ref(), socket.is_none().then_some(LISTEN_RETRY)) {
            match &socket {
                // Another holder may have taken the request, or the requester may be gone.
                Some(socket) => drop(handover::answer(socket, &claim)),
                None => socket = handover::listen(self.device).ok(),
            }
        }
    }

    /// Takes a copy that has arrived, or else tries to claim the device. Returns whether this node holds the claim.
    fn try_to_hold(&mut self, requester: &Requester) -> io::Result<bool> {
        if self.held.is_some() {
            return Ok(true);
        }
        let copy = requester
            .receive()
            .filter(|(claim, _)| self.is_device(claim));
        self.held = match copy {
            Some((claim, socket)) => Some((claim, Some(socket))),
            None => match self.open() {
                Ok(claim) => Some((claim, handover::listen(self.device).ok())),
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => return Ok(false),
                Err(error) => return Err(error),
            },
        };
        kernel::lock(&self.marks, Lock::Shared, self.mark)?;
        Ok(true)
    }

    /// Opens the device only for reading, because other nodes get this descriptor.
    fn open(&self) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).custom_flags(libc::O_EXCL);
        let claim = options.open(&self.path)?;
        match self.is_device(&claim) {
            true => Ok(claim),
            false => Err(io::Error::other(
                "the path now refers to a different device; try again",
            )),
        }
    }

    fn is_device(&self, file: &File) -> bool {
        let found = file.metadata();
        found.is_ok_and(|found| found.file_type().is_block_device() && found.rdev() == self.device)
    }

    /// Waits for a datagram or the end of `pause`. Returns false if the claim was dropped.
    fn wait(&self, socket: Option<&impl AsFd>, pause: Option<Duration>) -> bool {
        let files = [Some(self.stopped.as_fd()), socket.map(AsFd::as_fd)];
        let [is_stopped, _] = kernel::poll(files, pause);
        !is_stopped
    }
}
