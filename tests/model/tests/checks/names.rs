//! Model-checks that no system call uses a stale dentry, under the FUSE mounts of two nodes. A *scene* is the programs
//! to check, and a *sabotage* is a deliberate bug in the daemon that the checker must find. Names are numbers: 0 to 2
//! are in one directory, and 3 to 5 in another.
//!
//! The kernel caches a name for its *lifetime*, the FUSE entry timeout. Before it uses the name, it asks for the
//! directory's attributes (a *search*). The daemon delays its answer while it drops the stale names (a *sweep*).

use glockwork_model::mount::Fault;
use glockwork_model::mount::names::Op::{Mount, Rename, Stat, Unlink};
use glockwork_model::mount::names::{Op, Sabotage, Scene, check};
use glockwork_testing::effort::is_long;

/// Makes a scene with names 0 and 1. Node 0 has cached name 0 and runs the programs `here`. Node 1 runs `there`.
fn scene(here: &[&[Op]], there: &[Op]) -> Scene {
    let here = here.iter().map(|ops| (0, ops.to_vec()));
    Scene {
        names: vec![0, 1],
        before: vec![(0, vec![Stat(0)])],
        programs: here.chain([(1, there.to_vec())]).collect(),
        has_ids: [true, false],
        ..Scene::default()
    }
}

fn readers() -> Scene {
    scene(&[&[Stat(0)], &[Stat(0), Stat(0)]], &[Rename(1, 0)])
}

fn mounted() -> Scene {
    scene(&[&[Mount(0), Stat(0), Stat(0)]], &[Unlink(1)])
}

fn both_remove() -> Scene {
    Scene {
        before: vec![(0, vec![Stat(0), Stat(1)]), (1, vec![Stat(0), Stat(1)])],
        has_ids: [true; 2],
        ..scene(&[&[Unlink(0)]], &[Unlink(1)])
    }
}

/// Makes a scene in which a search can come from the thread that has the directory locked.
fn search_under_lock() -> Scene {
    let here: [&[Op]; 3] = [&[Unlink(1)], &[Stat(0)], &[Stat(0)]];
    scene(&here[..2 + usize::from(is_long())], &[Unlink(0)])
}

fn renamed(to: u8) -> Scene {
    scene(&[&[Rename(0, to), Stat(to)], &[Stat(0)]], &[Unlink(to)])
}

#[track_caller]
fn assert_clean(scene: &Scene) {
    match check(scene) {
        Ok(states) => println!("{states} states: {scene:?}"),
        Err(found) => panic!("{:?} in {scene:?}\n{}", found.fault, found.trace),
    }
}

#[track_caller]
fn assert_found(scene: Scene, sabotage: Sabotage, fault: Fault) {
    let sabotage = Some(sabotage);
    let found = check(&Scene { sabotage, ..scene }).expect_err("the search finds a fault");
    println!("{sabotage:?}\n{}", found.trace);
    assert_eq!(found.fault, fault);
}

#[test]
fn no_name_outlives_another_nodes_change() {
    assert_clean(&readers());
    assert_found(readers(), Sabotage::OnlyExpires, Fault::StaleName);
    assert_found(readers(), Sabotage::TrustsAnswers, Fault::StaleName);
}

#[test]
fn a_mount_point_stays_mounted_while_another_node_changes_its_directory() {
    assert_clean(&mounted());
    assert_found(mounted(), Sabotage::DropsAll, Fault::DetachedMount);
}

#[test]
fn both_nodes_can_remove_at_once() {
    assert_clean(&Scene {
        is_remote: true,
        ..both_remove()
    });
}

#[test]
fn a_search_ends_although_its_thread_blocks_the_sweep() {
    assert_clean(&search_under_lock());
    assert_found(search_under_lock(), Sabotage::NoLifetime, Fault::Deadlock);
}

/// If another node moves a file between a rename's two lookups, the kernel finds one inode under both names and skips
/// the rename. So the daemon answers the second lookup with a *stand-in*, another number for that inode. The sabotage
/// answers with the real number.
#[test]
fn a_rename_that_succeeds_has_moved_its_file() {
    for (to, has_id) in [(2, false), (2, true), (3, false), (3, true)] {
        let scene = Scene {
            has_ids: [has_id, false],
            ..scene(&[&[Rename(0, to)], &[Stat(to)]], &[Rename(0, to)])
        };
        assert_clean(&scene);
        assert_found(scene, Sabotage::NoStandIn, Fault::FalseRename);
    }
}

#[test]
fn both_nodes_pass_one_file_back_and_forth() {
    let there_and_back = &[Rename(0, 2), Rename(2, 0)];
    for has_id in [false, true] {
        assert_clean(&Scene {
            has_ids: [has_id, false],
            ..scene(&[there_and_back], there_and_back)
        });
    }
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
fn a_cached_name_keeps_its_lifetime_through_a_rename() {
    for to in [2, 3].into_iter().chain(is_long().then_some(1)) {
        assert_clean(&renamed(to));
        assert_found(renamed(to), Sabotage::HiddenRename, Fault::StaleName);
    }
}

/// While a lookup of name 0 is under way, this node renames 0 to 2, and the other node renames it back. If the daemon's
/// answer had a lifetime, the kernel would give it to the dentry that the first rename has moved to the stale name 2.
#[test]
fn a_lookup_that_a_rename_overtakes_gets_no_lifetime() {
    let scene = scene(&[&[Rename(0, 2), Stat(2)], &[Stat(0)]], &[Rename(2, 0)]);
    assert_clean(&scene);
    assert_found(scene, Sabotage::CachesReturned, Fault::StaleName);
}

#[test]
fn no_node_sees_a_change_while_its_own_kernel_shows_the_old_name() {
    for change in [Unlink(0), Rename(1, 0), Rename(0, 3)] {
        let scene = scene(&[&[change], &[Stat(0)]], &[Stat(0)]);
        assert_clean(&scene);
        assert_found(scene, Sabotage::ShowsEarly, Fault::StaleName);
    }
}
