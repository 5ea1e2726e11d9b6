//! Tests that the graph of lock holders and waiters (`dlm graph`) names a mount's programs and files, safely escaped,
//! shows their deadlocks, and finds files by their paths.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::Stdio;

use glockwork_testing::needs::has_installed;
use glockwork_testing::net::{free_address, get};
use glockwork_testing::wait::until;
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::process::Signal;

use crate::python::Python;
use crate::stage::{Plan, Stage, run};

/// A file name with characters that a terminal, Graphviz or a browser would interpret.
const ODD: &str = "<b>\"\\\u{1b}[2J\n\u{202e}";
const ODD_AS_TEXT: &str = "<b>\"\\?[2J?\\u202e";

/// Waits until a line of the graph has all these parts.
#[track_caller]
fn shows(stage: &Stage, parts: &[&str]) {
    prints(stage, &["graph"], parts);
}

#[track_caller]
fn prints(stage: &Stage, command: &[&str], parts: &[&str]) {
    until(&format!("{command:?} shows {parts:?}"), || {
        let text = run(&mut stage.dlm(command));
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

/// Defines the parts of a job that takes one lock, says so, waits for the file `go`, and takes another. The process
/// that asks for the second lock leaves its id in a file, so that the test can end the cycle.
const JOBS: &str = r#"
then='echo $$ >$ME; until [ -e $GO ]; do sleep 0.05; done; exec "$@"'
python() { python3 -c "
import os, threading, time
from fcntl import *
one, two = open('$2', 'a'), open('$4', 'a')
$1(one, LOCK_EX)
$5
open('$ME', 'w').write('%d\n' % os.getpid())
while not os.path.exists('$GO'): time.sleep(0.05)
$3(two, LOCK_EX)"; }
"#;

/// Checks that `Waits.List` has in its fields what the views say in a cycle's `title`.
fn check_typed_cycle(stage: &Stage, title: &str) {
    if has_installed("grpcurl", "grpcurl") {
        let call = ["-plaintext", &stage.endpoints(), "glockwork.v1.Waits/List"];
        let is_certain = title.starts_with("DEADLOCK");
        let kind = if is_certain {
            "KIND_DEADLOCK"
        } else {
            "KIND_SUSPECTED"
        };
        until("the reply has the cycle", || {
            let said = run(stage.command("grpcurl").args(call));
            said.contains(kind)
                && said.contains("mayContinue") != is_certain
                && said.contains("OBSTACLE_COMMAND") != title.ends_with('2')
        });
    }
}

#[test]
fn cycles_of_programs_are_shown_and_not_broken() {
    let Some(stage) = Stage::small().filter(|it| Python::start(it).is_some()) else {
        return;
    };
    let mounts = stage.pair(&[]);
    let (plain, suspected) = ("python flock b flock a", "Suspected deadlock of 2");
    let thread = "python flock a flock b 'threading.Thread(target=time.sleep, args=[999], daemon=True).start()'";
    let orphan = "python flock a flock b 'os.fork() and os._exit(0)' | cat";
    let cases = [
        (["python flock a flock b", plain], "DEADLOCK of 2"),
        (
            ["python flock a lockf b", "python lockf b flock a"],
            "DEADLOCK of 2",
        ),
        ([thread, plain], suspected),
        ([orphan, plain], suspected),
        (
            [r#"flock a sh -c "$then" - flock b true"#, plain],
            "DEADLOCK of 3",
        ),
        (
            [
                r#"exec 8>a 9>b; flock 8; sh -c "$then" - flock 9; true"#,
                plain,
            ],
            "DEADLOCK of 3",
        ),
        (
            [
                r#"flock a sh -c "$then" - $DLM lock x -- true"#,
                r#"$DLM lock x -- sh -c "$then" - flock a true"#,
            ],
            "DEADLOCK of 4",
        ),
    ];
    for (case, (scripts, title)) in cases.into_iter().enumerate() {
        let go = stage.path(&format!("go{case}"));
        let jobs = [0, 1].map(|at| {
            let (mut job, me) = (stage.command("sh"), go.with_extension(at.to_string()));
            job.args(["-c", &format!("{JOBS}{}", scripts[at])])
                .current_dir(&mounts[at].dir);
            let job = job
                .env("DLM", stage.dlm(&[]).get_program())
                .env("ME", &me)
                .env("GO", &go)
                .spawn();
            until("the job has its first lock", || {
                fs::read(&me).is_ok_and(|it| it.ends_with(b"\n"))
            });
            job
        });
        fs::write(&go, "").unwrap();
        for view in [
            &["graph"][..],
            &["status"],
            &["top", "--once"],
            &["graph", "--cycles-only"],
        ] {
            prints(&stage, view, &[title]);
        }
        check_typed_cycle(&stage, title);
        stage.sh(&stage.path(""), &format!("kill $(cat go{case}.0)"));
        let [_, other] = jobs.map(|job| job.unwrap().wait().unwrap());
        assert!(other.success(), "{scripts:?}");
        shows(&stage, &["no deadlock"]);
    }
    stage.finish(mounts);
}

#[test]
fn a_holder_that_works_beside_its_waiting_child_or_thread_is_in_no_cycle() {
    let Some(stage) = Stage::small() else { return };
    let mount = stage.mount("one", &[]);
    let script = format!(
        "exec 9>a; flock 9; flock a true 9>&- &
        until {0:?} graph >../graph; grep -q 'waits for' ../graph; do :; done; flock -u 9; wait; cat ../graph",
        stage.dlm(&[]).get_program()
    );
    assert!(stage.sh(&mount.dir, &script).contains("no deadlock"));
    let [held, wanted] = [(); 2].map(|()| File::open(mount.path("a")).unwrap());
    flock(&held, FlockOperation::LockExclusive).unwrap();
    let waiter = std::thread::spawn(move || flock(wanted, FlockOperation::LockExclusive));
    prints(&stage, &["status"], &[&own_name(), "waits for EX"]);
    shows(&stage, &["no deadlock"]);
    drop(held);
    waiter.join().unwrap().unwrap();
    stage.finish([mount]);
}

#[test]
fn files_are_found_by_path_and_number_and_shown_with_their_bytes() {
    let Some(stage) = Stage::small() else { return };
    let Some(mut python) = Python::start(&stage) else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    stage.sh(&one.dir, "touch idle job; ln -s job link");
    python.run(&format!(
        "import fcntl; f = open({:?}, 'a'); fcntl.lockf(f, fcntl.LOCK_EX, 100, 100)",
        one.path("job")
    ));
    let [job, idle] = ["job", "idle"].map(|name| one.path(name).metadata().unwrap().ino());
    let path = |name| other.path(name).display().to_string();
    for name in [
        &path("job"),
        &path("link"),
        &path("j*"),
        "one/job",
        &job.to_string(),
    ] {
        prints(
            &stage,
            &["graph", "--resource", name],
            &["python3[", "holds EX of bytes 100-199"],
        );
        prints(
            &stage,
            &["locks", "--name", name],
            &["bytes 112-127", "python3["],
        );
        prints(
            &stage,
            &["history", "glockwork", name],
            &[&format!("inode {job:#x}:")],
        );
    }
    let cached = run(&mut stage.dlm(&["graph", "--resource", &path("idle")]));
    assert!(
        cached.contains(&format!("inode {idle:#x}")) && !cached.contains(&format!("{job:#x}")),
        "{cached}"
    );
    // The path may be the name of a free lock.
    for (view, says) in [
        (&["graph", "--resource"][..], "no file is known"),
        (&["locks", "--json", "--name"], r#"{"locks": []}"#),
    ] {
        let output = stage.dlm(view).arg(path("none")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(output.stdout.starts_with(says.as_bytes()), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("ls -i"));
    }

    let script = "until [ -e stop ]; do echo >>one/idle; echo >>other/idle; sleep 0.1; done";
    let mut bouncing = stage.start(script);
    prints(
        &stage,
        &["top", "--once", "--size", "300x40"],
        &[&format!("inode {idle:#x} /"), "/idle"],
    );
    let watch = format!(
        "{:?} watch --resource one/idle | grep -m1 inode",
        stage.dlm(&[]).get_program()
    );
    assert!(
        stage
            .sh(&stage.path(""), &watch)
            .contains(&format!("{idle:#x}"))
    );
    fs::write(stage.path("stop"), "").unwrap();
    bouncing.wait().unwrap();
    drop(python);
    stage.finish([one, other]);
}
