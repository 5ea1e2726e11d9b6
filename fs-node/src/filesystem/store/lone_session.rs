//! The number that a node without lock servers (`--alone`) writes into its journal's header in place of a session id.
//! It keeps other machines from replaying the journal of a running node.
//!
//! The journal is all that other machines can see of such a node, and it looks the same whether the node is running or
//! has crashed. Only the node's own machine can tell, by a local lock ([`glockwork_volume::Usage`]). So the number
//! names the machine, and all others refuse the volume while the journal is dirty.
//!
//! | bits | content |
//! |---|---|
//! | 16 | a tag, far above the numbers that a cluster counts up to |
//! | 24 | a hash of the boot id, which all containers of a machine share |
//! | 24 | a hash of the machine id and the host name, which outlast a reboot |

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

/// Returns the number that a node on this machine writes.
pub(crate) fn here() -> u64 {
    let read = |path| fs::read(path).unwrap_or_default();
    let hash = |bytes: &[u8]| u64::from(name_hash(bytes)) & HOST;
    // Cloned machines often share their id.
    let mut host = read("/etc/machine-id");
    host.extend(rustix::system::uname().nodename().to_bytes());
    TAG | hash(&read("/proc/sys/kernel/random/boot_id")) << 24 | hash(&host)
}

/// Refuses to replay the dirty journal of `session` if its writer may be alive on another machine.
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
