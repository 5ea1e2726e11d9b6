//! Tests filesystem nodes that share a gfs2 volume, through their library API: each node sees the others' changes, and
//! `fsck.gfs2` passes after they stop. A `Task` is one thread's handle for operations on a node.

mod alerts;
mod inheritance;
mod many_files;
mod ordered;
mod orphans;
mod quotas;
mod ranges;
mod space;
mod starting;

use std::collections::VecDeque;
use std::fs::File;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use fs_node::Policy::Ordered;
use fs_node::gfs2::namespace::{Content, New, RenameMode};
use fs_node::{AlignedBuf, Node, QuotaMode, SetAttributes, Share, UserBuf};
use glockwork_testing::child::Process;
use glockwork_testing::gfs2_utils::{fsck, mkfs};
use glockwork_testing::needs::has_gfs2_utils;
use glockwork_volume::quotacheck::Quotacheck;
use tests::cluster::{Cluster, has_userfaultfd, map, read_at, stop, write_at};

/// Starts a lock server, and has mkfs.gfs2 make a volume. Returns `None` without userfaultfd or gfs2-utils.
fn new_cluster(journals: usize) -> Option<Cluster> {
    cluster_of(200, &format!("-j {journals}"))
}

/// Works like [`new_cluster`], with a size and with options for mkfs.gfs2.
fn cluster_of(mib: u64, options: &str) -> Option<Cluster> {
    if !has_userfaultfd() || !has_gfs2_utils() {
        return None;
    }
    let options = format!("-p lock_dlm -t test:test -J 8 {options}");
    let cluster = Cluster::on(|path| mkfs(path, mib, &options));
    Some(cluster.with_nodes(|node| {
        node.lockspace = None;
        node.quotas = QuotaMode::Account;
    }))
}

/// Runs `test` with `count` nodes on a new volume, and then checks it with [`finish`].
fn on_nodes(count: usize, test: impl FnOnce(&[Node])) {
    if let Some(cluster) = new_cluster(count) {
        let nodes = cluster.nodes(count, Ordered);
        test(&nodes);
        finish(&cluster, nodes);
    }
}

/// Stops the nodes, and checks the volume and its quotas.
fn finish(cluster: &Cluster, nodes: Vec<Node>) {
    stop(nodes);
    let checked = fsck(&cluster.volume(), "-n");
    assert!(
        checked.status.success() && checked.stderr.is_empty(),
        "{checked:?}"
    );
    assert_eq!(wrong_quotas(cluster), "[]\n");
}

/// Returns the quotas that differ from the actual usage, as JSON.
fn wrong_quotas(cluster: &Cluster) -> String {
    let check = Quotacheck {
        image: cluster.volume(),
        dry_run: true,
        json: true,
    };
    let mut out = Vec::new();
    check.run(&mut out).expect("a count");
    String::from_utf8(out).expect("a text")
}

/// Opens the volume for a test to damage it.
fn image(cluster: &Cluster) -> File {
    let file = File::options().write(true).open(cluster.volume());
    file.expect("the volume")
}

/// Starts a node in a process of its own.
fn spawn_node(cluster: &Cluster, name: &str) -> Process {
    let run = "run --allow-faults --quota=account --http-listen=127.0.0.1:0 --volume";
    let mut command = cluster.command(run, &cluster.volume());
    command.args(["--name", name, "--endpoints", cluster.endpoint()]);
    Process::start(command.env_remove("RUST_LOG"))
}

/// Waits until a node has joined, and returns the address of its HTTP port.
fn http_address(node: &Process) -> String {
    node.says("metrics are at http://").replace("/metrics", "")
}

/// Sets the flag on drop, so that other threads stop waiting even after a panic.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_file_is_written_on_one_node_and_read_on_another() {
    on_nodes(2, |nodes| {
        let (one, other) = (nodes[0].task("one"), nodes[1].task("other"));
        let root = one.root();
        let directory = one.make_directory(root, "directory").expect("a directory");
        let file = one.create_file(directory, "file").expect("a file");
        let data: Vec<u8> = (0..100_000_u32).map(|at| (at * 7 % 251) as u8).collect();
        let mut buf = data.clone();
        assert_eq!(write_at(&one, file, 0, &mut buf), data.len());

        assert_eq!(other.resolve("/directory/file").expect("found"), file);
        let mut read = vec![0; data.len() + 10];
        assert_eq!(read_at(&other, file, 0, &mut read), data.len());
        assert!(read[..data.len()] == data);
        other
            .rename((directory, "file"), (root, "moved"), RenameMode::Replace)
            .expect("renamed");
        assert_eq!(one.resolve("/moved").expect("found"), file);
        one.unlink(root, "moved").expect("unlinked");
        one.remove_directory(root, "directory").expect("removed");
    });
}

#[test]
fn mappings_and_direct_io_of_a_file_that_grows() {
    on_nodes(2, |nodes| {
        let task = nodes[0].task("one");
        let file = task.create_file(task.root(), "file").expect("a file");
        task.allocate(file, 0..64 << 10, false).expect("places");
        let mapping = map(&nodes[1], file, 64 << 10, Share::Shared);
        assert_eq!(mapping.load_u64(4096), 0);
        mapping.store_u64(4096, 77);
        let mut buf = AlignedBuf::new(8192);
        let read = task
            .direct_read(file, 4096, &[UserBuf::of(&mut buf)])
            .expect("read");
        assert_eq!((read.bytes, buf[0]), (8192, 77));
        assert!(!read.buffered);
    });
}

#[test]
fn store_into_a_previously_loaded_hole_allocates_its_blocks() {
    const PAGES: usize = 16;
    const PAGE: usize = 4096;
    on_nodes(2, |nodes| {
        let task = nodes[0].task("one");
        let file = task.create_file(task.root(), "file").expect("a file");
        task.truncate(file, (PAGES * PAGE) as u64).expect("a hole");
        let [first, second] = [(); 2].map(|()| map(&nodes[0], file, PAGES * PAGE, Share::Shared));
        for page in 0..PAGES {
            assert_eq!(first.load_u64(page * PAGE), 0);
        }
        // Store both through the mapping that has the zero pages mapped and through the one that has no pages yet.
        for page in 0..PAGES - 1 {
            let mapping = if page % 2 == 0 { &first } else { &second };
            mapping.store_u64(page * PAGE, page as u64 + 1);
        }
        drop((first, second));
        let other = nodes[1].task("other");
        let mut read = vec![0; PAGES * PAGE];
        assert_eq!(read_at(&other, file, 0, &mut read), read.len());
        let firsts: Vec<u8> = read.chunks(PAGE).map(|page| page[0]).collect();
        let stored = (1..PAGES as u8).chain([0]);
        assert_eq!(firsts, stored.collect::<Vec<_>>());
    });
}

#[test]
fn a_direct_read_ends_where_a_short_file_does() {
    on_nodes(1, |nodes| {
        let task = nodes[0].task("one");
        let file = task.create_file(task.root(), "file").expect("a file");
        let mut data = [7; 700];
        write_at(&task, file, 0, &mut data);
        let mut buf = AlignedBuf::new(4096);
        let read = task.direct_read(file, 0, &[UserBuf::of(&mut buf)]);
        assert_eq!(read.expect("read").bytes, 700);
        assert!(buf[..700] == data && buf[700..].iter().all(|&byte| byte == 0));
    });
}

#[test]
fn direct_read_during_a_truncation_stops_at_the_end_of_the_file() {
    const BYTES: usize = 64 << 10;
    on_nodes(2, |nodes| {
        let task = nodes[0].task("cuts");
        let file = task.create_file(task.root(), "file").expect("a file");
        let done = AtomicBool::new(false);
        std::thread::scope(|threads| {
            for node in nodes {
                let done = &done;
                threads.spawn(move || {
                    let task = node.task("reads");
                    let mut buf = AlignedBuf::new(BYTES);
                    while !done.load(Ordering::Relaxed) {
                        let read = task.direct_read(file, 0, &[UserBuf::of(&mut buf)]);
                        let bytes = read.expect("the read succeeds").bytes;
                        assert!([0, 700, BYTES].contains(&bytes), "{bytes}");
                    }
                });
            }
            for size in [BYTES as u64, 0, 700, 0].into_iter().cycle().take(400) {
                task.truncate(file, size).expect("another length");
            }
            done.store(true, Ordering::Relaxed);
        });
    });
}

/// A committing task first writes back the data of new blocks, even if the file is growing at that moment.
#[test]
fn a_file_that_grows_while_others_commit_has_all_its_bytes() {
    const PIECE: usize = 4096;
    const PIECES: usize = 4000;
    on_nodes(2, |nodes| {
        let task = nodes[0].task("grows");
        let file = task.create_file(task.root(), "log").expect("a file");
        let content = |piece: usize| (piece % 255) as u8 + 1;
        let done = AtomicBool::new(false);
        std::thread::scope(|threads| {
            for name in ["first", "second"] {
                let (done, node) = (&done, &nodes[0]);
                threads.spawn(move || {
                    let task = node.task(name);
                    let own = task.create_file(task.root(), name).expect("a file");
                    while !done.load(Ordering::Relaxed) {
                        write_at(&task, own, 0, &mut [7; 10]);
                        task.sync(own).expect("durable");
                    }
                });
            }
            for piece in 0..PIECES {
                let mut data = [content(piece); PIECE];
                let at = (piece * PIECE) as u64;
                write_at(&task, file, at, &mut data);
            }
            done.store(true, Ordering::Relaxed);
        });
        // The other node has nothing cached, so it reads what is on the volume.
        let other = nodes[1].task("reads");
        let mut read = vec![0; PIECES * PIECE];
        assert_eq!(read_at(&other, file, 0, &mut read), read.len());
        let lost = (0..PIECES).filter(|&piece| {
            let bytes = &read[piece * PIECE..(piece + 1) * PIECE];
            bytes.iter().any(|&byte| byte != content(piece))
        });
        assert_eq!(lost.collect::<Vec<_>>(), [0; 0]);
    });
}

/// A freed inode's block is soon reused for another inode. A task that still uses the old number, and so holds its
/// lock, must not confuse the two inodes.
#[test]
fn stale_inode_number_does_not_disturb_the_inode_that_reuses_it() {
    const FILES: usize = 1000;
    on_nodes(2, |nodes| {
        let numbers = Mutex::new(VecDeque::new());
        let done = AtomicBool::new(false);
        let new = New {
            content: Content::Regular,
            permissions: 0o644,
            uid: 0,
            gid: 0,
        };
        std::thread::scope(|threads| {
            for node in nodes {
                let (numbers, done) = (&numbers, &done);
                threads.spawn(move || {
                    let task = node.task("remembers");
                    while !done.load(Ordering::Relaxed) {
                        let all: Vec<u64> =
                            numbers.lock().expect("numbers").iter().copied().collect();
                        for number in all {
                            // The inode may have been deleted.
                            let _ = task.set_attributes(number, &SetAttributes::default());
                            node.forget(number);
                        }
                    }
                });
            }
            let _ends = Ends(&done);
            let (makes, looks) = (nodes[0].task("makes"), nodes[1].task("looks"));
            for file in 0..FILES {
                let name = file.to_string();
                let inum = makes
                    .create(makes.root(), &name, &new)
                    .expect("a file")
                    .inum;
                for task in [&looks, &makes] {
                    let found = task.look_up(task.root(), &name).expect("found");
                    let dinode = task.attributes(found).expect("an inode");
                    assert_eq!((dinode.inum, dinode.links), (inum, 1), "{name}");
                }
                makes.unlink(makes.root(), &name).expect("removed");
                let mut numbers = numbers.lock().expect("numbers");
                if !numbers.contains(&inum.address) {
                    numbers.push_back(inum.address);
                }
                if numbers.len() > 4 {
                    numbers.pop_front();
                }
            }
        });
    });
}

/// A committing task writes journaled data back from cached pages, while a writing task bypasses those pages.
#[test]
fn journaled_file_grows_while_others_store_into_it_and_commit() {
    const WORDS: usize = 4096 / 8;
    const PIECE: usize = 500;
    const PIECES: usize = 2000;
    let Some(cluster) = cluster_of(200, "-j 2 -o root_inherit_jdata") else {
        return;
    };
    let nodes = cluster.nodes(2, Ordered);
    let task = nodes[0].task("appends");
    let file = task.create_file(task.root(), "log").expect("a file");
    // Stores go to the first half of the first page, and repeated writes to the second half.
    let mut first = vec![0; 4096];
    write_at(&task, file, 0, &mut first);
    let done = AtomicBool::new(false);
    let stored = std::thread::scope(|threads| {
        let _ends = Ends(&done);
        let (done, node) = (&done, &nodes[0]);
        let stores = threads.spawn(move || {
            let mapping = map(node, file, 4096, Share::Shared);
            let mut count = 0;
            while !done.load(Ordering::Relaxed) {
                count += 1;
                mapping.store_u64((count % (WORDS / 2)) * 8, count as u64);
            }
            count
        });
        threads.spawn(move || {
            while !done.load(Ordering::Relaxed) {
                node.sync().expect("durable");
            }
        });
        for piece in 0..PIECES {
            let mut data = [(piece % 255) as u8 + 1; PIECE];
            task.append(file, &[UserBuf::of(&mut data)])
                .expect("appended");
            write_at(&task, file, 4096 - 100, &mut data[..100]);
        }
        done.store(true, Ordering::Relaxed);
        stores.join().expect("stored")
    });
    let other = nodes[1].task("reads");
    let mut read = vec![0; 4096 + PIECE * PIECES + 1];
    assert_eq!(read_at(&other, file, 0, &mut read), read.len() - 1);
    let word = |at: usize| u64::from_ne_bytes(read[at * 8..][..8].try_into().expect("a word"));
    for count in (stored + 1).saturating_sub(WORDS / 2).max(1)..=stored {
        assert_eq!(word(count % (WORDS / 2)), count as u64);
    }
    let last = ((PIECES - 1) % 255) as u8 + 1;
    assert!(read[4096 - 100..4096].iter().all(|&byte| byte == last));
    let lost = (0..PIECES).filter(|&piece| {
        let bytes = &read[4096 + piece * PIECE..][..PIECE];
        bytes.iter().any(|&byte| byte != (piece % 255) as u8 + 1)
    });
    assert_eq!(lost.collect::<Vec<_>>(), [0; 0]);
    drop((task, other));
    finish(&cluster, nodes);
}

/// A write that bypasses the cache first reads the rest of its block. It must not undo a store to that part that is
/// written back before the write commits.
#[test]
fn journaled_write_does_not_undo_a_store_to_the_same_block() {
    const PAGE: usize = 4096;
    const PAGES: usize = 1000;
    let Some(cluster) = cluster_of(200, "-j 2 -o root_inherit_jdata") else {
        return;
    };
    let nodes = cluster.nodes(2, Ordered);
    let task = nodes[0].task("writes");
    let file = task.create_file(task.root(), "file").expect("a file");
    task.allocate(file, 0..(PAGES * PAGE) as u64, false)
        .expect("places");
    let (at, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|threads| {
        let _ends = Ends(&done);
        let (at, done, node) = (&at, &done, &nodes[0]);
        threads.spawn(move || {
            let mapping = map(node, file, PAGES * PAGE, Share::Shared);
            for page in 0..PAGES {
                while at.load(Ordering::Relaxed) < page && !done.load(Ordering::Relaxed) {
                    std::thread::yield_now();
                }
                mapping.store_u64(page * PAGE, page as u64 + 1);
            }
        });
        threads.spawn(move || {
            while !done.load(Ordering::Relaxed) {
                node.sync().expect("durable");
            }
        });
        for page in 0..PAGES {
            at.store(page, Ordering::Relaxed);
            for part in 1..8 {
                let offset = (page * PAGE + part * 500) as u64;
                write_at(&task, file, offset, &mut [7; 500]);
            }
        }
    });
    let other = nodes[1].task("reads");
    let mut read = vec![0; PAGES * PAGE];
    assert_eq!(read_at(&other, file, 0, &mut read), read.len());
    let lost = (0..PAGES).filter(|&page| {
        let bytes = &read[page * PAGE..][..PAGE];
        bytes[..8] != (page as u64 + 1).to_ne_bytes() || bytes[500..4000] != [7; 3500]
    });
    assert_eq!(lost.collect::<Vec<_>>(), [0; 0]);
    drop((task, other));
    finish(&cluster, nodes);
}

#[test]
fn library_writes_fail_after_the_session_has_ended() {
    let Some(cluster) = new_cluster(1) else {
        return;
    };
    let node = cluster.node("one", Ordered);
    let task = node.task("one");
    let file = task.create_file(task.root(), "file").expect("a file");
    task.allocate(file, 0..8192, false).expect("blocks");
    let mut page = node.raw_page(file).expect("a page");
    page.write().expect("written");
    node.client().abandon("a test");
    cluster.block_on(node.lost());
    for result in [page.write(), page.read()] {
        let error = result.expect_err("refused").to_string();
        assert!(error.contains("a test"), "{error}");
    }
}
