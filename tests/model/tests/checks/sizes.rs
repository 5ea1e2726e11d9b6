//! The size of one file under two mounts.

use glockwork_model::mount::Fault;
use glockwork_model::mount::sizes::Op::{
    Load, Lock, Open, Read, Record, Stat, Truncate, Unlock, Write, WriteDirect,
};
use glockwork_model::mount::sizes::{Op, Sabotage, Scene, check};

const RECORD: &[Op] = &[Lock, Record, Unlock];

/// Makes a scene in which both nodes have the file open.
fn scene(size: u8, here: &[&[Op]], there: &[Op]) -> Scene {
    let here = here.iter().map(|ops| (0, ops.to_vec()));
    Scene {
        size,
        before: vec![(1, vec![Open]), (0, vec![Open])],
        programs: here.chain([(1, there.to_vec())]).collect(),
        sabotage: None,
    }
}

fn records() -> Scene {
    scene(1, &[RECORD, &[Stat, Stat]], &[RECORD, RECORD].concat())
}

fn reads() -> Scene {
    scene(1, &[&[Read, Read], &[Stat]], &[Write(1), Write(2)])
}

fn loads() -> Scene {
    scene(1, &[&[Lock, Load(1), Unlock]], RECORD)
}

fn write_after_truncation() -> Scene {
    scene(3, &[&[Write(1), Read], &[Read]], &[Truncate(1)])
}

fn growth_after_truncation() -> Scene {
    scene(3, &[&[Truncate(1), Read], &[Read]], &[Write(2)])
}

/// Makes a scene in which an answer brings a new size before node 0 opens the file.
fn late_open() -> Scene {
    Scene {
        before: vec![(1, vec![Open])],
        ..scene(1, &[&[Stat], &[Open, Write(2), Read]], &[Write(1)])
    }
}

#[track_caller]
fn assert_clean(scene: &Scene) {
    match check(scene) {
        Ok(states) => println!("{states} states: {scene:?}"),
        Err(found) => panic!("{:?} in {scene:?}\n{}", found.fault, found.trace),
    }
}

#[track_caller]
fn assert_found(scene: Scene, sabotage: Option<Sabotage>, fault: Fault) {
    let found = check(&Scene { sabotage, ..scene }).expect_err("the search finds it");
    println!("{sabotage:?}\n{}", found.trace);
    assert_eq!(found.fault, fault);
}

#[test]
fn every_call_sees_another_nodes_growth() {
    for scene in [records(), reads(), loads(), late_open()] {
        assert_clean(&scene);
    }
}

#[test]
fn every_call_sees_another_nodes_truncation() {
    assert_clean(&write_after_truncation());
    assert_clean(&growth_after_truncation());
    let there = &[Lock, Truncate(1), Unlock, Lock, Record, Unlock];
    assert_clean(&scene(3, &[RECORD, &[Read, Read]], there));
    assert_clean(&scene(
        2,
        &[&[Truncate(3), Read], &[Write(1), Read]],
        &[Truncate(1), Read],
    ));
}

#[test]
fn every_call_sees_the_size_that_a_direct_write_leaves() {
    let (within, beyond) = (&[WriteDirect(1), Read], &[WriteDirect(2), Read]);
    let shrunk = scene(2, &[within, &[Stat, Stat]], &[Truncate(0)]);
    let grown = scene(2, &[beyond, &[Read]], &[Truncate(2), Read]);
    for scene in [
        shrunk.clone(),
        grown.clone(),
        scene(2, &[within, &[Truncate(0), Read]], &[Read]),
        scene(2, &[within, &[Write(0), Read]], &[Truncate(0)]),
        scene(1, &[beyond, within], &[WriteDirect(3), Read]),
        scene(1, &[&[Lock, WriteDirect(1), Unlock, Read]], &[Stat, Read]),
    ] {
        assert_clean(&scene);
    }
    assert_found(shrunk, Some(Sabotage::KeepsAttributes), Fault::ShortRead);
    assert_found(grown, Some(Sabotage::LateExtension), Fault::StaleSize);
}

#[test]
fn a_size_that_travels_only_in_answers_is_lost() {
    let sabotage = Some(Sabotage::OnlyAnswers);
    assert_found(records(), sabotage, Fault::Overwritten);
    assert_found(reads(), sabotage, Fault::ShortRead);
    assert_found(loads(), sabotage, Fault::Sigbus);
}

#[test]
fn lowering_without_the_kernels_lock_zeroes_a_write() {
    let sabotage = Some(Sabotage::UnlockedLowering);
    assert_found(write_after_truncation(), sabotage, Fault::ZeroedWrite);
}

#[test]
fn an_answer_that_nobody_awaits_undoes_later_calls() {
    let sabotage = Some(Sabotage::NoAwait);
    assert_found(growth_after_truncation(), sabotage, Fault::ShortRead);
    assert_found(late_open(), sabotage, Fault::ZeroedWrite);
}

/// The kernel sends no request before it raises SIGBUS, so no driver can prevent this.
#[test]
fn a_load_without_any_call_before_it_meets_the_old_size() {
    assert_found(scene(1, &[&[Load(1)]], &[Write(1)]), None, Fault::Sigbus);
}
