//! Tests of how a client session receives and reports the cluster's orders to replay a dead session's journal.
//!
//! Orders come with the answer to a keepalive. A *hint* (`KeepAliveWanted`) asks the session to send a keepalive at
//! once. `TestClient` drives the session; `at` and `tick` set its clock in milliseconds.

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
fn alive_with_order() -> CallAnswer {
    CallAnswer::Alive {
        map_index: LogIndex(10),
        replays: vec![order()],
    }
}

impl TestClient {
    /// Returns the replay orders that the last step emitted.
    fn orders(&self) -> Vec<ReplayOrder> {
        let orders = self.out.iter().filter_map(|output| match output {
            Output::ReplayWanted(order) => Some(order.clone()),
            _ => None,
        });
        orders.collect()
    }

    fn report_replay(&mut self, ticket: u64) -> CallId {
        let ticket = Ticket(ticket);
        self.input(Input::Request(
            ticket,
            Request::Replayed {
                lockspace: SPACE,
                dead: DEAD,
            },
        ));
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
    let mut client = TestClient::ready();
    client
        .at(300)
        .receive(StreamId(1), FromServer::KeepAliveWanted);
    let call = client.keepalive();
    client.at(301).answer(call, alive_with_order());
    assert_eq!(client.orders(), vec![order()]);
    client.tick(1301);
    let call = client.keepalive();
    client.answer(call, alive_with_order());
    assert_eq!(client.orders(), vec![]);
    let call = client.report_replay(1);
    client.answer(call, CallAnswer::Done);
    assert_eq!(client.answers(), vec![(1, Outcome::Replayed)]);
}

#[test]
fn without_a_hint_the_order_arrives_with_the_next_keepalive() {
    let mut client = TestClient::ready();
    client.tick(1000);
    let call = client.keepalive();
    client.answer(call, alive_with_order());
    assert_eq!(client.orders(), vec![order()]);
}

/// The leader may have answered the earlier keepalive before the order existed.
#[test]
fn hint_during_a_keepalive_triggers_another_keepalive() {
    let mut client = TestClient::ready();
    client.tick(1000);
    let before = client.keepalive();
    client.receive(StreamId(1), FromServer::KeepAliveWanted);
    assert_eq!(client.out, vec![]);
    client.answer(before, alive(10));
    let call = client.keepalive();
    client.answer(call, alive_with_order());
    assert_eq!(client.orders(), vec![order()]);
}

/// A journal must not be replayed twice, because other sessions may hold the dead session's locks by then.
#[test]
fn a_stale_keepalive_reply_does_not_revive_a_finished_replay() {
    let mut client = TestClient::ready();
    client.tick(1000);
    let call = client.keepalive();
    client.answer(call, alive_with_order());
    let reported = client.at(1900).report_replay(1);
    client.tick(2000);
    let before = client.keepalive();
    client.answer(reported, CallAnswer::Done);
    client.answer(before, alive_with_order());
    assert_eq!(client.orders(), vec![]);
    let after = client.keepalive();
    client.answer(after, alive(10));
    assert_eq!(client.orders(), vec![]);
}

#[test]
fn retried_report_succeeds_and_a_report_without_an_order_is_refused() {
    let refused = || CallAnswer::Refused(CommandRefusal::NoSuchReplay);
    let mut client = TestClient::ready();
    client.tick(1000);
    let call = client.keepalive();
    client.answer(call, alive_with_order());
    let call = client.report_replay(1);
    client.answer(call, CallAnswer::Failed);
    client.tick(1100);
    let (call, _) = client.call(|call| matches!(call, Call::Replayed { .. }));
    client.answer(call, refused());
    assert_eq!(client.answers(), vec![(1, Outcome::Replayed)]);
    let call = client.report_replay(2);
    client.answer(call, refused());
    let failure = Failure::Refused(CommandRefusal::NoSuchReplay);
    assert_eq!(client.answers(), vec![(2, Outcome::Failed(failure))]);
}

/// The answer to opening a lockspace only names the dead sessions. An immediate keepalive fetches the orders.
#[test]
fn opening_a_lockspace_with_pending_replays_fetches_the_orders() {
    let mut client = TestClient::ready();
    client.input(open_space(1));
    let (call, _) = client.call(|call| matches!(call, Call::OpenLockspace { .. }));
    let opened = CallAnswer::Opened {
        lockspace: SPACE,
        options: ClusterOptions::default(),
        replays: vec![DEAD],
    };
    client.answer(call, opened);
    let call = client.keepalive();
    client.answer(call, alive_with_order());
    assert_eq!(client.orders(), vec![order()]);
}
