//! Model-checks that the dentries of a FUSE mount follow directories that another node moves between two parents. A
//! *scene* is those moves and this node's programs. Names 0 and 1 are in the first parent, 2 and 3 in the second.

use glockwork_model::mount::Fault;
use glockwork_model::mount::places::Op::{Rename, Stat};
use glockwork_model::mount::places::{InjectedBug, Op, Scene, check};

/// Makes a scene in which the kernel has a directory at name 0, which the other node has moved to name 2.
fn scene(programs: &[&[Op]]) -> Scene {
    Scene {
        names: vec![0],
        moves: vec![(0, 2)],
        programs: Vec::from_iter(programs.iter().map(|ops| ops.to_vec())),
        ..Scene::default()
    }
}

#[test]
fn the_kernel_follows_moved_directories_through_all_pairs_of_calls() {
    let renames = (0..4).flat_map(|from| (0..4).map(move |to| Rename(from, to)));
    let calls = Vec::from_iter(
        (0..4)
            .map(Stat)
            .chain(renames.filter(|op| !matches!(op, Rename(a, b) if a == b))),
    );
    let mut states = 0;
    // The second directory takes the first one's name, or the first moves again or back.
    for later in [&[][..], &[(2, 3), (1, 2)], &[(2, 0)], &[(1, 3)]] {
        for (&one, &other) in calls
            .iter()
            .flat_map(|one| calls.iter().map(move |other| (one, other)))
        {
            for mut scene in [scene(&[&[one, other]]), scene(&[&[one], &[other]])] {
                scene.names.push(1);
                scene.moves.extend(later);
                match check(&scene) {
                    Ok(count) => states += count,
                    Err(found) => panic!("{:?} in {scene:?}\n{}", found.fault, found.trace),
                }
            }
        }
    }
    println!("{states} states");
}

/// Each injected bug removes one rule from the FUSE daemon, and the checker must then find a violation.
#[test]
fn each_rule_for_moved_directories_is_needed() {
    let mut beside_a_rename = scene(&[&[Stat(2)], &[Rename(1, 1)]]);
    beside_a_rename.names.push(1);
    for (mut scene, injected_bug, fault) in [
        (
            Scene {
                has_no_retry: true,
                ..scene(&[&[Rename(2, 1)]])
            },
            InjectedBug::NoAliasInode,
            Fault::FalseStale,
        ),
        (beside_a_rename, InjectedBug::NoWait, Fault::FalseStale),
        (
            scene(&[&[Rename(2, 1)]]),
            InjectedBug::AlwaysWaits,
            Fault::Deadlock,
        ),
        (
            Scene {
                moves: vec![(0, 2), (2, 3)],
                ..scene(&[&[Stat(2)]])
            },
            InjectedBug::TrustsFetches,
            Fault::MisplacedDirectory,
        ),
    ] {
        assert!(check(&scene).is_ok(), "{scene:?}");
        scene.injected_bug = Some(injected_bug);
        assert_eq!(
            check(&scene).err().map(|found| found.fault),
            Some(fault),
            "{injected_bug:?}"
        );
    }
}
