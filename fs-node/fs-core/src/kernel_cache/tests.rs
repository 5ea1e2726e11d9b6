//! Unit tests of `KernelCache`, the state machine that keeps a FUSE file's page cache coherent with other nodes. They
//! cover what its model checker does not measure: page sets, patches, delays and running time.
//!
//! The kernel reads cached pages without asking the FUSE daemon (the *driver*). So the node keeps the file's cluster
//! lock while pages may be cached, which is called the *loan*. If another node wants the file, a *recall* ends the
//! loan, though not before a minimum *hold time*. The recall invalidates the pages in rounds (*passes*), and *parks*
//! (delays) new reads meanwhile. A *bypass* is direct I/O, which needs no loan.
//!
//! A cached page can also lack one of this node's own writes, which is then *suspect*. A *repair* invalidates the page.
//! A write-back of the stale page would undo the write, so a *patch* corrects the write-back's bytes.

use alloc::vec;

use super::pages::{ALL, covered};
use super::reach::CACHED_APPEND;
use super::*;

#[test]
fn a_page_set_agrees_with_a_bitmap() {
    let ranges = || (0..6_u64).flat_map(|start| (start..7).map(move |end| start..end));
    let bits = |run: &Range<u64>| (1_u64 << run.end) - (1 << run.start);
    for (one, other) in ranges().flat_map(|one| ranges().map(move |other| (one.clone(), other))) {
        for gone in ranges() {
            let (mut set, both) = (PageSet::default(), bits(&one) | bits(&other));
            set.add(one.clone());
            set.add(other.clone());
            assert!(set.0.is_sorted_by(|low, high| low.end < high.start));
            assert_eq!(set.overlaps(&gone), both & bits(&gone) != 0);
            set.remove(&gone);
            assert_eq!(set.0.iter().map(bits).sum::<u64>(), both & !bits(&gone));
            assert_eq!(set.is_empty(), both & !bits(&gone) == 0);
        }
    }
}

#[test]
fn a_page_set_stays_small_and_loses_no_page() {
    let pages = (0..100)
        .map(|at| at * 37 % 101 * 2)
        .map(|page| page..page + 1);
    let mut set = PageSet::default();
    for (count, page) in pages.clone().enumerate() {
        set.add(page);
        assert!(set.0.len() <= 16);
        assert!(
            pages
                .clone()
                .take(count + 1)
                .all(|page| set.overlaps(&page))
        );
    }
    set.add(ALL);
    set.remove(&(3..5));
    assert_eq!(set.0, [0..3, 5..u64::MAX]);
}

#[test]
fn only_whole_pages_are_covered() {
    assert_eq!(touched(&(1..2 * PAGE + 1)), 0..3);
    assert_eq!(covered(&(1..2 * PAGE + 1)), 1..2);
    assert!(covered(&(1..2)).is_empty());
}

fn patched(patch: &Patch, offset: u64, data: &[u8]) -> Vec<u8> {
    let mut data = data.to_vec();
    patch.apply(offset, &mut data);
    data
}

#[test]
fn a_patch_replaces_only_its_stale_bytes() {
    let mut patch = Patch::new(10, b"abcd".to_vec(), b"ABCD".to_vec());
    assert_eq!(patched(&patch, 9, b"aaxcdd"), b"aAxCDd");
    assert_eq!(patched(&patch, 11, b"bc"), b"BC");
    assert_eq!(patched(&patch, 6, b"abcd"), b"abcd");
    assert_eq!(patched(&patch, 20, b"abcd"), b"abcd");
    patch.forget(&(0..12));
    assert_eq!(patched(&patch, 10, b"abcd"), b"abCD");
}

#[test]
fn a_patch_has_zeros_beyond_the_end() {
    assert_eq!(
        patched(&Patch::new(0, vec![1], vec![2, 3]), 0, &[1, 0]),
        [2, 3]
    );
    assert_eq!(
        patched(&Patch::new(0, vec![2, 3], vec![1]), 0, &[2, 3]),
        [1, 0]
    );
}

fn arrived(id: u64, kind: Kind, bytes: Range<u64>) -> Input {
    Input::Arrived(Request { id, kind, bytes })
}

/// Feeds `inputs` to the state machine, and returns the outputs of the last one. No time passes.
fn play(cache: &mut KernelCache, inputs: impl IntoIterator<Item = Input>) -> Vec<Output> {
    let mut out = Vec::new();
    for input in inputs {
        out.clear();
        cache.step(Tick(0), input, &mut out);
    }
    out
}

fn with_first_page() -> KernelCache {
    let mut cache = KernelCache::new(Timing::DEFAULT);
    play(
        &mut cache,
        [
            arrived(1, Kind::Read, 0..PAGE),
            Input::Granted,
            Input::Served(1),
        ],
    );
    cache
}

#[test]
fn the_hold_time_delays_only_other_nodes() {
    let out = play(&mut with_first_page(), [Input::Recalled]);
    assert_eq!(out, [Output::ArmTimer(Tick(Timing::DEFAULT.hold))]);
    let out = play(
        &mut with_first_page(),
        [arrived(2, Kind::Open, 0..0), Input::Recalled],
    );
    assert_eq!(out, [Output::Invalidate(Purpose::Pass, vec![ALL])]);
}

/// An append is misplaced if the kernel has cached it at another offset than the one at which it landed in the file.
#[test]
fn the_repair_of_a_misplaced_append_skips_uncached_pages() {
    let append = |id, bytes: Range<u64>| {
        let copied = vec![1; (bytes.end - bytes.start) as usize];
        let patches = vec![Patch::new(bytes.start, copied, Vec::new())];
        [
            arrived(id, CACHED_APPEND, bytes),
            Input::Written { id, patches },
        ]
    };
    let repair = |id, page| Output::Invalidate(Purpose::Repair(id), vec![page]);
    let cache = &mut with_first_page();
    play(
        cache,
        [
            arrived(2, Kind::Open, 0..0),
            Input::Granted,
            Input::Served(2),
        ],
    );
    assert_eq!(play(cache, append(3, 1..2))[0], repair(3, 0..1));
    assert_eq!(
        play(cache, [Input::Invalidated(Purpose::Repair(3))]),
        [Output::Answer(3)]
    );
    assert_eq!(play(cache, append(4, 2..PAGE)), [Output::Answer(4)]);
    assert_eq!(
        play(cache, append(5, PAGE..2 * PAGE + 1))[0],
        repair(5, 1..2)
    );
}

#[test]
fn a_write_back_that_is_served_after_a_repair_is_still_patched() {
    let (cache, patches) = (
        &mut with_first_page(),
        vec![Patch::new(0, vec![0], vec![1])],
    );
    let inputs = [
        arrived(2, Kind::Open, 0..0),
        Input::Granted,
        Input::Served(2),
        arrived(3, CACHED_APPEND, 0..1),
        Input::Written {
            id: 3,
            patches: patches.clone(),
        },
        arrived(4, Kind::Read, PAGE..2 * PAGE),
        arrived(5, Kind::WriteBack, 0..2 * PAGE),
        Input::Invalidated(Purpose::Repair(3)),
        Input::Served(4),
    ];
    let (id, suspect) = (5, false);
    assert_eq!(
        play(cache, inputs),
        [Output::Serve {
            id,
            suspect,
            patches
        }]
    );
}

/// The reader has read all that another node's writer has written, so holding the lock would only delay that writer.
#[test]
fn a_reader_that_has_caught_up_shortens_the_hold_time() {
    let cache = &mut with_first_page();
    cache.shorten_hold(Tick(0));
    let out = play(cache, [Input::Recalled]);
    assert_eq!(out, [Output::ArmTimer(Tick(Timing::DEFAULT.hold / 5))]);
}

#[test]
fn bypasses_run_at_once_and_recall_only_for_their_own_pages() {
    let cache = &mut with_first_page();
    let open = [arrived(2, Kind::Open, 0..0), Input::Granted];
    play(cache, open.into_iter().chain([Input::Served(2)]));
    for id in 3..100 {
        cache.bypass(id, &(PAGE..2 * PAGE));
        let out = play(cache, [Input::Timer]);
        assert!(matches!(out[..], [Output::Serve { id: it, .. }] if it == id));
    }
    cache.bypass(100, &(0..1));
    let out = play(cache, [Input::Timer]);
    assert_eq!(out, [Output::ArmTimer(Tick(Timing::DEFAULT.hold))]);
}

const WRITE: Kind = Kind::Write {
    cached: true,
    append: false,
};

const fn sweep(number: u64) -> Purpose {
    Purpose::Repair((1 << 63) + number)
}

/// Returns a paused machine with a writer and page 0 cached. Its first sweep is running.
///
/// In a *pause* the node's lease has run out, so it serves nothing, and requests wait in a *backlog*. Invalidations
/// called *sweeps* drop the cached pages. The driver may *abandon* a request, which means failing it early.
fn paused() -> KernelCache {
    let mut cache = with_first_page();
    let open = [arrived(2, Kind::Open, 0..0), Input::Granted];
    play(&mut cache, open.into_iter().chain([Input::Served(2)]));
    cache.set_paused(true);
    let out = play(&mut cache, [Input::Timer]);
    assert_eq!(out, [Output::Invalidate(sweep(0), vec![ALL])]);
    cache
}

/// If the read were served, a program could dirty pages as fast as the pass writes them back.
#[test]
fn a_read_stays_parked_while_the_pass_writes_pages_back() {
    let (mut cache, mut out) = (KernelCache::new(Timing::DEFAULT), Vec::new());
    let Timing { hold, stall, .. } = Timing::DEFAULT;
    let mut is_served = |now: u64, inputs: &[Input]| {
        out.clear();
        (inputs.iter()).for_each(|input| cache.step(Tick(now), input.clone(), &mut out));
        out.iter()
            .any(|it| matches!(it, Output::Serve { id: 3, .. }))
    };
    let open = [
        arrived(1, Kind::Open, 0..0),
        Input::Granted,
        Input::Served(1),
    ];
    is_served(0, &open);
    is_served(0, &[arrived(2, Kind::Read, 0..9 * PAGE), Input::Served(2)]);
    assert!(!is_served(
        hold,
        &[Input::Recalled, arrived(3, Kind::Read, 0..PAGE)]
    ));
    for page in 1..9 {
        let (id, now, patches) = (10 + page, hold + 3 * page * stall, Vec::new());
        let bytes = page * PAGE..(page + 1) * PAGE;
        assert!(!is_served(
            now - 3 * stall + 1,
            &[arrived(id, Kind::WriteBack, bytes)]
        ));
        assert!(!is_served(
            now,
            &[Input::Timer, Input::Written { id, patches }]
        ));
    }
    assert!(is_served(hold + 25 * stall, &[Input::Timer]));
}

/// Before Linux 6.16 the driver ends a pass by waiting for write-backs, which can outlast all the delays.
#[test]
fn a_recall_ends_although_each_pass_takes_a_second() {
    let (mut cache, mut out) = (with_first_page(), Vec::new());
    let mut now = Tick(Timing::DEFAULT.hold);
    cache.step(now, Input::Recalled, &mut out);
    for pass in 1..20 {
        cache.drain(Purpose::Pass);
        // A program faults on the page again, and others keep the machine stepping.
        let id = 100 + u64::from(pass);
        cache.step(now, arrived(id, Kind::Read, 0..PAGE), &mut out);
        now = now.plus(1_000_000);
        out.clear();
        cache.step(now, Input::Timer, &mut out);
        if out.iter().any(|it| matches!(it, Output::Serve { .. })) {
            cache.step(now, Input::Served(id), &mut out);
        }
        cache.back_off(pass, 1_000_000);
        cache.step(now, Input::Invalidated(Purpose::Pass), &mut out);
        if cache.loan() == State::Un {
            return assert_eq!(pass, 2);
        }
        now = now.plus(3_000_000);
        cache.step(now, Input::Timer, &mut out);
    }
    panic!("the recall has not ended");
}

#[test]
fn a_pause_waits_only_for_its_newest_sweep() {
    let cache = &mut paused();
    let out = play(cache, [arrived(3, Kind::Read, PAGE..2 * PAGE)]);
    let around = vec![0..1, 2..u64::MAX];
    assert_eq!(out, [Output::Invalidate(sweep(1), around)]);
    assert!(cache.is_invalidating());
    // `drain` reports that the sweep has dropped its pages, and only waits for their write-backs.
    cache.drain(sweep(1));
    assert_eq!(play(cache, [arrived(4, Kind::Read, 0..PAGE)]), []);
    assert!(!cache.is_invalidating());
}

#[test]
fn a_page_that_was_written_back_during_a_sweep_is_swept_again() {
    let cache = &mut paused();
    assert_eq!(play(cache, [arrived(3, Kind::WriteBack, 0..PAGE)]), []);
    let out = play(cache, [Input::Invalidated(sweep(0))]);
    assert_eq!(out, [Output::Invalidate(sweep(0), vec![touched(&(0..1))])]);
}

#[test]
fn an_abandoned_write_is_withdrawn_and_a_write_back_is_not() {
    let cache = &mut paused();
    let saved = arrived(3, Kind::WriteBack, 0..PAGE);
    play(cache, [saved, arrived(4, WRITE, 0..PAGE)]);
    cache.abandon(3);
    cache.abandon(4);
    assert_eq!(play(cache, [Input::Timer]), [Output::Fail(4)]);
    cache.set_paused(false);
    let out = play(cache, [Input::Timer]);
    assert!(matches!(out[..], [Output::Serve { id: 3, .. }]));
    play(cache, [Input::Served(3)]);
    assert!(!cache.has_requests());
}

/// If each step scanned the backlog, or started more than one sweep, this would take minutes.
#[test]
fn a_long_backlog_costs_linear_time() {
    const IDS: Range<u64> = 10..100_010;
    let cache = &mut paused();
    for id in IDS {
        let saved = arrived(id, Kind::WriteBack, 2 * id * PAGE..(2 * id + 1) * PAGE);
        let out = play(cache, [saved, Input::Invalidated(sweep(0))]);
        assert!(matches!(out[..], [Output::Invalidate(..)]) && cache.is_saving());
    }
    play(cache, [Input::Recalled, Input::Invalidated(sweep(0))]);
    cache.set_paused(false);
    let mut out = play(cache, [Input::Timer]);
    for id in IDS {
        assert!(cache.requests.len() <= WRITE_BACKS_MAX);
        assert!(matches!(out.remove(0), Output::Serve { id: it, .. } if it == id));
        out.extend(play(cache, [Input::Served(id)]));
        out.retain(|output| matches!(output, Output::Serve { .. }));
    }
    assert!(!cache.is_saving() && cache.loan() == State::Ex);
}

fn patch_of_first_byte() -> Vec<Patch> {
    vec![Patch::new(0, vec![0], vec![1])]
}

/// Returns a paused machine with write 3 in service, and no cached page.
fn paused_in_a_write() -> KernelCache {
    let mut cache = with_first_page();
    let open = [
        arrived(2, Kind::Open, 0..0),
        Input::Granted,
        Input::Served(2),
    ];
    play(
        &mut cache,
        open.into_iter().chain([arrived(3, WRITE, 0..1)]),
    );
    play(&mut cache, [Input::Evicted]);
    cache.set_paused(true);
    play(&mut cache, [Input::Timer, Input::Invalidated(sweep(0))]);
    cache
}

#[test]
fn a_write_back_in_the_backlog_does_not_undo_a_write() {
    let cache = &mut paused_in_a_write();
    let (id, patches) = (3, patch_of_first_byte());
    let saved = arrived(4, Kind::WriteBack, 0..PAGE);
    play(cache, [saved, Input::Invalidated(sweep(0))]);
    let repaired = Input::Invalidated(Purpose::Repair(id));
    play(cache, [Input::Written { id, patches }, repaired]);
    cache.set_paused(false);
    let (id, suspect, patches) = (4, false, patch_of_first_byte());
    assert_eq!(
        play(cache, [Input::Timer]),
        [Output::Serve {
            id,
            suspect,
            patches
        }]
    );
}

#[test]
fn the_end_of_an_abandoned_write_leaves_the_next_one_suspect() {
    let cache = &mut paused();
    cache.set_paused(false);
    play(cache, [arrived(3, WRITE, 0..1)]);
    cache.set_paused(true);
    cache.abandon(3);
    let read = arrived(4, Kind::Read, PAGE..2 * PAGE);
    play(cache, [read, Input::Invalidated(sweep(0))]);
    cache.set_paused(false);
    let (id, patches) = (3, Vec::new());
    let ends = [
        Input::Timer,
        Input::Written { id, patches },
        Input::Served(4),
    ];
    play(cache, ends);
    let out = play(cache, [arrived(5, WRITE, PAGE..PAGE + 1)]);
    assert!(matches!(out[..], [Output::Serve { suspect: true, .. }]));
}

#[test]
fn a_write_does_not_wait_for_the_repair_of_an_abandoned_one() {
    let cache = &mut with_first_page();
    let written = |id| {
        let patches = patch_of_first_byte();
        Input::Written { id, patches }
    };
    let open = [
        arrived(2, Kind::Open, 0..0),
        Input::Granted,
        Input::Served(2),
    ];
    play(cache, open);
    play(cache, [arrived(3, WRITE, 0..PAGE), written(3)]);
    cache.abandon(3);
    play(cache, [arrived(4, WRITE, 0..1), written(4)]);
    let mut out = Vec::new();
    cache.step(Tick(Timing::DEFAULT.repair), Input::Timer, &mut out);
    assert_eq!(out, [Output::Answer(4)]);
}

#[test]
fn a_new_pause_starts_its_own_sweep_while_an_old_sweep_runs() {
    let cache = &mut paused();
    cache.set_paused(false);
    cache.set_paused(true);
    let out = play(cache, [Input::Timer]);
    assert_eq!(out, [Output::Invalidate(sweep(1), vec![ALL])]);
}
