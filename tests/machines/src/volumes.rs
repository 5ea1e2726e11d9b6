//! Benchmarks of operations on a gfs2 volume in memory. Each `pub(crate)` function returns a closure that runs one
//! iteration.

use fs_core::gfs2::disk::{Geometry, Time};
use fs_core::gfs2::format::{Options, lay_out};
use fs_core::gfs2::namespace::{Content, Dentry, New, create, unlink};
use fs_core::gfs2::{Image, Progress, file, inode};

const NOW: Time = Time {
    seconds: 1,
    nanoseconds: 0,
};
const NEW: New<'_> = New {
    content: Content::Regular,
    permissions: 0o644,
    uid: 0,
    gid: 0,
};

/// Creates an empty volume of 64 MiB, and returns it with its root directory.
fn volume() -> (Image, u64) {
    let geometry = Geometry::new(4096).expect("a block size");
    let options = Options {
        lock_protocol: "lock_nolock".into(),
        journals: 1,
        journal_mib: Some(8),
        ..Options::new(geometry, 64 << 8, Time::default())
    };
    let layout = lay_out(&options).expect("a volume");
    (layout.image(), layout.superblock().root.address)
}

pub(crate) fn file() -> Box<dyn FnMut()> {
    let (mut volume, root) = volume();
    Box::new(move || {
        let made = volume.run(NOW, |tx| create(tx, root, b"file", &NEW));
        let number = made.expect("a file").inum.address;
        let dentry = Dentry {
            directory: root,
            name: b"file",
            inode: Some(number),
        };
        let gone = volume.run(NOW, |tx| unlink(tx, &dentry));
        assert!(gone.expect("unlinked").is_some());
        let freed = volume.run(NOW, |tx| tx.free_dinode(number));
        freed.expect("a free block");
    })
}

pub(crate) fn data() -> Box<dyn FnMut()> {
    let (mut volume, root) = volume();
    let made = volume.run(NOW, |tx| create(tx, root, b"file", &NEW));
    let number = made.expect("a file").inum.address;
    let bytes = vec![7; 64 << 10];
    Box::new(move || {
        let mut done = 0;
        while done < bytes.len() {
            let written = volume.run(NOW, |tx| {
                let mut dinode = inode(tx, number)?;
                file::write(tx, &mut dinode, done as u64, &bytes[done..])
            });
            done += written.expect("room");
        }
        let cut = |volume: &mut Image| {
            let cut = volume.run(NOW, |tx| {
                let mut dinode = inode(tx, number)?;
                Ok(file::truncate(tx, &mut dinode, 0)?.progress)
            });
            cut.expect("a shorter file")
        };
        while cut(&mut volume) == Progress::More {}
    })
}
