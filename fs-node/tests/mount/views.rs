//! Tests how status commands, metrics and the web page show a mount that hangs on its disk, is paused for lack of a
//! lock server, or has failed. A *stage* is a test cluster.

use std::fs;

use glockwork_testing::needs::has_installed;
use glockwork_testing::net::{free_address, get};
use glockwork_testing::wait::until;

use crate::stage::{Plan, Stage, is_mounted, outcome, run};

/// Returns all that a `dlm` command prints, whether it succeeds or not.
fn said(stage: &Stage, line: &str) -> String {
    outcome(&mut stage.dlm(&Vec::from_iter(line.split(' ')))).1
}

pub(crate) fn metric(http: &str, name: &str) -> f64 {
    let text = get(http, "/metrics").unwrap();
    let line = text.lines().find(|line| line.starts_with(name));
    let (_, value) = line.and_then(|line| line.rsplit_once(' ')).expect(name);
    value.parse().unwrap()
}

#[test]
fn every_view_answers_and_names_a_disk_that_hangs() {
    let Some(stage) = Stage::small() else {
        return;
    };
    let http = &free_address();
    let one = stage.mount("one", &["--quota", "on", "--http-listen", http]);
    let stop = stage.stop_at(&one, &["before-read", "before-write", "before-beat"]);
    let mut writer = stage.start("echo kept >one/file && sync one/file");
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

    stage.await_request(&one, &["a disk request has been pending"]);
    drop(stop);
    assert!(writer.wait().unwrap().success());
    until("the hang is over", || {
        !said(&stage, "status").contains(&disk)
    });
    stage.finish([one]);
}

#[test]
fn a_mount_retries_after_errors_of_a_storage_path() {
    let Some(stage) = Stage::small().filter(|_| has_installed("strace", "strace")) else {
        return;
    };
    let one = stage.mount("one", &[]);
    let strace = stage.inject(one.pid(), "preadv,pwritev", "error=ENOLINK:when=1..2");
    stage.sh(&one.dir, "echo kept >file; sync file");
    drop(strace);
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
    drop(strace);
    one.await_log("withdrawn", 1);
}

#[test]
fn the_status_shows_a_paused_mount_although_no_server_answers() {
    let Some(stage) = Stage::skipping() else {
        return;
    };
    let http = &free_address();
    let one = stage.mount("one", &["--http-listen", http]);
    let shows = |line| {
        let (said, at) = (said(&stage, line), format!("{}: ", one.dir.display()));
        said.lines()
            .any(|line| line.contains(&at) && line.contains("paused"))
    };
    stage.crash_server(0, || {
        stage.skip_lease(&one);
        until("the status shows the pause", || shows("status"));
        assert!(shows("status --json"));
        let json = stage.dlm(&["status", "--json"]).output().unwrap();
        assert_eq!((json.status.code(), json.stdout), (Some(1), vec![]));
        let health = get(http, "/health").unwrap();
        assert!(
            health.contains(" 503 ") && health.contains("paused: "),
            "{health}"
        );
        assert!(metric(http, "glockwork_node_mount_paused_seconds") > 0.0);
    });
    // A lone server has forgotten the session.
    until("the pause is over", || !shows("status"));
}

#[test]
fn the_status_shows_a_failed_mount_here_and_to_the_cluster() {
    let Some(stage) = Stage::small() else {
        return;
    };
    let _one = stage.mount("one", &[]);
    run(&mut stage.dlm(&["node", "withdraw", "one", "--why", "a drill"]));
    until("both parts of the status say why", || {
        let status = said(&stage, "status");
        status.starts_with("this host's mounts:")
            && status.contains("failed: told to withdraw: a drill")
    });
}

#[test]
fn the_web_page_begins_with_the_servers_and_the_mounts() {
    let http: &str = free_address().leak();
    let plan = Plan {
        server_flags: vec!["--http-listen", http].leak(),
        ..Plan::default()
    };
    let Some(stage) = Stage::with(plan) else {
        return;
    };
    let one = stage.mount("one", &[]);
    let row = |state: &str| format!("<td>{}</td><td>{state}", one.dir.display());
    until("the page has the mount", || {
        get(http, "/").unwrap().contains(&row("mounted"))
    });
    let page = get(http, "/").unwrap();
    let parts = [
        ">Servers<",
        ">Mounts<",
        ">Sessions<",
        ">Lock graph<",
        ">History<",
    ];
    assert!(parts.map(|part| page.find(part).expect(part)).is_sorted());

    run(&mut stage.dlm(&["node", "withdraw", "one", "--why", "a <drill>"]));
    until("the page says why it has failed", || {
        let page = get(http, "/").unwrap();
        page.contains(&row("failed: told to withdraw: a &lt;drill&gt;"))
            && page.contains("a mount is in trouble")
    });
}

#[test]
fn the_status_shows_a_mount_that_waits_for_the_servers() {
    let Some(stage) = Stage::small() else { return };
    fs::create_dir(stage.path("one")).unwrap();
    let waits = || said(&stage, "status").contains("one: waiting for the lock servers");
    let mut daemon = None;
    stage.crash_server(0, || {
        let mut mount = stage.mount_command("one", &stage.volume, &["--wait", "forever"]);
        daemon = mount.spawn().ok();
        until("the status shows the wait", waits);
    });
    until("the volume is mounted", || is_mounted(&stage.path("one")));
    assert!(!waits());
    run(&mut stage.fs_node(&["umount", "one"]));
    assert!(daemon.unwrap().wait().unwrap().success());
}

#[test]
fn the_status_names_a_frozen_a_full_a_waiting_and_a_detached_mount() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    let shows = |words: &str| run(&mut stage.dlm(&["status"])).contains(words);
    run(stage
        .fs_node(&["freeze", "--timeout", "200"])
        .arg(&stage.volume));
    assert!(shows("is frozen"));
    run(stage.fs_node(&["thaw"]).arg(&stage.volume));

    stage.sh(&one.dir, "! cat /dev/zero >large");
    until("it is full", || shows("is full"));
    stage.sh(&one.dir, "rm large; echo text >file");
    until("all is well", || !shows("TROUBLE"));

    one.signal(rustix::process::Signal::STOP);
    let mut reader = stage
        .command("cat")
        .arg(other.path("file"))
        .spawn()
        .unwrap();
    until("a request waits", || {
        shows("has not replied to a request for")
    });
    one.signal(rustix::process::Signal::CONT);
    assert!(reader.wait().unwrap().success());

    let open = fs::File::open(one.path("file")).unwrap();
    stage.detach(&one.dir);
    until("it is detached", || {
        shows("is detached from its mount point")
    });
    drop(open);
    assert!(one.wait().success());
    stage.finish([other]);
}
