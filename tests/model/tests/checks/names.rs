//! The names of two directories under two mounts. Names 0 to 2 are in the first.

use glockwork_model::mount::Fault;
use glockwork_model::mount::names::Op::{Mount, Rename, Stat, Unlink};
use glockwork_model::mount::names::{Expiry, Op, Sabotage, Scene, check};
use glockwork_testing::effort::is_long;

/// Makes a scene in which names 0 and 1 exist, and node 0 has cached the first.
fn scene(here: &[&[Op]], there: &[Op]) -> Scene {
    let here = here.iter().map(|ops| (0, ops.to_vec()));
    Scene {
        names: vec![0, 1],
        before: vec![(0, vec![Stat(0)])],
        programs: here.chain([(1, there.to_vec())]).collect(),
        ..Scene::default()
    }
}

fn readers() -> Scene {
    scene(&[&[Stat(0), Stat(1)], &[Stat(0)]], &[Rename(1, 0)])
}

fn mounted() -> Scene {
    scene(&[&[Mount(0), Stat(0), Stat(0)]], &[Unlink(1)])
}

fn both_remove() -> Scene {
    Scene {
        before: vec![(0, vec![Stat(0), Stat(1)]), (1, vec![Stat(0), Stat(1)])],
        is_mutual: true,
        ..scene(&[&[Unlink(0)]], &[Unlink(1)])
    }
}

fn renamed(to: u8) -> Scene {
    scene(&[&[Rename(0, to)], &[Stat(0)]], &[Unlink(to)])
}

#[track_caller]
fn assert_clean(scene: &Scene) {
    for expiry in [Expiry::Never, Expiry::UnderLock, Expiry::FindsFirst] {
        let scene = Scene {
            expiry,
            ..scene.clone()
        };
        match check(&scene) {
            Ok(states) => println!("{states} states: {scene:?}"),
            Err(found) => panic!("{:?} in {scene:?}\n{}", found.fault, found.trace),
        }
    }
}

#[track_caller]
fn assert_found(scene: Scene, sabotage: Option<Sabotage>, fault: Fault) {
    let found = check(&Scene { sabotage, ..scene }).expect_err("the search finds it");
    println!("{sabotage:?}\n{}", found.trace);
    assert_eq!(found.fault, fault);
}

#[test]
fn no_name_outlives_another_nodes_change() {
    assert_clean(&readers());
}

#[test]
fn a_mount_stays_while_another_node_changes_its_directory() {
    assert_clean(&mounted());
}

#[test]
fn both_nodes_can_remove_at_once() {
    assert_clean(&Scene {
        is_remote: true,
        ..both_remove()
    });
}

#[test]
fn a_directorys_hold_time_leaves_no_name_stale_and_no_call_waiting() {
    let crossing = scene(&[&[Rename(0, 3)]], &[Rename(1, 4), Unlink(3)]);
    let series = scene(&[&[Rename(1, 2), Unlink(2), Stat(0)]], &[Unlink(0)]);
    for scene in [both_remove(), crossing, series] {
        assert_clean(&Scene {
            lingers: true,
            is_remote: is_long(),
            ..scene
        });
    }
}

#[test]
fn a_lifetime_is_followed_within_a_directory() {
    assert_clean(&renamed(1));
}

#[test]
fn a_lifetime_is_followed_into_another_directory() {
    assert_clean(&renamed(3));
}

/// The file has its old name again when the daemon answers, and the kernel would give that lifetime to the
/// entry that the first rename has moved.
#[test]
fn a_lookup_that_a_rename_overtakes_gets_no_lifetime() {
    let scene = scene(&[&[Rename(0, 2)], &[Stat(0)]], &[Rename(2, 0)]);
    assert_clean(&scene);
    assert_found(scene, Some(Sabotage::CachesReturned), Fault::StaleName);
}

#[test]
fn no_node_sees_a_change_while_its_own_kernel_shows_the_old_name() {
    for change in [Unlink(0), Rename(1, 0), Rename(0, 3)] {
        let scene = scene(&[&[change]], &[Stat(0)]);
        assert_clean(&scene);
        assert_found(scene, Some(Sabotage::ShowsEarly), Fault::StaleName);
    }
}

#[test]
fn dropping_all_names_at_once_detaches_a_mount() {
    assert_found(mounted(), Some(Sabotage::AllAtOnce), Fault::DetachedMount);
}

#[test]
fn without_a_confirmation_a_late_answer_revives_a_name() {
    assert_found(readers(), Some(Sabotage::NoConfirm), Fault::StaleName);
}

#[test]
fn without_a_lifetime_two_removals_wait_for_each_other() {
    assert_found(both_remove(), Some(Sabotage::NoLifetime), Fault::Deadlock);
}

#[test]
fn a_hidden_rename_leaves_a_stale_name() {
    for to in [2, 3] {
        assert_found(renamed(to), Some(Sabotage::HiddenRename), Fault::StaleName);
    }
}
