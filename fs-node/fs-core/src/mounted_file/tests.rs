//! Tests the rules of a mounted file's state machine that the models in `tests/model/` do not reach.

use core::ops::Range;

use super::*;
use crate::{kernel_cache, kernel_size};

const NOW: Moment = Moment {
    time: Tick(1),
    page_timing: kernel_cache::Timing::DEFAULT,
    size_timing: kernel_size::Timing::DEFAULT,
    is_shared: true,
    is_paused: false,
    has_stopped: false,
    zeroing: Zeroing::Possible,
};

fn feed(file: &mut MountedFile, inputs: &[Input<'_>]) -> Vec<Output> {
    let mut out = Vec::new();
    for input in inputs {
        file.step(&NOW, input.clone(), &mut out);
    }
    out
}

const fn arrived(id: u64, request: Request) -> Input<'static> {
    Input::Arrived {
        id,
        thread: Some(7),
        request,
        seen: None,
    }
}

const fn write(id: u64, bytes: Range<u64>) -> Input<'static> {
    arrived(
        id,
        Request::Write(Write {
            bytes,
            route: Route::Cached,
            appends: false,
        }),
    )
}

const fn write_back(id: u64, bytes: Range<u64>) -> Input<'static> {
    arrived(
        id,
        Request::WriteBack {
            bytes,
            follows_pause: false,
        },
    )
}

const fn written(id: u64, bytes: Range<u64>) -> Input<'static> {
    Input::Written {
        id,
        data: &[],
        landed: Some(bytes),
        patches: Vec::new(),
    }
}

const OPEN: [Input<'_>; 2] = [arrived(1, Request::Open(Access::Map)), Input::Granted];

fn opened(size: u64) -> MountedFile {
    let (mut file, attributes) = (
        MountedFile::default(),
        Attributes {
            size,
            rights: [0; 3],
        },
    );
    feed(
        &mut file,
        &[Input::LookedUp(
            None,
            Seen {
                attributes,
                is_first: true,
            },
        )],
    );
    feed(&mut file, &OPEN);
    file
}

#[test]
fn a_file_that_was_written_and_closed_is_small() {
    let mut file = opened(0);
    feed(
        &mut file,
        &[
            write(2, 0..10_000),
            Input::ready(2, None),
            written(2, 0..10_000),
            Input::Closed(Access::Map),
        ],
    );
    assert!(file.active().is_none(), "{file:?}");
    assert_eq!((file.loan(), file.size_max()), (State::Sh, 10_000));
    assert!(size_of::<MountedFile>() <= 144);
}

#[test]
fn a_write_back_casts_doubt_on_zeros_only_while_the_file_stays_open() {
    let mut file = opened(100);
    feed(
        &mut file,
        &[
            write_back(2, 0..100),
            Input::ready(2, None),
            written(2, 0..100),
        ],
    );
    let exposed = |mut file: MountedFile| {
        feed(&mut file, &[write(3, 100..200)]);
        file.last_page().may_have_zeroed(Some(7))
    };
    assert!(exposed(file.clone()));
    feed(&mut file, &[Input::Closed(Access::Map)]);
    feed(&mut file, &OPEN);
    assert!(!exposed(file));
}

#[test]
fn a_write_back_without_the_glock_needs_a_write_that_has_filled_its_page() {
    let mut file = opened(8192);
    feed(
        &mut file,
        &[Input::Evicted, Input::Revoked, write(2, 0..5000)],
    );
    let out = feed(
        &mut file,
        &[write_back(3, 0..4096), write_back(4, 4096..8192)],
    );
    assert_eq!(out, [Output::Answer(4, Err(Refusal::Late))]);
}

/// What finds that another node has extended the file.
#[derive(Clone, Copy, Debug)]
enum Finder {
    Read,
    Stat,
}

fn find_growth(file: &mut MountedFile, id: u64, finder: Finder, size: u64) {
    let seen = Some(Seen {
        attributes: Attributes {
            size,
            rights: [0; 3],
        },
        is_first: false,
    });
    feed(file, &[Input::Revoked]);
    let out = match finder {
        Finder::Read => feed(file, &[read(id), Input::ready(id, seen)]),
        Finder::Stat => feed(
            file,
            &[Input::Arrived {
                id,
                thread: Some(8),
                request: Request::Size(Use::Attributes),
                seen,
            }],
        ),
    };
    assert!(out.contains(&Output::Raise(size)), "{out:?}");
    feed(file, &[Input::Raised(size)]);
    if matches!(finder, Finder::Read) {
        serve_read(file, id);
    }
}

const fn read(id: u64) -> Input<'static> {
    arrived(id, Request::Read(4096..8192))
}

fn serve_read(file: &mut MountedFile, id: u64) {
    let out = feed(file, &[Input::ready(id, None)]);
    assert!(out.contains(&Output::Proceed), "{out:?}");
    feed(file, &[Input::Served(id)]);
}

/// Writes far behind the end, and returns which of `bytes` the kernel has to drop for that.
fn dropped_by_write(file: &mut MountedFile, bytes: &[u64]) -> Vec<u64> {
    let far = 1 << 42..(1 << 42) + 1;
    feed(file, &[write(99, far.clone()), Input::ready(99, None)]);
    let out = feed(file, &[written(99, far)]);
    let is_dropped = |byte: &u64| {
        out.iter().any(|output| match output {
            Output::Invalidate(_, runs) => runs.iter().any(|run| run.contains(&(byte / 4096))),
            _ => false,
        })
    };
    bytes.iter().copied().filter(is_dropped).collect()
}

#[test]
fn a_write_past_the_end_drops_the_last_page_of_each_size_that_its_writer_may_have_seen() {
    let sizes = [0, 4100, 9000, 13_000, 1 << 40 | 1, 1 << 41];
    for raises in 1..sizes.len() - 1 {
        // Each bit chooses the finder of one raise.
        for choice in 0..1 << raises {
            let mut file = opened(sizes[1]);
            for raise in 0..raises {
                let finder = [Finder::Read, Finder::Stat][choice >> raise & 1];
                find_growth(&mut file, 2 + raise as u64, finder, sizes[raise + 2]);
            }
            feed(&mut file, &[read(50)]);
            serve_read(&mut file, 50);
            let dropped = dropped_by_write(&mut file, &sizes[..=raises]);
            assert_eq!(dropped, sizes[1..=raises], "finders {choice:b}");
        }
    }
}

#[test]
fn a_write_past_the_end_drops_no_page_if_nothing_was_read() {
    let mut file = opened(4100);
    find_growth(&mut file, 2, Finder::Stat, 9000);
    assert_eq!(dropped_by_write(&mut file, &[4100, 1 << 42]), []);
}

#[test]
fn a_file_that_has_grown_while_it_was_open_is_small_once_it_is_closed() {
    let mut file = opened(4100);
    find_growth(&mut file, 2, Finder::Stat, 9000);
    feed(
        &mut file,
        &[Input::Timer(Timer::Size), Input::Closed(Access::Map)],
    );
    assert!(file.active().is_none(), "{file:?}");
}

#[test]
fn a_job_that_waits_for_a_loan_can_be_withdrawn_unless_others_may_have_stored_into_its_pages() {
    let mut file = MountedFile::default();
    feed(&mut file, &[arrived(1, Request::Open(Access::Map))]);
    assert_eq!(file.withdrawable_jobs(), [(1, 7)]);
    feed(&mut file, &[Input::Granted]);
    let later = Moment {
        time: Tick(1 << 30),
        ..NOW
    };
    file.step(&later, Input::Recalled, &mut Vec::new());
    let mut out = Vec::new();
    for input in [
        write(2, 0..4096),
        write(3, 4097..8193),
        arrived(4, Request::Resize),
    ] {
        file.step(&later, input, &mut out);
    }
    assert_eq!(file.withdrawable_jobs(), [(3, 7), (4, 7)]);
    file.step(&later, Input::Abandoned(4), &mut out);
    assert!(out.contains(&Output::Answer(4, Err(Refusal::Failed))));
    assert_eq!(file.withdrawable_jobs(), [(3, 7)]);
    file.step(&later, Input::Granted, &mut out);
    assert_eq!(file.withdrawable_jobs(), []);
}

const fn seen(size: u64) -> Seen {
    Seen {
        attributes: Attributes {
            size,
            rights: [0; 3],
        },
        is_first: false,
    }
}

/// Returns a file of `size` bytes that is open with this access. A writer has a loan whose hold time is over.
fn open_for(access: Access, size: u64) -> MountedFile {
    let (mut file, mut out) = (MountedFile::default(), Vec::new());
    let first = Seen {
        is_first: true,
        ..seen(size)
    };
    let mut early = NOW;
    early.page_timing.hold = 0;
    let open = arrived(1, Request::Open(access));
    for input in [Input::LookedUp(None, first), open, Input::Granted] {
        file.step(&early, input, &mut out);
    }
    file
}

fn append(file: &mut MountedFile, id: u64, bytes: Range<u64>) -> Vec<Output> {
    let request = Request::Write(Write {
        bytes: bytes.clone(),
        route: Route::Uncached,
        appends: true,
    });
    let ready = Input::ready(id, None);
    feed(file, &[arrived(id, request), ready, written(id, bytes)])
}

#[test]
fn the_loan_lasts_until_a_long_append_has_ended() {
    const MIB: u64 = 1 << 20;
    let mut file = open_for(Access::Write, 0);
    assert!(!append(&mut file, 2, 0..MIB).contains(&Output::AwaitWriter(2)));
    assert_eq!(
        feed(&mut file, &[Input::Recalled]),
        [Output::AwaitWriter(2)]
    );
    let next_part = append(&mut file, 3, MIB..2 * MIB);
    assert!(next_part.contains(&Output::Answer(3, Ok(()))));
    assert_eq!((file.loan(), file.awaited_part(2)), (State::Ex, Some(3)));
    assert_eq!(
        feed(&mut file, &[Input::WriterLeft(2)]),
        [Output::Lend(State::Un)]
    );
}

#[test]
fn a_short_append_delays_no_recall() {
    let mut file = open_for(Access::Write, 0);
    append(&mut file, 2, 0..255);
    assert_eq!(
        feed(&mut file, &[Input::Recalled]),
        [Output::Lend(State::Un)]
    );
}

#[test]
fn a_read_waits_until_the_kernel_has_applied_a_truncation() {
    let mut file = open_for(Access::Write, 100);
    let truncation = [
        arrived(2, Request::Resize),
        Input::ready(2, None),
        Input::Changed(Some(7), seen(0)),
        Input::Resized(Some(7), Some(0)),
        Input::Served(2),
    ];
    feed(&mut file, &truncation);
    let read = [arrived(3, Request::Read(0..4096)), Input::ready(3, None)];
    assert!(!feed(&mut file, &read).contains(&Output::Proceed));
    for (cached_size, goes_on) in [(100, false), (0, true)] {
        assert!(feed(&mut file, &[Input::Timer(Timer::Size)]).contains(&Output::Probe));
        let out = feed(&mut file, &[Input::Probed(Some(cached_size))]);
        assert_eq!(matches!(out[..], [Output::Serve { id: 3, .. }]), goes_on);
    }
}

#[test]
fn only_a_file_without_writers_gets_a_placeholder() {
    let give_up = [Input::Recalled, Input::Revoked, Input::SizeUnknown];
    let mut written = open_for(Access::Write, 100);
    feed(&mut written, &give_up);
    assert_eq!(written.placeholder(), None);

    let mut file = open_for(Access::Read, 100);
    let [Output::Raise(placeholder)] = feed(&mut file, &give_up)[..] else {
        panic!("the size is not raised");
    };
    let open = arrived(2, Request::Open(Access::Write));
    let out = feed(&mut file, &[Input::Raised(placeholder), open]);
    assert!(out.contains(&Output::Call(kernel_size::Call::Locked)));
    assert!(!out.contains(&Output::Acquire(State::Ex)));
}

/// Each case lists what happens to an open file before another node asks for it, and how long that node then waits.
#[test]
fn a_closed_file_is_kept_from_other_nodes_only_briefly() {
    let (close, hold) = (Input::Closed(Access::Map), NOW.page_timing.hold);
    let open = arrived(2, Request::Open(Access::Read));
    let cases: [(&[Input<'_>], u64); 5] = [
        (&[Input::Recalled], hold),
        (&[close.clone(), Input::Recalled], hold / 5),
        (&[Input::Recalled, close.clone()], hold / 5),
        (&[close.clone(), open.clone(), Input::Recalled], hold),
        (&[open, close, Input::Recalled], hold),
    ];
    for (inputs, wait) in cases {
        let timer = Output::ArmTimer(Timer::Pages, NOW.time.plus(wait));
        let outputs = feed(&mut opened(0), inputs);
        let last = outputs
            .iter()
            .rfind(|it| matches!(it, Output::ArmTimer(..)));
        assert_eq!(last, Some(&timer), "{inputs:?}");
    }
}
