//! Formats each [`Notice`] of a lock server as a log line, worded so that an operator can act on it.

use std::fmt;

use super::message::Notice;

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Announced {
                incarnation,
                endpoint,
            } => write!(
                f,
                "this server is known to the cluster as incarnation {}; clients find it at {endpoint}",
                incarnation.0
            ),
            Self::Lost { incarnation } => write!(
                f,
                "the cluster gave this server up (incarnation {}): its lease expired, so other servers are \
                 recovering its slots, and it will rejoin; check its load, network and disk",
                incarnation.0
            ),
            Self::Leads { term } => write!(f, "this server is the leader in term {term}"),
            Self::LeaseRanOut => f.write_str(
                "this server's lease ran out: it serves no locks until the leader renews it; check the servers' \
                 load, network and disks",
            ),
            Self::Restored { index } => write!(
                f,
                "this server was behind, and restored the leader's snapshot of the log up to entry {}",
                index.0
            ),
            Self::Died { session, why } => write!(
                f,
                "session {} is dead: {why}; its locks stay blocked until it is fenced",
                session.0
            ),
            Self::FenceFailed { session, failures } => write!(
                f,
                "fencing session {} failed ({failures} so far): its locks stay blocked, and fencing is retried; \
                 check the fence command",
                session.0
            ),
            Self::Evicts { session, slot, why } => {
                write!(f, "evicting session {} from slot {slot}: {why}", session.0)
            }
            Self::ImageBroken { slot, epoch } => write!(
                f,
                "the table of slot {slot} arrived incomplete for epoch {}: this server rebuilds it from its clients' \
                 locks",
                epoch.0
            ),
            Self::Removed => f.write_str(
                "this server was removed from its cluster: it serves no locks, and can be stopped permanently",
            ),
            Self::MessageRefused { from, why } => {
                write!(f, "dropped a message from server {}: {why}", from.0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dlm_core::cluster::{Death, Endpoint};
    use dlm_core::recovery::EvictReason;
    use dlm_core::{Epoch, Incarnation, LogIndex, ServerId, SessionId, SlotId};

    use super::*;
    use crate::replica::MessageRefusal;

    const DEATHS: [Death; 8] = [
        Death::LeaseRanOut,
        Death::Evicted,
        Death::NotReasserted,
        Death::NotAnswering,
        Death::Contradicted,
        Death::ReplayFailed,
        Death::Attested,
        Death::Forced,
    ];

    #[test]
    fn notices_name_their_subject_and_cause() {
        let session = SessionId(7);
        let slot = SlotId::new(13).expect("a slot");
        let why = Death::LeaseRanOut;
        for (notice, expected) in [
            (
                Notice::Died { session, why },
                "session 7 is dead: it did not renew its lease in time; its locks stay blocked until \
                 it is fenced",
            ),
            (
                Notice::Evicts {
                    session,
                    slot,
                    why: EvictReason::NoAnswer,
                },
                "evicting session 7 from slot 13: it did not reassert its locks",
            ),
            (
                Notice::MessageRefused {
                    from: ServerId(2),
                    why: MessageRefusal::Cluster,
                },
                "dropped a message from server 2: the message is from another cluster; check the \
                 servers' peer addresses",
            ),
            (
                Notice::Announced {
                    incarnation: Incarnation(20),
                    endpoint: Endpoint::lossy("lock1:7170"),
                },
                "this server is known to the cluster as incarnation 20; clients find it at lock1:7170",
            ),
        ] {
            assert_eq!(notice.to_string(), expected);
        }
    }

    #[test]
    fn every_notice_is_one_line() {
        let session = SessionId(7);
        let slot = SlotId::new(13).expect("a slot");
        let incarnation = Incarnation(20);
        let index = LogIndex(9);
        let epoch = Epoch(4);
        let mut notices = vec![
            Notice::Lost { incarnation },
            Notice::Leads { term: 3 },
            Notice::LeaseRanOut,
            Notice::Restored { index },
            Notice::ImageBroken { slot, epoch },
        ];
        let failures = 2;
        notices.push(Notice::FenceFailed { session, failures });
        notices.extend(DEATHS.map(|why| Notice::Died { session, why }));
        let mut texts: Vec<String> = notices.iter().map(Notice::to_string).collect();
        for text in &texts {
            assert!(!text.contains('\n') && !text.contains("  "), "{text}");
            assert!(!text.ends_with('.') && text.len() < 200, "{text}");
        }
        texts.sort();
        texts.dedup();
        assert_eq!(texts.len(), notices.len(), "all texts differ");
    }
}
