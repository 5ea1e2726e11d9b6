//! Model-checks that no system call uses a stale dentry, under the FUSE mounts of two nodes. A `Scene` lists the
//! programs that run concurrently on each node, and `check` tries every interleaving of their system calls. Most tests
//! check a scene twice: it must pass, and it must fail once a deliberate bug (`InjectedBug`) is put into the FUSE
//! daemon.
//!
//! The kernel caches a name for its *lifetime*, the FUSE entry timeout. If another node changes the directory, the
//! daemon drops the directory's attributes from the kernel. The kernel's next permission check (a *search*) must then
//! ask the daemon, which delays its answer until it has made the kernel drop the stale names (a *sweep*).

use glockwork_model::mount::Fault;
use glockwork_model::mount::names::Op::{Mount, Rename, Stat, Unlink};
use glockwork_model::mount::names::{InjectedBug, Name, Op, Scene, check};
use glockwork_testing::effort::is_long;

/// Names in the first directory. `A` and `B` exist at the start.
const A: Name = 0;
const B: Name = 1;
const C: Name = 2;
/// Names in the second directory, which starts empty.
const X: Name = 3;
const Y: Name = 4;

/// Makes a scene in which node 0 has `A` cached and runs several programs, and node 1 runs one. A node caches names
/// only if its FUSE requests carry thread IDs, so here only node 0 does.
fn scene(node_0: &[&[Op]], node_1: &[Op]) -> Scene {
    let node_0 = node_0.iter().map(|ops| (0, ops.to_vec()));
    Scene {
        names: vec![A, B],
        before: vec![(0, vec![Stat(A)])],
        programs: node_0.chain([(1, node_1.to_vec())]).collect(),
        has_thread_ids: [true, false],
        ..Scene::default()
    }
}

/// Node 1 replaces `A` while two programs of node 0 look it up.
fn replacement() -> Scene {
    scene(&[&[Stat(A)], &[Stat(A), Stat(A)]], &[Rename(B, A)])
}

/// Node 0 mounts a filesystem on `A`. Dropping that dentry would detach the mount.
fn mount_point() -> Scene {
    scene(&[&[Mount(A), Stat(A), Stat(A)]], &[Unlink(B)])
}

/// Both nodes have both names cached, and each unlinks one.
fn both_remove() -> Scene {
    Scene {
        before: vec![(0, vec![Stat(A), Stat(B)]), (1, vec![Stat(A), Stat(B)])],
        has_thread_ids: [true; 2],
        ..scene(&[&[Unlink(A)]], &[Unlink(B)])
    }
}

/// An unlink on node 0 searches the directory while it holds the directory's lock, which the sweep needs. The search
/// can end only because the cached names expire. A long run adds a third program.
fn search_under_lock() -> Scene {
    let node_0: [&[Op]; 3] = [&[Unlink(B)], &[Stat(A)], &[Stat(A)]];
    scene(&node_0[..2 + usize::from(is_long())], &[Unlink(A)])
}

/// Node 0 renames its cached `A`, and node 1 unlinks the new name.
fn rename_then_unlink(to: Name) -> Scene {
    scene(&[&[Rename(A, to), Stat(to)], &[Stat(A)]], &[Unlink(to)])
}

#[track_caller]
fn assert_clean(scene: &Scene) {
    match check(scene) {
        Ok(states) => println!("{states} states: {scene:?}"),
        Err(found) => panic!("{:?} in {scene:?}\n{}", found.fault, found.trace),
    }
}

/// Asserts that the checker finds `fault` once the daemon has the bug `injected_bug`.
#[track_caller]
fn assert_found(scene: Scene, injected_bug: InjectedBug, fault: Fault) {
    let injected_bug = Some(injected_bug);
    let found = check(&Scene {
        injected_bug,
        ..scene
    })
    .expect_err("the search finds a fault");
    println!("{injected_bug:?}\n{}", found.trace);
    assert_eq!(found.fault, fault);
}

#[test]
fn no_name_outlives_another_nodes_change() {
    assert_clean(&replacement());
    assert_found(replacement(), InjectedBug::OnlyExpires, Fault::StaleName);
    assert_found(replacement(), InjectedBug::TrustsAnswers, Fault::StaleName);
}

#[test]
fn a_mount_point_stays_mounted_while_another_node_changes_its_directory() {
    assert_clean(&mount_point());
    assert_found(mount_point(), InjectedBug::DropsAll, Fault::DetachedMount);
}

#[test]
fn both_nodes_can_remove_at_once() {
    assert_clean(&Scene {
        delays_messages: true,
        ..both_remove()
    });
}

#[test]
fn a_search_ends_although_its_thread_blocks_the_sweep() {
    assert_clean(&search_under_lock());
    assert_found(
        search_under_lock(),
        InjectedBug::NoLifetime,
        Fault::Deadlock,
    );
}

/// If another node moves a file between a rename's two lookups, the kernel finds one inode under both names and skips
/// the rename. So the daemon answers the second lookup with an *alias inode*, another number for that inode. The
/// injected bug answers with the real number.
#[test]
fn a_rename_that_succeeds_has_moved_its_file() {
    for (to, caches_names) in [(C, false), (C, true), (X, false), (X, true)] {
        let scene = Scene {
            has_thread_ids: [caches_names, false],
            ..scene(&[&[Rename(A, to)], &[Stat(to)]], &[Rename(A, to)])
        };
        assert_clean(&scene);
        assert_found(scene, InjectedBug::NoAliasInode, Fault::FalseRename);
    }
}

#[test]
fn both_nodes_pass_one_file_back_and_forth() {
    let there_and_back = &[Rename(A, C), Rename(C, A)];
    for caches_names in [false, true] {
        assert_clean(&Scene {
            has_thread_ids: [caches_names, false],
            ..scene(&[there_and_back], there_and_back)
        });
    }
}

/// With `lingers`, a node keeps a directory's cluster lock for a while after each change, even if the other wants it.
#[test]
fn a_directorys_hold_time_leaves_no_name_stale_and_no_call_waiting() {
    let between_directories = scene(&[&[Rename(A, X)]], &[Rename(B, Y), Unlink(X)]);
    let series = scene(&[&[Rename(B, C), Unlink(C), Stat(A)]], &[Unlink(A)]);
    for scene in [both_remove(), between_directories, series] {
        assert_clean(&Scene {
            lingers: true,
            delays_messages: is_long(),
            ..scene
        });
    }
}

#[test]
fn a_cached_name_keeps_its_lifetime_through_a_rename() {
    for to in [C, X].into_iter().chain(is_long().then_some(B)) {
        assert_clean(&rename_then_unlink(to));
        assert_found(
            rename_then_unlink(to),
            InjectedBug::HiddenRename,
            Fault::StaleName,
        );
    }
}

/// While a lookup of `A` is under way, node 0 renames `A` to `C`, and node 1 renames it back. If the daemon's
/// answer had a lifetime, the kernel would give it to the dentry that the first rename has moved to the stale name `C`.
#[test]
fn a_lookup_that_a_rename_overtakes_gets_no_lifetime() {
    let scene = scene(&[&[Rename(A, C), Stat(C)], &[Stat(A)]], &[Rename(C, A)]);
    assert_clean(&scene);
    assert_found(scene, InjectedBug::CachesReturned, Fault::StaleName);
}

/// Node 1 replaces `A` after node 0's rename has found it in the cache. The kernel would move the dentry of the replaced
/// file, while the volume gives the new name to the other file.
#[test]
fn a_rename_moves_no_stale_dentry() {
    for to in [C, X] {
        let scene = scene(&[&[Rename(A, to)], &[Stat(to)]], &[Rename(B, A)]);
        assert_clean(&scene);
        assert_found(scene, InjectedBug::MovesStaleEntry, Fault::StaleName);
    }
}

/// Once node 1 has seen node 0's change, no call that begins later on node 0 may find the old name.
#[test]
fn no_node_sees_a_change_while_its_own_kernel_shows_the_old_name() {
    for change in [Unlink(A), Rename(B, A), Rename(A, X)] {
        let scene = scene(&[&[change], &[Stat(A)]], &[Stat(A)]);
        assert_clean(&scene);
        assert_found(scene, InjectedBug::KeepsAttributes, Fault::StaleName);
    }
}
