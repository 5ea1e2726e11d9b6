//! Tests that a removed file is freed at its last close, although a kernel still has a stale dentry for it, and
//! therefore does not forget the inode, or although a node has been asked for it too early.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use dlm_locks::glocks::{GlockConfig, GlockError, Glocks, HolderRequest, Objects};
use dlm_locks::{Client, ConnectOptions, GlockName, GlockType, HolderFlags, Owner, Role, State};
use glockwork_testing::wait::until;
use rustix::fs::{Mode, OFlags};

use super::{await_free_blocks, blocks, glocks};
use crate::checker::calls::Mapping;
use crate::stage::{LOCKSPACE, Mounted, Stage, open_to_update, run};

#[test]
fn a_stale_dentry_keeps_no_removed_inode() {
    let Some(stage) = Stage::small() else { return };
    let mounts = ["a", "b", "c"].map(|name| stage.mount(name, &[]));
    let empty = blocks(&mounts[0]).1;
    // The directories stay until the check, because removing one would drop its stale dentries.
    stage.sh(&mounts[0].dir, "mkdir in out");
    let script = "make() { head -c 1M /dev/zero >$1; }
        make a/in/1; mv b/in/1 b/out/1; rm a/out/1
        make a/in/2; mv b/in/2 b/out/2; make a/out/new; mv a/out/new a/out/2; rm b/out/2
        make a/in/3; ln a/in/3 a/out/3; rm b/in/3; rm a/out/3
        make a/in/4; cat b/in/4 c/in/4 >/dev/null; mv c/in/4 c/out/4; rm b/out/4
        make a/in/5; exec 3<a/in/5; mv b/in/5 b/out/5; rm a/out/5; exec 3<&-
        ln -s target a/in/6; mv b/in/6 b/out/6; rm a/out/6
        mkfifo a/in/7; mv b/in/7 b/out/7; rm a/out/7
        mkdir a/in/8; mv b/in/8 b/out/8; rmdir a/out/8";
    stage.sh(&stage.path(""), script);
    await_free_blocks(&stage, &mounts[0].dir, empty - 2);
    stage.finish(mounts);
}

#[test]
fn the_stale_dentry_of_an_earlier_file_in_the_same_block_keeps_no_removed_inode() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    stage.sh(&one.dir, "mkdir in out");
    let empty = blocks(&one).1;
    let number = |name| fs::metadata(one.path(name)).unwrap().ino();
    stage.sh(&one.dir, "seq 9999 >in/old");
    let old = number("in/old");
    fs::remove_file(other.path("in/old")).unwrap();
    await_free_blocks(&stage, &one.dir, empty);
    // After the volume was full, the search for free blocks starts at its beginning again.
    stage.sh(&one.dir, "! yes >out/filler 2>&-; rm out/filler");
    await_free_blocks(&stage, &one.dir, empty);
    until("a new file has the old number", || {
        stage.sh(&one.dir, "rm -f out/new; sync .; echo new >out/new");
        number("out/new") == old
    });
    fs::remove_file(one.path("out/new")).unwrap();
    await_free_blocks(&stage, &one.dir, empty);
    stage.finish([one, other]);
}

/// The kernel counts the lookup that revalidates `first` for the earlier file, which its other dentry then keeps.
#[test]
fn a_file_with_the_name_and_block_of_an_earlier_file_is_freed_after_its_last_use() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    stage.sh(&other.dir, "mkdir in out");
    let empty = blocks(&other).1;
    let number = |mount: &Mounted, name| fs::metadata(mount.path(name)).unwrap().ino();
    stage.sh(&other.dir, "seq 9999 >in/first; ln in/first in/second");
    let old = number(&one, "in/first");
    assert_eq!(number(&one, "in/second"), old);
    // The daemon makes the kernel drop a stale dentry only if that has not expired yet.
    sleep(Duration::from_secs(3));
    stage.sh(&other.dir, "rm in/first in/second");
    await_free_blocks(&stage, &one.dir, empty);
    stage.sh(&other.dir, "! yes >out/filler 2>&-; rm out/filler");
    await_free_blocks(&stage, &one.dir, empty);
    until("a new file has the old number", || {
        stage.sh(&other.dir, "rm -f out/new; sync .; echo new >out/new");
        number(&other, "out/new") == old
    });
    stage.sh(&other.dir, "mv out/new in/first");
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let new = rustix::fs::open(one.path("in/first"), flags, Mode::empty()).unwrap();
    fs::remove_file(one.path("in/first")).unwrap();
    // The daemon knows nothing of this descriptor. It asks the kernel about the file every second.
    sleep(Duration::from_secs(2));
    let read = fs::read(format!("/proc/self/fd/{}", new.as_raw_fd()));
    assert_eq!(read.unwrap(), b"new\n");
    drop(new);
    await_free_blocks(&stage, &one.dir, empty);
    stage.finish([one, other]);
}

#[test]
fn an_open_or_mapped_file_outlasts_its_stale_dentry_and_its_last_name() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    let empty = blocks(&one).1;
    let names = ["open", "mapped", "closed"];
    for name in names {
        fs::write(one.path(name), vec![7; 1 << 20]).unwrap();
    }
    let file = open_to_update(one.path("open"), 0);
    let mapping = Mapping::new(open_to_update(one.path("mapped"), 0), 1 << 20, true).unwrap();
    let used = empty - blocks(&one).1;
    for name in names {
        fs::rename(other.path(name), other.path("moved")).unwrap();
        fs::remove_file(one.path("moved")).unwrap();
    }
    await_free_blocks(&stage, &one.dir, empty - used / 3 * 2);
    stage.sh(&other.dir, "! cat /dev/zero >filler 2>&-; rm filler");
    let mut read = vec![0; 1 << 20];
    file.read_exact_at(&mut read, 0).unwrap();
    assert!(read.iter().all(|&byte| byte == 7));
    assert_eq!(file.metadata().unwrap().nlink(), 0);
    assert!(mapping.load(0..1 << 20).unwrap() == read);
    drop((file, mapping));
    await_free_blocks(&stage, &one.dir, empty);
    stage.finish([one, other]);
}

#[test]
fn a_path_descriptor_never_reaches_the_next_file_in_its_block() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    let empty = blocks(&one).1;
    stage.sh(&one.dir, "seq 9999 >old");
    let number = fs::metadata(one.path("old")).unwrap().ino();
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let old = rustix::fs::open(one.path("old"), flags, Mode::empty()).unwrap();
    let assert_is_gone = || {
        let read = fs::read(format!("/proc/self/fd/{}", old.as_raw_fd()));
        let errno = read.as_ref().err().and_then(io::Error::raw_os_error);
        assert!(matches!(errno, Some(libc::ESTALE | libc::EIO)), "{read:?}");
    };
    fs::remove_file(other.path("old")).unwrap();
    await_free_blocks(&stage, &one.dir, empty);
    assert_is_gone();
    // The block holds another file's data first, and then another inode.
    stage.sh(&other.dir, "! yes >filler 2>&-");
    assert_is_gone();
    fs::remove_file(one.path("filler")).unwrap();
    await_free_blocks(&stage, &one.dir, empty);
    until("a new file has the old number", || {
        stage.sh(&one.dir, "rm -f next; sync .; echo new >next");
        fs::metadata(one.path("next")).unwrap().ino() == number
    });
    assert_is_gone();
    assert_eq!(fs::read(one.path("next")).unwrap(), b"new\n");
    drop(old);
    assert_eq!(fs::read(other.path("next")).unwrap(), b"new\n");
    stage.finish([one, other]);
}

/// The callbacks of glocks that protect no cached data.
struct Uncached;

impl Objects for Uncached {
    fn sync(&self, _: GlockName) {}
    fn invalidate(&self, _: GlockName, _: State) {}
}

/// Makes the trylock with which a node tries to free the inode `number`. It must fail, and so calls back the holders.
fn fail_to_free(stage: &Stage, number: u64) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (client, glocks) = runtime.block_on(async {
        let (servers, name) = (stage.servers(), "late".into());
        let client = Client::connect(ConnectOptions { servers, name });
        let client = client.await.unwrap();
        let lockspace = client.lockspace(LOCKSPACE).await.unwrap();
        let glocks = Glocks::new(&lockspace, Arc::new(Uncached), GlockConfig::default());
        (client, glocks)
    });
    let kind = GlockType::Iopen;
    let tried = glocks.lock(HolderRequest {
        name: GlockName { kind, number },
        state: State::Ex,
        flags: HolderFlags::TRY_1CB,
        owner: Owner(0),
        role: Role::Operation,
    });
    assert!(matches!(tried, Err(GlockError::TryFailed)));
    runtime.block_on(client.close());
}

/// A node's attempt to free a removed file can come so late that the file's block already holds a new file. The node
/// that holds the new file's iopen glock gets only one callback, so it would never hear of the new file's removal.
#[test]
fn a_file_is_freed_although_a_node_was_asked_for_it_before_its_removal() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    let empty = blocks(&one).1;
    fs::write(one.path("file"), vec![7; 1 << 16]).unwrap();
    let open = File::open(one.path("file")).unwrap();
    let number = open.metadata().unwrap().ino();
    fail_to_free(&stage, number);
    let is_open = format!("nondisk {}", 1 << 62 | number);
    until("the node has found the file open", || {
        glocks(&stage, &is_open) == 1
    });
    let iopen = format!("iopen {number:#x}");
    let is_held = |line: &str| line.starts_with("PR") && line.ends_with(&iopen);
    let is_released = || !run(&mut stage.dlm(&["locks"])).lines().any(is_held);
    assert!(!is_released());
    drop(open);
    until("the node has released the file", is_released);
    assert!(fs::read(one.path("file")).unwrap() == vec![7; 1 << 16]);
    fs::remove_file(other.path("file")).unwrap();
    await_free_blocks(&stage, &one.dir, empty);
    stage.finish([one, other]);
}
