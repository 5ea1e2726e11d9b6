//! The lockspace for a node's range locks, and the names and modes of the locks in it.

use dlm_locks::{Client, ClusterOptions, Guard, LockError, Lockspace, Mode, Owner, RequestFlags};
use fs_core::ranges::{Access, Block};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, watch};

use crate::error::IoError;

/// The node's side of all locks on ranges.
pub(crate) struct RangeLocks {
    pub(super) client: Client,
    /// The lockspace's name.
    pub(super) name: String,
    options: ClusterOptions,
    opened: OnceCell<Lockspace>,
    interrupted: watch::Sender<bool>,
    pub(super) runtime: Handle,
}

/// Sends the requests of one owner for one file.
pub(super) struct Asker<'a> {
    pub(super) place: &'a RangeLocks,
    lockspace: &'a Lockspace,
    inode: u64,
    pub(super) owner: Owner,
    /// Whether its waits can be interrupted.
    pub(super) interruptible: bool,
}

impl RangeLocks {
    /// Takes the name and the `fenced` option of the volume's own lockspace.
    pub(crate) fn new(client: &Client, volume: &str, fenced: bool, runtime: &Handle) -> Self {
        Self {
            client: client.clone(),
            name: format!("{volume}.ranges"),
            // These locks need not wait for a journal's replay: the glocks of the data do that.
            options: ClusterOptions {
                fenced,
                ..ClusterOptions::default()
            },
            opened: OnceCell::new(),
            interrupted: watch::channel(false).0,
            runtime: runtime.clone(),
        }
    }

    /// While `on`, waits end with [`IoError::Interrupted`].
    pub(crate) fn interrupt(&self, on: bool) {
        self.interrupted.send_replace(on);
    }

    /// Prepares requests of `owner` for locks in `inode`. Opens the lockspace on first use.
    pub(super) async fn asker(
        &self,
        inode: u64,
        owner: Owner,
        interruptible: bool,
    ) -> Result<Asker<'_>, IoError> {
        let open = || self.client.lockspace_with(&self.name, self.options);
        Ok(Asker {
            place: self,
            lockspace: self.opened.get_or_try_init(open).await?,
            inode,
            owner,
            interruptible,
        })
    }

    pub(super) async fn interrupted(&self) {
        // This cannot fail, since `self` owns the sender.
        let _ = self.interrupted.subscribe().wait_for(|&on| on).await;
    }
}

impl Asker<'_> {
    /// Asks for a new lock on a block.
    pub(super) async fn request(
        &self,
        block: Block,
        mode: Mode,
        flags: RequestFlags,
    ) -> Result<Guard, LockError> {
        let name = block_name(self.inode, block);
        self.lockspace.request(name, mode, flags, self.owner).await
    }

    /// Takes the file's door: a lock that serializes requests for several blocks.
    ///
    /// Without it, two owners could each get some of the blocks and both fail. An owner never waits for a range while
    /// it holds the door, so the door is free again after one or two round trips.
    pub(super) async fn door(&self) -> Result<Guard, IoError> {
        let name = format!("{:x} door", self.inode);
        let flags = RequestFlags::empty();
        let asking = self.lockspace.request(name, Mode::Ex, flags, self.owner);
        self.unless_interrupted(asking).await
    }

    pub(super) async fn unless_interrupted<T>(
        &self,
        asking: impl Future<Output = Result<T, LockError>>,
    ) -> Result<T, IoError> {
        tokio::select! {
            biased;
            answer = asking => Ok(answer?),
            () = self.place.interrupted(), if self.interruptible => Err(IoError::Interrupted),
        }
    }
}

/// Returns the resource name of a block.
fn block_name(inode: u64, block: Block) -> String {
    format!("{inode:x} {block}")
}

/// Parses a resource name. Returns `None` unless it names a block of this file.
pub(super) fn named_block(inode: u64, name: &[u8]) -> Option<Block> {
    let (file, block) = std::str::from_utf8(name).ok()?.split_once(' ')?;
    let is_it = u64::from_str_radix(file, 16) == Ok(inode);
    is_it.then(|| block.parse().ok()).flatten()
}

/// Returns the lock manager's mode for an access.
pub(super) const fn mode(access: Access) -> Mode {
    match access {
        Access::SharedWithin => Mode::Cr,
        Access::ExclusiveWithin => Mode::Cw,
        Access::Shared => Mode::Pr,
        Access::SharedExclusiveWithin => Mode::Pw,
        Access::Exclusive => Mode::Ex,
    }
}

impl From<LockError> for IoError {
    fn from(error: LockError) -> Self {
        match error {
            LockError::TryFailed => Self::WouldBlock,
            LockError::Deadlock => Self::Deadlock,
            LockError::SessionLost(why) => Self::SessionLost(why.to_string()),
            other => Self::Lock(other.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The proof in `fs_core::ranges` relies on this.
    #[test]
    fn the_modes_exclude_each_other_as_the_accesses_do() {
        for one in Access::ALL {
            assert_eq!(mode(one) as u8, one.number());
            for other in Access::ALL {
                let compatible = mode(one).compatible(mode(other));
                assert_eq!(one.excludes(other), !compatible, "{one:?} {other:?}");
            }
        }
    }

    #[test]
    fn a_block_is_found_by_its_name() {
        let block: Block = "4..".parse().expect("a block");
        let name = block_name(0x102ab, block);
        assert_eq!(name, "102ab 4..");
        assert_eq!(named_block(0x102ab, name.as_bytes()), Some(block));
        assert_eq!(named_block(0x102ac, name.as_bytes()), None);
        assert_eq!(named_block(0x102ab, b"102ab door"), None);
    }
}
