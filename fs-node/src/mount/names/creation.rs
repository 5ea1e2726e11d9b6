//! Serves CREATE, which makes a name and opens its file, and gives a new inode the flags of its directory.

use std::sync::Arc;

use fs_core::gfs2::namespace::{Content, New};
use fs_node_filesystem::SetAttributes;
use fs_node_filesystem::for_mount::CachedInode;

use super::NameWork;
use super::lookup_reply::Entry;
use crate::mount::call::Call;
use crate::mount::contents::attributes::Change;
use crate::mount::reply::{ENOENT, ESTALE, Errno, Reply};

impl NameWork {
    pub(crate) fn create(
        self: &Arc<Self>,
        call: &Call,
        name: Option<&[u8]>,
        new: &New<'_>,
        umask: u32,
        flags: i32,
        reply: Reply<(Entry, u64)>,
    ) {
        let mut entry = match self.make_child(call, name, new, umask) {
            Ok(entry) => entry,
            Err(Errno(libc::EEXIST)) if flags & libc::O_EXCL == 0 => {
                return self.open_existing(
                    call,
                    name.unwrap_or_default(),
                    new,
                    umask,
                    flags,
                    reply,
                );
            }
            Err(errno) => return reply(Err(errno)),
        };
        let number = entry.dinode.as_ref().expect("a new inode").inum.address;
        if name.is_some() && flags & (libc::O_TRUNC | libc::O_EXCL) != 0 {
            call.discard_loss(name);
        }
        let pin = entry.pin.take().expect("a new regular file has a pin");
        match call.for_inode(number) {
            Ok(file) => {
                self.contents
                    .open_pinned(&file, pin, flags, self.answer_with(&file, entry, reply))
            }
            Err(errno) => {
                self.forget(number, 1);
                reply(Err(errno));
            }
        }
    }

    /// Returns the function that replies to a CREATE once `file` is open.
    fn answer_with(
        self: &Arc<Self>,
        file: &Call,
        entry: Entry,
        reply: Reply<(Entry, u64)>,
    ) -> Reply<u64> {
        let (names, number) = (Arc::clone(self), file.inode.number);
        Box::new(move |result| {
            if result.is_err() {
                names.forget(number, 1);
            }
            reply(result.map(|handle| (entry, handle)));
        })
    }

    /// Opens a file that another node has created since the kernel's lookup.
    ///
    /// The kernel assumes that the file is new, so it checks no permission and truncates nothing. Unless the mode bits
    /// clearly allow the open, the reply is `ESTALE`, which makes the kernel repeat the lookup and do the checks
    /// itself.
    fn open_existing(
        self: &Arc<Self>,
        call: &Call,
        name: &[u8],
        new: &New<'_>,
        umask: u32,
        flags: i32,
        reply: Reply<(Entry, u64)>,
    ) {
        let entry = match self.look_up(call, name) {
            Ok(entry) => entry,
            Err(errno) => return reply(Err(errno)),
        };
        let Some(dinode) = &entry.dinode else {
            return self.create(call, Some(name), new, umask, flags, reply);
        };
        let number = dinode.inum.address;
        if dinode.is_directory() {
            self.forget(number, 1);
            return reply(Err(Errno(libc::EISDIR)));
        }
        // Also refuse a file that is already open. The kernel would set its size from this reply without the inode
        // lock, and would truncate cached pages.
        let is_unused =
            matches!(call.for_inode(number), Ok(it) if !it.inode.state().file.is_open());
        let may_open = |(_, parent)| call.caller.may_open(&parent, dinode);
        let is_allowed = is_unused && call.read_dinode().is_ok_and(may_open);
        let (pin, file) = match call.pin_child(number, Some(name)) {
            Ok(pinned) if is_allowed => pinned,
            failed => {
                self.forget(number, 1);
                return match failed.err() {
                    Some(ESTALE) => self.create(call, Some(name), new, umask, flags, reply),
                    errno => reply(Err(errno.unwrap_or(ESTALE))),
                };
            }
        };
        let truncates = flags & libc::O_TRUNC != 0;
        let (names, this) = (Arc::clone(self), file.clone());
        let open: Reply<()> = Box::new(move |result| {
            this.spawn(&names, move |names, file| {
                let checked = result.and_then(|()| file.check_open(flags));
                let read = checked.and_then(|()| names.contents.attributes_after_change(&file));
                let dinode = read.as_ref().ok().cloned();
                let opened = names.answer_with(&file, Entry { dinode, ..entry }, reply);
                match read {
                    Ok(_) => names.contents.open_pinned(&file, pin, flags, opened),
                    Err(errno) => opened(Err(errno)),
                }
            });
        });
        if !truncates {
            return open(Ok(()));
        }
        // The kernel sends no SETATTR for a file that it believes to be new.
        let change = Change {
            set: SetAttributes {
                size: Some(0),
                ..SetAttributes::default()
            },
            names_a_time: false,
            drops_privileges: !call.caller.is_root(),
            handle: None,
        };
        self.contents
            .truncate(file, change, Box::new(|result| open(result.map(drop))));
    }

    /// Works like [`Self::make`], and lets the child inherit the directory's `chattr +S` flag, as ext4 and XFS do.
    pub(crate) fn make_child(
        self: &Arc<Self>,
        call: &Call,
        name: Option<&[u8]>,
        new: &New<'_>,
        umask: u32,
    ) -> Result<Entry, Errno> {
        let entry = self.make(call, name, new, umask)?;
        if !matches!(new.content, Content::Regular | Content::Directory) || !call.has_sync_flag()? {
            return Ok(entry);
        }
        let number = entry.dinode.as_ref().expect("a new inode").inum.address;
        let flagged = call
            .pin_child(number, name)
            .and_then(|_pinned| Ok(call.filesystem().make_synchronous(call.owner, number)?));
        match flagged {
            // Another node may have removed it already.
            Ok(()) | Err(ESTALE | ENOENT) => Ok(entry),
            Err(errno) => {
                self.forget(number, 1);
                Err(errno)
            }
        }
    }
}

impl Call {
    fn pin_child(
        &self,
        number: u64,
        name: Option<&[u8]>,
    ) -> Result<(Arc<CachedInode>, Self), Errno> {
        let child = self.for_inode(number)?;
        match name {
            Some(_) => Ok((child.pin()?, child)),
            None => Ok((self.filesystem().open_inode(number)?, child)),
        }
    }
}
