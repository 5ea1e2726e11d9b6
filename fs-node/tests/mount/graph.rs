//! Tests that the graph of lock holders and waiters (`dlm graph`) names a mount's programs and files, safely escaped.

use std::fs::{self, File};
use std::process::Stdio;

use glockwork_testing::net::{free_address, get};
use glockwork_testing::wait::until;
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::process::Signal;

use crate::stage::{Plan, Stage, run};

/// A file name with characters that a terminal, Graphviz or a browser would interpret.
const ODD: &str = "<b>\"\\\u{1b}[2J\n\u{202e}";
const ODD_AS_TEXT: &str = "<b>\"\\?[2J?\\u202e";

/// Waits until a line of the graph has all these parts.
#[track_caller]
fn shows(stage: &Stage, parts: &[&str]) {
    until(&format!("the graph shows {parts:?}"), || {
        let text = run(&mut stage.dlm(&["graph"]));
        text.lines()
            .any(|line| parts.iter().all(|part| line.contains(part)))
    });
}

fn own_name() -> String {
    let name = fs::read_to_string("/proc/self/comm").unwrap();
    format!("{}[{}]", name.trim_end(), std::process::id())
}

#[test]
fn file_locks_show_their_programs_and_escaped_paths() {
    let http: &str = free_address().leak();
    let plan = Plan {
        size: "64m",
        server_flags: vec!["--http-listen", http].leak(),
        ..Plan::default()
    };
    let Some(stage) = Stage::with(plan) else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    let deep = "long".repeat(40);
    fs::create_dir(one.path(&deep)).unwrap();
    let held = File::create(one.path("new")).unwrap();
    let name = format!("{deep}/{ODD}");
    fs::rename(one.path("new"), one.path(&name)).unwrap();
    flock(&held, FlockOperation::LockExclusive).unwrap();
    // A program has the name of the link that starts it.
    let program = stage.path("<i>\"\u{1b}");
    std::os::unix::fs::symlink("/usr/bin/flock", &program).unwrap();
    let mut waiter = stage
        .command(program)
        .arg(other.path(&name))
        .arg("true")
        .spawn()
        .unwrap();

    let holder = format!(
        "{} on {}/{deep}/{ODD_AS_TEXT}",
        own_name(),
        one.dir.display()
    );
    let waits = format!(
        "<i>\"?[{}] on {}/{deep}/{ODD_AS_TEXT}",
        waiter.id(),
        other.dir.display()
    );
    shows(&stage, &[&holder, "holds EX"]);
    shows(&stage, &[&waits, "waits for EX"]);
    let drawn =
        |format| run(&mut stage.dlm(&["graph", "--waits-longer-than", "1ms", "--format", format]));
    let quoted = waits.replace('\\', "\\\\").replace('"', "\\\"");
    let dot = drawn("dot");
    assert!(
        dot.contains(&format!("[label=\"other/{quoted}\"];")) && dot.contains(" -> "),
        "{dot}"
    );
    let svg = drawn("svg");
    assert!(
        svg.contains("&lt;b&gt;") && !svg.contains("<b>") && !svg.contains("<i>"),
        "{svg}"
    );
    // No access rule covers the web page, so it shows no paths.
    until("the page shows the program", || {
        get(http, "/").unwrap().contains("other/&lt;i&gt;")
    });
    for path in ["/", "/graph.svg", "/graph.json"] {
        let body = get(http, path).unwrap();
        assert!(
            body.contains(&format!("[{}]", waiter.id())) && !body.contains(&deep),
            "{body}"
        );
        assert!(path == "/graph.json" || !body.contains("<i>"), "{body}");
    }

    fcntl_lock(&held, FlockOperation::LockExclusive).unwrap();
    flock(&held, FlockOperation::Unlock).unwrap();
    assert!(waiter.wait().unwrap().success());
    until("the graph shows the range's holder", || {
        let ranges = run(&mut stage.dlm(&["graph", "--lockspace", "glockwork.ranges"]));
        ranges.contains(&holder)
    });
    drop(held);
    stage.finish([one, other]);
}

#[test]
fn programs_that_wait_for_a_stopped_node_are_shown_with_their_files() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    fs::create_dir(one.path("dir")).unwrap();
    for name in ["dir/open", "dir/unseen"] {
        fs::write(one.path(name), "old").unwrap();
    }
    let open = File::options()
        .append(true)
        .open(other.path("dir/open"))
        .unwrap();
    for name in ["dir/open", "dir/unseen"] {
        fs::write(one.path(name), "new").unwrap();
    }
    assert!(!other.path("dir/none").exists());
    one.signal(Signal::STOP);
    let stat = stage
        .command("stat")
        .arg(other.path("dir/unseen"))
        .stdout(Stdio::null())
        .spawn();
    let echo = stage.command("echo").stdout(open).spawn();
    let mut programs = [
        ("stat", "unseen", stat.unwrap()),
        ("echo", "open", echo.unwrap()),
    ];
    for (program, file, child) in &programs {
        let line = format!(
            "{program}[{}] on {}/dir/{file} ",
            child.id(),
            other.dir.display()
        );
        shows(&stage, &[&line, "waits for"]);
    }
    one.signal(Signal::CONT);
    for (.., child) in &mut programs {
        assert!(child.wait().unwrap().success());
    }
    stage.finish([one, other]);
}
