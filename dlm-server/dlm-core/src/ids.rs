//! The identifiers and names that the lock manager uses. Resources are hashed to *slots*, the shards of the lock table.
//! Each slot is served by one server, its *master*.

use alloc::string::{String, ToString};
use core::fmt;
use core::hash::{Hash, Hasher};

use crate::status::Refusal;
use crate::visible::is_shown;

/// Microseconds since a starting point that the caller chooses. This crate reads no clock itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tick(pub u64);

impl Tick {
    /// Returns the tick `micros` later, saturating on overflow.
    #[must_use]
    pub const fn plus(self, micros: u64) -> Self {
        Self(self.0.saturating_add(micros))
    }

    /// Returns the microseconds from `earlier` to `self`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The number of low bits in a 32-bit [`LockspaceId`] that count how many times its name was reopened.
pub const GENERATION_BITS: u32 = 20;

/// The highest generation that a lockspace id can hold.
pub const GENERATION_MAX: u32 = (1 << GENERATION_BITS) - 1;

/// The number of possible values of a [`LockspaceBase`].
pub const BASES: u32 = 1 << (u32::BITS - GENERATION_BITS);

/// The id of a lockspace: a namespace of resources that exists from its first session to its last. Ids are never
/// reused. The highest 12 bits are the [`LockspaceBase`], which a name keeps when its lockspace ends and is reopened.
/// The lowest [`GENERATION_BITS`] are the generation, which grows with each reopening.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockspaceId(pub u32);

impl LockspaceId {
    /// Returns the id for a base and a generation, or `None` if the generation exceeds [`GENERATION_MAX`].
    #[must_use]
    pub fn new(base: LockspaceBase, generation: u32) -> Option<Self> {
        let number = base.number() << GENERATION_BITS | generation;
        (generation <= GENERATION_MAX).then_some(Self(number))
    }

    /// Returns the base, which all lockspaces of this name share. Slots depend on the base, not on the generation.
    #[must_use]
    pub const fn base(self) -> LockspaceBase {
        LockspaceBase((self.0 >> GENERATION_BITS) as u16)
    }

    /// Returns the generation, which distinguishes the lockspaces of one base.
    #[must_use]
    pub const fn generation(self) -> u32 {
        self.0 & GENERATION_MAX
    }
}

/// The highest 12 bits of a lockspace id, shared by all lockspaces of one name. A resource's slot depends on the base
/// and not on the generation, so that its tokens keep growing when the lockspace ends and is reopened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockspaceBase(u16);

impl LockspaceBase {
    /// Returns the base with this number, or `None` if the number is not below [`BASES`].
    #[must_use]
    pub fn new(number: u32) -> Option<Self> {
        (number < BASES).then_some(Self(number as u16))
    }

    #[must_use]
    pub const fn number(self) -> u32 {
        self.0 as u32
    }

    /// Returns the next base, wrapping around after the last.
    #[must_use]
    pub const fn following(self) -> Self {
        Self(((self.number() + 1) % BASES) as u16)
    }

    /// Returns all bases in order, starting with this one and wrapping around.
    pub(crate) fn all_from(self) -> impl Iterator<Item = Self> {
        let all = core::iter::successors(Some(self), |base| Some(base.following()));
        all.take(BASES as usize)
    }
}

/// A session: one connected client, which is either a node with all its tasks or a single program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

/// A lock's id, unique within its session. `(SessionId, LockId)` is unique in a server. The client chooses the id, so
/// that it can cancel a request before it has received a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockId(pub u64);

/// An operation's id, chosen by its client. Every operation gets exactly one reply, which carries this id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// The task within a session that made a request (fs/dlm's `ownpid`); 0 means the session as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner(pub u64);

impl Owner {
    /// The owner for background work that can be deferred. Its requests never cause an unresponsive session to be
    /// declared dead, so such work must not wait long for a lock.
    pub const HOUSEKEEPING: Self = Self((1 << 53) - 1);
}

/// A fencing token: larger than the token of every earlier grant of the resource that is incompatible
/// with it. Storage that remembers the largest token it has seen can refuse a late writer.
///
/// The guarantee applies to the lockspace's name, even if the lockspace ends with its last session and is reopened. It
/// lasts while the cluster remembers the name: until
/// [`ENDED_LOCKSPACES_MAX`](crate::cluster::limits::ENDED_LOCKSPACES_MAX) other lockspaces have ended after it without
/// being reopened, or until it has been reopened [`GENERATION_MAX`] times. After that its tokens may start over. A
/// lockspace that a session keeps open is never forgotten.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// A lock server of the cluster, numbered by the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerId(pub u64);

/// One run of a server process, identified by the index of the log entry that announced it. A restarted server is a new
/// incarnation and has none of the previous one's in-memory state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// The position of an entry in the cluster's log; 0 is before the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogIndex(pub u64);

/// The number of a slot's assignment to a master. It grows whenever the slot moves. Messages and tables from an earlier
/// epoch are invalid in a later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u32);

/// The maximum length of a resource's name (fs/dlm's `DLM_RESNAME_MAXLEN`).
pub const RESOURCE_NAME_BYTES_MAX: usize = 64;

/// A resource's name: up to 64 arbitrary bytes. As in fs/dlm, the empty name is valid.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResourceName {
    len: u8,
    /// The name, padded with zeros.
    bytes: [u8; RESOURCE_NAME_BYTES_MAX],
}

/// Skips the padding, which is usually longer than the name.
impl Hash for ResourceName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl ResourceName {
    /// Copies `bytes` into a name.
    ///
    /// # Errors
    /// [`Refusal::NameLength`] if there are more than [`RESOURCE_NAME_BYTES_MAX`] bytes.
    pub fn new(bytes: &[u8]) -> Result<Self, Refusal> {
        if bytes.len() > RESOURCE_NAME_BYTES_MAX {
            return Err(Refusal::NameLength);
        }
        let mut name = Self {
            len: bytes.len() as u8,
            bytes: [0; RESOURCE_NAME_BYTES_MAX],
        };
        name.bytes[..bytes.len()].copy_from_slice(bytes);
        Ok(name)
    }

    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

impl fmt::Display for ResourceName {
    /// Writes visible UTF-8 text as it is, and every other byte and the backslash as `\xNN`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        for chunk in self.as_bytes().utf8_chunks() {
            let mut follows_text = false;
            for each in chunk.valid().chars() {
                follows_text = is_shown(each, follows_text);
                if follows_text {
                    text.push(each);
                } else {
                    escape(each.encode_utf8(&mut [0; 4]).as_bytes(), &mut text)?;
                }
            }
            escape(chunk.invalid(), &mut text)?;
        }
        f.pad(&text)
    }
}

fn escape(bytes: &[u8], to: &mut impl fmt::Write) -> fmt::Result {
    bytes
        .iter()
        .try_for_each(|byte| write!(to, "\\x{byte:02x}"))
}

impl fmt::Debug for ResourceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.to_string().replace('"', "\\x22"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lockspaces_number_is_its_base_and_its_generation() {
        let base = LockspaceBase::new(0x123).unwrap();
        let id = LockspaceId::new(base, 0x45678).unwrap();
        assert_eq!(id, LockspaceId(0x1234_5678));
        assert_eq!((id.base(), id.generation()), (base, 0x45678));
        assert_eq!(LockspaceId::new(base, GENERATION_MAX + 1), None);
        let last = LockspaceBase::new(BASES - 1).unwrap();
        let id = LockspaceId::new(last, GENERATION_MAX);
        assert_eq!(id, Some(LockspaceId(u32::MAX)));
        assert_eq!(LockspaceBase::new(BASES), None);
        let all: std::vec::Vec<u32> = last.all_from().map(LockspaceBase::number).collect();
        assert_eq!((all[0], all[1], all.len()), (BASES - 1, 0, BASES as usize));
    }

    #[test]
    fn a_name_has_up_to_64_arbitrary_bytes() {
        assert_eq!(ResourceName::new(b"").unwrap().as_bytes(), b"");
        assert_eq!(ResourceName::new(&[b'x'; 65]), Err(Refusal::NameLength));
        let name = ResourceName::new(&[0, b'a', b'\\', 0xff]).unwrap();
        assert_eq!(name.as_bytes(), &[0, b'a', b'\\', 0xff]);
        assert_eq!(name.to_string(), "\\x00a\\x5c\\xff");
        assert_eq!(ResourceName::new(&[b'x'; 64]).unwrap().as_bytes().len(), 64);
    }
}
