//! Keeps the kernel from marking a directory as removed that another node has only moved.
//!
//! RMDIR and RENAME identify their *victim*, the inode that loses a name, only by that name. After a successful reply,
//! the kernel sets `S_DEAD` on the directory that it had looked up, so that all calls inside it fail with `ENOENT` for
//! as long as any program has it open. Another node may have moved that directory between the lookup and the request.
//! The daemon then replies with `ESTALE`, and the kernel looks the names up again.
//!
//! The daemon's record of the lookup can be older than the kernel's dentry, and cause a needless `ESTALE`. The record
//! is deleted at that point, so the kernel's single retry hides the error from the program.

use fs_core::kernel_places::Input;

use super::NameWork;
use crate::mount::call::Call;
use crate::mount::reply::{ESTALE, Errno};

impl NameWork {
    /// Runs `change`, which may take `name` in the directory of `parent` away from a directory. `change` gets the
    /// victim that the kernel expects, and must fail with `EEXIST` if it finds a different one, or none.
    pub(super) fn spare_moved_directory<T>(
        &self,
        parent: &Call,
        name: Option<&[u8]>,
        change: impl Fn(Option<u64>) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        let places = &self.inodes.places;
        let place = name.map(|name| parent.place_of(name));
        let expected = place.and_then(|place| Some((place, places.lock().last_found_at(place)?)));
        let Some((place, victim)) = expected else {
            return change(None);
        };
        match change(Some(victim)) {
            Err(Errno(libc::EEXIST)) => places.note(Input::FoundFile(place)),
            result => return result,
        }
        let links = (parent.for_inode(victim)).and_then(|victim| Ok(victim.read_any()?.1.links));
        match links {
            Ok(1..) => Err(ESTALE),
            _ => change(None),
        }
    }
}
