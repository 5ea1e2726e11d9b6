//! Tests of a full volume and of a full quota. An allocation waits for the space that any node is about to free for it,
//! and is refused at once otherwise. Operations that only free space always work.

use std::fs::{self, File};
use std::os::unix::fs::fchown;
use std::time::{Duration, Instant};

use glockwork_testing::wait::until;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::stage::{Mounted, Stage, appender, has_root, succeeds};
use crate::stops::Stop;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Limit {
    Volume,
    /// The quota of user 7.
    Quota,
}

/// Mounts two nodes. User 7 gets the empty file `new`, and the file `old`, beside which no second 20 MiB fit.
fn mount_with(limit: Limit) -> Option<(Stage, [Mounted; 2])> {
    let (stage, size): (fn() -> _, _) = match limit {
        Limit::Volume => (Stage::small, "1g"),
        Limit::Quota => (Stage::new, "20800k"),
    };
    let stage = has_root("only root may give files away").then(stage)??;
    let mounts = stage.pair(&["--quota", "on"]);
    let mut set = stage.dlm(&["node", "set-quota", "one", "--user", "7", "--limit", size]);
    until("the node accepts commands", || succeeds(&mut set));
    let script = "touch old new; chown 7 old new; fallocate -l 20m old; sync old";
    stage.sh(&mounts[0].dir, script);
    Some((stage, mounts))
}

/// Checks that an allocation on `mount` waits while the freeing is held at `stop`, and then succeeds. Calls `meanwhile`
/// during the wait.
#[track_caller]
fn assert_waits(stage: &Stage, mount: &Mounted, stop: Stop, meanwhile: impl FnOnce()) {
    let waiting = stage.stop_at(mount, &["waiting-for-space"]);
    let mut fallocate = stage.command("fallocate");
    fallocate.args(["-l", "20m"]).arg(mount.path("new"));
    let mut fallocate = fallocate.spawn().unwrap();
    until("the allocation waits", || {
        assert_eq!(fallocate.try_wait().unwrap(), None, "it has not waited");
        waiting.is_reached()
    });
    drop(waiting);
    meanwhile();
    drop(stop);
    assert!(fallocate.wait().unwrap().success());
}

/// Runs `before` and an allocation that must be refused, ten times. That exceeds the time limit if each refusal is
/// delayed by a few seconds.
#[track_caller]
fn assert_refused_at_once(mount: &Mounted, limit: Limit, mut before: impl FnMut()) {
    let errno = match limit {
        Limit::Volume => Errno::NOSPC,
        Limit::Quota => Errno::DQUOT,
    };
    let (new, since) = (appender(&mount.path("new")), Instant::now());
    for _ in 0..10 {
        before();
        assert_eq!(allocate(&new), Err(errno));
        assert!(since.elapsed() < Duration::from_secs(25), "refusals wait");
    }
}

fn allocate(file: &File) -> Result<(), Errno> {
    fallocate(file, FallocateFlags::empty(), 0, 20 << 20)
}

#[test]
fn an_allocation_waits_for_the_removal_of_a_dead_node() {
    for limit in [Limit::Volume, Limit::Quota] {
        let Some((stage, [one, other])) = mount_with(limit) else {
            return;
        };
        let freeing = stage.stop_at(&one, &["before-freeing"]);
        stage.sh(&one.dir, "rm old; sync .");
        freeing.await_arrival();
        let search = stage.stop_at(&other, &["journals-tried"]);
        stage.bury(one);
        search.await_arrival();
        assert_waits(&stage, &other, search, || ());
        stage.finish([other]);
    }
}

#[test]
fn an_allocation_keeps_waiting_if_the_freeing_node_dies() {
    let Some((stage, [one, other])) = mount_with(Limit::Volume) else {
        return;
    };
    let freeing = stage.stop_at(&one, &["before-freeing"]);
    stage.sh(&one.dir, "rm old; sync .");
    freeing.await_arrival();
    assert_waits(&stage, &other, freeing, || stage.bury(one));
    stage.finish([other]);
}

#[test]
fn an_allocation_waits_for_a_removed_file_once_it_is_closed() {
    let Some((stage, [one, other])) = mount_with(Limit::Quota) else {
        return;
    };
    let open = File::open(other.path("old")).unwrap();
    let given_up = stage.stop_at(&one, &["orphan-left-to-others"]);
    fs::remove_file(one.path("old")).unwrap();
    given_up.await_arrival();
    drop(given_up);
    assert_refused_at_once(&one, Limit::Quota, || ());
    let freeing = stage.stop_at(&other, &["before-freeing"]);
    drop(open);
    freeing.await_arrival();
    assert_waits(&stage, &one, freeing, || ());
    stage.finish([one, other]);
}

#[test]
fn an_allocation_does_not_wait_for_removed_files_that_are_open() {
    for limit in [Limit::Volume, Limit::Quota] {
        let Some((stage, [one, other])) = mount_with(limit) else {
            return;
        };
        let mut open = Vec::new();
        for (opener, remover) in [(&one, &one), (&other, &other), (&other, &one)] {
            assert_refused_at_once(&one, limit, || {
                let file = File::create_new(opener.path("temporary")).unwrap();
                fchown(&file, Some(7), None).unwrap();
                fs::remove_file(remover.path("temporary")).unwrap();
                open.push(file);
            });
        }
        // The space is usable as soon as the last close has returned.
        let (old, new) = (appender(&one.path("old")), appender(&one.path("new")));
        fs::remove_file(one.path("old")).unwrap();
        assert_refused_at_once(&one, limit, || ());
        drop(old);
        assert_eq!(allocate(&new), Ok(()));
        drop((new, open));
        stage.finish([one, other]);
    }
}

#[test]
fn a_full_quota_does_not_wait_for_the_files_of_other_owners() {
    let Some((stage, mounts)) = mount_with(Limit::Quota) else {
        return;
    };
    for mount in &mounts {
        let freeing = stage.stop_at(mount, &["before-freeing"]);
        stage.sh(&mount.dir, "seq 9999 >foreign; rm foreign");
        freeing.await_arrival();
        assert_refused_at_once(&mounts[0], Limit::Quota, || ());
    }
    stage.finish(mounts);
}

#[test]
fn a_refusal_does_not_wait_for_the_end_of_a_series_of_removals() {
    let Some((stage, mounts)) = mount_with(Limit::Quota) else {
        return;
    };
    let series =
        "mkdir $$; until [ -e ../stop ]; do : >$$/f; chown 7 $$/f; rm $$/f; touch ../busy$$; done";
    let series = format!("timeout 60 sh -ec '{series}'");
    std::thread::scope(|scope| {
        for mount in &mounts {
            scope.spawn(|| stage.sh(&mount.dir, &series));
        }
        until("both series have begun", || {
            stage.sh(&stage.path(""), "ls").matches("busy").count() == 2
        });
        assert_refused_at_once(&mounts[0], Limit::Quota, || ());
        File::create(stage.path("stop")).unwrap();
    });
    stage.finish(mounts);
}

#[test]
fn punching_and_truncating_need_no_free_space() {
    for limit in [Limit::Volume, Limit::Quota] {
        let Some((stage, mounts)) = mount_with(limit) else {
            return;
        };
        // Each file has holes around its data. The same commands change a local copy.
        let script = "head -c 64k /dev/urandom >data; mkdir local
            for file in one/plain one/journaled local/plain local/journaled; do
                : >$file; chown 7 $file; [ $file != one/journaled ] || chattr +j $file
                dd if=data of=$file bs=64k seek=1 status=none; truncate -s 1m $file
            done
            for change in 'fallocate -p -o 100 -l 200' 'fallocate -p -o 100 -l 66000' 'truncate -s 500001' \\
                'fallocate -p -o 120000 -l 99999' 'truncate -s 2m' 'truncate -s 100001' 'truncate -s 5'; do
                for name in plain journaled; do
                    ! dd if=/dev/zero of=one/old bs=1M oflag=append conv=notrunc 2>/dev/null
                    $change one/$name; $change local/$name; cmp one/$name local/$name
                done
            done";
        stage.sh(&stage.path(""), script);
        stage.finish(mounts);
    }
}
