//! Tests of how a client session receives and reports the cluster's orders to replay a dead session's journal.
//!
//! Orders come with the answer to a keepalive. A *hint* (`KeepAliveWanted`) asks the session to send a keepalive at
//! once. `Stage` drives the session; its `at` sets the clock in milliseconds.

use dlm_core::cluster::{ClusterOptions, CommandRefusal, NamedReplay, ReplayOrder};

use super::*;

const DEAD: SessionId = SessionId(3);

fn order() -> ReplayOrder {
    ReplayOrder {
        dead: DEAD,
        name: Name::new("node2").expect("a name"),
        lockspace: SPACE,
    }
}

/// Builds a keepalive's answer that orders a replay.
fn alive_and_owes() -> CallAnswer {
    CallAnswer::Alive {
        map_index: LogIndex(10),
        replays: vec![order()],
    }
}

impl Stage {
    /// Returns the replay orders that the last step emitted.
    fn wanted(&self) -> Vec<ReplayOrder> {
        let wanted = self.out.iter().filter_map(|output| match output {
            Output::ReplayWanted(order) => Some(order.clone()),
            _ => None,
        });
        wanted.collect()
    }

    fn reports(&mut self, ticket: u64) -> CallId {
        let ticket = Ticket(ticket);
        self.input(Input::Replayed {
            ticket,
            lockspace: SPACE,
            dead: DEAD,
        });
        let replay = NamedReplay {
            dead: DEAD,
            lockspace: SPACE,
            by: SessionId(5),
        };
        let nonce = 7;
        self.call(|call| *call == Call::Replayed { replay, nonce })
            .0
    }
}

#[test]
fn stream_hint_triggers_a_keepalive_and_each_order_is_emitted_once() {
    let mut stage = Stage::ready();
    stage
        .at(300)
        .receive(StreamId(1), FromServer::KeepAliveWanted);
    let call = stage.keepalive();
    stage.at(301).answer(call, alive_and_owes());
    assert_eq!(stage.wanted(), vec![order()]);
    stage.tick(1301);
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    assert_eq!(stage.wanted(), vec![]);
    let call = stage.reports(1);
    stage.answer(call, CallAnswer::Done);
    assert_eq!(stage.answers(), vec![(1, Answer::Replayed)]);
}

#[test]
fn without_a_hint_the_order_arrives_with_the_next_keepalive() {
    let mut stage = Stage::ready();
    stage.tick(1000);
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    assert_eq!(stage.wanted(), vec![order()]);
}

/// The leader may have answered the earlier keepalive before the order existed.
#[test]
fn hint_during_a_keepalive_triggers_another_keepalive() {
    let mut stage = Stage::ready();
    stage.tick(1000);
    let before = stage.keepalive();
    stage.receive(StreamId(1), FromServer::KeepAliveWanted);
    assert_eq!(stage.out, vec![]);
    stage.answer(before, alive(10));
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    assert_eq!(stage.wanted(), vec![order()]);
}

/// A journal must not be replayed twice, because other sessions may hold the dead session's locks by then.
#[test]
fn a_stale_keepalive_reply_does_not_revive_a_finished_replay() {
    let mut stage = Stage::ready();
    stage.tick(1000);
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    let reported = stage.at(1900).reports(1);
    stage.tick(2000);
    let before = stage.keepalive();
    stage.answer(reported, CallAnswer::Done);
    stage.answer(before, alive_and_owes());
    assert_eq!(stage.wanted(), vec![]);
    let after = stage.keepalive();
    stage.answer(after, alive(10));
    assert_eq!(stage.wanted(), vec![]);
}

#[test]
fn retried_report_succeeds_and_a_report_without_an_order_is_refused() {
    let refused = || CallAnswer::Refused(CommandRefusal::NoSuchReplay);
    let mut stage = Stage::ready();
    stage.tick(1000);
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    let call = stage.reports(1);
    stage.answer(call, CallAnswer::Failed);
    stage.tick(1100);
    let (call, _) = stage.call(|call| matches!(call, Call::Replayed { .. }));
    stage.answer(call, refused());
    assert_eq!(stage.answers(), vec![(1, Answer::Replayed)]);
    let call = stage.reports(2);
    stage.answer(call, refused());
    let failure = Failure::Refused(CommandRefusal::NoSuchReplay);
    assert_eq!(stage.answers(), vec![(2, Answer::Failed(failure))]);
}

/// The answer to opening a lockspace only names the dead sessions. An immediate keepalive fetches the orders.
#[test]
fn opening_a_lockspace_with_pending_replays_fetches_the_orders() {
    let mut stage = Stage::ready();
    stage.input(open_space(1));
    let (call, _) = stage.call(|call| matches!(call, Call::OpenLockspace { .. }));
    let opened = CallAnswer::Opened {
        lockspace: SPACE,
        options: ClusterOptions::default(),
        replays: vec![DEAD],
    };
    stage.answer(call, opened);
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    assert_eq!(stage.wanted(), vec![order()]);
}
