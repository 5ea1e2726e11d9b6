//! Tests file handles on two mounts of a volume, as an NFS server uses them. A Python interpreter makes the calls:
//! `handle_of` is `name_to_handle_at`, and `by_handle` is `open_by_handle_at`.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::thread;
use std::time::Duration;

use glockwork_testing::wait::until;

use crate::python::Python;
use crate::stage::{Mounted, Stage, has_root};

/// Makes a file in a directory, and keeps their handles as `file` and `directory`.
fn start(stage: &Stage, mount: &Mounted) -> Option<Python> {
    has_root("only root may open a handle").then_some(())?;
    let mut python = Python::start(stage)?;
    stage.sh(
        &mount.dir,
        "mkdir -p top/below; printf text >top/below/file",
    );
    let [file, directory] = ["top/below/file", "top/below"].map(|name| mount.path(name));
    python.run(&format!(
        "file, directory = handle_of({file:?}), handle_of({directory:?})"
    ));
    Some(python)
}

/// Returns the file's contents and the directory's path below the mount, or their errors.
fn open(python: &mut Python, mount: &Mounted) -> [String; 2] {
    let dir = &mount.dir;
    // For the path, the kernel has to find the parents of a directory that it has forgotten.
    let path = format!("os.path.relpath(os.readlink(f'/proc/self/fd/{{fd}}'), {dir:?})");
    [("file", "text(os.read(fd, 99))"), ("directory", &path)].map(|(handle, does)| {
        python.ask(&format!("by_handle({dir:?}, {handle}, lambda fd: {does})"))
    })
}

/// Has the kernel forget a mount's unused names and inodes. `drop_caches` would do that to other tests too.
fn drop_caches(stage: &Stage, mount: &Mounted) {
    let dir = mount.dir.display();
    stage.sh(&stage.path(""), &format!("mount -i -o remount '{dir}'"));
}

#[test]
fn a_handle_is_valid_while_its_file_exists() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    let Some(mut python) = start(&stage, &one) else {
        return;
    };
    for (change, wanted) in [
        ("touch unrelated top/new", ["text", "top/below"]),
        ("printf s >>top/below/file", ["texts", "top/below"]),
        ("mv top/below/file moved", ["texts", "top/below"]),
        ("ln moved link; rm moved", ["texts", "top/below"]),
    ] {
        stage.sh(&other.dir, change);
        assert_eq!(open(&mut python, &one), wanted, "{change}");
        drop_caches(&stage, &one);
        assert_eq!(open(&mut python, &one), wanted, "{change}, uncached");
    }
    // An NFS server restarts, or its address moves to another node.
    stage.sh(&other.dir, "mkdir -p far/away; mv top/below far/away");
    one.unmount();
    let one = stage.mount("one", &[]);
    for mount in [&one, &other] {
        assert_eq!(open(&mut python, mount), ["texts", "far/away/below"]);
    }
    stage.finish([one, other]);
}

#[test]
fn a_handle_is_stale_once_its_file_is_freed() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    let Some(mut python) = start(&stage, &one) else {
        return;
    };
    let kept = File::open(one.path("top/below/file")).unwrap();
    fs::remove_file(other.path("top/below/file")).unwrap();
    drop_caches(&stage, &one);
    assert_eq!(open(&mut python, &one), ["text", "top/below"]);
    drop(kept);
    fs::remove_dir(other.path("top/below")).unwrap();
    // Both handles work until the inodes are freed. The kernel of `one` has the directory cached, and sends no lookup.
    until("both are freed", || {
        // An open keeps them from being freed, so this must not try all the time.
        thread::sleep(Duration::from_millis(200));
        let [file, directory] = open(&mut python, &one);
        assert!(["text", "ESTALE"].contains(&&*file), "{file}");
        file == "ESTALE" && ["ENOENT", "ESTALE"].contains(&&*directory)
    });
    // The new inodes may get the blocks of the old ones.
    for change in ["true", "mkdir top/below; cd top; touch $(seq 20)"] {
        stage.sh(&other.dir, change);
        for mount in [&one, &other] {
            drop_caches(&stage, mount);
            assert_eq!(open(&mut python, mount), ["ESTALE"; 2], "{change}");
        }
    }
    stage.finish([one, other]);
}

/// Tries the superblock, bitmaps, system files of both nodes, data, free blocks, and numbers beyond the volume.
#[test]
fn a_handle_with_a_wrong_inode_number_is_stale_and_does_no_harm() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    let Some(mut python) = start(&stage, &one) else {
        return;
    };
    stage.sh(&one.dir, "seq 9999 >data; sync data");
    let [file, data] =
        ["top/below/file", "data"].map(|name| one.path(name).metadata().unwrap().ino());
    drop_caches(&stage, &one);
    python.run(&format!(
        "def opens(number):
            try: return by_handle({:?}, with_number(file, number), lambda fd: True)
            except OSError as error: assert error.errno == errno.ESTALE, (number, error)",
        one.dir
    ));
    // `mkfs` puts the system files before the first file of a user.
    let numbers = format!(
        "[*range(2, {} + 50), 1 << 20, 1 << 63, (1 << 64) - 1]",
        file.max(data)
    );
    let opened = python.ask(&format!("list(filter(opens, {numbers}))"));
    assert_eq!(opened, format!("[{file}]"));
    assert!(!one.log().contains("ERROR"), "{}", one.log());
    stage.finish([one, other]);
}
