//! Serves the FUSE lookups of files and directories that another node has moved.
//!
//! Such a move causes two problems:
//!
//! - `rename` looks up its two names one after the other. If another node moves the inode in between, the kernel finds
//!   the same inode under both names, and reports success without asking the daemon. An inode to which this may happen
//!   is *in doubt* ([`fs_core::kernel_names`]). The daemon resolves the doubt with a *sweep*, which is a notification
//!   that invalidates dentries. The kernel locks the directory to handle the notification, so a finished sweep proves
//!   that any earlier rename in the directory is over.
//! - If a lookup finds a directory under a new parent, the kernel has to move the directory's dentry, which fails
//!   inside a rename ([`fs_core::kernel_places`]). So the daemon *fetches* the directory: it looks up the new name on
//!   its own mount until the kernel has moved the dentry.
//!
//! In both cases, the program's lookup waits until the daemon has obtained the kernel's lock on the parent directory,
//! either with a sweep or with a *probe* that only tests the lock. If the lock stays taken, the daemon assumes that the
//! program's own system call holds the lock in order to change a name. Such a call needs only the inode's type and
//! permissions, because its request identifies the file by name. So the lookup gets an *alias inode*, which has the
//! real inode's attributes under an inode number that is used only once. The kernel treats the alias as a different
//! inode, and drops it at the next lookup.
//!
//! The assumption can be wrong. For example:
//!
//! 1. A program opens a file that another node has moved, while a second program holds the directory's lock.
//! 2. The lookup gets an alias inode, and the kernel sends OPEN for the alias.
//! 3. The daemon waits until a new lookup would need no alias, and then fails the OPEN with `ESTALE`.
//! 4. The kernel restarts the system call, which it does only once, and the second lookup gets the real inode.
//!
//! `link` is the only operation that the daemon serves through an alias inode.
//!
//! In a busy directory, a new doubt can arise before the second lookup. So a lookup that provably does not belong to a
//! rename gets the real inode of a file even if the file is in doubt. The kernel is not allowed to cache that dentry,
//! so a rename has to make its own lookup.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::channel;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fs_core::gfs2::disk::{Dinode, Inum};
use fs_core::kernel_names::Need;
use fs_core::kernel_places::{Answer, Asker, Input, Output, Place, Probe};
use fs_node_filesystem::for_mount::stop_point;

use super::NameWork;
use super::lookup_reply::Entry;
use crate::mount::call::Call;
use crate::mount::callers::caller::Caller;
use crate::mount::callers::system_call::SystemCall;
use crate::mount::connection::own_calls::{OwnCall, Purpose, look_up, pass_lock};
use crate::mount::inodes::{Inode, InodeState};
use crate::mount::reply::{ENOENT, ESTALE, Errno};
use crate::mount::tasks::{Pool, Spawn};
use crate::mount::threads::{POLL_INTERVAL, poll_until};

/// How long the daemon delays a system call's second attempt, until a fetch or a sweep has got the kernel's locks. A
/// limit is needed, because that call may hold those locks itself.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Replaces `RETRY_MAX` while the caller may hold the parent's lock, which the fetch needs.
const LOCKED_MAX: Duration = Duration::from_millis(20);

/// The bit that marks an alias inode's number. The low `NUMBER_BITS` hold the real inode's number, and the remaining
/// bits hold a counter.
const ALIAS_INODE: u64 = 1 << 63;
const NUMBER_BITS: u32 = 48;

/// Returns the real inode's number if `number` belongs to an alias inode.
pub(crate) fn behind_alias_inode(number: u64) -> Option<u64> {
    (number & ALIAS_INODE != 0).then_some(number % (1 << NUMBER_BITS))
}

/// Whether a lookup returns the inode that it has found, returns an alias inode, or has to wait.
pub(super) enum Lookup {
    Inode,
    StandIn,
    Blocked(Obstacle),
}

pub(super) enum Obstacle {
    /// The inode is in doubt in this directory.
    Doubt(u64),
    /// The inode is still in doubt, and the lookup may or may not belong to a rename.
    UnknownCall,
    /// The kernel may have the directory under another parent.
    OldParent,
}

/// A request that fails because it is about an alias inode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The kernel's audit subsystem ignores a failed GETXATTR, and the system call continues with its locks held.
    Attribute,
    OpenDirectory,
    Other,
}

/// What a lookup has waited for: the directories whose sweeps it has awaited, and its probe of the parent's lock.
#[derive(Default)]
pub(super) struct Waited {
    swept: Vec<u64>,
    probe: Probe,
    /// Whether the lookup provably does not belong to a rename. `None` unless the inode is still in doubt after its
    /// sweep.
    pub(super) is_outside_rename: Option<bool>,
}

impl NameWork {
    /// Calls `reply`, which fails a request for an unknown inode. For an alias inode, first waits until a new lookup
    /// would get the real inode. For a directory's alias, only OPENDIR waits, because a rename sends other requests
    /// with its locks held.
    pub(crate) fn refuse(
        self: &Arc<Self>,
        (caller, number): (Caller, u64),
        refused: Refused,
        reply: impl FnOnce() + Send + 'static,
    ) {
        let behind = behind_alias_inode(number).and_then(|number| self.inodes.get(number));
        if let Some(inode) = behind.as_ref().filter(|_| refused != Refused::Attribute) {
            self.expect_restart(caller, inode.number);
        }
        let is_opendir = refused == Refused::OpenDirectory;
        let may_wait = |it: &Arc<Inode>| is_opendir || !it.state().sent.is_directory();
        let Some(inode) = behind.filter(may_wait) else {
            return reply();
        };
        self.spawn(Pool::Helpers, move |names, _| {
            names.await_certainty(&inode);
            reply();
        });
    }

    fn expect_restart(&self, caller: Caller, number: u64) {
        if let Some(thread) = caller.thread() {
            self.inodes.places.note(Input::MayRestart(number, thread));
        }
    }

    /// Waits until an inode has been fetched and is no longer in doubt under its last name, so that a new lookup gets
    /// the real inode.
    fn await_certainty(self: &Arc<Self>, inode: &Inode) {
        let (link, since) = (inode.state().link.clone(), Instant::now());
        let Some((parent, name)) = link else { return };
        let doubt = || self.dentries().doubt((parent, &name), inode.number);
        poll_until(|| {
            since.elapsed() > RETRY_MAX
                || self.life.check_serving().is_err()
                || doubt().inspect(|&it| self.sweep_doubts(it)).is_none()
                    && !self.inodes.places.lock().is_fetching(inode.number)
        });
    }

    /// Tests whether a modifying call holds the kernel's lock on a directory. `Untried` means that the daemon cannot
    /// open the directory.
    fn probe(self: &Arc<Self>, address: u64) -> Probe {
        let Some(formal) = self.inodes.get(address).map(|it| it.state().formal) else {
            return Probe::Untried;
        };
        let work = move |root: BorrowedFd<'_>| pass_lock(root, Inum { formal, address });
        let (call, _) = self.own_calls.start(Purpose::Other, work);
        let since = Instant::now();
        while !call.has_arrived() && !call.has_ended() {
            if call.is_stuck(since) {
                return Probe::Taken;
            }
            sleep(POLL_INTERVAL);
        }
        match call.has_arrived() {
            true => Probe::Free,
            false => Probe::Untried,
        }
    }

    /// Waits until a sweep has ended a directory's doubts, or has found it locked.
    fn sweep_doubts(self: &Arc<Self>, directory: u64) {
        let (done, swept) = channel::<()>();
        self.await_names((directory, Need::Move), move |_| drop(done));
        let _ = swept.recv();
    }
}

impl NameWork {
    /// Chooses the reply to a lookup that found `dinode`. The caller holds the cluster locks of the inode and of the
    /// directory.
    pub(super) fn way_to(
        self: &Arc<Self>,
        call: &Call,
        name: &[u8],
        dinode: &Dinode,
        waited: &Waited,
    ) -> Lookup {
        let number = dinode.inum.address;
        let known = self.inodes.get(number).filter(|_| self.is_shared);
        let is_new = |state: &InodeState| state.lookups == 0 || state.formal != dinode.inum.formal;
        // The daemon's own lookups belong to no rename.
        if call.caller.is_own || known.is_none_or(|it| is_new(&it.state())) {
            return Lookup::Inode;
        }
        let doubt = self.dentries().doubt((call.inode.number, name), number);
        if let Some(directory) = doubt {
            let lasts = waited.swept.contains(&directory);
            if lasts {
                stop_point("lasting-doubt");
            }

            return match lasts {
                true if dinode.is_directory() => Lookup::StandIn,
                true => match waited.is_outside_rename {
                    None => Lookup::Blocked(Obstacle::UnknownCall),
                    Some(true) => Lookup::Inode,
                    Some(false) => Lookup::StandIn,
                },
                false => Lookup::Blocked(Obstacle::Doubt(directory)),
            };
        }
        let (places, parent) = (&self.inodes.places, call.inode.number);
        let answer = places.lock().answer(parent, number, waited.probe);
        match answer {
            Answer::Itself => Lookup::Inode,
            Answer::StandIn => Lookup::StandIn,
            Answer::Later => {
                self.note_dir_lookup(call, number, name, answer);
                Lookup::Blocked(Obstacle::OldParent)
            }
        }
    }

    /// Waits until an obstacle has gone, or has shown that a directory stays locked. The caller holds no cluster lock.
    pub(super) fn wait_for(self: &Arc<Self>, call: &Call, obstacle: Obstacle, waited: &mut Waited) {
        match obstacle {
            Obstacle::Doubt(directory) => {
                self.sweep_doubts(directory);
                waited.swept.push(directory);
            }
            Obstacle::UnknownCall => {
                let system_call = call.caller.thread().and_then(SystemCall::of);
                // A rename would have the request's directory locked.
                let is_unlocked = || self.probe(call.inode.number) == Probe::Free;
                waited.is_outside_rename =
                    Some(system_call.is_some_and(|it| it.is_open()) || is_unlocked());
            }
            Obstacle::OldParent => {
                waited.probe = match self.probe(call.inode.number) {
                    Probe::Taken => Probe::Taken,
                    Probe::Free | Probe::Untried => Probe::Free,
                }
            }
        }
    }

    pub(super) fn alias_inode(
        self: &Arc<Self>,
        call: &Call,
        name: &[u8],
        mut dinode: Dinode,
    ) -> Entry {
        let number = dinode.inum.address;
        dinode.inum.address = ALIAS_INODE | self.tasks.new_id() << NUMBER_BITS | number;
        if let Some(child) = self.inodes.get(number) {
            child.state().set_link(call.inode.number, name);
            (child.state().busy().alias_inodes).insert(dinode.inum.address, call.inode.number);
            if dinode.is_directory() {
                self.note_dir_lookup(call, number, name, Answer::StandIn);
            }
        }
        self.entry(Some(dinode))
    }

    /// Returns the attributes of an alias of the request's inode. A rename needs the attributes of a directory's alias,
    /// but they would also let `chdir` enter the alias. So a directory gets `ESTALE` unless its parent is locked, as it
    /// is during a rename.
    pub(crate) fn attributes_of_alias_inode(
        self: &Arc<Self>,
        call: &Call,
        alias_inode: u64,
    ) -> Result<(Dinode, bool), Errno> {
        let parent = call.inode.state().parent_of(alias_inode).ok_or(ESTALE)?;
        let dinode = match call.read_dinode() {
            Ok((_, dinode)) => self.contents.with_times(dinode),
            // Another node has removed the directory. A rename continues, and finds out what the name refers to now.
            Err(ENOENT) => call.attributes_after_removal().ok_or(ESTALE)?,
            Err(_) => return Err(ESTALE),
        };
        if !dinode.is_directory() {
            return Ok((dinode, false));
        }
        match self.probe(parent) {
            Probe::Taken => return Ok((dinode, false)),
            Probe::Free => self.await_certainty(&call.inode),
            // The caller may be a rename, whose own locks keep the doubt from ending.
            Probe::Untried => {}
        }
        Err(ESTALE)
    }

    pub(super) fn note_lookup(
        self: &Arc<Self>,
        call: &Call,
        name: &[u8],
        dinode: &Dinode,
        waited: &Waited,
    ) {
        let number = dinode.inum.address;
        if let Some(own) = self.own_call(call) {
            own.last_found.store(number, Ordering::SeqCst);
        }
        if !dinode.is_directory() {
            return self
                .inodes
                .places
                .note(Input::FoundFile(call.place_of(name)));
        }
        self.note_dir_lookup(call, number, name, Answer::Itself);
        if waited.probe == Probe::Free {
            self.expect_restart(call.caller, number);
        }
    }

    fn own_call(&self, call: &Call) -> Option<Arc<OwnCall>> {
        let caller = Some(call.caller).filter(|caller| caller.is_own)?;
        self.own_calls.of(caller)
    }

    /// Reports a lookup of a directory to `kernel_places`, which may start a fetch.
    fn note_dir_lookup(self: &Arc<Self>, call: &Call, number: u64, name: &[u8], answer: Answer) {
        let program = || Asker::Program {
            thread: call.caller.pid,
            spare: OwnCall::new(Purpose::MoveDentry),
        };
        let asker = self.own_call(call).map_or_else(program, Asker::Driver);
        let found = Input::Found(call.place_of(name), number, answer, asker);
        let mut outputs = Vec::new();
        self.inodes.places.lock().step(found, &mut outputs);
        for output in outputs {
            match output {
                Output::Start(own) => self.fetch(call, &own, name),
                Output::Await => self.connection.kernel().drop_attributes(call.inode.number),
            }
        }
    }

    fn fetch(&self, call: &Call, own: &Arc<OwnCall>, name: &[u8]) {
        let (formal, address, name) = (call.formal, call.inode.number, name.to_vec());
        let places = self.inodes.places.clone();
        let work = move |root: BorrowedFd<'_>| {
            let renames = || places.lock().blind_renames();
            look_up(root, Inum { formal, address }, &name, renames, RETRY_MAX)
        };
        self.own_calls.start_call(own, work);
    }

    /// Waits for the fetches of the moved directories that the caller's thread has looked up in the request's
    /// directory.
    pub(crate) fn await_fetches(self: &Arc<Self>, call: &Call) {
        let (places, since) = (&self.inodes.places, Instant::now());
        let (number, thread) = (call.inode.number, call.caller.pid);
        if call.caller.thread().is_some() {
            places.note(Input::Reached(number, thread));
        }
        // A restarted call holds no lock yet, but an open with `O_CREAT` goes on to lock the directory without a restart.
        let may_restart = places.lock().may_restart(number, thread);
        let may_create = || {
            let system_call = call.caller.thread().and_then(SystemCall::of);
            system_call.is_some_and(|it| it.may_create())
        };
        let mut may_hold_lock = !may_restart || may_create();
        poll_until(|| {
            if !places.lock().has_fetch(number, Some(thread)) {
                return true;
            }
            may_hold_lock = may_hold_lock && self.probe(number) == Probe::Taken;
            stop_point("awaiting-fetch");
            since.elapsed() > if may_hold_lock { LOCKED_MAX } else { RETRY_MAX }
        });
    }
}

impl Call {
    pub(super) fn place_of(&self, name: &[u8]) -> Place {
        Place {
            parent: self.inode.number,
            name_hash: BuildHasherDefault::<DefaultHasher>::default().hash_one(name),
        }
    }
}
