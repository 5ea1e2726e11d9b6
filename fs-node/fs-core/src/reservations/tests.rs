//! Tests fencing by persistent reservations against a model disk that behaves like Linux's SCSI and NVMe targets.
//!
//! Only a path with a registered key may write, and a fence removes a node's key. `mend` registers a node's key on the
//! paths that lack it. Keys are derived from the random id of a cluster's ownership of the volume.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use core::cell::{Cell, RefCell};

use super::*;

const A: Key = Key(0xa);
const B: Key = Key(0xb);
const C: Key = Key(0xc);

/// The model disk. Each port can have a key, and is a SCSI path or an NVMe host.
#[derive(Default)]
struct Target {
    keys: RefCell<BTreeMap<u8, Key>>,
    reservation: Cell<Reservation>,
    down: RefCell<BTreeSet<u8>>,
    ignores_preemptions: Cell<bool>,
    loses_answers: Cell<bool>,
}

impl Target {
    fn machine(&self, ports: &[u8]) -> Machine<'_> {
        Machine {
            target: self,
            ports: ports.to_vec(),
            steps: Cell::new(0),
            meanwhile: None,
        }
    }

    /// Makes a disk on which A has the ports 1 and 2, and B the ports 3 and 4.
    fn shared() -> Self {
        let target = Self::default();
        take(&target.machine(&[1, 2]), A).unwrap();
        register(&target.machine(&[3, 4]), B, &[]).unwrap();
        target
    }

    /// Lists the ports from 1 to 6 whose writes the disk takes.
    fn writers(&self) -> Vec<u8> {
        let is_open = self.reservation.get() == Reservation::None;
        let writes = |port: &u8| is_open || self.keys.borrow().contains_key(port);
        (1..=6).filter(writes).collect()
    }

    /// Restarts a disk that does not keep its keys.
    fn forget(&self) {
        self.keys.borrow_mut().clear();
        self.reservation.set(Reservation::None);
    }

    fn apply(&self, port: u8, call: Call) -> bool {
        let mut keys = self.keys.borrow_mut();
        let held = keys.get(&port).copied().unwrap_or(Key::NONE);
        match call {
            Call::Register { own, new } if own == held => {
                keys.insert(port, new);
                keys.retain(|_, key| *key != Key::NONE);
            }
            Call::Reserve { own } if own == held && self.reservation.get() == Reservation::None => {
                self.reservation.set(Reservation::AllRegistrants);
            }
            Call::PreemptAndAbort { own, victim } if own == held => {
                assert!(victim != Key::NONE && victim != own);
                if !keys.values().any(|&key| key == victim) {
                    return false;
                }
                keys.retain(|_, key| *key != victim || self.ignores_preemptions.get());
            }
            Call::Clear { own } if own == held => keys.clear(),
            _ => return false,
        }
        if keys.is_empty() {
            self.reservation.set(Reservation::None);
        }
        true
    }
}

struct Machine<'a> {
    target: &'a Target,
    ports: Vec<u8>,
    steps: Cell<usize>,
    /// A step number, and an action that runs while the machine is paused before that step.
    meanwhile: Option<(usize, Box<dyn Fn() + 'a>)>,
}

impl Machine<'_> {
    fn reach(&self, path: usize) -> Result<u8, &'static str> {
        let step = self.steps.replace(self.steps.get() + 1);
        if let Some((_, act)) = self.meanwhile.as_ref().filter(|(at, _)| *at == step) {
            act();
        }
        let is_up = |port: &u8| !self.target.down.borrow().contains(port);
        Some(self.ports[path]).filter(is_up).ok_or("down")
    }
}

impl Disk for Machine<'_> {
    type Error = &'static str;

    fn paths(&self) -> usize {
        self.ports.len()
    }

    fn read(&self, path: usize) -> Result<State, Self::Error> {
        self.reach(path).map(|_| State {
            keys: self.target.keys.borrow().values().copied().collect(),
            reservation: self.target.reservation.get(),
        })
    }

    fn send(&self, path: usize, call: Call) -> Result<bool, Self::Error> {
        let is_done = self.target.apply(self.reach(path)?, call);
        let is_lost = is_done && self.target.loses_answers.get();
        (!is_lost).then_some(is_done).ok_or("lost")
    }
}

/// Runs `work` on a shared disk once for each of its steps, with `meanwhile` just before that step.
fn at_every_step(
    ports: &[u8],
    work: impl Fn(&Machine<'_>) -> Result<(), Failure<&'static str>>,
    meanwhile: impl Fn(&Target),
    check: impl Fn(&Target, Result<(), Failure<&'static str>>),
) {
    for step in 0.. {
        let target = Target::shared();
        let mut machine = target.machine(ports);
        machine.meanwhile = Some((step, Box::new(|| meanwhile(&target))));
        let result = work(&machine);
        if machine.steps.get() <= step {
            return assert!(step > 2);
        }
        check(&target, result);
    }
}

fn a_fences_b(target: &Target) {
    remove(&target.machine(&[1, 2]), A, &[B]).unwrap();
}

#[test]
fn a_key_is_never_zero_and_belongs_to_one_session_of_one_tenure() {
    let pairs = [
        (7, 7),
        (7, 8),
        (9 << 32, 7),
        (1 << 63 | 5 << 40, 5 << 40 | 1),
    ];
    let keys = BTreeSet::from(pairs.map(|(tenure, session)| Key::of(tenure, session)));
    assert!(keys.len() == pairs.len() && !keys.contains(&Key::NONE));
}

/// A volume records that it uses reservations in one sector, the *setting*, which `fsck.gfs2` erases. So there is a
/// *copy* in an inode, which fsck keeps. An older version's `--off` also erases only the setting and leaves the copy. A
/// third mark, the *seal*, tells the two cases apart: fsck erases it, and the older version does not.
#[test]
fn reservations_stay_on_after_fsck_but_not_after_an_older_version_turns_them_off() {
    let marks = |setting, copy, seal| Marks {
        setting,
        copy,
        seal,
    };
    for (marks, is_reserved, is_on, are_complete) in [
        (marks(false, false, false), false, false, true),
        (marks(true, true, true), false, true, true),
        // An earlier version has turned it on, and then off.
        (marks(true, false, false), false, true, false),
        (marks(false, true, true), true, false, false),
        // `fsck.gfs2` has run, with and without a copy.
        (marks(false, true, false), false, true, false),
        (marks(false, false, false), true, true, false),
    ] {
        assert_eq!(marks.is_on(|| is_reserved), is_on, "{marks:?}");
        assert_eq!(marks.are_complete(is_on), are_complete, "{marks:?}");
    }
}

#[test]
fn is_ours_requires_our_key_format_and_reservation_type() {
    let target = Target::default();
    let is_ours = || state(&target.machine(&[1])).unwrap().is_ours();
    assert!(!is_ours());
    take(&target.machine(&[1]), Key::of(7, 1)).unwrap();
    assert!(is_ours());
    target.reservation.set(Reservation::Other);
    assert!(!is_ours());
    target.reservation.set(Reservation::AllRegistrants);
    register(&target.machine(&[2]), A, &[]).unwrap();
    assert!(!is_ours());
}

#[test]
fn a_fence_closes_all_paths_of_the_victim_and_can_be_repeated() {
    let target = Target::shared();
    assert_eq!(target.writers(), [1, 2, 3, 4]);
    target.down.borrow_mut().insert(1);
    a_fences_b(&target);
    a_fences_b(&target);
    assert_eq!(target.writers(), [1, 2]);
}

#[test]
fn a_fence_that_the_disk_does_not_enforce_fails() {
    let fence = |spoil: fn(&Target)| {
        let target = Target::shared();
        spoil(&target);
        remove(&target.machine(&[1, 2]), A, &[B]).unwrap_err()
    };
    let unreserved = fence(|target| target.reservation.set(Reservation::None));
    assert_eq!(unreserved, Failure::NotReserved);
    // The victim's key is gone, and it can write.
    assert_eq!(fence(Target::forget), Failure::NotReserved);
    let ignored = fence(|target| target.ignores_preemptions.set(true));
    assert_eq!(ignored, Failure::Stays(B));
    // The key is gone, but the victim's queued writes may not be.
    let unanswered = fence(|target| target.loses_answers.set(true));
    assert_eq!(unanswered, Failure::Disk("lost"));
    let cut_off = fence(|target| target.down.borrow_mut().extend([1, 2]));
    assert_eq!(cut_off, Failure::Disk("down"));
}

#[test]
fn a_fence_fails_if_the_disk_loses_its_keys_meanwhile() {
    at_every_step(
        &[1, 2],
        |a| remove(a, A, &[B]),
        Target::forget,
        |_, result| assert_eq!(result, Err(Failure::NotReserved)),
    );
}

#[test]
fn a_node_stops_writing_once_the_disk_has_forgotten_its_reservation() {
    let target = Target::shared();
    let (machine, mut watch) = (target.machine(&[3, 4]), Watch::default());
    let mut write = |now_us| watch.before_write(now_us, || check(&machine, B));
    assert_eq!(write(0), Ok(()));
    assert_eq!(write(Watch::PERIOD_US - 1), Ok(()));
    assert_eq!(machine.steps.get(), 1, "the second write needs no check");

    target.down.borrow_mut().extend([3, 4]);
    assert_eq!(write(Watch::PERIOD_US), Ok(()));
    target.forget();
    target.down.borrow_mut().clear();
    assert_eq!(write(Watch::PERIOD_US), Err(Failure::NotReserved));

    take(&target.machine(&[1, 2]), C).unwrap();
    assert_eq!(write(Watch::PERIOD_US), Err(Failure::Fenced));
    assert_eq!(target.writers(), [1, 2]);
}

#[test]
fn of_two_nodes_that_fence_each_other_one_wins() {
    let a_has_won = Cell::new(false);
    at_every_step(
        &[3, 4],
        |b| remove(b, B, &[A]),
        |target| a_has_won.set(remove(&target.machine(&[1, 2]), A, &[B]).is_ok()),
        |target, result| {
            let expected = match a_has_won.get() {
                true => (Err(Failure::Fenced), vec![1, 2]),
                false => (Ok(()), vec![3, 4]),
            };
            assert_eq!((result, target.writers()), expected);
        },
    );
}

#[test]
fn the_first_node_after_a_crash_fences_all_others() {
    for ports in [[3, 4], [5, 6], [2, 5]] {
        let target = Target::shared();
        take(&target.machine(&ports), C).unwrap();
        assert_eq!(target.writers(), ports);
        assert_eq!(state(&target.machine(&[1])).unwrap().keys, [C, C]);
    }
}

#[test]
fn a_restarted_node_replaces_only_the_former_keys_that_it_names() {
    let target = Target::shared();
    let machine = target.machine(&[3, 4]);
    assert_eq!(keys_here(&machine), Ok(vec![B]));
    assert_eq!(register(&machine, C, &[]), Err(Failure::PathTaken));
    assert_eq!(keys_here(&machine), Ok(vec![B]));
}

#[test]
fn fencing_a_dead_node_never_hits_a_new_node_on_the_same_machine() {
    let check = |target: &Target, result| {
        assert_eq!((result, target.writers()), (Ok(()), vec![1, 2, 3, 4]));
        assert_eq!(keys_here(&target.machine(&[3, 4])), Ok(vec![C]));
    };
    at_every_step(&[3, 4], |c| register(c, C, &[B]), a_fences_b, check);
    let succeed = |target: &Target| register(&target.machine(&[3, 4]), C, &[B]).unwrap();
    at_every_step(&[1, 2], |a| remove(a, A, &[B]), succeed, check);
}

#[test]
fn a_path_that_comes_later_gets_the_key() {
    let target = Target::shared();
    target.down.borrow_mut().insert(6);
    let machine = target.machine(&[5, 6]);
    register(&machine, C, &[]).unwrap();
    assert_eq!(target.writers(), [1, 2, 3, 4, 5]);
    target.down.replace([5].into());
    mend(&machine, C).unwrap();
    assert_eq!(target.writers(), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn new_paths_never_undo_a_fence() {
    let check = |target: &Target, result| {
        assert_eq!(result, Err(Failure::Fenced));
        assert_eq!(target.writers(), [1, 2]);
    };
    for ports in [&[3, 4, 5, 6][..], &[5, 3], &[5]] {
        at_every_step(ports, |b| mend(b, B), a_fences_b, check);
    }
}

#[test]
fn a_mend_retried_after_a_lost_reply_does_not_undo_a_fence() {
    let twice = |b: &Machine<'_>| {
        let mut mending = Mending::default();
        let first = mending.run(b, B);
        b.target.loses_answers.set(false);
        first.or_else(|_| mending.run(b, B))
    };
    let lose = |target: &Target| target.loses_answers.set(true);
    at_every_step(&[3, 5], twice, lose, |target, result| {
        assert_eq!((result, target.writers()), (Ok(()), vec![1, 2, 3, 4, 5]));
    });
    let fence_and_lose = |target: &Target| {
        a_fences_b(target);
        lose(target);
    };
    at_every_step(&[3, 5], twice, fence_and_lose, |target, result| {
        assert_eq!(
            (result, target.writers()),
            (Err(Failure::Fenced), vec![1, 2])
        );
    });
}

#[test]
fn the_paths_of_an_nvme_host_share_one_key() {
    let target = Target::shared();
    let host = target.machine(&[3, 3]);
    take(&host, C).unwrap();
    mend(&host, C).unwrap();
    assert_eq!(target.writers(), [3]);
}

#[test]
fn another_programs_reservation_is_left_alone_until_it_is_cleared() {
    for ports in [[3, 4], [5, 6]] {
        let target = Target::shared();
        target.reservation.set(Reservation::Other);
        let machine = target.machine(&ports);
        assert_eq!(take(&machine, C), Err(Failure::Foreign));
        assert_eq!(state(&machine).unwrap().keys, [A, A, B, B]);
        clear(&machine, C).unwrap();
        assert_eq!(state(&machine), Ok(State::default()));
    }
}

#[test]
fn a_survivor_whose_paths_have_all_logged_in_again_fences_after_a_mend() {
    let target = Target::shared();
    let survivor = target.machine(&[5, 6]);
    assert_eq!(check(&survivor, A), Ok(()));
    assert_eq!(remove(&survivor, A, &[B]), Err(Failure::Stays(B)));
    mend(&survivor, A).unwrap();
    assert_eq!(remove(&survivor, A, &[B]), Ok(()));
}

#[test]
fn registering_anew_keeps_the_reservation_and_never_undoes_a_takeover() {
    let target = Target::default();
    for ports in [&[1][..], &[1, 2]] {
        let machine = target.machine(ports);
        take(&machine, A).unwrap();
        register_anew(&machine, A, &state(&machine).unwrap()).unwrap();
        assert_eq!(target.writers(), ports);
    }
    at_every_step(
        &[3, 4],
        |b| register_anew(b, B, &state(b)?),
        |target| take(&target.machine(&[5]), C).unwrap(),
        |target, result| assert_eq!((result, target.writers()), (Err(Failure::Fenced), vec![5])),
    );
}
