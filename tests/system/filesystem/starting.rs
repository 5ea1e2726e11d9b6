//! `fs-node run` that does not get to work leaves no session for the cluster to fence.

use std::os::unix::fs::FileExt;

use glockwork_volume::{Access, Device};
use rustix::process::Signal;

use super::outside::until;
use super::process::{Process, get};
use super::stage::Stage;

fn sessions(stage: &Stage) -> Vec<String> {
    let sessions = stage.status().sessions.into_iter();
    sessions.map(|session| session.name).collect()
}

#[test]
fn a_node_that_is_ended_while_it_waits_for_a_journal_or_its_turn_leaves_at_once() {
    let Some(stage) = Stage::new(1) else { return };
    let nodes = stage.nodes(1);
    let mut second = Process::node(&stage, "second");
    until("the second one has the mount lock", || {
        let sessions = stage.status().sessions;
        sessions
            .iter()
            .any(|one| one.name == "second" && one.operations > 5)
    });
    let mut third = Process::node(&stage, "third");
    until("the third one queues", || stage.status().waiting == 1);

    third.signal(Signal::INT);
    assert_eq!(third.exit_code(), Some(130));
    assert_eq!(sessions(&stage), ["node1", "second"]);
    second.signal(Signal::HUP);
    second.signal(Signal::TERM);
    assert_eq!(second.exit_code(), Some(0));
    assert_eq!(sessions(&stage), ["node1"]);
    stage.end(nodes);
}

#[test]
fn a_node_that_is_ended_while_it_waits_for_its_name_leaves_a_clean_journal() {
    let Some(stage) = Stage::new(2) else { return };
    let mut first = Process::node(&stage, "twin");
    let http = first.http();
    let mut second = Process::node(&stage, "twin");
    second.says("waiting for the end of another session");
    second.signal(Signal::TERM);
    assert_eq!(second.exit_code(), Some(0));
    assert_eq!(sessions(&stage), ["twin"]);

    first.signal(Signal::HUP);
    assert!(get(&http, "/metrics").contains("glockwork_node_replays_total 0"));
    first.signal(Signal::TERM);
    assert_eq!(first.exit_code(), Some(0));
    let next = stage.node("next");
    assert_eq!(next.counters().journals_found_dirty, 0);
    stage.end(vec![next]);
}

#[test]
fn a_node_whose_start_fails_leaves_at_once() {
    let Some(stage) = Stage::new(1) else { return };
    let device = Device::open(&stage.volume(), Access::Read).expect("a volume");
    let changes = device.system().expect("its files").journals[0].quota;
    drop(device);
    stage
        .image()
        .write_all_at(&[0; 4096], changes * 4096)
        .expect("damaged");
    assert_eq!(Process::node(&stage, "node").exit_code(), Some(1));
    assert_eq!(sessions(&stage), [""; 0]);
}
