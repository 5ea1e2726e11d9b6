//! Lists the locks of a cluster, as a stream from the lock servers.
//!
//! No server has all locks: resources are sharded into slots, and each slot has one server as its master. A listing
//! skips slots that are recovering or moving to another master, so a lock that is missing from a listing may still
//! exist. [`search`] repeats the listing until it covers all slots.

use std::collections::VecDeque;
use std::time::Duration;

use data_encoding::HEXLOWER;
use dlm_core::deadlock::Queue;
use dlm_core::{Mode, RequestFlags, StatusFlags};
use dlm_locks::Servers;
use glockwork_proto::{WireError, convert, wire};
use serde::{Serialize, Serializer};
use tokio::time::{Instant, sleep};
use tonic::Streaming;

use super::{Coverage, InspectError, SLOTS, answer, connect, next, unreadable};
use crate::graph::{Object, json};

/// How long [`search`] waits for slots that recover or move. A failover takes about a tenth of this.
const SLOTS_WAIT_MAX: Duration = Duration::from_secs(5);

/// The pause between two listings of a search.
const SEARCH_PAUSE: Duration = Duration::from_millis(100);

/// A resource with all or some of its locks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Resource {
    /// The lockspace, the resource name, and the glock that the name encodes, if any.
    #[serde(flatten)]
    pub object: Object,
    /// The value block, if one was stored. Hexadecimal in JSON.
    #[serde(serialize_with = "hexadecimal")]
    pub value: Option<Vec<u8>>,
    /// Whether the value block is valid: its last writer neither died nor invalidated it.
    pub value_valid: bool,
    /// The granted locks (newest first), then the converting and the waiting locks in queue order.
    pub locks: Vec<Lock>,
    /// The id of the resource's master.
    pub server: u64,
    /// The epoch of the resource's slot, which rises when the slot changes its master.
    pub epoch: u32,
}

/// A lock in a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Lock {
    /// The owning session's id.
    pub session: u64,
    /// The owning session's name.
    pub session_name: String,
    /// The lock's id within its session.
    pub lock: u64,
    /// The task that made the last request, or 0 if unspecified.
    pub owner: u64,
    /// `granted`, `converting` or `waiting`.
    #[serde(serialize_with = "json::queue")]
    pub queue: Queue,
    /// The granted mode. `None` before the first grant.
    #[serde(serialize_with = "json::mode_or_none")]
    pub granted: Option<Mode>,
    /// The mode that the lock waits for, if any.
    #[serde(serialize_with = "json::mode_or_none")]
    pub requested: Option<Mode>,
    /// The flags of the last request or conversion, and of every unlock and cancel since. `DLM_LKF_*` bits in JSON.
    #[serde(serialize_with = "request_flags")]
    pub flags: RequestFlags,
    /// The status flags of the last completion. `DLM_SBF_*` bits in JSON.
    #[serde(serialize_with = "status_flags")]
    pub status_flags: StatusFlags,
    /// The fencing token of its last grant, 0 before the first.
    pub token: u64,
    /// The strongest mode in a blocking callback since the last grant.
    #[serde(serialize_with = "json::mode_or_none")]
    pub told: Option<Mode>,
    /// The time spent in the current queue, in microseconds.
    pub age_us: u64,
    /// Whether the lock's task is gone and no other task has adopted it.
    pub orphan: bool,
}

/// A borrowed view that serializes a [`Lock`] and its [`Resource`]'s name and value as one flat JSON object.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct ListedLock<'a> {
    /// The resource.
    #[serde(flatten)]
    pub object: &'a Object,
    /// The lock.
    #[serde(flatten)]
    pub lock: &'a Lock,
    /// The resource's value block.
    #[serde(serialize_with = "borrowed_hexadecimal")]
    pub value: Option<&'a [u8]>,
    /// Whether the value block is valid.
    pub value_valid: bool,
}

impl Resource {
    /// Iterates over the locks, each paired with this resource.
    pub fn listed(&self) -> impl Iterator<Item = ListedLock<'_>> {
        self.locks.iter().map(|lock| ListedLock {
            object: &self.object,
            lock,
            value: self.value.as_deref(),
            value_valid: self.value_valid,
        })
    }
}

/// A stream of resources with their locks. It buffers one page at a time.
#[derive(Debug)]
pub struct Locks {
    endpoint: String,
    pages: Streaming<wire::LocksPage>,
    read: VecDeque<Resource>,
    uptime_us: u64,
    coverage: Coverage,
}

/// Lists all locks, or those of one lockspace, sorted by lockspace and resource name.
///
/// # Errors
/// [`InspectError`].
pub async fn locks(servers: &Servers, lockspace: Option<&str>) -> Result<Locks, InspectError> {
    let (endpoint, mut client) = connect(servers).await?;
    let lockspace = lockspace.unwrap_or_default().to_owned();
    let pages = client.locks(wire::LocksRequest {
        lockspace,
        local: false,
    });
    Ok(Locks {
        pages: answer(&endpoint, pages).await?,
        endpoint,
        read: VecDeque::new(),
        uptime_us: 0,
        coverage: Coverage::default(),
    })
}

/// Returns the resources of a lockspace that `wanted` accepts. A listing skips the slots that recover or move, so this
/// function repeats the listing until it covers all slots: a resource that is missing from the result does not exist.
///
/// # Errors
/// [`InspectError::Refused`] if slots are still missing after 5 s; otherwise as [`locks`].
pub async fn search(
    servers: &Servers,
    lockspace: &str,
    wanted: impl Fn(&Resource) -> bool,
) -> Result<Vec<Resource>, InspectError> {
    let until = Instant::now() + SLOTS_WAIT_MAX;
    loop {
        let mut listed = match locks(servers, Some(lockspace)).await {
            // A lockspace does not exist until a session opens it.
            Err(InspectError::NotFound { .. }) => return Ok(Vec::new()),
            listed => listed?,
        };
        let mut found = Vec::new();
        while let Some(resource) = listed.next_whole().await? {
            found.extend(Some(resource).filter(&wanted));
        }
        if listed.coverage.slots == SLOTS {
            return Ok(found);
        }
        if Instant::now() >= until {
            let gaps = listed.coverage.complaints().join("; ");
            return Err(InspectError::Refused {
                endpoint: listed.endpoint,
                why: format!("{gaps}; dlm status shows which server is missing"),
            });
        }
        sleep(SEARCH_PAUSE).await;
    }
}

impl Locks {
    /// Returns the server's uptime at the time of the listing, in microseconds. It is 0 until the first page arrives.
    #[must_use]
    pub fn uptime_us(&self) -> u64 {
        self.uptime_us
    }

    /// Returns which parts of the cluster the listing lacks. It is valid once the listing has ended.
    #[must_use]
    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// Returns whether the next call has to wait for the server. That is a good time to flush output.
    #[must_use]
    pub fn is_between_pages(&self) -> bool {
        self.read.is_empty()
    }

    /// Returns the next resource, or the next part of one with very many locks. Returns `None` at the end.
    ///
    /// # Errors
    /// [`InspectError`].
    pub async fn next_part(&mut self) -> Result<Option<Resource>, InspectError> {
        while self.read.is_empty() {
            let Some(mut page) = next(&self.endpoint, &mut self.pages).await? else {
                return Ok(None);
            };
            self.uptime_us = page.uptime_us;
            // Only the last page carries the coverage.
            let coverage = Coverage::read(page.coverage.take());
            self.coverage = coverage.map_err(|why| unreadable(&self.endpoint, why))?;
            let read: Result<_, _> = page.resources.into_iter().map(resource).collect();
            self.read = read.map_err(|why| unreadable(&self.endpoint, why))?;
        }
        Ok(self.read.pop_front())
    }

    /// Returns the next resource with all its locks, or `None` at the end.
    ///
    /// # Errors
    /// [`InspectError`].
    pub async fn next_whole(&mut self) -> Result<Option<Resource>, InspectError> {
        let Some(mut whole) = self.next_part().await? else {
            return Ok(None);
        };
        while let Some(part) = self.next_part().await? {
            if part.object != whole.object {
                self.read.push_front(part);
                break;
            }
            whole.locks.extend(part.locks);
        }
        Ok(Some(whole))
    }
}

fn resource(wire: wire::LockedResource) -> Result<Resource, WireError> {
    let (lockspace, name) = (wire.lockspace, convert::resource_name(&wire.name)?);
    let value = wire.value.as_deref().map(convert::value).transpose()?;
    Ok(Resource {
        object: Object { lockspace, name },
        value: value.map(|value| value.as_bytes().to_vec()),
        value_valid: !wire.value_invalid,
        locks: wire.locks.into_iter().map(lock).collect::<Result<_, _>>()?,
        server: wire.server,
        epoch: wire.epoch,
    })
}

fn lock(wire: wire::LockedLock) -> Result<Lock, WireError> {
    Ok(Lock {
        session: wire.session,
        session_name: wire.session_name,
        lock: wire.lock,
        owner: wire.owner,
        queue: convert::queue(wire.queue)?,
        granted: convert::mode_or_none(wire.granted)?,
        requested: convert::mode_or_none(wire.requested)?,
        flags: RequestFlags::from_bits_retain(wire.flags),
        // Ignore unknown bits: they come from a newer server.
        status_flags: StatusFlags::from_bits_truncate(wire.status_flags as u8),
        token: wire.token,
        told: convert::mode_or_none(wire.told)?,
        age_us: wire.age_us,
        orphan: wire.orphan,
    })
}

fn hexadecimal<S: Serializer>(value: &Option<Vec<u8>>, to: S) -> Result<S::Ok, S::Error> {
    borrowed_hexadecimal(&value.as_deref(), to)
}

fn borrowed_hexadecimal<S: Serializer>(value: &Option<&[u8]>, to: S) -> Result<S::Ok, S::Error> {
    value.map(|bytes| HEXLOWER.encode(bytes)).serialize(to)
}

fn request_flags<S: Serializer>(flags: &RequestFlags, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u32(flags.bits())
}

fn status_flags<S: Serializer>(flags: &StatusFlags, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u8(flags.bits())
}
