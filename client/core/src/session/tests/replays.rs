//! A dead session's journal is to be replayed by this one.

use dlm_core::cluster::{CommandRefusal, NamedReplay, ReplayOrder};

use super::*;

const DEAD: SessionId = SessionId(3);

fn order() -> ReplayOrder {
    ReplayOrder {
        dead: DEAD,
        name: Name::new("node2").expect("a name"),
        lockspace: SPACE,
    }
}

fn alive_and_owes() -> CallAnswer {
    CallAnswer::Alive {
        map_index: LogIndex(10),
        replays: vec![order()],
    }
}

impl Stage {
    fn keepalive(&self) -> CallId {
        self.call(|call| matches!(call, Call::KeepAlive { .. })).0
    }

    /// What was just wanted to be replayed.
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
fn a_word_on_a_stream_makes_it_ask_at_once_and_an_order_is_told_once() {
    let mut stage = Stage::ready();
    stage
        .at(300)
        .receive(StreamId(1), FromServer::KeepAliveWanted);
    let call = stage.keepalive();
    stage.at(301).answer(call, alive_and_owes());
    assert_eq!(stage.wanted(), vec![order()]);
    stage.at(1301).input(Input::Clock);
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    assert_eq!(stage.wanted(), vec![]);
    let call = stage.reports(1);
    stage.answer(call, CallAnswer::Done);
    assert_eq!(stage.answers(), vec![(1, Answer::Replayed)]);
}

#[test]
fn without_a_word_it_hears_of_it_with_the_next_keepalive() {
    let mut stage = Stage::ready();
    stage.at(1000).input(Input::Clock);
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    assert_eq!(stage.wanted(), vec![order()]);
}

/// The one that was sent before the word may have been answered before there was anything to say.
#[test]
fn a_keepalive_that_was_under_way_is_sent_again() {
    let mut stage = Stage::ready();
    stage.at(1000).input(Input::Clock);
    let before = stage.keepalive();
    stage.receive(StreamId(1), FromServer::KeepAliveWanted);
    assert_eq!(stage.out, vec![]);
    stage.answer(before, alive(10));
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    assert_eq!(stage.wanted(), vec![order()]);
}

/// What was replayed is not replayed again: its locks are others' by then.
#[test]
fn a_stale_keepalive_reply_does_not_revive_a_finished_replay() {
    let mut stage = Stage::ready();
    stage.at(1000).input(Input::Clock);
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    let reported = stage.at(1900).reports(1);
    stage.at(2000).input(Input::Clock);
    let before = stage.keepalive();
    stage.answer(reported, CallAnswer::Done);
    stage.answer(before, alive_and_owes());
    assert_eq!(stage.wanted(), vec![]);
    let after = stage.keepalive();
    stage.answer(after, alive(10));
    assert_eq!(stage.wanted(), vec![]);
}

#[test]
fn a_report_whose_answer_was_lost_is_done_and_one_of_nobodys_order_is_refused() {
    let refused = || CallAnswer::Refused(CommandRefusal::NoSuchReplay);
    let mut stage = Stage::ready();
    stage.at(1000).input(Input::Clock);
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    let call = stage.reports(1);
    stage.answer(call, CallAnswer::Failed);
    stage.at(1100).input(Input::Clock);
    let (call, _) = stage.call(|call| matches!(call, Call::Replayed { .. }));
    stage.answer(call, refused());
    assert_eq!(stage.answers(), vec![(1, Answer::Replayed)]);
    let call = stage.reports(2);
    stage.answer(call, refused());
    let failure = Failure::Refused(CommandRefusal::NoSuchReplay);
    assert_eq!(stage.answers(), vec![(2, Answer::Failed(failure))]);
}

/// Who opens a lockspace is told only whose journals there are; the orders follow at once.
#[test]
fn who_is_named_when_it_opens_the_lockspace_gets_its_orders_too() {
    let mut stage = Stage::ready();
    stage.input(open_space(1));
    let (call, _) = stage.call(|call| matches!(call, Call::OpenLockspace { .. }));
    let CallAnswer::Opened {
        lockspace, options, ..
    } = opened()
    else {
        panic!("it is open");
    };
    let replays = vec![DEAD];
    stage.answer(
        call,
        CallAnswer::Opened {
            lockspace,
            options,
            replays,
        },
    );
    let call = stage.keepalive();
    stage.answer(call, alive_and_owes());
    assert_eq!(stage.wanted(), vec![order()]);
}
