//! The messages with which a master copies locks to its backup, and their encoding. `backup.proto` documents the
//! fields.

use dlm_core::recovery::Claim;
use dlm_core::{Epoch, Incarnation, LockId, LogIndex, SessionId, SlotId};
use prost::Message;
use prost::bytes::BufMut;

use crate::convert::{claim, required};
use crate::frames::{Frame, FrameError};
use crate::{WireError, render, wire};

/// Identifies a *feed*: a numbered sequence of records from one server process to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedId {
    pub master: Incarnation,
    pub backup: Incarnation,
    pub number: u64,
}

/// A change to the copy of one session's locks in one slot and epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: (SlotId, Epoch),
    pub session: SessionId,
    pub change: CopyChange,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyChange {
    /// A complete copy begins with these locks.
    Begin(Vec<Claim>),
    /// A complete copy of a dead session's locks, which stays valid in all later epochs.
    Final(Vec<Claim>),
    Put(Box<Claim>),
    Remove(LockId),
    /// The master no longer keeps the copy up to date.
    Discard,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupMessage {
    Records {
        feed: FeedId,
        first: u64,
        records: Vec<Record>,
    },
    Stored {
        feed: FeedId,
        count: u64,
        valid_from: LogIndex,
    },
    Wanted {
        key: (SlotId, Epoch),
        sessions: Vec<SessionId>,
    },
    Copies {
        key: (SlotId, Epoch),
        copies: Vec<(SessionId, Vec<Claim>)>,
    },
}

impl BackupMessage {
    /// Returns whether this message is the reply to another server's message.
    #[must_use]
    pub const fn is_reply(&self) -> bool {
        matches!(self, Self::Stored { .. } | Self::Copies { .. })
    }

    #[must_use]
    pub fn encode(self) -> wire::BackupItem {
        let mut item = wire::BackupItem::default();
        match self {
            Self::Records {
                feed,
                first,
                records,
            } => {
                item.records = Some(wire::BackupRecords {
                    feed: Some(feed.encode()),
                    first,
                    records: records.into_iter().map(Record::encode).collect(),
                });
            }
            Self::Stored {
                feed,
                count,
                valid_from,
            } => {
                item.stored = Some(wire::BackupStored {
                    feed: Some(feed.encode()),
                    count,
                    valid_from: valid_from.0,
                });
            }
            Self::Wanted { key, sessions } => {
                let empty = sessions.into_iter().map(|session| (session, Vec::new()));
                item.wanted = Some(encode_copies(key, empty.collect()));
            }
            Self::Copies { key, copies } => item.copies = Some(encode_copies(key, copies)),
        }
        item
    }

    /// # Errors
    /// [`WireError`] if a field is missing or out of range.
    pub fn decode(item: wire::BackupItem) -> Result<Self, WireError> {
        if let Some(wire) = item.records {
            let records = wire.records.into_iter().map(Record::decode);
            return Ok(Self::Records {
                feed: FeedId::decode(wire.feed)?,
                first: wire.first,
                records: records.collect::<Result<_, _>>()?,
            });
        }
        if let Some(wire) = item.stored {
            return Ok(Self::Stored {
                feed: FeedId::decode(wire.feed)?,
                count: wire.count,
                valid_from: LogIndex(wire.valid_from),
            });
        }
        if let Some(wire) = item.wanted {
            return Ok(Self::Wanted {
                key: (slot(wire.slot)?, Epoch(wire.epoch)),
                sessions: wire.copies.iter().map(|it| SessionId(it.session)).collect(),
            });
        }
        let wire = required("content of a backup's message", item.copies)?;
        let copy = |it: wire::BackupCopy| Ok((SessionId(it.session), decode_claims(it.claims)?));
        Ok(Self::Copies {
            key: (slot(wire.slot)?, Epoch(wire.epoch)),
            copies: (wire.copies.into_iter().map(copy)).collect::<Result<_, WireError>>()?,
        })
    }
}

/// Builds a frame from the server with the id `server`.
#[must_use]
pub fn frame(cluster: u128, server: u64, message: BackupMessage) -> wire::BackupFrame {
    wire::BackupFrame {
        cluster: cluster.to_be_bytes().to_vec().into(),
        server,
        items: vec![message.encode()],
    }
}

impl Frame for wire::BackupFrame {
    fn write(self, to: &mut impl BufMut) {
        self.encode(to).expect("the buffer has room");
    }

    fn read(bytes: &[u8]) -> Result<Self, FrameError> {
        Ok(Self::decode(bytes)?)
    }
}

impl FeedId {
    const fn encode(self) -> wire::BackupFeed {
        wire::BackupFeed {
            master: self.master.0,
            backup: self.backup.0,
            number: self.number,
        }
    }

    fn decode(wire: Option<wire::BackupFeed>) -> Result<Self, WireError> {
        let wire = required("feed", wire)?;
        Ok(Self {
            master: Incarnation(wire.master),
            backup: Incarnation(wire.backup),
            number: wire.number,
        })
    }
}

impl Record {
    fn encode(self) -> wire::BackupRecord {
        let is_final = matches!(self.change, CopyChange::Final(_));
        let (replaces, claims, removed) = match self.change {
            CopyChange::Begin(claims) | CopyChange::Final(claims) => (true, claims, None),
            CopyChange::Put(claim) => (false, vec![*claim], None),
            CopyChange::Remove(lock) => (false, Vec::new(), Some(lock.0)),
            CopyChange::Discard => (false, Vec::new(), None),
        };
        wire::BackupRecord {
            slot: self.key.0.number(),
            epoch: self.key.1.0,
            session: self.session.0,
            replaces,
            claims: claims.into_iter().map(render::claim).collect(),
            removed,
            is_final,
        }
    }

    fn decode(wire: wire::BackupRecord) -> Result<Self, WireError> {
        let mut claims = decode_claims(wire.claims)?;
        let change = if wire.is_final {
            CopyChange::Final(claims)
        } else if wire.replaces {
            CopyChange::Begin(claims)
        } else if let Some(claim) = claims.pop() {
            CopyChange::Put(Box::new(claim))
        } else {
            let remove = |lock| CopyChange::Remove(LockId(lock));
            wire.removed.map_or(CopyChange::Discard, remove)
        };
        Ok(Self {
            key: (slot(wire.slot)?, Epoch(wire.epoch)),
            session: SessionId(wire.session),
            change,
        })
    }
}

fn encode_copies(key: (SlotId, Epoch), copies: Vec<(SessionId, Vec<Claim>)>) -> wire::BackupCopies {
    let copy = |(session, claims): (SessionId, Vec<Claim>)| wire::BackupCopy {
        session: session.0,
        claims: claims.into_iter().map(render::claim).collect(),
    };
    wire::BackupCopies {
        slot: key.0.number(),
        epoch: key.1.0,
        copies: copies.into_iter().map(copy).collect(),
    }
}

fn decode_claims(wire: Vec<wire::Claim>) -> Result<Vec<Claim>, WireError> {
    wire.into_iter().map(claim).collect()
}

fn slot(number: u32) -> Result<SlotId, WireError> {
    required("valid slot", SlotId::new(number))
}
