//! The data of the [agent's state machine](crate::agent_state), which manages the locks of this host's programs.
//! The agent keeps this data in memory as the protocol buffers that the journal stores. An upgraded agent reads its
//! predecessor's records, so never reuse a tag.
//!
//! Protocol buffers have only plain numbers. A method with the field's name returns the typed value.
//!
//! Programs use libdlm, or a `Hold` stream: a gRPC stream that holds one lock. *Events* (completions and blocking
//! callbacks) reach libdlm through a pipe.

use dlm_core::recovery::KnownValue;
use dlm_core::{LockId, LogIndex, Mode, Owner, RequestFlags, SessionId, Token, ValueBlock};
use dlm_socket::{Addresses, Event, Reply};
use glock_core::session::{self, Identity};
use prost::Message;

/// One step's changes. The agent journals them atomically, before any of their effects are visible.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Change {
    /// The host's session and lockspaces, if they have changed.
    #[prost(message, optional, tag = "1")]
    pub(crate) machine: Option<Machine>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) handles: Vec<Handle>,
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) handles_gone: Vec<u64>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) locks: Vec<Lock>,
    #[prost(uint64, repeated, tag = "5")]
    pub(crate) locks_gone: Vec<u64>,
    /// The last number given to a lockspace, lock or event.
    #[prost(uint64, tag = "6")]
    pub(crate) serial: u64,
    #[prost(message, repeated, tag = "7")]
    pub(crate) replies: Vec<ReplyTo>,
    #[prost(message, repeated, tag = "8")]
    pub(crate) events: Vec<EventFor>,
    /// All events with smaller sequence numbers have been written to their pipes.
    #[prost(uint64, tag = "9")]
    pub(crate) unsent_from: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReplyTo {
    #[prost(fixed64, tag = "1")]
    pub(crate) call: u64,
    #[prost(message, required, tag = "2")]
    pub(crate) reply: Reply,
    /// The caller has not connected again since the agent's restart.
    #[prost(bool, tag = "3")]
    pub(crate) is_unclaimed: bool,
    /// The cause of a refusal, if the error number does not tell it.
    #[prost(string, tag = "4")]
    pub(crate) why: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct EventFor {
    #[prost(uint64, tag = "1")]
    pub(crate) handle: u64,
    #[prost(message, required, tag = "2")]
    pub(crate) event: Event,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Machine {
    #[prost(message, optional, tag = "1")]
    pub(crate) session: Option<Session>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) spaces: Vec<Space>,
    /// The id of the session's cluster in 16 big-endian bytes. Empty if it is unknown, as it is before version 0.1.4.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) cluster: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Session {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(fixed64, tag = "2")]
    nonce_low: u64,
    #[prost(fixed64, tag = "3")]
    nonce_high: u64,
    #[prost(uint64, tag = "4")]
    joined: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) lease_us: u64,
    /// How many restarted agents have tried to continue the session.
    #[prost(uint32, tag = "6")]
    pub(crate) run: u32,
}

impl Session {
    pub(crate) const fn of(identity: Identity) -> Self {
        Self {
            id: identity.session.0,
            nonce_low: identity.nonce as u64,
            nonce_high: (identity.nonce >> 64) as u64,
            joined: identity.joined.0,
            lease_us: identity.lease_us,
            run: 0,
        }
    }

    pub(crate) const fn identity(&self) -> Identity {
        Identity {
            session: SessionId(self.id),
            nonce: (self.nonce_high as u128) << 64 | self.nonce_low as u128,
            joined: LogIndex(self.joined),
            lease_us: self.lease_us,
        }
    }
}

/// Identifies a lockspace on this host. Unlike the lockspace's name and its number in the cluster, the key is never
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SpaceKey(pub(crate) u64);

/// A lockspace that this host uses.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Space {
    #[prost(uint64, tag = "1")]
    pub(crate) key: u64,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    /// Its number in the cluster, while the session has it open.
    #[prost(uint32, optional, tag = "3")]
    pub(crate) id: Option<u32>,
    #[prost(uint32, tag = "4")]
    pub(crate) value_bytes: u32,
    #[prost(bool, tag = "5")]
    pub(crate) is_fenced: bool,
    /// Creations through libdlm that no release has undone. It is 0 if only `Hold` uses the lockspace.
    #[prost(uint32, tag = "6")]
    pub(crate) creations: u32,
    /// The file mode, user and group that the kernel's device for this lockspace would have.
    #[prost(uint32, tag = "7")]
    pub(crate) permissions: u32,
    #[prost(uint32, tag = "8")]
    pub(crate) user: u32,
    #[prost(uint32, tag = "9")]
    pub(crate) group: u32,
    #[prost(bool, tag = "10")]
    pub(crate) is_leaving: bool,
    /// Whether its locks were lost with a session. Programs can then only release the lockspace.
    #[prost(bool, tag = "11")]
    pub(crate) is_lost: bool,
    /// Whether one of the lost locks had `is_guarded` set, so that this host may still write to storage without a lock.
    #[prost(bool, tag = "12")]
    pub(crate) is_alarming: bool,
    /// The user whose limit the lockspace counts against. `None` if a trusted user has joined or created it.
    #[prost(uint32, optional, tag = "13")]
    pub(crate) account: Option<u32>,
}

/// An open lockspace of one program, and the owner of its locks.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Handle {
    #[prost(uint64, tag = "1")]
    pub(crate) owner: u64,
    /// A random number that each call must present, so that other programs cannot use the handle.
    #[prost(fixed64, tag = "2")]
    pub(crate) secret: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) space: u64,
    #[prost(string, tag = "4")]
    pub(crate) program: String,
    /// Whether the handle belongs to a `Hold` stream, whose client watches the lease by itself.
    #[prost(bool, tag = "5")]
    pub(crate) is_hold: bool,
    #[prost(bool, tag = "6")]
    pub(crate) is_closing: bool,
    /// The user whose limits the handle counts against. `None` for a trusted user.
    #[prost(uint32, optional, tag = "7")]
    pub(crate) account: Option<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Lock {
    /// The lock's number in the session. It is never reused, so a late event cannot hit another lock.
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) space: u64,
    /// The lock's number for programs: the lowest that was free in the lockspace.
    #[prost(uint32, tag = "3")]
    pub(crate) number: u32,
    #[prost(uint64, tag = "4")]
    pub(crate) owner: u64,
    /// Its owner has ended.
    #[prost(bool, tag = "5")]
    pub(crate) is_orphan: bool,
    #[prost(bytes = "vec", tag = "6")]
    pub(crate) name: Vec<u8>,
    /// The flags of its last request or conversion, and of a cancel since.
    #[prost(uint32, tag = "7")]
    pub(crate) flags: u32,
    #[prost(message, optional, tag = "8")]
    pub(crate) grant: Option<Grant>,
    /// The program's copy of the value block. `None` until the first operation with VALBLK.
    #[prost(bytes = "vec", optional, tag = "9")]
    pub(crate) buffer: Option<Vec<u8>>,
    #[prost(message, required, tag = "10")]
    pub(crate) addresses: Addresses,
    /// The request or conversion in progress.
    #[prost(message, optional, boxed, tag = "11")]
    pub(crate) asking: Option<Box<Operation>>,
    #[prost(message, optional, boxed, tag = "12")]
    pub(crate) unlocking: Option<Box<Operation>>,
    /// Whether storage may depend on the lock: it is libdlm's, in a fenced lockspace, and has or wants more than NL.
    #[prost(bool, tag = "13")]
    pub(crate) is_guarded: bool,
    /// The lock was in NL when its session was lost. The agent requests it again before its next operation.
    #[prost(bool, tag = "14")]
    pub(crate) is_lost: bool,
    /// The resource's value block may have been lost together with an earlier session.
    #[prost(bool, tag = "15")]
    pub(crate) is_value_suspect: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Operation {
    #[prost(fixed64, tag = "1")]
    pub(crate) call: u64,
    /// The call waits for the completion.
    #[prost(bool, tag = "2")]
    pub(crate) waits: bool,
    #[prost(uint32, tag = "3")]
    pub(crate) mode: u32,
    #[prost(uint32, tag = "4")]
    pub(crate) flags: u32,
    /// The caller's handle, if the caller is a *stranger*: a process other than the lock's owner. 0 otherwise.
    #[prost(uint64, tag = "5")]
    pub(crate) stranger: u64,
    #[prost(message, optional, tag = "6")]
    pub(crate) strangers_addresses: Option<Addresses>,
    /// When its wait times out, in boot time. 0 is never.
    #[prost(uint64, tag = "7")]
    pub(crate) deadline_us: u64,
    /// If it is being cancelled, the status to complete with.
    #[prost(int32, tag = "8")]
    pub(crate) cancelled_as: i32,
    /// The id of a cancel call that also waits for the completion.
    #[prost(fixed64, optional, tag = "9")]
    pub(crate) canceller: Option<u64>,
    /// The operation began before the agent's restart, so the master may have applied it already.
    #[prost(bool, tag = "10")]
    pub(crate) is_repeated: bool,
}

/// The stored form of a [`session::Grant`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Grant {
    #[prost(uint32, tag = "1")]
    pub(crate) mode: u32,
    /// The mode that `token` was issued for.
    #[prost(uint32, tag = "2")]
    told: u32,
    #[prost(uint64, tag = "3")]
    pub(crate) token: u64,
    #[prost(uint32, tag = "4")]
    pub(crate) flags: u32,
    #[prost(bool, tag = "5")]
    uses_values: bool,
    #[prost(uint64, tag = "6")]
    value_sequence: u64,
    #[prost(message, optional, boxed, tag = "7")]
    value: Option<Box<Value>>,
}

#[derive(Clone, PartialEq, Message)]
struct Value {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(bytes = "vec", tag = "2")]
    bytes: Vec<u8>,
    #[prost(bool, tag = "3")]
    valid: bool,
}

pub(crate) fn mode(number: u32) -> Option<Mode> {
    Mode::from_number(number.try_into().ok()?)
}

pub(crate) const fn flags(bits: u32) -> RequestFlags {
    RequestFlags::from_bits_retain(bits)
}

impl Space {
    pub(crate) const fn key(&self) -> SpaceKey {
        SpaceKey(self.key)
    }
}

impl Handle {
    pub(crate) const fn owner(&self) -> Owner {
        Owner(self.owner)
    }

    pub(crate) const fn space(&self) -> SpaceKey {
        SpaceKey(self.space)
    }
}

impl Lock {
    pub(crate) const fn id(&self) -> LockId {
        LockId(self.id)
    }

    pub(crate) const fn owner(&self) -> Owner {
        Owner(self.owner)
    }

    pub(crate) const fn space(&self) -> SpaceKey {
        SpaceKey(self.space)
    }

    pub(crate) fn held(&self) -> Option<Mode> {
        mode(self.grant.as_ref()?.mode)
    }

    /// Returns whether the lock has or wants a mode that can block other locks.
    pub(crate) fn excludes(&self) -> bool {
        let wants = self.asking.as_ref().is_some_and(|op| op.mode > 0);
        wants || self.is_above_nl()
    }

    /// Returns whether a program may rely on the lock to block other locks.
    pub(crate) fn is_above_nl(&self) -> bool {
        self.held() > Some(Mode::Nl)
    }

    /// Returns whether the lock would stay as an orphan if its owner ended.
    pub(crate) fn persists(&self) -> bool {
        let grant = self.grant.as_ref();
        grant.is_some_and(|grant| flags(grant.flags).contains(RequestFlags::PERSISTENT))
    }
}

impl From<session::Grant> for Grant {
    fn from(grant: session::Grant) -> Self {
        let value = grant.value.map(|known| Value {
            sequence: known.sequence,
            bytes: known.bytes.as_bytes().to_vec(),
            valid: known.valid,
        });
        Self {
            mode: grant.mode as u32,
            told: grant.told as u32,
            token: grant.token.0,
            flags: grant.flags.bits(),
            uses_values: grant.uses_values,
            value_sequence: grant.value_sequence,
            value: value.map(Box::new),
        }
    }
}

impl From<&Grant> for session::Grant {
    fn from(grant: &Grant) -> Self {
        let value = grant.value.as_ref().and_then(|known| {
            Some(KnownValue {
                sequence: known.sequence,
                bytes: ValueBlock::new(&known.bytes).ok()?,
                valid: known.valid,
            })
        });
        Self {
            mode: mode(grant.mode).unwrap_or(Mode::Nl),
            told: mode(grant.told).unwrap_or(Mode::Nl),
            // After the agent's restart, a lock whose request had no reply has no token. The session treats the lock as
            // held in NL, and needs a nonzero token to report it to a new master. For NL, the token's value does not
            // matter.
            token: Token(grant.token.max(1)),
            flags: flags(grant.flags),
            uses_values: grant.uses_values,
            value_sequence: grant.value_sequence,
            value,
        }
    }
}
