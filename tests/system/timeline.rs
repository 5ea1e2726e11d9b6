//! Tests that a run of `dlm workload` tells what happened and under which conditions: the steps of a recovery, the
//! trace, the nodes' settings, and the medians of a comparison.

use std::fs;
use std::path::{Path, PathBuf};

use glockwork_testing::servers::Leases;
use serde_json::Value;
use tests::cluster::has_userfaultfd;
use tests::process::{Nodes, Servers, until};

use crate::workload::{dlm, document, finished, on_nodes, on_nodes_with, stderr};

/// Runs `dlm workload` with these arguments, saves the run in a new directory `out`, and returns the run's directory.
async fn saved(servers: &Servers, out: &str, arguments: &[&str]) -> PathBuf {
    let out = servers.dir().join(out);
    let output = finished(
        servers,
        &[arguments, &["--out", out.to_str().unwrap()]].concat(),
    )
    .await;
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{}{report}", stderr(&output));
    fs::read_dir(&out).unwrap().next().unwrap().unwrap().path()
}

fn read(directory: &Path, name: &str) -> String {
    fs::read_to_string(directory.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

fn json(directory: &Path, name: &str) -> Value {
    serde_json::from_str(&read(directory, name)).expect(name)
}

fn scenario(servers: &Servers, text: &str) -> String {
    let path = servers.dir().join("scenario.toml");
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Runs a scenario, and returns its document.
async fn played(servers: &Servers, text: &str, flags: &[&str]) -> Value {
    let path = scenario(servers, text);
    let arguments = [&["--no-save", "--json", "--scenario", &path], flags].concat();
    document(&finished(servers, &arguments).await)
}

/// Returns the time of the first event that has this kind, or this text.
fn time_of(run: &Value, what: &str) -> u64 {
    let mut events = run["events"].as_array().expect("events").iter();
    let found = events.find(|it| it["kind"] == what || it["text"].to_string().contains(what));
    let at_us = found.and_then(|event| event["at_us"].as_u64());
    at_us.unwrap_or_else(|| panic!("no {what} in {}", run["events"]))
}

#[tokio::test]
async fn the_latencies_account_for_all_of_the_tasks_time_in_every_group() {
    on_nodes(3, async |servers, _| {
        let stall = "[[at]]\ntime = '100ms'\ndo = 'stall-store'\ntarget = 'node1'\nfor = '500ms'";
        for group in ["cross", "ring", "counters", "everything"] {
            let run = played(
                servers,
                stall,
                &["--seconds=1", "--tasks=1", "--group", group],
            )
            .await;
            for node in run["nodes"].as_array().expect("nodes") {
                let cumulative: Vec<(u64, u64)> =
                    serde_json::from_value(node["latency_us"].clone()).unwrap();
                let before = [0].into_iter().chain(cumulative.iter().map(|it| it.1));
                let buckets = cumulative.iter().zip(before);
                let sum_us: u64 = buckets
                    .map(|((us, upto), before)| us * (upto - before))
                    .sum();
                assert!(sum_us >= 950_000, "{group}: {node}");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn a_fault_that_begins_late_lasts_its_time_or_the_run_is_not_clean() {
    on_nodes(2, async |servers, _| {
        let text = "[[at]]\ntime = '100ms'\ndo = 'resume'\ntarget = 'node1'\n\
                    [[at]]\ntime = '0s'\ndo = 'pause'\ntarget = 'node1'\n\
                    [[at]]\ntime = '200ms'\ndo = 'slow-store'\ndelay = '1ms'\ntarget = 'node2'\nfor = '1500ms'";
        let slow = "--control=sh -c '[ $0 != pause ] || sleep 1.2'";
        let run = played(servers, text, &["--seconds=4", slow]).await;
        assert!(time_of(&run, "release-store") - time_of(&run, "slow-store") >= 1_500_000);
        assert_eq!(run["verdict"]["clean"], true, "{}", run["verdict"]);
        // This fault would end 4 s after the run. A busy host ends a run late, but not that late.
        let (text, slow) = (text.replace("1500ms", "5500ms"), slow.replace("1.2", "4.5"));
        let verdict = &played(servers, &text, &["--seconds=6", &slow]).await["verdict"];
        assert_eq!(verdict["clean"], false, "{verdict}");
    })
    .await;
}

#[tokio::test]
async fn a_fault_waits_for_its_event_and_an_election_is_in_the_timeline() {
    on_nodes(2, async |servers, _| {
        let text = "[workload]\nmappings = 1\n\
                    [[at]]\ntime = '1s'\non = 'lock-cycle'\nof = 'node2'\ndo = 'cut'\ntarget = 'leader'";
        let run = played(servers, text, &["--seconds=8"]).await;
        assert!(time_of(&run, "paused at a lock-cycle") <= time_of(&run, "cut"));
        assert!(time_of(&run, "cut") < time_of(&run, "won the election"));
        let verdict = &played(servers, text, &["--seconds=2", "--policy=nofault"]).await["verdict"];
        assert!(verdict.to_string().contains("waited for a lock-cycle on node2"), "{verdict}");
    })
    .await;
}

fn check_files_of_split(kept: &Path) {
    let (report, plot) = (read(kept, "report.txt"), read(kept, "ops.svg"));
    for (in_report, in_plot) in [
        (" lost-session ", "node1 lost its session"),
        (" fence ", "node1 is fenced"),
        (" replay ", "replay of node1"),
        (" release ", "locks are released"),
        (" rejoin ", "node1 rejoins"),
    ] {
        assert!(
            report.contains(in_report) && plot.contains(in_plot),
            "{in_plot}: {report}"
        );
    }
    let trace = read(kept, "trace.json");
    assert!(trace.contains("cut: split off") && trace.contains("fence: fenced"));
    assert!(read(kept, "config.toml").contains("do = \"split\""));
}

#[tokio::test]
async fn a_split_is_shown_on_both_sides_and_dated_by_the_servers() {
    const LEASE_US: u64 = 5_000_000;
    on_nodes_with(
        Leases::Of((LEASE_US / 1000) as u32),
        3,
        async |servers, nodes| {
            let text =
                "at = [{ time = '1s', do = 'split', groups = [['server1', 'node1']], for = '9s' }]";
            let arguments = ["--seconds=16", "--scenario", &scenario(servers, text)];
            // The node's links are the last to be cut, and the last to be healed.
            let is_split = async || dlm(servers, "fault list").await.contains("node1");
            let isolation = async {
                // A status that began earlier could last until the split is over.
                until("the split has begun", is_split).await;
                let isolated = async || {
                    let status = servers.dlm(&servers.endpoint(1), &["status"]).await;
                    status.is_some_and(|it| {
                        String::from_utf8_lossy(&it.stdout).contains("cannot reach a majority")
                    })
                };
                until("server 1 says that it is isolated", isolated).await;
            };
            let restart = async {
                until("the split has begun", is_split).await;
                until("the split is over", async || !is_split().await).await;
                nodes.process(1).kill().await;
                nodes.start_again(1);
            };
            let (kept, (), ()) =
                tokio::join!(saved(servers, "runs", &arguments), isolation, restart);

            let run = json(&kept, "run.json");
            assert_eq!(run["checked"]["count"], 0);
            assert_eq!(run["verdict"]["sessions_excused"], 1);
            let events = run["events"].as_array().unwrap();
            assert_eq!(
                (&events[0]["nodes"], &events[0]["servers"]),
                (&["node1"].into(), &[1].into())
            );
            let at_us = |start: &str| {
                let found = events
                    .iter()
                    .find(|it| it["text"].as_str().unwrap().starts_with(start));
                found.unwrap_or_else(|| panic!("{start}: {events:?}"))["at_us"]
                    .as_u64()
                    .unwrap()
            };
            let times = [
                "split",
                "declared dead",
                "fence:",
                "replay:",
                "release:",
                "rejoin:",
            ]
            .map(at_us);
            assert!(times.is_sorted(), "{events:?}");
            // The node renews its lease several times per lease, so more than half of it was left.
            assert!(times[1] - times[0] > LEASE_US / 2, "{events:?}");
            check_files_of_split(&kept);
            let logs = [2, 3].map(|number| nodes.process(number).log()).concat();
            assert!(
                logs.contains("replayed journal") && logs.contains("of node1"),
                "{logs}"
            );
        },
    )
    .await;
}

#[tokio::test]
async fn a_trace_has_each_task_with_its_waits_holds_trylocks_and_lock_cycles() {
    on_nodes(3, async |servers, _| {
        let kept = saved(servers, "runs", &["--seconds=3"]).await;
        let (run, trace) = (json(&kept, "run.json"), json(&kept, "trace.json"));
        let entries = trace["traceEvents"].as_array().unwrap();
        let count = |start: &str| {
            let names = entries
                .iter()
                .filter_map(|it| it["args"]["name"].as_str().or_else(|| it["name"].as_str()));
            names.filter(|name| name.starts_with(start)).count() as u64
        };
        assert_eq!(count("injected faults"), 3, "a process for each node");
        assert!(count("wait for 2/") > 0 && count("hold 2/") > 0);
        let is_complete = !read(&kept, "trace.json").contains("short events were left out");
        for (name, key) in [
            ("lock cycle of", "lock_cycles"),
            ("failed trylock of", "trylock_failed"),
        ] {
            let counted = run["total"][key].as_u64().unwrap();
            assert!(
                counted > 0 && (count(name) >= counted || !is_complete),
                "{name}: {} of {counted}",
                count(name)
            );
        }
        let kept = saved(servers, "untraced", &["--seconds=1", "--no-trace"]).await;
        assert!(!kept.join("trace.json").exists());
    })
    .await;
}

#[tokio::test]
async fn a_comparison_states_the_settings_and_gives_medians_of_alternating_rounds() {
    if !has_userfaultfd() {
        return;
    }
    let mut kept = Vec::new();
    let mut clusters = Vec::new();
    for rule in ["gfs2", "turns"] {
        let servers = Servers::new(1, &[]).await;
        let mut nodes = Nodes::start(&servers, 2, &["--hold-rule", rule]).await;
        nodes.found(2, &[]).await;
        assert_eq!(dlm(&servers, "node list").await.matches(rule).count(), 2);
        let run = saved(&servers, "runs", &["--seconds=1"]).await;
        assert!(read(&run, "report.txt").contains(&format!("hold-rule={rule}")));
        assert_eq!(
            json(&run, "run.json")["conditions"]["nodes"]["node2"]["hold-rule"],
            rule
        );
        kept.push(run.display().to_string());
        clusters.push((nodes, servers));
    }
    let servers = &clusters[1].1;
    let report = dlm(servers, &format!("workload report {}", kept.join(" "))).await;
    assert!(
        report.contains("- hold-rule: gfs2 in ordered 1 / turns in ordered 2\n"),
        "{report}"
    );
    assert_eq!(report.matches("\n- ").count(), 1, "{report}");

    let arguments = [
        "--compare=block,ordered",
        "--rounds=3",
        "--seconds=2",
        "--tasks=4",
    ];
    let kept = saved(servers, "rounds", &arguments).await;
    let order = [
        "block",
        "ordered",
        "ordered-2",
        "block-2",
        "block-3",
        "ordered-3",
    ];
    assert_eq!(json(&kept, "compare.json")["runs"], Value::from(&order[..]));
    let rate = |part: &str| {
        json(&kept.join(part), "run.json")["total"]["ops_per_s"]
            .as_f64()
            .unwrap()
            .round() as u64
    };
    let mut rates = ["ordered", "ordered-2", "ordered-3"].map(rate);
    rates.sort_unstable();
    let report = read(&kept, "report.txt");
    let row = report
        .lines()
        .find(|line| line.starts_with("ordered "))
        .unwrap();
    let expected = format!("ordered 3 0 {} {}-{} ", rates[1], rates[0], rates[2]);
    assert!(
        Vec::from_iter(row.split_whitespace())
            .join(" ")
            .starts_with(&expected),
        "{expected}\n{report}"
    );
    assert_eq!(
        read(&kept, "costs.svg").contains("deadlocked"),
        report.contains("deadlocked after")
    );
}

#[tokio::test]
async fn random_faults_are_drawn_from_a_printed_seed_and_saved_for_a_replay() {
    on_nodes(2, async |servers, _| {
        let random = scenario(
            servers,
            "[random]\nfaults = ['slow-store']\nlongest = '300ms'\n",
        );
        let out = servers.dir().join("runs");
        let arguments = [
            "--seconds=11",
            "--json",
            "--scenario",
            &random,
            "--out",
            out.to_str().unwrap(),
        ];
        let output = finished(servers, &arguments).await;
        let run = document(&output);
        assert_eq!(run["verdict"]["clean"], true, "{}", run["verdict"]);
        let seed = format!("--seed {} repeats", run["config"]["seed"]);
        assert!(stderr(&output).contains(&seed), "{}", stderr(&output));
        let kept = fs::read_dir(&out).unwrap().next().unwrap().unwrap().path();
        let schedule = read(&kept, "scenario.toml");
        assert!(
            schedule.contains("[[at]]") && !schedule.contains("[random]"),
            "{schedule}"
        );
        let replay = kept.join("scenario.toml").display().to_string();
        let again =
            document(&finished(servers, &["--no-save", "--json", "--scenario", &replay]).await);
        let faults = |run: &Value| {
            let events = run["events"].as_array().unwrap().iter();
            Vec::from_iter(
                events.map(|it| format!("{} {} {}", it["kind"], it["nodes"], it["text"])),
            )
        };
        assert!(!faults(&run).is_empty());
        assert_eq!(
            (faults(&again), &again["config"]["seed"]),
            (faults(&run), &run["config"]["seed"])
        );
    })
    .await;
}
