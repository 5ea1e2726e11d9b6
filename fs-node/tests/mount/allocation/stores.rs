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
use crate::stage::{Mounted, Stage, has_root, open_or_create, run, succeeds};

pub(super) const OWNER: u32 = 7;

/// `fill` stores into each page of a file until `SIGBUS`, and returns the number of pages. It first reads
/// `read_pages` and closes the file. It calls no `msync`, so only the signal can tell it of a failure.
const PROGRAM: &str = "
def fill(path, pages, read_pages):
    done = mmap.mmap(-1, 8)
    def run():
        fd = os.open(path, os.O_RDWR)
        at = libc.mmap(None, ctypes.c_size_t(pages * 4096), 3, mmap.MAP_SHARED, fd, ctypes.c_long(0))
        os.pread(fd, read_pages * 4096, 0)
        os.close(fd)
        for page in range(pages):
            ctypes.memset(at + page * 4096, ord('x'), 4096)
            done[:] = struct.pack('Q', page + 1)
        return ord('0')
    assert apart(run) in ['0', 'signal 7']
    return struct.unpack('Q', done)[0]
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
    let file = open_or_create(path).unwrap();
    file.set_len(size).unwrap();
    file
}

/// Starts a stage whose volume has ample space.
fn large_stage() -> Option<Stage> {
    Stage::of_size("640m")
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
    read_and_fill(python, path, 0)
}

fn read_and_fill(python: &mut Python, path: &Path, read_pages: usize) -> usize {
    let wanted = pages(fs::metadata(path).unwrap().len());
    let filled = python.ask(&format!("fill({path:?}, {wanted}, {read_pages})"));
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

fn fill_volume(stage: &Stage, mount: &Mounted) {
    use_up_space(mount, MIB);
    stage.sh(&mount.dir, "! yes >>ballast 2>/dev/null");
}

fn allocated_bytes(mount: &Mounted, name: &str) -> u64 {
    fs::metadata(mount.path(name)).unwrap().blocks() * 512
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

#[test]
fn pages_that_were_read_before_another_node_filled_the_volume_lose_no_store() {
    let Some(stage) = large_stage() else { return };
    let Some(mut python) = start_python(&stage) else {
        return;
    };
    let mounts = stage.pair(&[]);
    let names = ["open", "closed"];
    let paths = names.map(|name| mounts[0].path(name));
    let open = sparse_file(&paths[0], 32 * MIB);
    sparse_file(&paths[1], 32 * MIB);
    paths.iter().for_each(|it| drop(fs::read(it).unwrap()));
    fill_volume(&stage, &mounts[1]);
    for (name, path) in names.into_iter().zip(&paths).rev() {
        assert_filled(&mounts, name, fill(&mut python, path));
    }
    drop(open);
    stage.finish(mounts);
}

#[test]
fn programs_that_read_before_they_store_lose_nothing_on_a_full_volume() {
    let Some(stage) = Stage::small() else { return };
    let Some(mut python) = start_python(&stage) else {
        return;
    };
    let mounts = stage.pair(&[]);
    let read_pages = [1, 1024, 3, 1024, 0, 64];
    let path = |nth: usize| mounts[nth % 2].path(nth.to_string());
    (0..read_pages.len()).for_each(|nth| drop(sparse_file(&path(nth), 4 * MIB)));
    fill_volume(&stage, &mounts[0]);
    for (nth, read_pages) in read_pages.into_iter().enumerate() {
        let filled = read_and_fill(&mut python, &path(nth), read_pages);
        assert_filled(&mounts, &nth.to_string(), filled);
    }
    // The other node's removal ends the shortage at once.
    fs::remove_file(mounts[1].path("ballast")).unwrap();
    fs::write(mounts[0].path("proof"), vec![1; 8 << 20]).unwrap();
    assert_eq!(fill(&mut python, &path(0)), pages(4 * MIB));
    stage.finish(mounts);
}

#[test]
fn stores_survive_a_writer_that_fills_the_volume_before_their_write_back() {
    for side in [0, 1] {
        let Some(stage) = large_stage() else { return };
        let Some(mut python) = Python::start(&stage) else {
            return;
        };
        let mounts = stage.pair(&[]);
        let (path, stop) = (
            mounts[0].path("out"),
            stage.stop_at(&mounts[0], &["before-save"]),
        );
        sparse_file(&path, 40 * MIB);
        stop.await_arrival();
        python.run(&format!("out = mmap.mmap(os.open({path:?}, os.O_RDWR), 0)"));
        python.run("out[:] = b'x' * len(out)");
        // The other node's `statfs` may lack the stores.
        use_up_space(&mounts[side], 48 * MIB);
        stage.sh(&mounts[side].dir, "! yes >>ballast 2>/dev/null");
        assert_eq!(python.ask("out.flush()"), "None");
        drop((python, stop));
        assert!(fs::read(mounts[1].path("out")).unwrap() == vec![b'x'; 40 << 20]);
        stage.finish(mounts);
    }
}

#[test]
fn holes_stay_readable_on_a_full_volume_if_truncations_refill_the_reserve() {
    let Some(stage) = Stage::small() else { return };
    let Some(mut python) = start_python(&stage) else {
        return;
    };
    let mounts = stage.pair(&[]);
    let path = mounts[0].path("out");
    let file = sparse_file(&path, MIB);
    fill_volume(&stage, &mounts[0]);
    // Together, these stores need more than the node's share of the reserve.
    let mut stored = 0;
    while stored < pages(MIB) {
        // Only the pages that the program reads first take its stores.
        let filled = read_and_fill(&mut python, &path, 4);
        assert!(filled > 0, "no store succeeds after {stored}");
        assert_filled(&mounts[..1], "out", filled);
        stored += filled;
        file.set_len(0).unwrap();
        file.set_len(MIB).unwrap();
    }
    drop(file);
    stage.finish(mounts);
}

#[test]
fn a_preallocation_does_not_take_the_space_of_earlier_stores() {
    let Some(stage) = large_stage() else { return };
    let [one, other] = stage.pair(&[]);
    let file = sparse_file(&one.path("out"), 8 * MIB);
    let mapping = Mapping::new(file.try_clone().unwrap(), 8 << 20, true).unwrap();
    mapping.load(0..8 << 20).unwrap();
    assert!(allocated_bytes(&other, "out") < MIB);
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
fn reads_and_loads_of_holes_succeed_and_allocate_nothing() {
    for mount in [Stage::pair, Stage::unseeing_pair] {
        let Some(stage) = Stage::small().filter(|_| has_root("a PID namespace needs root")) else {
            return;
        };
        let [one, other] = mount(&stage, &[]);
        let (file, zeros) = (sparse_file(&one.path("image"), 8 * MIB), vec![0; 8 << 20]);
        let allocated = allocated_bytes(&other, "image");
        for is_full in [false, true] {
            if is_full {
                fill_volume(&stage, &one);
            }
            for writes in [false, true] {
                let mapping = Mapping::new(file.try_clone().unwrap(), 8 << 20, writes).unwrap();
                let mut bytes = vec![1; 8 << 20];
                file.read_exact_at(&mut bytes, 0).unwrap();
                assert!(bytes == zeros && mapping.load(0..8 << 20).unwrap() == zeros);
            }
            assert_eq!(allocated_bytes(&other, "image"), allocated);
        }
        drop(file);
        stage.finish([one, other]);
    }
}

/// The kernel copies a write into the dirty page, so its bytes reach the volume with the page's write-back.
#[test]
fn a_write_over_a_store_on_a_full_volume_reports_what_it_has_changed() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    let writes = [0..PAGE_BYTES, 10..20, 10..3 * PAGE_BYTES];
    let mapped = writes.map(|bytes| {
        let name = format!("{bytes:?}");
        let file = sparse_file(&one.path(&name), 4 * PAGE_BYTES as u64);
        let mapping = Mapping::new(file.try_clone().unwrap(), PAGE_BYTES, true).unwrap();
        (bytes, name, file, mapping)
    });
    fill_volume(&stage, &one);
    for (bytes, name, file, mapping) in mapped {
        let mut expected = vec![0; 4 * PAGE_BYTES];
        expected[..PAGE_BYTES].fill(b's');
        mapping.store(0, &expected[..PAGE_BYTES]).unwrap();
        let written = file.write_at(&vec![b'w'; bytes.len()], bytes.start as u64);
        let count = written.unwrap_or(0);
        assert!(count <= PAGE_BYTES, "the volume is not full");
        expected[bytes.start..][..count].fill(b'w');
        let found = fs::read(other.path(&name)).unwrap();
        let stored = found.iter().filter(|&&it| it == b's').count();
        assert!(
            found == expected,
            "{name}: {count} written, {stored} stored"
        );
    }
    stage.finish([one, other]);
}

#[test]
fn accesses_that_span_two_holes_end_on_a_full_quota() {
    let Some(stage) = large_stage().filter(|_| has_root("chown needs root")) else {
        return;
    };
    let one = stage.mount("one", &["--quota", "on"]);
    let mapping = Mapping::new(file_under_quota(&one.path("table"), MIB), 1 << 20, true).unwrap();
    limit_quota(&stage, "4k");
    let edges = || (1..pages(MIB)).map(|page| page * PAGE_BYTES - 4);
    edges().for_each(|at| assert_eq!(mapping.load(at..at + 8).unwrap(), [0; 8]));
    let stored = edges().take_while(|&at| mapping.store(at, &[1; 8]).is_ok());
    assert!(stored.count() < 64);
    mapping.msync().unwrap();
    drop(mapping);
    stage.finish([one]);
}

#[test]
fn a_small_quota_causes_no_further_requests() {
    let Some(stage) = large_stage().filter(|_| has_root("chown needs root")) else {
        return;
    };
    let one = stage.mount("one", &["--quota", "on"]);
    limit_quota(&stage, "30m");
    let file = file_under_quota(&one.path("table"), 4 * MIB);
    let mapping = Mapping::new(file.try_clone().unwrap(), 4 << 20, true).unwrap();
    let messages = || {
        let counts = fs::read_to_string(format!("/proc/{}/io", one.pid())).unwrap();
        let writes = counts.lines().find_map(|it| it.strip_prefix("syscw: "));
        writes.unwrap().parse::<usize>().unwrap()
    };
    let before = messages();
    for _ in 0..10 {
        file.read_exact_at(&mut vec![0; 4 << 20], 0).unwrap();
    }
    mapping.store(0, &vec![1; 4 << 20]).unwrap();
    assert!(messages() - before < pages(4 * MIB) / 2);
    drop((mapping, file));
    stage.finish([one]);
}

/// The other node holds the resource groups, and would be declared dead as soon as one of its locks were needed.
#[test]
fn reading_holes_needs_no_resource_group() {
    let Some(stage) = large_stage() else { return };
    let [one, other] = stage.pair(&[]);
    let file = sparse_file(&one.path("image"), 64 * MIB);
    use_up_space(&other, 32 * MIB);
    let groups = || {
        let all = run(&mut stage.dlm(&["node", "glocks", "one"]));
        all.lines().filter(|it| it.contains("n:3/")).count()
    };
    let before = groups();
    file.read_exact_at(&mut vec![0; 64 << 20], 0).unwrap();
    assert!(before > 0 && groups() <= before);
    drop(file);
    stage.finish([one, other]);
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
    assert!(allocated_bytes(&other, "table") < 4 * MIB);
    stage.finish([one, other]);
}

#[test]
fn a_write_back_exceeds_a_quota_that_has_shrunk() {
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
    assert_eq!(python.ask("os.fsync(out.fd)"), "None");
    let mut stored = vec![0; size];
    (stored[0], stored[PAGE_BYTES]) = (b'x', b'x');
    assert!(fs::read(other.path("out")).unwrap() == stored);
    drop(python);
    stage.finish([one, other]);
}
