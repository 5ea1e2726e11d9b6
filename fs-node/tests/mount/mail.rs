//! Tests the opening of a file that another node has just moved, as mail programs do.

use std::fs::{self, File};

use glockwork_testing::wait::until;
use rustix::process::Signal;

use crate::pause::waits_for_daemon;
use crate::stage::Stage;

/// A listing keeps the old directory locked in the kernel, so the daemon cannot rule out a rename there.
#[test]
fn a_moved_file_opens_while_its_old_directory_stays_locked() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&["-o", "noatime"]);
    stage.sh(&other.dir, "mkdir tmp new; echo text >tmp/mail");
    let [old, mail] = ["tmp", "tmp/mail"].map(|name| File::open(one.path(name)).unwrap());
    fs::rename(other.path("tmp/mail"), other.path("new/mail")).unwrap();
    // This takes the glocks that the open needs, without looking the new name up.
    assert_eq!(fs::read_dir(one.path("new")).unwrap().count(), 1);
    assert_eq!(mail.metadata().unwrap().len(), 5);

    other.signal(Signal::STOP);
    let list = format!(
        "my $names = 'x' x 4096; syscall {}, 0, $names, 4096",
        libc::SYS_getdents64
    );
    let mut listing = stage
        .command("perl")
        .args(["-e", &list])
        .stdin(old)
        .spawn()
        .unwrap();
    until("the listing waits", || waits_for_daemon(&listing));
    let opened = File::open(one.path("new/mail"));
    other.signal(Signal::CONT);

    listing.wait().unwrap();
    assert_eq!(std::io::read_to_string(opened.unwrap()).unwrap(), "text\n");
    drop(mail);
    stage.finish([one, other]);
}
