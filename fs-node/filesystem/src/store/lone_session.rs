//! Prevents other hosts from replaying the journal of a running node that has no lock servers (`--alone`).
//!
//! Other hosts can see only the journal of such a node, and the journal looks the same whether the node is running or
//! has crashed. Only the node's own host can tell the difference, by a local lock ([`glockwork_volume::Usage`]). So in
//! place of a session id, the node writes a number that identifies its host into the journal's header. All other hosts
//! refuse the volume while the journal is dirty.
//!
//! | bits | content |
//! |---|---|
//! | 16 | a tag, which puts the number far above any session id of a cluster |
//! | 24 | a hash of the boot id, which all containers of a host share |
//! | 24 | a hash of `/etc/machine-id` and the host name, which survive a reboot |

use std::{fs, io};

use fs_core::gfs2::disk::name_hash;

use super::VolumeError;

const TAG: u64 = 0xa10e << 48;
const BOOT: u64 = HOST << 24;
const HOST: u64 = (1 << 24) - 1;

/// Returns whether the session number in a journal's header is that of a node without lock servers.
#[must_use]
pub const fn is_lone_session(session: u64) -> bool {
    session & !(BOOT | HOST) == TAG
}

/// Returns the number that a node on this host writes.
pub(crate) fn here() -> u64 {
    let read = |path| fs::read(path).unwrap_or_default();
    let hash = |bytes: &[u8]| u64::from(name_hash(bytes)) & HOST;
    // Cloned hosts often have the same machine id.
    let mut host = read("/etc/machine-id");
    host.extend(rustix::system::uname().nodename().to_bytes());
    TAG | hash(&read("/proc/sys/kernel/random/boot_id")) << 24 | hash(&host)
}

/// Refuses to replay the dirty journal of `session` if its writer may be alive on another host.
pub(crate) fn check_ended(session: u64) -> Result<(), VolumeError> {
    // The hash of a missing id is 0, and proves nothing.
    let is_ours = |part| session & part != 0 && session & part == here() & part;
    if !is_lone_session(session) || is_ours(BOOT) || is_ours(HOST) {
        return Ok(());
    }
    let why = "another host has it mounted with --alone; unmount it there, or run fs-node replay if you know that \
               this mount has crashed";
    Err(VolumeError::Write(io::Error::new(
        io::ErrorKind::ResourceBusy,
        why,
    )))
}
