//! Serves the FUSE requests for an inode's extended attributes, which include its ACLs.

use fs_core::gfs2::Error;
use fs_core::gfs2::attribute::{self, SetMode};

use crate::mount::call::Call;
use crate::mount::reply::Errno;

const ACLS: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];

impl Call {
    pub(crate) fn extended(&self, name: &[u8]) -> Result<Vec<u8>, Errno> {
        let (_holder, dinode) = self.read_dinode()?;
        // The kernel caches ACLs with the attributes.
        self.inode.state().has_attributes |= ACLS.contains(&name);
        let volume = &*self.filesystem().volume;
        let value = attribute::parse_name(name, volume.superblock().format)
            .and_then(|(class, name)| attribute::get(volume, &dinode, class, name));
        Ok(value.map_err(|error| self.filesystem().log_damage(error))?)
    }

    pub(crate) fn list_extended(&self) -> Result<Vec<u8>, Errno> {
        let mut names =
            self.read(|filesystem, owner, number| filesystem.list_attributes(owner, number))?;
        names.retain(|name| self.caller.is_root() || !name.starts_with(b"trusted."));
        names.iter_mut().for_each(|name| name.push(0));
        Ok(names.concat())
    }

    pub(crate) fn set_extended(
        &self,
        name: &[u8],
        value: Option<&[u8]>,
        mode: SetMode,
    ) -> Result<(), Errno> {
        self.change(|filesystem, owner, number| match value {
            _ if ACLS.contains(&name) => {
                let dinode = filesystem.attributes(owner, number)?;
                let may_lose_setgid =
                    dinode.mode & libc::S_ISGID != 0 && name == ACLS[0] && value.is_some();
                let keeps_setgid = match self.caller.is_in(dinode.gid) {
                    _ if self.caller.is_root() || !may_lose_setgid => true,
                    Some(is_member) => is_member,
                    // The kernel knows whether the caller is in the group, but fuser does not pass that on. A
                    // directory's setgid bit grants no privilege, so keeping it is safe.
                    None if dinode.is_directory() => true,
                    None => return Err(Error::NotPermitted.into()),
                };
                filesystem.set_acl(owner, number, name, value, keeps_setgid)
            }
            Some(value) => filesystem.set_attribute(owner, number, name, value, mode),
            None => filesystem.remove_attribute(owner, number, name),
        })
    }
}
