//! Checks that in a simulated run lock requests are served first come, first served. Only *plain* requests count: those
//! without a flag that exempts them from queue order.
//!
//! Of two plain requests on a resource, A precedes B if A received its queue position before B was made, or if A's
//! position is smaller. The master must then grant A first. Replies can overtake each other, so their arrival does not
//! show the order of the grants. The check compares fencing tokens instead: A's must not be larger than B's.
//!
//! There are two exceptions. Both arise if the resource's *slot* (hash partition) loses its master. The next master
//! recovers the slot under a higher *epoch*, a counter that forms the upper bits of every token.
//!
//! First, the lost master may have granted A and then B, but only B's reply arrived. The next master grants A again,
//! now with a larger token than B's. The check accepts this if both of the following hold:
//!
//! - The slot was recovered between the two grants: in an epoch above that of B's token, and not above that of A's.
//!   If A shares a holder's token of an old epoch, its session's claim between the grants shows the recovery.
//! - A's mode, or its alternative mode, is compatible with B's, because A was still granted when B was. A's session
//!   cannot have released it in between: it had not received the grant, so it would have reported the unlock to the
//!   next master, and A would not have ended as granted.
//!
//! Second, compatible grants share a token. If A was released before its master was lost, B may share the token of a
//! remaining holder, which can be smaller than A's. So the check ignores tokens if A's grant arrived before B was made,
//! or before B was reported to the next master as waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use dlm_core::{Epoch, Mode, RequestFlags, Status, Token};

use super::exclusion::alternatives;
use super::{Fact, History, Lock, Resource, Ticket, Violation, Want};

const PROPERTY: &str = "order";

/// The flags that exempt a request from queue order.
const NOT_PLAIN: RequestFlags = RequestFlags::NOQUEUE
    .union(RequestFlags::EXPEDITE)
    .union(RequestFlags::HEADQUE)
    .union(RequestFlags::NOORDER)
    .union(RequestFlags::ORPHAN);

/// A plain request. Times are indices into the history.
#[derive(Clone, Copy, Debug)]
struct Request {
    asked: usize,
    wanted: Mode,
    flags: RequestFlags,
    /// When the request received its queue position, and that position.
    queued: Option<(usize, u64)>,
    granted: Option<Granted>,
}

#[derive(Clone, Copy, Debug)]
struct Granted {
    at: usize,
    token: Token,
    mode: Mode,
}

/// The epochs in which a slot was recovered.
type RecoveryEpochs = BTreeSet<Epoch>;

/// Returns the epoch in which a token was issued: its upper 24 bits.
const fn epoch_of(token: Token) -> Epoch {
    Epoch((token.0 >> 40) as u32)
}

impl Request {
    fn is_before(&self, other: &Self) -> bool {
        let Some((queued_at, serial)) = self.queued else {
            return false;
        };
        let is_ahead = other.queued.is_some_and(|(_, later)| serial < later);
        queued_at < other.asked || is_ahead
    }

    /// Returns whether the first exception explains that this request (A) got `token`, although a later one (B) was
    /// granted `mode` with the token `smaller`.
    fn is_regranted(
        &self,
        token: Token,
        smaller: Token,
        mode: Mode,
        recoveries: &RecoveryEpochs,
    ) -> bool {
        let (lost, now) = (epoch_of(smaller), epoch_of(token));
        let was_lost = recoveries.iter().any(|&epoch| lost < epoch && epoch <= now);
        let together = self.wanted.compatible(mode)
            || alternatives(self.flags).any(|other| other.compatible(mode));
        was_lost && together
    }
}

/// Reports the first request that overtook an earlier one.
pub fn check(history: &History) -> Result<(), Violation> {
    let recovered = recovered(history);
    for (resource, requests) in requests(history) {
        let slot = resource.slot();
        let recoveries = recovered
            .get(&slot)
            .unwrap_or(const { &RecoveryEpochs::new() });
        for (lock, one) in &requests {
            let Some(Granted {
                at: granted_at,
                token,
                ..
            }) = one.granted
            else {
                continue;
            };
            let overtakes = |of: &Lock, other: &Request| {
                let later = other.granted.filter(|later| later.token < token)?;
                let has_claimed = |lock: &Lock, during: Range<usize>| {
                    let client = lock.client;
                    let entries = history.entries().get(during).unwrap_or_default();
                    entries
                        .iter()
                        .any(|entry| entry.fact == Fact::Claimed { client, slot })
                };
                let is_fair = !one.is_before(other)
                    || granted_at < other.asked
                    || one.is_regranted(token, later.token, later.mode, recoveries)
                    || has_claimed(of, granted_at..later.at)
                    || one.wanted.compatible(later.mode) && has_claimed(lock, later.at..granted_at);
                (!is_fair).then_some(later.at)
            };
            let mut others = requests.iter();
            let overtook =
                others.find_map(|(other, request)| Some((other, overtakes(other, request)?)));
            if let Some((other, at)) = overtook {
                let at = history.entries()[at].at;
                let text = format!("{other:?} came after {lock:?} and was served before it");
                return Err(Violation::new(PROPERTY, at, Some(resource), text));
            }
        }
    }
    Ok(())
}

/// Returns the epochs in which each slot was recovered, by slot number.
fn recovered(history: &History) -> BTreeMap<u32, RecoveryEpochs> {
    let mut found: BTreeMap<u32, RecoveryEpochs> = BTreeMap::new();
    for entry in history.entries() {
        if let Fact::Recovered { slot, epoch } = entry.fact {
            found.entry(slot).or_default().insert(epoch);
        }
    }
    found
}

/// Collects the plain requests that were granted, by resource.
fn requests(history: &History) -> BTreeMap<&Resource, BTreeMap<Lock, Request>> {
    let mut found: BTreeMap<&Resource, BTreeMap<Lock, Request>> = BTreeMap::new();
    let mut pending: BTreeMap<(Lock, Ticket), Request> = BTreeMap::new();
    for (at, entry) in history.entries().iter().enumerate() {
        match &entry.fact {
            Fact::Asked {
                lock,
                ticket,
                want: Want::Request { mode, .. },
                flags,
                ..
            } if !flags.intersects(NOT_PLAIN) => {
                let request = Request {
                    asked: at,
                    wanted: *mode,
                    flags: *flags,
                    queued: None,
                    granted: None,
                };
                pending.insert((*lock, *ticket), request);
            }
            Fact::Queued {
                lock,
                ticket,
                serial,
            } => {
                if let Some(request) = pending.get_mut(&(*lock, *ticket)) {
                    let queued_at = request.queued.map_or(at, |(queued_at, _)| queued_at);
                    request.queued = Some((queued_at, *serial));
                }
            }
            Fact::Ended { lock, ticket, end } => {
                let request = pending.remove(&(*lock, *ticket));
                let (Some(mut request), Some(resource)) = (request, history.resource(*lock)) else {
                    continue;
                };
                if let (Status::Granted, Some(mode)) = (end.status, end.mode) {
                    let token = end.token;
                    request.granted = Some(Granted { at, token, mode });
                    found.entry(resource).or_default().insert(*lock, request);
                }
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {

    use super::super::tests::Story;
    use super::*;

    #[test]
    fn a_request_that_overtakes_an_earlier_one_is_found() {
        for (first, second, good) in [(1, 2, true), (2, 1, false)] {
            let mut story = Story::new();
            let one = story.request(1, Mode::Ex);
            story.queued(1, one, 5);
            let two = story.request(2, Mode::Ex);
            story.end(1, one, Mode::Ex, first);
            story.end(2, two, Mode::Ex, second);
            assert_eq!(check(&story.history).is_ok(), good);
        }
    }

    #[test]
    fn queue_positions_decide_the_order_not_reply_times() {
        for (positions, good) in [([5, 6], true), ([6, 5], false)] {
            let mut story = Story::new();
            let two = story.request(2, Mode::Pr);
            let one = story.request(1, Mode::Pr);
            story.queued(2, two, positions[1]);
            story.queued(1, one, positions[0]);
            // The answers come in the other order.
            story.end(2, two, Mode::Pr, 8);
            story.end(1, one, Mode::Pr, 7);
            assert_eq!(check(&story.history).is_ok(), good);
        }
    }

    /// Covers a lost master that granted both requests, but whose reply to the first never arrived.
    #[test]
    fn a_grant_repeated_after_recovery_may_have_a_larger_token() {
        let token = |epoch: u64, count: u64| (epoch << 40) + count;
        let pr = (Mode::Pr, RequestFlags::empty());
        for (recoveries, (mode, flags), again, good) in [
            (Some(3), pr, token(3, 1), true),
            (None, pr, token(3, 1), false),
            (Some(2), pr, token(3, 1), false),
            (Some(4), pr, token(3, 1), false),
            (Some(3), pr, token(2, 9), false),
            (
                Some(3),
                (Mode::Ex, RequestFlags::empty()),
                token(3, 1),
                false,
            ),
            (Some(3), (Mode::Ex, RequestFlags::ALTPR), token(3, 1), true),
            (Some(3), (Mode::Ex, RequestFlags::ALTCW), token(3, 1), false),
        ] {
            let mut story = Story::new();
            let resource = story.resource();
            let want = Want::Request { resource, mode };
            let one = story.ask_with(1, want, flags, None);
            story.queued(1, one, 5);
            let two = story.request(2, Mode::Pr);
            story.queued(2, two, 6);
            story.end(2, two, Mode::Pr, token(2, 8));
            let unlock = story.ask(2, Want::Unlock);
            story.end_without(2, unlock);
            if let Some(epoch) = recoveries {
                let slot = story.resource().slot();
                story.recovered(slot ^ 1, 3);
                story.recovered(slot, epoch);
            }
            story.end(1, one, mode, again);
            let found = check(&story.history);
            assert_eq!(
                found.is_ok(),
                good,
                "{recoveries:?} {mode} {flags:?} {again}"
            );
        }
    }

    /// Covers a first holder that left and whose master was lost, so that the second gets a remaining holder's token.
    #[test]
    fn a_grant_received_before_the_next_request_is_in_order() {
        for (granted_first, good) in [(true, true), (false, false)] {
            let mut story = Story::new();
            let one = story.request(1, Mode::Pr);
            story.queued(1, one, 5);
            if granted_first {
                story.end(1, one, Mode::Pr, 8);
            }
            let two = story.request(2, Mode::Nl);
            if !granted_first {
                story.end(1, one, Mode::Pr, 8);
            }
            story.end(2, two, Mode::Nl, 7);
            assert_eq!(check(&story.history).is_ok(), good);
        }
    }

    #[test]
    fn a_headque_request_may_overtake() {
        let mut story = Story::new();
        let one = story.request(1, Mode::Ex);
        story.queued(1, one, 5);
        let (mode, resource) = (Mode::Ex, story.resource());
        let want = Want::Request { resource, mode };
        let two = story.ask_with(2, want, RequestFlags::HEADQUE, None);
        story.end(2, two, mode, 1);
        story.end(1, one, mode, 2);
        assert_eq!(check(&story.history), Ok(()));
    }
}
