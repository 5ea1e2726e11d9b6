//! Tests `dlm workload`, which has filesystem nodes run verified I/O while it injects faults. Checks against real
//! servers and nodes what it prints and saves, and how it handles faults and an interrupt from the user.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use glockwork_testing::child::write_program;
use glockwork_testing::output::{assert_contains, assert_one_line, succeeded};
use glockwork_testing::programs::program;
use glockwork_testing::servers::Leases;
use rustix::process::Signal;
use serde_json::Value;
use tests::cluster::has_userfaultfd;
use tests::process::{Nodes, PATIENCE, Process, Servers, until, within};
use tokio::process::Command;
use tokio::time::sleep;

/// Runs `test` with three lock servers and `count` nodes, all of which allow faults.
pub(crate) async fn on_nodes(count: usize, test: impl AsyncFnOnce(&Servers, &mut Nodes)) {
    on_nodes_with(Leases::LONG, count, test).await;
}

pub(crate) async fn on_nodes_with(
    leases: Leases,
    count: usize,
    test: impl AsyncFnOnce(&Servers, &mut Nodes),
) {
    if !has_userfaultfd() {
        return;
    }
    within(PATIENCE * 3, "the test", async {
        let servers = Servers::with(leases, 3, &["--allow-faults"]).await;
        let mut nodes = Nodes::start(&servers, count, &["--allow-faults"]).await;
        nodes.found(count, &[]).await;
        test(&servers, &mut nodes).await;
    })
    .await;
}

pub(crate) fn workload(servers: &Servers, arguments: &[&str]) -> Command {
    let mut command = Command::new(program("dlm"));
    command
        .args(["--endpoints", &servers.endpoints(), "workload"])
        .args(arguments)
        .kill_on_drop(true);
    command
}

pub(crate) async fn finished(servers: &Servers, arguments: &[&str]) -> Output {
    let output = workload(servers, arguments).output().await;
    output.expect("a program")
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub(crate) fn document(output: &Output) -> Value {
    let text = &output.stdout;
    serde_json::from_slice(text).unwrap_or_else(|error| panic!("{error}: {}", stderr(output)))
}

/// Cuts the links between a server, such as `server2`, and the other servers.
async fn cut_off(servers: &Servers, name: &str) {
    let number: Option<usize> = name.strip_prefix("server").and_then(|n| n.parse().ok());
    let number = number.expect("a server's name");
    for other in servers.numbers().filter(|&other| other != number) {
        let link = format!("{number},{other}");
        servers.fault(1, &["partition", &link], true).await;
    }
}

fn faults(run: &Value) -> &Vec<Value> {
    run["verdict"]["faults"].as_array().expect("a list")
}

#[tokio::test]
async fn a_run_is_printed_kept_and_read_again_and_policies_are_compared() {
    on_nodes(3, async |servers, _| {
        let out = servers.dir().join("runs");
        let at = out.display().to_string();
        let one = ["--seconds", "1", "--group", "mixed", "--out", &at];
        let report = succeeded(&finished(servers, &one).await);
        assert!(report.contains("The run was clean"), "{report}");
        assert!(
            report.lines().all(|line| line.chars().count() <= 100),
            "{report}"
        );

        let kept: Vec<PathBuf> = fs::read_dir(&out)
            .unwrap()
            .map(|one| one.unwrap().path())
            .collect();
        let [kept] = &kept[..] else {
            panic!("{kept:?}")
        };
        for file in [
            "run.json",
            "report.txt",
            "config.toml",
            "ops.svg",
            "latency.svg",
            "costs.svg",
        ] {
            assert!(kept.join(file).exists(), "{file}");
        }
        let again = ["report", &kept.display().to_string()];
        let output = finished(servers, &again).await;
        assert_eq!(String::from_utf8_lossy(&output.stdout), report);

        let both = [
            "--compare=block,ordered",
            "--seconds",
            "1",
            "--no-save",
            "--json",
        ];
        let output = finished(servers, &both).await;
        assert!(output.status.success(), "{}", stderr(&output));
        let runs = document(&output);
        let runs = runs["runs"]
            .as_array()
            .or(runs.as_array())
            .expect("runs")
            .clone();
        assert_eq!(runs.len(), 2);
        assert_eq!(runs[0]["config"]["policy"], "block");
        assert!(runs[1]["total"]["ops"].as_u64() > Some(0), "{}", runs[1]);
        assert!(runs[1]["deadlock"].is_null());
    })
    .await;
}

#[tokio::test]
async fn nodes_keep_their_own_policy_unless_a_run_gives_them_another() {
    if !has_userfaultfd() {
        return;
    }
    let servers = Servers::new(1, &[]).await;
    let mut nodes = Nodes::start(&servers, 2, &["--policy", "nofault"]).await;
    nodes.found(2, &[]).await;
    for (flag, name) in [
        ("--policy=ordered", "ordered"),
        ("--seed=1", "nofault"),
        ("--policy=node2=ordered", "nofault+ordered"),
        ("--policy=ordered,try-cycle", "try-cycle+ordered"),
    ] {
        let report = dlm(&servers, &format!("workload --seconds 1 --no-save {flag}")).await;
        assert_contains(&report, &[&format!("cross under {name}\n")]);
        assert_eq!(
            dlm(&servers, "node list").await.matches("nofault").count(),
            2
        );
    }
}

#[tokio::test]
async fn a_kept_deadlock_outlasts_its_run_until_an_interrupt_and_is_saved_with_its_picture() {
    on_nodes(3, async |servers, _| {
        let mut command = workload(
            servers,
            &["--policy=block", "--keep-deadlock", "--seconds=3"],
        );
        let log = servers.dir().join("kept.log");
        let mut run = Process::start("workload", command.current_dir(servers.dir()), &log).unwrap();
        run.until_it_says("is kept until Ctrl-C").await;
        sleep(Duration::from_secs(4)).await;
        let endpoints = servers.endpoints().parse().unwrap();
        until("the graph shows it", async || {
            let graph = dlm_admin::inspect::graph(&endpoints).await;
            graph.is_ok_and(|it| it.proven().next().is_some())
        })
        .await;
        run.signal(Signal::INT);
        assert!(run.wait().await.success(), "{}", run.log());
        let saved = fs::read_dir(servers.dir().join("runs"))
            .unwrap()
            .next()
            .unwrap();
        let picture = fs::read_to_string(saved.unwrap().path().join("deadlock.svg")).unwrap();
        assert!(picture.contains("</svg>"));
    })
    .await;
}

#[tokio::test]
async fn workload_survives_a_killed_node_and_a_partitioned_server() {
    // The scenario's faults have to outlast the leases.
    on_nodes_with(Leases::Of(5000), 3, async |servers, nodes| {
        let control = Control::new(servers.dir());
        let scenario = servers.dir().join("broken.toml");
        let text = r#"
            [workload]
            seconds = 16
            [[at]]
            time = "1s"
            do = "kill"
            target = "node2"
            for = "1s"
            [[at]]
            time = "1500ms"
            do = "cut"
            target = "a-follower"
            for = "3s"
        "#;
        fs::write(&scenario, text).unwrap();
        let scenario = scenario.display().to_string();
        let script = control.script.display().to_string();
        let arguments = [
            "--scenario",
            &scenario,
            "--control",
            &script,
            "--no-save",
            "--json",
        ];
        let mut command = workload(servers, &arguments);
        let running = command.output();
        tokio::pin!(running);
        let output = loop {
            tokio::select! {
                output = &mut running => break output.expect("a program"),
                order = control.order() => {
                    let (verb, name) = order.split_once(' ').expect("a verb and a name");
                    let number = name.strip_prefix("node").and_then(|n| n.parse().ok());
                    match (verb, number) {
                        ("kill", Some(number)) => nodes.process(number).kill().await,
                        ("restart", Some(number)) => nodes.start_again(number),
                        ("partition", None) => cut_off(servers, name).await,
                        ("heal", None) => servers.fault(1, &["heal"], true).await,
                        _ => panic!("{order}"),
                    }
                    control.done(&order);
                }
            }
        };
        let run = document(&output);
        assert!(
            output.status.success(),
            "{} {:?}",
            stderr(&output),
            faults(&run)
        );
        assert_eq!(run["verdict"]["clean"], true);
        assert_eq!(run["verdict"]["sessions_excused"], 1, "{}", run["verdict"]);
        let said = stderr(&output);
        assert_contains(&said, &["declared dead: its lease ran out"]);
        assert_contains(&said, &["a new session resumes the workload"]);
        assert_eq!(run["checked"]["count"], 0);
    })
    .await;
}

#[tokio::test]
async fn a_run_whose_faults_fail_or_are_left_out_has_a_report_and_is_not_clean() {
    on_nodes(2, async |servers, _| {
        let scenario = servers.dir().join("cuts.toml");
        let cut =
            |node| format!("[[at]]\ntime = '0s'\ndo = 'cut'\ntarget = '{node}'\nfor = '100ms'\n");
        fs::write(&scenario, cut("node1") + &cut("node2")).unwrap();
        for (script, finding, cuts) in [
            ("[ $0 = heal ]", "cut node2 failed", 0),
            ("[ $0 != heal ]", "heal node1 failed", 2),
            (
                "[ $0 = heal ] || exec sleep 50",
                "before 2 of the scenario's 2 faults",
                1,
            ),
        ] {
            let mut command = workload(servers, &["--seconds=4", "--no-save", "--json"]);
            command.arg(format!("--control=sh -c '{script}'"));
            let output = command
                .arg("--scenario")
                .arg(&scenario)
                .output()
                .await
                .unwrap();
            let run = document(&output);
            assert_eq!(output.status.code(), Some(1), "{script}");
            assert_contains(&run["verdict"].to_string(), &[finding]);
            let events = run["events"].as_array().unwrap().iter();
            assert_eq!(events.filter(|event| event["kind"] == "cut").count(), cuts);
        }
    })
    .await;
}

/// Runs a command line of `dlm`, and returns its output.
pub(crate) async fn dlm(servers: &Servers, line: &str) -> String {
    let output = servers.dlm_command().args(line.split(' ')).output().await;
    succeeded(&output.unwrap())
}

#[tokio::test]
async fn a_scenario_cuts_and_slows_single_links_and_excuses_nobody() {
    on_nodes(2, async |servers, _| {
        let (scenario, out) = (servers.dir().join("links.toml"), servers.dir().join("runs"));
        let text = "at = [
            { time = '0s', do = 'cut', target = 'a-follower', peer = 'a-follower', for = '100ms' },
            { time = '1s', do = 'slow', target = 'node2', peer = 'server1', delay = '1ms', one-way = 'to' },
        ]";
        fs::write(&scenario, text).unwrap();
        let mut command = workload(servers, &["--seconds=6", "--json", "--scenario"]);
        command.arg(&scenario).arg("--out").arg(&out);
        let (output, listed) = tokio::join!(command.output(), async {
            loop {
                match dlm(servers, "fault list").await {
                    listed if listed.contains("delay") => break listed,
                    _ => sleep(Duration::from_millis(100)).await,
                }
            }
        });
        let rows = listed.lines().skip(1).flat_map(str::split_whitespace);
        assert_eq!(Vec::from_iter(rows).join(" "), "1 node2 delay 1ms until healed");
        let run = document(&output.unwrap());
        assert_eq!(run["verdict"]["clean"], true, "{}", run["verdict"]);
        let events = run["events"].as_array().unwrap();
        assert_eq!(events[0]["kind"], "cut");
        assert_eq!(events[2]["text"], "server 1 -> node2: 1 ms late");
        assert!(events.iter().all(|one| one["nodes"].is_null() && one["servers"].is_null()));
        assert_eq!(dlm(servers, "fault list").await, "There are no faults.\n");
        let kept = fs::read_dir(&out).unwrap().next().unwrap().unwrap().path();
        let again = fs::read_to_string(kept.join("config.toml")).unwrap();
        assert_eq!(again.matches("peer = ").count(), 3, "{again}");
    })
    .await;
}

#[tokio::test]
async fn the_status_lists_a_storage_fault_while_it_lasts() {
    on_nodes(2, async |servers, _| {
        for (how, expected) in [
            (
                "slow --delay 5ms",
                &["node2 has an injected fault: its storage takes 5ms longer"][..],
            ),
            ("stall", &["node2 has an injected fault: its storage hangs"]),
            ("works", &[]),
        ] {
            dlm(servers, &format!("node store node2 {how}")).await;
            within(PATIENCE, how, async {
                loop {
                    let status = dlm(servers, "status").await;
                    let faults = status.lines().filter(|line| line.contains("injected"));
                    let faults = faults.filter_map(|line| line.trim().split(';').next());
                    if Vec::from_iter(faults) == expected {
                        break;
                    }
                    sleep(Duration::from_millis(100)).await;
                }
            })
            .await;
        }
    })
    .await;
}

#[tokio::test]
async fn interrupted_workload_leaves_no_fault_active() {
    interrupt(Signal::INT).await;
}

#[tokio::test]
async fn a_workload_whose_terminal_closes_leaves_no_fault_active() {
    interrupt(Signal::HUP).await;
}

async fn interrupt(signal: Signal) {
    on_nodes(2, async |servers, _| {
        let scenario = servers.dir().join("stalled.toml");
        let text = "[workload]\nseconds = 60\n[[at]]\ntime = \"0s\"\ndo = \"stall-store\"\ntarget = \"node1\"\n\
                    [[at]]\ntime = \"100ms\"\ndo = \"slow\"\ntarget = \"node2\"\ndelay = \"1ms\"\n";
        fs::write(&scenario, text).unwrap();
        let scenario = scenario.display().to_string();
        let log = servers.dir().join("workload.log");
        let inner = workload(servers, &["--scenario", &scenario, "--no-save"]).into_std();
        // The tests may run under nohup.
        let mut command = Command::new("env");
        command.arg("--default-signal=HUP").arg(inner.get_program());
        command.args(inner.get_args()).kill_on_drop(true);
        let mut process = Process::start("workload", &mut command, &log).expect("a program");
        while !process.log().contains("slow") {
            assert!(process.ended().is_none(), "{}", process.log_tail());
            sleep(Duration::from_millis(50)).await;
        }
        process.signal(signal);
        let ended = process.wait().await;
        assert_eq!(ended.code(), Some(130), "{}", process.log_tail());
        assert!(process.log().contains("were not verified afterwards"), "{}", process.log());
        // No fault remains, and the nodes accept the next workload.
        let listed: Value = dlm(servers, "fault list --json").await.parse().unwrap();
        assert_eq!(listed["faults"].as_array().map(Vec::len), Some(0), "{listed}");
        dlm(servers, "workload --seconds 1 --no-save").await;
    })
    .await;
}

#[tokio::test]
async fn invalid_workload_fails_with_a_one_line_error() {
    if !has_userfaultfd() {
        return;
    }
    within(PATIENCE, "the refusals", async {
        let servers = Servers::new(3, &[]).await;
        let said = async |arguments: &[&str], code: i32| {
            let output = finished(&servers, arguments).await;
            assert_eq!(
                output.status.code(),
                Some(code),
                "{arguments:?}: {}",
                stderr(&output)
            );
            stderr(&output)
        };
        assert_one_line(&said(&["--no-save"], 1).await, &["fs-node run"]);
        let mut nodes = Nodes::start(&servers, 2, &[]).await;
        nodes.found(2, &[]).await;
        let kill = servers.dir().join("kill.toml");
        fs::write(
            &kill,
            "[[at]]\ntime = \"1s\"\ndo = \"kill\"\ntarget = \"node2\"\n",
        )
        .unwrap();
        let kill = kill.display().to_string();
        for (arguments, code, says) in [
            (&["--nodes", "node9"][..], 1, "node1, node2"),
            (&["--seconds", "0"], 2, "seconds"),
            (&["--io-size", "5000"], 2, "multiple of 4096"),
            (
                &["--io-size", "4m", "--files", "64", "--no-save"],
                1,
                "fs-node mkfs",
            ),
            (&["--scenario", "/nowhere.toml"], 2, "/nowhere.toml"),
            (&["--scenario", &kill], 2, "--control"),
            (&["--policy", "block", "--compare"], 2, "--compare"),
            (&["--policy", "node9=block"], 2, "node1, node2"),
            (&["--policy", "block,block,block"], 2, "one for each node"),
            (&["--exec", "true"], 2, "--control"),
            (&["--exec", "true", "--control", "true"], 1, "did not start"),
            (&["report", "/nowhere"], 1, "/nowhere"),
        ] {
            let text = said(arguments, code).await;
            assert!(text.contains(says), "{arguments:?}: {text}");
        }
    })
    .await;
}

#[tokio::test]
async fn the_users_program_is_verified_by_its_exit_status_on_each_node() {
    on_nodes(2, async |servers, _| {
        let here = r#"sh -c 'shift; exec "$@"'"#;
        let program =
            "sleep 600 & seq 9999; echo $GLOCKWORK_NODE >&2; [ $GLOCKWORK_NODE = node1 ] || exit 7";
        let arguments = ["--control", here, "--exec", program, "--no-save", "--json"];
        let output = finished(servers, &arguments).await;
        assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
        let run = document(&output);
        assert_eq!(run["findings"].as_array().unwrap().len(), 1);
        for (index, status) in [0, 7].into_iter().enumerate() {
            let attempt = &run["attempts"][index];
            assert_eq!(attempt["status"], status);
            assert!(attempt["output_dropped_bytes"].as_u64() > Some(0));
            let end = format!("9999\nnode{}\n", index + 1);
            assert!(attempt["output"].as_str().unwrap().ends_with(&end));
        }
    })
    .await;
}

/// A `--control` script that passes each order to the test, and waits until the test has carried it out.
struct Control {
    script: PathBuf,
    orders: PathBuf,
    done: PathBuf,
}

impl Control {
    fn new(dir: &Path) -> Self {
        let of = |name: &str| dir.join(name);
        let (script, orders, done) = (of("control"), of("orders"), of("done"));
        fs::create_dir(&orders).unwrap();
        fs::create_dir(&done).unwrap();
        let text = format!(
            "#!/bin/sh\ntouch \"{}/$1 $2\"\nwhile [ ! -e \"{}/$1 $2\" ]; do sleep 0.05; done\n",
            orders.display(),
            done.display()
        );
        write_program(&script, &text);
        Self {
            script,
            orders,
            done,
        }
    }

    /// Waits for the next order, such as `kill node2`.
    async fn order(&self) -> String {
        loop {
            if let Some(order) = fs::read_dir(&self.orders).unwrap().next() {
                let order = order.unwrap();
                fs::remove_file(order.path()).unwrap();
                return order.file_name().into_string().unwrap();
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    fn done(&self, order: &str) {
        fs::write(self.done.join(order), "").unwrap();
    }
}
