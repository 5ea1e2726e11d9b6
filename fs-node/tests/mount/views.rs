//! What an operator sees of a mount whose disk hangs or falters, that is paused, or that has failed.

use std::fs;
use std::process::Child;

use glockwork_testing::needs::has_installed;
use glockwork_testing::net::{free_address, get};
use glockwork_testing::wait::until;
use rustix::process::{Pid, Signal, kill_process};

use crate::stage::{Stage, run};

/// Returns all that a `dlm` command prints, whether it succeeds or not.
fn said(stage: &Stage, line: &str) -> String {
    let output = stage
        .dlm(&Vec::from_iter(line.split(' ')))
        .output()
        .unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn metric(http: &str, name: &str) -> f64 {
    let text = get(http, "/metrics").unwrap();
    let line = text.lines().find(|line| line.starts_with(name));
    let (_, value) = line.and_then(|line| line.rsplit_once(' ')).expect(name);
    value.parse().unwrap()
}

fn detach(mut strace: Child) {
    kill_process(Pid::from_child(&strace), Signal::KILL).unwrap();
    strace.wait().unwrap();
}

#[test]
fn every_view_answers_and_names_a_disk_that_hangs() {
    let Some(stage) = Stage::small().filter(|_| has_installed("strace", "strace")) else {
        return;
    };
    let http = &free_address();
    let one = stage.mount("one", &["--quota", "on", "--http-listen", http]);
    let strace = stage.inject(one.pid(), "preadv,pwritev,fdatasync", "delay_enter=200s");
    let mut writer = stage.command("sh");
    writer.args(["-c", "echo kept >one/file && sync one/file"]);
    let mut writer = writer.spawn().unwrap();
    let disk = format!("the disk {} ", stage.volume.display());

    // The node has never read its free space.
    until("the list names the disk", || {
        let list = said(&stage, "node list");
        assert!(!list.contains("cut off"), "{list}");
        list.lines()
            .any(|line| line.contains(" idle ") && line.contains(&disk))
    });
    for view in [
        "status",
        "status --json",
        "graph",
        "top --once --size 200x40",
        "node quotas one",
    ] {
        until(view, || said(&stage, view).contains(&disk));
    }
    assert!(run(&mut stage.dlm(&["node", "glocks", "one"])).contains("G:"));
    assert!(get(http, "/health").unwrap().contains(&disk));
    let waited = format!(
        "glockwork_node_disk_wait_seconds{{disk={:?}}}",
        stage.volume
    );
    assert!(metric(http, &waited) >= 4.0);

    detach(strace);
    assert!(writer.wait().unwrap().success());
    until("the hang is over", || {
        !said(&stage, "status").contains(&disk)
    });
    stage.finish([one]);
}

#[test]
fn a_mount_outlasts_the_errors_of_a_path() {
    let Some(stage) = Stage::small().filter(|_| has_installed("strace", "strace")) else {
        return;
    };
    let one = stage.mount("one", &[]);
    let strace = stage.inject(one.pid(), "preadv,pwritev", "error=ENOLINK:when=1..2");
    stage.sh(&one.dir, "echo kept >file; sync file");
    detach(strace);
    assert!(one.log().contains("the node tries again"), "{}", one.log());
    one.unmount();
    let one = stage.mount("one", &[]);
    assert_eq!(fs::read(one.path("file")).unwrap(), b"kept\n");
    stage.finish([one]);
}

#[test]
fn a_failed_flush_of_a_file_is_not_repeated() {
    let Some(stage) = Stage::small().filter(|_| has_installed("strace", "strace")) else {
        return;
    };
    let one = stage.mount("one", &[]);
    let strace = stage.inject(one.pid(), "fdatasync", "error=ENOLINK:when=1");
    stage.sh(&one.dir, "! (echo lost >file && sync file)");
    detach(strace);
    until("it withdraws", || one.log().contains("withdrawn"));
}
