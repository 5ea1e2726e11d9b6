//! Tests stores into mapped holes when the volume or a quota runs out. A program must either get `SIGBUS` or find its
//! stores in the file. A *stage* is a test cluster.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt, fchown};
use std::path::Path;

use glockwork_testing::wait::until;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

use super::MIB;
use crate::checker::calls::Mapping;
use crate::page::PAGE_BYTES;
use crate::python::Python;
use crate::site::together;
use crate::stage::{Mounted, Plan, Stage, has_root, succeeds};

pub(super) const OWNER: u32 = 7;

/// `fill` stores into each page of a file until `SIGBUS`, and returns the number of pages. It closes the file first and
/// calls no `msync`, so only the signal can tell it of a failure.
const PROGRAM: &str = "
def fill(path, pages):
    done = mmap.mmap(-1, 8)
    def run():
        fd = os.open(path, os.O_RDWR)
        at = libc.mmap(None, ctypes.c_size_t(pages * 4096), 3, mmap.MAP_SHARED, fd, ctypes.c_long(0))
        os.close(fd)
        for page in range(pages):
            ctypes.memset(at + page * 4096, ord('x'), 4096)
            done[:] = struct.pack('Q', page + 1)
        return ord('0')
    assert apart(run) in ['0', 'signal 7']
    return struct.unpack('Q', done)[0]
def cached_pages(path, pages):
    with open(path, 'rb') as file:
        at = libc.mmap(None, ctypes.c_size_t(pages * 4096), 1, mmap.MAP_SHARED, file.fileno(), ctypes.c_long(0))
    found, place = ctypes.create_string_buffer(pages), (ctypes.c_void_p(at), ctypes.c_size_t(pages * 4096))
    checked(libc.mincore(*place, found))
    checked(libc.munmap(*place))
    return sum(found.raw)
";

pub(super) fn limit_quota(stage: &Stage, limit: &str) {
    let mut command = stage.dlm(&["node", "set-quota", "one", "--limit", limit, "--user"]);
    command.arg(OWNER.to_string());
    until("the node accepts commands", || succeeds(&mut command));
}

pub(super) fn file_under_quota(path: &Path, size: u64) -> File {
    let file = sparse_file(path, size);
    fchown(&file, Some(OWNER), None).unwrap();
    file
}

fn sparse_file(path: &Path, size: u64) -> File {
    let mut options = File::options();
    let file = options.read(true).write(true).create(true).open(path);
    let file = file.unwrap();
    file.set_len(size).unwrap();
    file
}

/// Starts a stage whose volume has ample space.
fn large_stage() -> Option<Stage> {
    Stage::with(Plan {
        size: "640m",
        ..Plan::default()
    })
}

fn start_python(stage: &Stage) -> Option<Python> {
    let mut python = Python::start(stage)?;
    python.run(PROGRAM);
    Some(python)
}

fn pages(bytes: u64) -> usize {
    bytes as usize / PAGE_BYTES
}

/// Preallocates all but about `left` bytes of the volume.
fn use_up_space(mount: &Mounted, left: u64) {
    let file = File::create(mount.path("ballast")).unwrap();
    let space = fstatvfs(&file).unwrap();
    let free = space.f_bavail * space.f_frsize;
    fallocate(&file, FallocateFlags::empty(), 0, free - free / 400 - left).unwrap();
}

/// Fills a file through a mapping, and returns how many pages the program has filled before it got `SIGBUS`.
fn fill(python: &mut Python, path: &Path) -> usize {
    let wanted = pages(fs::metadata(path).unwrap().len());
    let filled = python.ask(&format!("fill({path:?}, {wanted})"));
    filled.parse().unwrap()
}

/// Checks that the program has got `SIGBUS`, and that every node finds exactly its stores.
#[track_caller]
fn assert_filled(mounts: &[Mounted], name: &str, filled: usize) {
    for mount in mounts {
        let bytes = fs::read(mount.path(name)).unwrap();
        let (stored, rest) = bytes.split_at(filled * PAGE_BYTES);
        assert!(!rest.is_empty(), "the program has got no SIGBUS");
        assert!(stored == vec![b'x'; stored.len()], "stores are lost");
        assert!(rest == vec![0; rest.len()]);
    }
}

fn await_dropped(python: &mut Python, path: &Path, bytes: u64) {
    until("the kernel has dropped the pages", || {
        python.ask(&format!("cached_pages({path:?}, {})", pages(bytes))) == "0"
    });
}

#[test]
fn a_store_on_a_full_volume_raises_sigbus() {
    let Some(stage) = Stage::small() else { return };
    let Some(mut python) = start_python(&stage) else {
        return;
    };
    let mounts = stage.pair(&[]);
    use_up_space(&mounts[0], 4 * MIB);
    sparse_file(&mounts[0].path("out"), 8 * MIB);
    let filled = fill(&mut python, &mounts[0].path("out"));
    assert!(filled > pages(3 * MIB), "{filled}");
    assert_filled(&mounts, "out", filled);
    assert!(mounts[0].log().contains("a program gets SIGBUS"));
    stage.finish(mounts);
}

#[test]
fn a_store_past_a_quota_raises_sigbus() {
    let Some(stage) = large_stage().filter(|_| has_root("chown needs root")) else {
        return;
    };
    let Some(mut python) = start_python(&stage) else {
        return;
    };
    // These daemons cannot see the program's mappings.
    let mounts = stage.unseeing_pair(&["--quota", "on"]);
    limit_quota(&stage, "2m");
    file_under_quota(&mounts[0].path("out"), 4 * MIB);
    let filled = fill(&mut python, &mounts[0].path("out"));
    assert!(filled > pages(MIB), "{filled}");
    assert_filled(&mounts, "out", filled);
    stage.finish(mounts);
}

#[test]
fn two_nodes_that_fill_mappings_lose_no_store() {
    let Some(stage) = Stage::small().filter(|stage| start_python(stage).is_some()) else {
        return;
    };
    let mounts = stage.pair(&[]);
    use_up_space(&mounts[0], 4 * MIB);
    let names = ["first", "second"];
    for (mount, name) in mounts.iter().zip(names) {
        sparse_file(&mount.path(name), 6 * MIB);
    }
    let filled = together::<2, _>(|side, _| {
        let mut python = start_python(&stage).unwrap();
        fill(&mut python, &mounts[side].path(names[side]))
    });
    for (name, filled) in names.into_iter().zip(filled) {
        assert_filled(&mounts, name, filled);
    }
    stage.finish(mounts);
}

/// `statfs` does not show the other node's allocation at once.
#[test]
fn pages_that_were_read_before_another_node_filled_the_volume_take_no_store() {
    let Some(stage) = large_stage() else { return };
    let Some(mut python) = start_python(&stage) else {
        return;
    };
    let mounts = stage.pair(&[]);
    let names = ["open", "closed"];
    let paths = names.map(|name| mounts[0].path(name));
    let open = sparse_file(&paths[0], 8 * MIB);
    sparse_file(&paths[1], 8 * MIB);
    paths.iter().for_each(|it| drop(fs::read(it).unwrap()));
    use_up_space(&mounts[1], 4 * MIB);
    await_dropped(&mut python, &paths[0], 8 * MIB);
    for (name, path) in names.into_iter().zip(&paths).rev() {
        assert_filled(&mounts, name, fill(&mut python, path));
    }
    drop(open);
    stage.finish(mounts);
}

#[test]
fn a_preallocation_does_not_take_the_space_of_earlier_stores() {
    let Some(stage) = large_stage() else { return };
    let [one, other] = stage.pair(&[]);
    let file = sparse_file(&one.path("out"), 8 * MIB);
    let mapping = Mapping::new(file.try_clone().unwrap(), 8 << 20, true).unwrap();
    // With ample space, a load allocates nothing.
    mapping.load(0..8 << 20).unwrap();
    assert!(fs::metadata(other.path("out")).unwrap().blocks() * 512 < MIB);
    let data = vec![b'x'; 8 << 20];
    mapping.store(0, &data).unwrap();
    use_up_space(&one, 12 * MIB);
    let mut rest = File::create(one.path("rest")).unwrap();
    while rest.write_all(&data).is_ok() {}
    drop((mapping, file, rest));
    assert!(fs::read(other.path("out")).unwrap() == data);
    stage.finish([one, other]);
}

#[test]
fn reading_holes_on_a_full_volume_succeeds_and_allocates_nothing() {
    let Some(stage) = Stage::small() else { return };
    let Some(mut python) = start_python(&stage) else {
        return;
    };
    let one = stage.mount("one", &[]);
    let file = sparse_file(&one.path("image"), 2 * MIB);
    let (blocks, zeros) = (file.metadata().unwrap().blocks(), vec![0; 2 << 20]);
    for is_full in [false, true] {
        if is_full {
            use_up_space(&one, MIB);
            stage.sh(&one.dir, "! yes >>ballast 2>/dev/null");
        }
        for writes in [false, true] {
            let mapping = Mapping::new(file.try_clone().unwrap(), 2 << 20, writes).unwrap();
            let mut bytes = vec![1; 2 << 20];
            file.read_exact_at(&mut bytes, 0).unwrap();
            assert!(bytes == zeros);
            // A store into a cached page would cause no request.
            await_dropped(&mut python, &one.path("image"), 2 * MIB);
            assert!(writes || mapping.load(0..2 << 20).unwrap() == zeros);
        }
        let found = stage.sh(&one.dir, "stat --cached=never -c %b image");
        assert_eq!(found.trim(), blocks.to_string());
    }
    drop(file);
    stage.finish([one]);
}

#[test]
fn scattered_stores_allocate_only_their_pages() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    let file = sparse_file(&one.path("table"), 512 * MIB);
    let mapping = Mapping::new(file, 512 << 20, true).unwrap();
    for mib in 0..512 {
        mapping.store(mib << 20, b"x").unwrap();
    }
    mapping.msync().unwrap();
    drop(mapping);
    assert!(fs::metadata(other.path("table")).unwrap().blocks() * 512 < 4 * MIB);
    stage.finish([one, other]);
}

#[test]
fn a_failed_write_back_is_logged_and_leaves_no_page_behind() {
    let Some(stage) = large_stage().filter(|_| has_root("chown needs root")) else {
        return;
    };
    // The mapping is in another process, because the commands that this process starts would close it and wait for its
    // write-back.
    let Some(mut python) = Python::start(&stage) else {
        return;
    };
    let [one, other] = stage.pair(&["--quota", "on"]);
    let (path, size) = (one.path("out"), 2 * PAGE_BYTES);
    let file = file_under_quota(&path, size as u64);
    file.write_all_at(b"-", PAGE_BYTES as u64).unwrap();
    drop(file);
    // The quota shrinks after the stores, of which only the second has a block.
    let stop = stage.stop_at(&one, &["before-write-back"]);
    python.run(&format!("out = Open({path:?}, 1); out.read(ROOM)"));
    python.run("for at in [0, 4096]: ctypes.memset(out.at + at, ord('x'), 1)");
    limit_quota(&stage, "4k");
    stop.await_arrival();
    drop(stop);
    assert_eq!(python.ask("os.fsync(out.fd)"), "EDQUOT");
    let mut stored = vec![0; size];
    stored[PAGE_BYTES] = b'x';
    until("this node shows what the volume has", || {
        fs::read(&path).unwrap() == stored
    });
    assert!(fs::read(other.path("out")).unwrap() == stored);
    assert!(one.log().contains("their write-back has failed"));
    drop(python);
    stage.finish([one, other]);
}
