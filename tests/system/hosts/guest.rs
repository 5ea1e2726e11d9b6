//! Runs filesystem nodes in qemu under the oldest supported kernel, and checks that suspending the virtual machine for
//! longer than a lease makes a client consider its locks lost. The test runs its own executable inside the guest.

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{env, thread};

use dlm_locks::Mode;
use glockwork_testing::emulator::Emulator;
use glockwork_testing::programs::program;
use glockwork_testing::servers::LONG_LEASE_MS;

use super::{INSIDE, new_cluster};

/// The console line at which the host suspends the guest.
const PAUSE_NOW: &str = "the guest holds a lock";

/// How long the guest stays suspended: longer than a lease.
const PAUSE: Duration = Duration::from_millis(LONG_LEASE_MS as u64 + 2_000);

#[test]
fn nodes_work_on_linux_6_1_and_a_pause_ends_a_lease() {
    if env::var_os(INSIDE).is_some() {
        return hold_a_lock_through_a_pause();
    }
    let Some(emulator) = Emulator::find() else {
        return;
    };
    let files = [
        program("fs-node"),
        env::current_exe().expect("this program"),
    ];
    let (node, tests) = (files[0].display(), files[1].display());
    let script = format!(
        "export GLOCKWORK_REQUIRE=uffd GLOCKWORK_PROGRAMS=\"$(dirname '{node}')\"
        uname -r | grep '^6\\.1\\.'
        '{tests}' --test-threads 1 hosts::mappings::a_store
        (ulimit -n 64 && '{tests}' hosts::mappings::a_page)
        '{node}' demo --nodes 2 --tasks 1 --files 2 --seconds 1 --policy ordered 2>&1 | cat
        {INSIDE}=1 '{tests}' --nocapture hosts::guest::"
    );
    let mut paused_by = None;
    emulator.run(&files, &script, |line, monitor| {
        if line.contains(PAUSE_NOW) {
            let monitor = paused_by.insert(UnixStream::connect(monitor).expect("qemu's monitor"));
            monitor.write_all(b"stop\n").expect("paused");
            thread::sleep(PAUSE);
            monitor.write_all(b"cont\n").expect("continued");
        }
    });
    assert!(paused_by.is_some(), "the guest never took its lock");
}

/// Runs in the guest. The server is paused with it and goes on renewing, so only the client's clock can end the lease.
fn hold_a_lock_through_a_pause() {
    let cluster = new_cluster().expect("userfaultfd");
    let client = cluster.client("holder");
    cluster.block_on(async {
        let lockspace = client.lockspace("jobs").await.expect("a lockspace");
        let guard = lockspace.lock("job", Mode::Ex).await.expect("a lock");
        println!("{PAUSE_NOW}");
        let begun = std::time::Instant::now();
        let ended = tokio::time::timeout(Duration::from_secs(30), client.ended()).await;
        println!("after {:?} of the guest's time: {ended:?}", begun.elapsed());
        assert!(guard.is_lost());
    });
    let lease = cluster.client("successor").lease().expect("a lease");
    assert!(!lease.left().is_zero() && lease.left() <= lease.whole);
}
