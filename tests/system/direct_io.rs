//! Tests a filesystem node's direct I/O on every kind of user memory: the data that it transfers, and its errors.
//!
//! A `Policy` decides how the node handles page faults in the buffer, which need further locks. An I/O is *bounced* if
//! it is copied through a temporary buffer. A *fallback* is the slow path after too many retries without progress.

use std::thread::sleep;
use std::time::Duration;

use dlm_locks::internal::HoldRule;
use fs_core::limits::PAGE_BYTES;
use fs_node::gfs2::Error;
use fs_node::internal::set_hold_rule;
use fs_node::{
    AlignedBuf, IoError, Mapping, Node, Outcome, Policy, Protection, Share, Task, UserBuf,
};
use tests::cluster::{self, Cluster, Watchdog, file, has_userfaultfd};

const FILE_BYTES: usize = 64 << 10;
const PAGES: usize = FILE_BYTES / PAGE_BYTES;
const LIMIT: Duration = Duration::from_secs(60);
/// The policies that never deadlock.
const DEADLOCK_FREE: [Policy; 3] = [Policy::Nofault, Policy::TryCycle, Policy::Ordered];

fn map(node: &Node, inode: u64, share: Share) -> Mapping {
    cluster::map(node, inode, FILE_BYTES, share)
}

/// Runs `test` with a node under each policy of `policies`, and under each hold rule. gfs2's rule has its own fallback.
fn under(policies: &[Policy], test: impl Fn(&Node, &Task)) {
    if !has_userfaultfd() {
        return;
    }
    for &policy in policies {
        for &rule in HoldRule::ALL {
            let cluster = Cluster::new(4, FILE_BYTES as u64);
            let _watchdog = Watchdog::start(cluster.endpoint(), policy.name(), LIMIT);
            println!("{policy}, hold rule {}", rule.name());
            let node = cluster.node("node1", policy);
            set_hold_rule(&node, rule);
            test(&node, &node.task("task"));
            node.stop().expect("stopping a node");
        }
    }
}

/// Returns the first word of every page of `mapping`.
fn words(mapping: &Mapping) -> Vec<u64> {
    (0..PAGES)
        .map(|page| mapping.load_u64(page * PAGE_BYTES))
        .collect()
}

fn number_pages(node: &Node, mapping: &Mapping) -> Vec<u64> {
    for page in 0..PAGES {
        mapping.store_u64(page * PAGE_BYTES, 100 + page as u64);
    }
    node.sync().expect("sync");
    words(mapping)
}

fn assert_complete(result: Result<Outcome, IoError>, bytes: usize) -> Outcome {
    let outcome = result.expect("the I/O ends well");
    assert_eq!(outcome.bytes, bytes);
    outcome
}

/// The kernel's gfs2 never returns from this read.
#[test]
fn a_read_into_a_mapping_of_the_range_that_is_read() {
    under(&Policy::ALL, |node, task| {
        let mapping = map(node, file(1), Share::Shared);
        let before = number_pages(node, &mapping);
        assert_complete(
            task.direct_read(file(1), 0, &[mapping.buf(0, FILE_BYTES)]),
            FILE_BYTES,
        );
        assert_eq!(words(&mapping), before);
    });
}

#[test]
fn a_write_of_a_mapping_onto_itself() {
    under(&Policy::ALL, |node, task| {
        let mapping = map(node, file(1), Share::Shared);
        let before = number_pages(node, &mapping);
        mapping.store_u64(0, 7);
        assert_complete(
            task.direct_write(file(1), 0, &[mapping.buf(0, FILE_BYTES)]),
            FILE_BYTES,
        );
        assert_eq!(words(&mapping)[0], 7);
        assert_eq!(words(&mapping)[1..], before[1..]);
    });
}

#[test]
fn direct_io_copies_between_ranges_of_one_file_through_its_mapping() {
    under(&Policy::ALL, |node, task| {
        let mapping = map(node, file(1), Share::Shared);
        let mut expected = number_pages(node, &mapping);
        assert_complete(
            task.direct_read(file(1), 0, &[mapping.buf(8 * PAGE_BYTES, 2 * PAGE_BYTES)]),
            2 * PAGE_BYTES,
        );
        expected.copy_within(0..2, 8);
        assert_eq!(words(&mapping), expected);
        let target = 12 * PAGE_BYTES as u64;
        assert_complete(
            task.direct_write(file(1), target, &[mapping.buf(3 * PAGE_BYTES, PAGE_BYTES)]),
            PAGE_BYTES,
        );
        expected[12] = expected[3];
        assert_eq!(words(&mapping), expected);
    });
}

#[test]
fn sequential_access_to_a_mapping_triggers_read_ahead() {
    under(&DEADLOCK_FREE, |node, task| {
        let mapping = map(node, file(2), Share::Shared);
        let expected = number_pages(node, &mapping);
        node.forget(file(2));
        let all = node.counters().page_fills + PAGES as u64;
        let write = |page: usize| {
            let (at, from) = (
                page * PAGE_BYTES,
                [mapping.buf(page * PAGE_BYTES, PAGE_BYTES)],
            );
            assert_complete(task.direct_write(file(1), at as u64, &from), PAGE_BYTES);
        };
        (0..2).for_each(write);
        // The watchdog fails the test if this never ends.
        while node.counters().page_fills < all {
            sleep(Duration::from_millis(1));
        }
        (2..PAGES).for_each(write);
        assert_eq!(node.counters().page_fills, all);
        assert_eq!(words(&map(node, file(1), Share::Shared)), expected);
    });
}

#[test]
fn the_ordered_policy_bounces_only_buffers_that_map_the_target_file() {
    under(&[Policy::Ordered], |node, task| {
        let (own, other) = (
            map(node, file(1), Share::Shared),
            map(node, file(2), Share::Shared),
        );
        let same = assert_complete(
            task.direct_read(file(1), 0, &[own.buf(0, PAGE_BYTES)]),
            PAGE_BYTES,
        );
        assert!(same.bounced && !same.fallback);
        let mixed = [other.buf(0, PAGE_BYTES), own.buf(0, PAGE_BYTES)];
        assert!(assert_complete(task.direct_write(file(1), 0, &mixed), 2 * PAGE_BYTES).bounced);
        let cross = assert_complete(
            task.direct_write(file(1), 0, &[other.buf(0, FILE_BYTES)]),
            FILE_BYTES,
        );
        assert!(!cross.bounced && !cross.fallback);
    });
}

#[test]
fn a_read_into_its_own_mapping_ends_in_a_fallback_under_nofault() {
    under(&[Policy::Nofault], |node, task| {
        let mapping = map(node, file(1), Share::Shared);
        let outcome = assert_complete(
            task.direct_read(file(1), 0, &[mapping.buf(0, FILE_BYTES)]),
            FILE_BYTES,
        );
        assert!(outcome.fallback && outcome.retries >= 16, "{outcome:?}");
    });
}

#[test]
fn one_buffer_list_may_mix_shared_private_and_plain_memory() {
    under(&DEADLOCK_FREE, |node, task| {
        let (shared, private) = (
            map(node, file(2), Share::Shared),
            map(node, file(3), Share::Private),
        );
        let mut plain = AlignedBuf::new(PAGE_BYTES);
        shared.store_u64(0, 1);
        private.store_u64(PAGE_BYTES, 2);
        plain[..8].copy_from_slice(&3u64.to_le_bytes());
        let list = [
            shared.buf(0, PAGE_BYTES),
            private.buf(PAGE_BYTES, 2 * PAGE_BYTES),
            UserBuf::of(&mut plain),
            shared.buf(512, 1024),
        ];
        let total = 4 * PAGE_BYTES + 1024;
        assert!(
            assert_complete(task.direct_write(file(1), PAGE_BYTES as u64, &list), total).bounced
        );
        let seen = map(node, file(1), Share::Shared);
        assert_eq!(words(&seen)[..5], [0, 1, 2, 0, 3]);

        seen.store_u64(PAGE_BYTES, 11);
        seen.store_u64(2 * PAGE_BYTES, 12);
        seen.store_u64(4 * PAGE_BYTES, 13);
        assert_complete(task.direct_read(file(1), PAGE_BYTES as u64, &list), total);
        assert_eq!((shared.load_u64(0), private.load_u64(PAGE_BYTES)), (11, 12));
        assert_eq!(plain[..8], 13u64.to_le_bytes());
        let file = map(node, file(3), Share::Shared);
        assert_eq!(
            file.load_u64(PAGE_BYTES),
            0,
            "data read into a private mapping stays private"
        );
    });
}

#[test]
fn a_direct_io_of_24_mib_transfers_every_page() {
    if !has_userfaultfd() {
        return;
    }
    let bytes = 24 << 20;
    let cluster = Cluster::new(2, bytes as u64);
    let _watchdog = Watchdog::start(cluster.endpoint(), "a long I/O", LIMIT);
    let node = cluster.node("node1", Policy::Ordered);
    let task = node.task("task");
    let mapping = cluster::map(&node, file(2), bytes, Share::Shared);
    for page in 0..bytes / PAGE_BYTES {
        mapping.store_u64(page * PAGE_BYTES, page as u64);
    }
    assert_complete(
        task.direct_write(file(1), 0, &[mapping.buf(0, bytes)]),
        bytes,
    );
    let mut plain = AlignedBuf::new(bytes);
    assert_complete(
        task.direct_read(file(1), 0, &[UserBuf::of(&mut plain)]),
        bytes,
    );
    for (page, block) in plain.chunks(PAGE_BYTES).enumerate() {
        assert_eq!(block[..8], (page as u64).to_le_bytes());
    }
    drop(mapping);
    node.stop().expect("stopping a node");
}

#[test]
fn an_address_that_is_not_mapped_is_efault_or_a_short_count() {
    under(&DEADLOCK_FREE, |node, task| {
        let mut plain = AlignedBuf::new(2 * PAGE_BYTES);
        let nowhere = UserBuf {
            addr: 0x1000,
            len: PAGE_BYTES,
        };
        let read_only = node
            .map(file(2), 0, PAGE_BYTES, Share::Shared, Protection::Read)
            .expect("a mapping");
        for io in [
            Task::direct_read,
            Task::direct_write,
            Task::read,
            Task::write,
        ] {
            let error = io(task, file(1), 0, &[nowhere]).expect_err("not mapped");
            assert!(matches!(error, IoError::Fault), "{error}");
            let some =
                io(task, file(1), 0, &[UserBuf::of(&mut plain), nowhere]).expect("a short count");
            assert_eq!(some.bytes, 2 * PAGE_BYTES);
        }
        for io in [Task::direct_read, Task::read] {
            let error =
                io(task, file(1), 0, &[read_only.buf(0, PAGE_BYTES)]).expect_err("read-only");
            assert!(matches!(error, IoError::Fault), "{error}");
            let list = [UserBuf::of(&mut plain), read_only.buf(0, PAGE_BYTES)];
            assert_eq!(
                io(task, file(1), 0, &list).expect("a short count").bytes,
                2 * PAGE_BYTES
            );
        }
    });
}

#[test]
fn the_ends_of_a_file_and_bad_arguments() {
    under(&[Policy::Ordered], |_node, task| {
        let mut plain = AlignedBuf::new(2 * PAGE_BYTES);
        let end = FILE_BYTES as u64;
        let buf = UserBuf::of(&mut plain);
        for io in [Task::direct_read, Task::read] {
            assert_eq!(io(task, file(1), end, &[buf]).expect("at the end").bytes, 0);
            assert_eq!(
                io(task, file(1), end - 4096, &[buf])
                    .expect("over the end")
                    .bytes,
                PAGE_BYTES
            );
        }
        for (nth, io) in [Task::direct_write, Task::write].into_iter().enumerate() {
            let end = end + (nth * 2 * PAGE_BYTES) as u64;
            let grown = io(task, file(1), end, &[buf]).expect("files grow");
            assert_eq!(grown.bytes, 2 * PAGE_BYTES);
            // Direct I/O does not allocate blocks: as on gfs2, such a write falls back to the page cache.
            assert_eq!(grown.buffered, nth == 0);
            let size = task.attributes(file(1)).expect("attributes").size;
            assert_eq!(size, end + 2 * PAGE_BYTES as u64);
        }
        assert_eq!(task.direct_read(file(1), 0, &[]).expect("nothing").bytes, 0);
        let odd = UserBuf { len: 100, ..buf };
        assert!(matches!(
            task.direct_read(file(1), 0, &[odd]),
            Err(IoError::Unaligned { .. })
        ));
        assert!(matches!(
            task.direct_read(file(1), 1, &[buf]),
            Err(IoError::Unaligned { .. })
        ));
        assert!(matches!(
            task.direct_read(file(9), 0, &[buf]),
            Err(IoError::Filesystem(Error::NotFound))
        ));
        assert_eq!(
            task.read(file(1), 3, &[odd])
                .expect("buffered I/O is not aligned")
                .bytes,
            100
        );
    });
}

#[test]
fn buffered_io_on_its_own_mapping() {
    under(&DEADLOCK_FREE, |node, task| {
        let mapping = map(node, file(1), Share::Shared);
        let before = number_pages(node, &mapping);
        assert_complete(
            task.write(file(1), 10, &[mapping.buf(4 * PAGE_BYTES, 8)]),
            8,
        );
        assert_complete(task.read(file(1), 10, &[mapping.buf(5 * PAGE_BYTES, 8)]), 8);
        assert_eq!(mapping.load_u64(5 * PAGE_BYTES), before[4]);
    });
}

/// On a slow link, each acquisition of a contended glock costs two round trips. So an I/O that copies through a bounce
/// buffer must take each glock a fixed number of times, and not once for each of its 16 pages.
#[test]
fn an_io_through_a_bounce_buffer_does_not_take_glocks_for_each_page() {
    under(&[Policy::Ordered], |node, task| {
        let (own, other) = (
            map(node, file(1), Share::Shared),
            map(node, file(2), Share::Shared),
        );
        let expected = number_pages(node, &other);
        let (own_buffer, buffer) = ([own.buf(0, FILE_BYTES)], [other.buf(0, FILE_BYTES)]);
        let hole = 4 * FILE_BYTES as u64;
        let check = |name: &str, io: &dyn Fn() -> Result<Outcome, IoError>| {
            let before = node.glock_counters().granted;
            assert_complete(io(), FILE_BYTES);
            let grants = node.glock_counters().granted - before;
            assert!(grants < PAGES as u64, "{name} took glocks {grants} times");
        };
        check("a buffered write", &|| task.write(file(1), 0, &buffer));
        check("a buffered read", &|| task.read(file(1), 0, &buffer));
        check("an append", &|| task.append(file(1), &buffer));
        check("a direct write into a hole", &|| {
            task.direct_write(file(1), hole, &buffer)
        });
        check("a bounced direct write", &|| {
            task.direct_write(file(1), 0, &own_buffer)
        });
        check("a bounced direct read", &|| {
            task.direct_read(file(1), 0, &own_buffer)
        });
        for offset in [0, FILE_BYTES as u64, hole] {
            let third = map(node, file(3), Share::Shared);
            third.store_u64(PAGE_BYTES, 0);
            assert_complete(
                task.read(file(1), offset, &[third.buf(0, FILE_BYTES)]),
                FILE_BYTES,
            );
            assert_eq!(words(&third), expected, "at {offset}");
        }
    });
}

/// A chunk is copied as a whole, but the pages before an unavailable one must still be transferred.
#[test]
fn a_buffer_that_ends_past_eof_gives_a_short_count_on_every_path() {
    under(&DEADLOCK_FREE, |node, task| {
        let too_long = cluster::map(node, file(2), FILE_BYTES + PAGE_BYTES, Share::Shared);
        let expected = number_pages(node, &too_long)[PAGES - 2..].to_vec();
        let buffer = [too_long.buf(FILE_BYTES - 2 * PAGE_BYTES, 3 * PAGE_BYTES)];
        assert_complete(task.write(file(1), 0, &buffer), 2 * PAGE_BYTES);
        assert_complete(task.read(file(1), 0, &buffer), 2 * PAGE_BYTES);
        // The buffer is a mapping of the target, so the policies bounce it or fall back.
        assert_complete(task.direct_write(file(2), 0, &buffer), 2 * PAGE_BYTES);
        assert_eq!(words(&too_long)[..2], expected);
        assert_eq!(words(&map(node, file(1), Share::Shared))[..2], expected);
        assert!(
            task.write(file(1), 0, &[too_long.buf(FILE_BYTES, PAGE_BYTES)])
                .is_err()
        );
    });
}
