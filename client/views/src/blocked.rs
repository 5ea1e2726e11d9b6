//! The reasons why a cluster's lock requests cannot proceed, worded for operators. A slot is a shard of the resources.

use std::fmt;

use glockwork_proto::wire;
use glockwork_proto::wire::blocked::By;
use serde::Serialize;

use crate::plural::counted;

/// A condition that blocks progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "by", rename_all = "snake_case")]
pub enum Blocked {
    /// No leader is known, so nothing can be committed.
    NoLeader,
    /// A server has no lease, and its slots wait for it.
    NoLease { server: u64, slots: u32 },
    /// No running server is eligible to master the slots.
    NoMaster { slots: u32 },
    /// Recovering slots are waiting for a session to report its locks to their new master.
    Reassert { session: Named, slots: u32 },
    /// Slots are moving away from a server.
    Handover { server: u64, slots: u32 },
    /// A dead session is not fenced yet, so its locks remain.
    Fence {
        session: Named,
        /// True if fencing runs the fence command, false if it only waits for the lease to expire.
        command: bool,
        /// How many times the command has failed.
        failures: u32,
        /// Why the command last failed or cannot run. Otherwise empty.
        failure: String,
    },
    /// A dead session's journal needs a replay.
    Replay {
        /// The dead session.
        session: Named,
        lockspace: String,
        /// The session assigned to the replay. If `null`, the next session to open the lockspace does it.
        replayer: Option<Named>,
    },
    /// A lockspace is closed in some slots, because a dead or absent session may hold unknown locks there.
    UnknownLocks {
        /// The dead or absent session.
        session: Named,
        lockspace: String,
        slots: u32,
    },
}

/// A session's number and name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Named {
    pub number: u64,
    pub name: String,
}

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name[..] {
            "" => write!(f, "session {}", self.number),
            name => write!(f, "{name} ({})", self.number),
        }
    }
}

fn fence(
    f: &mut fmt::Formatter<'_>,
    session: &Named,
    command: bool,
    (failures, failure): (u32, &str),
) -> fmt::Result {
    write!(f, "the locks of {session} wait for its fence")?;
    if !command {
        return f.write_str(", which completes when its lease expires");
    }
    match failures {
        0 if failure.is_empty() => return f.write_str(" command to finish"),
        0 => write!(f, ", and {failure}")?,
        1 if failure.is_empty() => f.write_str(", which failed and is being retried")?,
        _ if failure.is_empty() => write!(f, ", which failed {failures} times")?,
        1 => write!(f, ", which failed with \"{failure}\" and is being retried")?,
        _ => write!(
            f,
            ", which failed {failures} times, the last time with \"{failure}\""
        )?,
    }
    let number = session.number;
    write!(
        f,
        "; once you are sure that its host is down: dlm fence confirm {number}"
    )
}

impl fmt::Display for Blocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader => f.write_str(
                "changes to the cluster wait for a leader: start more servers, or repair the \
                 network between them",
            ),
            Self::NoLease { server, slots } => write!(
                f,
                "{} of server {server} wait for its lease: it cannot reach the leader, or has just restarted without --data",
                slot_count(*slots)
            ),
            Self::NoMaster { slots } => write!(
                f,
                "{} wait for a master: start a server that is allowed to take them",
                slot_count(*slots)
            ),
            Self::Reassert { session, slots } => write!(
                f,
                "{} wait for {session} to report its locks; it is evicted if it does not",
                slot_count(*slots)
            ),
            Self::Handover { server, slots } => {
                write!(f, "{} are moving from server {server}", slot_count(*slots))
            }
            Self::Fence {
                session,
                command,
                failures,
                failure,
            } => fence(f, session, *command, (*failures, failure)),
            Self::Replay {
                session,
                lockspace,
                replayer: Some(replayer),
            } => write!(
                f,
                "the locks of {session} in {lockspace} wait for {replayer} to replay its journal"
            ),
            Self::Replay {
                session,
                lockspace,
                replayer: None,
            } => write!(
                f,
                "the locks of {session} in {lockspace} wait for a node that opens it and replays the journal"
            ),
            Self::UnknownLocks {
                session,
                lockspace,
                slots,
            } => write!(
                f,
                "{lockspace} is unavailable in {} until {session} is back or has been fenced: that session's locks there are unknown",
                slot_count(*slots)
            ),
        }
    }
}

fn slot_count(slots: u32) -> String {
    counted(slots.into(), "slot")
}

/// Decodes a blocking condition. Returns `None` for an unknown kind from a newer server.
pub(crate) fn blocked(wire: wire::Blocked) -> Option<Blocked> {
    let (server, slots) = (wire.server, wire.slots);
    let by = wire.by();
    let session = Named {
        number: wire.session,
        name: wire.session_name,
    };
    let lockspace = wire.lockspace;
    Some(match by {
        By::Unspecified => return None,
        By::NoLeader => Blocked::NoLeader,
        By::NoLease => Blocked::NoLease { server, slots },
        By::NoMaster => Blocked::NoMaster { slots },
        By::Reassert => Blocked::Reassert { session, slots },
        By::Handover => Blocked::Handover { server, slots },
        By::Fence => Blocked::Fence {
            session,
            command: wire.command,
            failures: wire.failures,
            failure: wire.failure,
        },
        By::Replay => Blocked::Replay {
            session,
            lockspace,
            replayer: (wire.replayer != 0).then_some(Named {
                number: wire.replayer,
                name: wire.replayer_name,
            }),
        },
        By::UnknownLocks => Blocked::UnknownLocks {
            session,
            lockspace,
            slots,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_that_failed_says_what_to_do() {
        let wire = wire::Blocked {
            by: By::Fence.into(),
            session: 7,
            session_name: "node3".into(),
            failures: 2,
            failure: "no route".into(),
            command: true,
            ..wire::Blocked::default()
        };
        let text = blocked(wire).expect("a known kind").to_string();
        assert_eq!(
            text,
            "the locks of node3 (7) wait for its fence, which failed 2 times, the last time with \"no route\"; \
             once you are sure that its host is down: dlm fence confirm 7"
        );
    }

    #[test]
    fn each_kind_is_read_and_is_one_line() {
        for by in 1..=8 {
            let wire = wire::Blocked {
                by,
                session: 7,
                slots: 3,
                lockspace: "volume".into(),
                ..wire::Blocked::default()
            };
            let read = blocked(wire).expect("a known kind");
            assert_eq!(read.to_string().lines().count(), 1);
        }
        let newer = wire::Blocked {
            by: 9,
            ..wire::Blocked::default()
        };
        assert_eq!(blocked(newer), None);
    }
}
