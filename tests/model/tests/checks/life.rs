//! Model-checks a FUSE mount through outages, the end of its session or its daemon, and the rejoin. A *scene* is the
//! calls of one program. An `InjectedBug` is a deliberate bug that the checker must find.

use glockwork_model::mount::life::Call::{Fsync, Lock, Store, Unlock, Write};
use glockwork_model::mount::life::{Call, InjectedBug, Scene, check};
use glockwork_model::mount::{Fault, Linux};
use glockwork_testing::effort::is_thorough;

const WRITES: &[Call] = &[Write(0), Write(1), Fsync];
const STORE: &[Call] = &[Store(0), Fsync];
const LOCK: &[Call] = &[Lock, Unlock];

fn scene(calls: &[Call]) -> Scene {
    Scene {
        calls: calls.into(),
        outages: 1,
        kills: 1,
        ..Scene::default()
    }
}

fn assert_clean(calls: &[Call], outages: u8) {
    for linux in [Linux::V6_1, Linux::V6_16] {
        let scene = Scene {
            linux,
            outages,
            ..scene(calls)
        };
        match check(&scene) {
            Ok(states) => println!("{states} states in {scene:?}"),
            Err(found) => panic!("{:?} in {scene:?}\n{}", found.fault, found.trace),
        }
    }
}

#[test]
fn every_acknowledged_change_is_durable_or_reported() {
    assert_clean(WRITES, 1);
    assert_clean(STORE, 2);
    if is_thorough() {
        assert_clean(&[Store(0), Write(1), Fsync], 1);
        assert_clean(&[Write(0), Fsync, Store(1), Fsync], 1);
    }
}

#[test]
fn no_unlock_hides_a_lost_lock() {
    assert_clean(&[LOCK, LOCK].concat(), 2);
    assert_clean(&[Lock, Store(0), Unlock, Fsync], 1);
}

#[test]
fn every_injected_bug_of_a_mounts_life_is_found() {
    for (injected_bug, calls, fault) in [
        (InjectedBug::EndIsNoPause, LOCK, Fault::HiddenLock),
        (InjectedBug::HiddenEarlyAnswer, STORE, Fault::HiddenLoss),
        (InjectedBug::HiddenWriteBack, STORE, Fault::HiddenLoss),
        (InjectedBug::HiddenFailure, STORE, Fault::HiddenLoss),
        (InjectedBug::LateSave, WRITES, Fault::HiddenLoss),
        (InjectedBug::NoCopy, WRITES, Fault::HiddenLoss),
        (InjectedBug::HiddenRejoin, WRITES, Fault::NeedlessError),
    ] {
        let found = check(&Scene {
            injected_bug: Some(injected_bug),
            ..scene(calls)
        })
        .expect_err("a fault");
        assert_eq!(found.fault, fault, "{injected_bug:?}\n{}", found.trace);
    }
}
