//! Tests the rules of a mount's life that its model lacks: those with times, limits, or several processes.

use super::losses::UNSAVED_MAX;
use super::*;

const TICK: Input = Input::Tick {
    has_recent_heartbeat: true,
};

const fn inode(number: u64) -> Target {
    Target::Inode(number, 1)
}

fn step_at(life: &mut MountLife, us: u64, lease: Lease, input: Input) -> Vec<Output> {
    let (mut outputs, time) = (Vec::new(), Tick(us));
    life.step(Moment { time, lease }, input, &mut outputs);
    outputs
}

fn step(life: &mut MountLife, input: Input) -> Vec<Output> {
    step_at(life, 0, Lease::Renewed, input)
}

/// Returns a paused mount, at which request 0 and its followers wait with these needs.
fn paused(needs: &[Admission]) -> MountLife {
    let mut life = MountLife::new(true);
    step_at(&mut life, 0, Lease::Expired, TICK);
    for (id, &needs) in (0..).zip(needs) {
        assert_eq!(step(&mut life, Input::Arrived { id, needs }), []);
    }
    life
}

#[test]
fn queued_requests_wait_for_a_heartbeat_keep_their_order_and_stop_at_the_next_pause() {
    let (mut life, has_recent_heartbeat) = (paused(&[Admission::All; 3]), false);
    assert_eq!(
        step(
            &mut life,
            Input::Tick {
                has_recent_heartbeat
            }
        ),
        [Output::Start(BackgroundJob::Beat)]
    );
    assert_eq!(step(&mut life, TICK), [Output::WakeFiles, Output::Admit(0)]);
    assert_eq!(
        step(
            &mut life,
            Input::Arrived {
                id: 3,
                needs: Admission::AllButLocks
            }
        ),
        []
    );
    step(&mut life, Input::Cancelled(1));
    assert_eq!(step(&mut life, Input::Admitted), [Output::Admit(2)]);
    assert_eq!(step_at(&mut life, 0, Lease::Expired, Input::Admitted), []);
}

#[test]
fn a_killed_programs_change_holds_unlocks_back_until_it_lands_and_the_rest_for_a_second() {
    let mut life = paused(&[Admission::All, Admission::AllButLocks]);
    step(&mut life, Input::Impatient(Early::Change));
    assert_eq!(step(&mut life, TICK), [Output::WakeFiles]);
    assert_eq!(
        step_at(&mut life, KILLED_US_MAX + 1, Lease::Renewed, TICK),
        [Output::Admit(1)]
    );
    assert_eq!(step(&mut life, Input::Admitted), []);
    step(&mut life, Input::CarriedOut(Early::Change));
    assert_eq!(step(&mut life, TICK), [Output::Refresh, Output::Admit(0)]);
}

#[test]
fn an_unmount_waits_only_so_long_for_a_pause() {
    let mut life = paused(&[]);
    step(&mut life, Input::Closing);
    let outputs =
        [1, 2, 3].map(|nth| step_at(&mut life, nth * UNMOUNT_US_MAX, Lease::Expired, TICK));
    assert_eq!(outputs, [&[][..], &[], &[Output::GiveUp]]);
}

#[test]
fn a_change_is_saved_first_without_a_renewal_or_at_the_limit_of_the_list() {
    let mut life = MountLife::new(true);
    assert_eq!(
        step_at(&mut life, 0, Lease::Unrenewed, Input::Changed(inode(1))),
        [Output::SaveChange]
    );
    assert_eq!(
        step_at(&mut life, 0, Lease::Unrenewed, TICK),
        [Output::Start(BackgroundJob::Save)]
    );
    let is_listed =
        |&number: &u64| !step(&mut life, Input::Changed(inode(number))).contains(&Output::SaveAll);
    assert_eq!((0..).take_while(is_listed).count(), UNSAVED_MAX - 1);
}

#[test]
fn a_save_covers_neither_later_nor_failed_changes_nor_other_targets() {
    let (mut losses, path) = (Losses::from_copy([inode(1)]), Target::Path("a".into()));
    for target in [1, 2, 3, 4].map(inode).iter().chain([&path]) {
        losses.change(target);
    }
    let last = losses.last();
    losses.change(&inode(3));
    assert_eq!(losses.save(last, &Covers::One(inode(4))), [inode(4)]);
    assert_eq!(losses.save(last, &Covers::Paths), [path]);
    assert_eq!(losses.save(last, &Covers::All), [inode(2)]);
}

#[test]
fn no_other_process_takes_the_error_from_one_that_may_have_written() {
    let mut losses = Losses::from_copy([inode(1)]);
    losses.lose([10, 11].into()).unwrap();
    let syncs = [(20, 1), (21, 2), (10, 3), (11, 4), (10, 5), (10, 3)];
    let told = syncs.map(|(process, handle)| losses.tell(&inode(1), handle, Some(process)));
    assert_eq!(told, [true, false, true, true, false, true]);
}
