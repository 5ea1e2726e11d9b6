//! Model-checks that no system call uses a stale `i_size`, under the FUSE mounts of two nodes. A *scene* is the
//! programs to check, and an `InjectedBug` is a deliberate bug. Sizes count *cells*, small parts of a page.
//!
//! If another node changes a file's size, this node's kernel still has the old one. So the FUSE daemon delays its
//! answers to requests until it has *corrected* the kernel's size. It raises the size with a notification (`Raise`). It
//! lowers the size with the *locked call*: a system call on its own mount that takes the kernel's inode lock. `machine`
//! is the daemon's state machine for this, `KernelSize`. A *change* is a write, truncation or the like.

use fs_core::kernel_size::{Attributes, Call, Input, KernelSize, Need, Output, Timing};
use glock_core::Tick;
use glockwork_model::mount::Fault;
use glockwork_model::mount::sizes::Op::{
    Append, AppendUncached, Load, Lock, Read, Record, Seek, Stat, Touch, Truncate, Unlock, Write,
    WriteDirect,
};
use glockwork_model::mount::sizes::{InjectedBug, Op, Scene, check};
use glockwork_testing::effort::is_long;

/// A program that takes the `flock`, seeks to the end of the file, writes one cell there, and unlocks.
const RECORD: &[Op] = &[Lock, Record, Unlock];

/// Makes a scene in which node 0 runs the programs `here`, and node 1 runs `there`.
fn scene(size: u8, here: &[&[Op]], there: &[Op]) -> Scene {
    let here = here.iter().map(|ops| (0, ops.to_vec()));
    Scene {
        size,
        programs: here.chain([(1, there.to_vec())]).collect(),
        ..Scene::default()
    }
}

/// Makes a scene in which node 1 has truncated the file from 3 cells to 1.
fn truncated(here: &[&[Op]]) -> Scene {
    Scene {
        before: vec![(1, vec![Truncate(1)])],
        ..scene(3, here, &[])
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

fn growth_after_truncation() -> Scene {
    scene(3, &[&[Truncate(1), Read], &[Read]], &[Write(2)])
}

/// Checks a scene whose requests carry no thread IDs, and in a long run also with IDs.
#[track_caller]
fn assert_clean(scene: &Scene) {
    for has_ids in [false, true].into_iter().filter(|&it| !it || is_long()) {
        let scene = Scene {
            has_ids,
            ..scene.clone()
        };
        match check(&scene) {
            Ok(states) => println!("{states} states: {scene:?}"),
            Err(found) => panic!("{:?} in {scene:?}\n{}", found.fault, found.trace),
        }
    }
}

#[track_caller]
fn assert_found(scene: Scene, injected_bug: Option<InjectedBug>, fault: Fault) {
    let found = check(&Scene {
        injected_bug,
        ..scene
    })
    .expect_err("the search finds a fault");
    println!("{injected_bug:?}\n{}", found.trace);
    assert_eq!(found.fault, fault);
}

#[test]
fn every_call_sees_another_nodes_growth() {
    let under_page = scene(1, &[&[Op::Fault, Read], &[Write(0), Read]], &[Write(1)]);
    for scene in [records(), reads(), loads(), under_page] {
        assert_clean(&scene);
    }
}

#[test]
fn every_call_sees_another_nodes_truncation() {
    assert_clean(&scene(3, &[&[Write(1), Read], &[Read]], &[Truncate(1)]));
    assert_clean(&growth_after_truncation());
    let there = &[Lock, Truncate(1), Unlock, Lock, Record, Unlock];
    let here = [RECORD, &[Read]];
    assert_clean(&scene(3, &here[..=usize::from(is_long())], there));
    assert_clean(&scene(
        2,
        &[&[Truncate(3)], &[Write(1), Read]],
        &[Truncate(1)],
    ));
}

/// The injected bug models a daemon whose waiting requests occupy its threads. Enough such requests hang it
/// permanently.
#[test]
fn more_callers_than_threads_get_the_size() {
    let scene = truncated(&[&[Stat], &[Read], &[Lock]]);
    assert_clean(&scene);
    assert_found(scene, Some(InjectedBug::WaitsOnThreads), Fault::Deadlock);
}

#[test]
fn a_caller_that_has_the_file_locked_gets_the_size() {
    for holder in [Seek, Touch] {
        let scene = truncated(&[&[holder], &[Op::Fault], &[Read]]);
        assert_clean(&scene);
        assert_found(scene, Some(InjectedBug::OnlyLocked), Fault::Deadlock);
    }
    assert_clean(&scene(
        3,
        &[&[Seek, Seek], &[Op::Fault]],
        &[Truncate(1), Write(1)],
    ));
}

/// Each `lseek` holds the inode lock while it waits for the size, so the daemon's locked call cannot run. While that
/// one call waits, the daemon has to lower the size without the lock twice, once for each truncation.
#[test]
fn a_second_truncation_reaches_a_caller_that_has_the_file_locked() {
    assert_clean(&scene(3, &[&[Seek, Seek]], &[Truncate(2), Truncate(1)]));
}

#[test]
fn a_change_that_waits_for_a_reads_page_loses_no_byte() {
    let within = truncated(&[&[Write(1), Read], &[Op::Fault]]);
    assert_clean(&within);
    assert_found(within, Some(InjectedBug::TrustsWrites), Fault::ZeroedWrite);
    for change in [Write(0), Write(3), Truncate(2)] {
        assert_clean(&truncated(&[&[change, Read], &[Op::Fault]]));
    }
}

#[test]
fn every_call_sees_the_size_that_a_direct_write_leaves() {
    let (within, beyond) = (&[WriteDirect(1), Read], &[WriteDirect(2), Read]);
    let shrunk = scene(2, &[within, &[Stat]], &[Truncate(0)]);
    let grown = scene(2, &[beyond, &[Read]], &[Truncate(2), Read]);
    for scene in [
        shrunk,
        grown.clone(),
        scene(2, &[within, &[Truncate(0), Read]], &[Read]),
        scene(2, &[within, &[Write(0), Read]], &[Truncate(0)]),
        scene(1, &[beyond, within], &[WriteDirect(3), Read]),
        scene(1, &[&[Lock, WriteDirect(1), Unlock, Read]], &[Stat, Read]),
    ] {
        assert_clean(&scene);
    }
    let asked_twice = scene(2, &[within, &[Stat, Stat]], &[Truncate(0)]);
    assert_found(
        asked_twice,
        Some(InjectedBug::KeepsAttributes),
        Fault::ShortRead,
    );
    assert_found(grown, Some(InjectedBug::HiddenExtension), Fault::StaleSize);
}

/// The kernel places an append at the size that it has cached, and then takes the append's end as the new size. If the
/// other node has changed the size, both are wrong: the append is *misplaced*.
#[test]
fn a_read_after_a_misplaced_append_ends_where_the_file_does() {
    let after = |size, there, append, beside| Scene {
        before: vec![(1, vec![there])],
        ..scene(size, &[&[append, Read], &[beside]], &[])
    };
    for (size, there) in [(3, Truncate(1)), (2, Truncate(1)), (1, Write(2))] {
        for beside in [Stat, Op::Fault, Seek, Read] {
            assert_clean(&after(size, there, Append, beside));
            assert_clean(&after(size, there, AppendUncached, beside));
        }
    }
    let injected_bug = Some(InjectedBug::HiddenMisplacement);
    assert_found(
        after(2, Truncate(1), Append, Read),
        injected_bug,
        Fault::StaleSize,
    );
}

/// After a truncation, the append makes the kernel's size too large, however late the writer runs. No read may be served
/// before that size has been corrected, and no timeout may be needed.
#[test]
fn a_fault_after_an_overshooting_append_ends_where_the_file_does() {
    for beside in [Op::Fault, Seek, Stat] {
        assert_clean(&Scene {
            starves_changes: true,
            is_patient: true,
            ..truncated(&[&[AppendUncached, Op::Fault], &[beside]])
        });
    }
}

/// The unlocked call lowers the size, and its cut then waits for a read's page. If a starved append or direct write
/// raises the size again, no further call can lower it, so the read must not wait for that.
#[test]
fn a_read_ends_although_a_write_undoes_the_correction() {
    let starved = |change| Scene {
        starves_changes: true,
        ..scene(3, &[&[change], &[Op::Fault]], &[Truncate(1)])
    };
    let appended = Scene {
        starves_changes: true,
        ..truncated(&[&[AppendUncached], &[Op::Fault]])
    };
    let changes = [Write(2), Write(3), Append, AppendUncached, Truncate(2)];
    for &change in &changes[..if is_long() { changes.len() } else { 1 }] {
        assert_clean(&starved(change));
    }
    for scene in [appended, starved(WriteDirect(3))] {
        assert_clean(&scene);
        assert_found(scene, Some(InjectedBug::IgnoresBlockedCut), Fault::Deadlock);
    }
}

/// A fault on a cached page sends no request, so it cannot correct the size.
#[test]
fn a_fault_on_a_page_just_written_sees_another_nodes_truncation() {
    let scene = Scene {
        has_whole_pages: true,
        ..truncated(&[&[Write(0), Op::Fault]])
    };
    assert_clean(&scene);
    assert_found(scene, Some(InjectedBug::KeepsFilledPage), Fault::StaleSize);
}

/// The kernel discards the answer to the unlocked call while a truncation is under way.
#[test]
fn a_discarded_correction_is_repeated() {
    let scene = truncated(&[&[Truncate(2)], &[Read]]);
    assert_clean(&scene);
    assert_found(scene, Some(InjectedBug::TrustsCall), Fault::StaleSize);
}

#[test]
fn reporting_the_size_only_in_answers_leaves_it_stale() {
    let injected_bug = Some(InjectedBug::OnlyAnswers);
    assert_found(records(), injected_bug, Fault::Overwritten);
    assert_found(reads(), injected_bug, Fault::ShortRead);
    assert_found(loads(), injected_bug, Fault::Sigbus);
}

/// The kernel sends no request before it raises SIGBUS, so no driver can prevent this.
#[test]
fn a_load_without_an_earlier_system_call_uses_the_old_size() {
    assert_found(scene(1, &[&[Load(1)]], &[Write(1)]), None, Fault::Sigbus);
}

/// A thread that is not scheduled may apply the answer to its own truncation late. It holds the inode lock meanwhile,
/// so it looks to the daemon like an `lseek` that waits for the size. The daemon corrects the size without the lock,
/// and the late answer then overwrites the correction. The manual documents this case.
#[test]
fn a_starved_thread_can_briefly_restore_an_outdated_size() {
    let scene = Scene {
        starves_changes: true,
        ..growth_after_truncation()
    };
    assert_found(scene, None, Fault::ShortRead);
}

/// Returns a machine and its outputs in a state where a request waits, because the kernel has size 1 and the file has
/// size 3. The machine gets the inputs in `before` just ahead of that request.
fn short_of_the_size(before: &[Input]) -> (KernelSize, Vec<Output>) {
    let (mut machine, mut out) = (KernelSize::new(Timing::DEFAULT), Vec::new());
    let start = [seen(1), Input::Assumed, Input::Revoked, seen(3)];
    let wait = [Input::Wait(1, None, Need::Answer)];
    for input in [&start[..], before, &wait].concat() {
        machine.step(Tick(0), input, &mut out);
    }
    (machine, out)
}

fn seen(size: u64) -> Input {
    let rights = [0; 3];
    Input::Seen(Attributes { size, rights })
}

/// Steps the machine directly: the model makes a change in one step, so no request can arrive in the middle of it.
#[test]
fn no_notification_races_with_the_answer_to_a_change() {
    let (mut machine, mut out) = short_of_the_size(&[Input::Changing]);
    assert!(!out.contains(&Output::Raise(3)), "{out:?}");
    let changed = Input::Changed {
        thread: None,
        kernel_start: 0,
        kernel_end: 0,
        file_end: 0,
    };
    machine.step(Tick(0), changed, &mut out);
    assert!(out.contains(&Output::Raise(3)), "{out:?}");
}

/// A notification raises the kernel's size to 3, and then blocks on a page that a read has locked. The answer to
/// another request then sets the size to 2, so the kernel will never show 3. The read waits for the correction, so the
/// machine must stop waiting for the notification and start the locked call.
#[test]
fn a_correction_goes_on_if_an_answer_has_undone_its_notification() {
    let (mut machine, mut out) = short_of_the_size(&[]);
    assert!(out.contains(&Output::Raise(3)), "{out:?}");
    let read = Input::Wait(2, None, Need::Pages);
    for input in [Input::Revoked, seen(2), Input::Imposed(None), read] {
        machine.step(Tick(0), input, &mut out);
    }
    for input in [Input::Timer, Input::Probed(Some(2))] {
        machine.step(Tick(Timing::DEFAULT.extension), input, &mut out);
    }
    assert!(out.contains(&Output::Start(Call::Locked)), "{out:?}");
}
