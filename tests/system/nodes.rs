//! Tests `fs-node run` processes through their gRPC control service: discovery, test workloads that run on several
//! nodes at once, quotas, injected faults, and shutdown.

use std::time::Duration;

use dlm_admin::nodes::{
    FoundNode, Group, NodeHandle, Policy, Quota, QuotaLimits, QuotaOwner, Report, StoreFailure,
    StoreFault, Workload, WorkloadPhase, WorkloadResult,
};
use glockwork_testing::metrics;
use glockwork_testing::net::get;
use glockwork_testing::output::assert_contains;
use tests::cluster::has_userfaultfd;
use tests::process::{Nodes, PATIENCE, Servers, within};
use tokio::time::sleep;

/// The number of files that a workload's tasks use, without the extra file that the nodes write in turn.
const FILES: usize = 4;

pub(crate) const fn workload(run: u64, group: Group, policy: Policy, nodes: usize) -> Workload {
    Workload {
        run,
        group,
        policy,
        nodes,
        index: 0,
        tasks: 2,
        files: FILES,
        io_pages: 4,
        part_ios: 2,
        seed: 1,
        reads_percent: 50,
        length_us: 700_000,
        mappings: 1,
        hold_rule: None,
    }
}

/// Runs `test` with three lock servers and `count` nodes, which get these arguments.
async fn on_nodes(count: usize, arguments: &[&str], test: impl AsyncFnOnce(&Servers, &mut Nodes)) {
    if !has_userfaultfd() {
        return;
    }
    within(PATIENCE * 2, "the test", async {
        let servers = Servers::new(3, &[]).await;
        let mut nodes = Nodes::start(&servers, count, arguments).await;
        test(&servers, &mut nodes).await;
    })
    .await;
}

/// Prepares a workload on every node, and then starts it.
pub(crate) async fn start(nodes: &[NodeHandle], workload: Workload) {
    for (index, node) in nodes.iter().enumerate() {
        let found = node.prepare(&Workload { index, ..workload }).await;
        assert_eq!(found.expect("prepared").count, 0);
    }
    for node in nodes {
        node.start(workload.run, None).await.expect("started");
    }
}

/// Runs a workload and returns each node's result. Checks that the reported intervals add up to it.
async fn run(nodes: &[NodeHandle], workload: Workload) -> Vec<WorkloadResult> {
    start(nodes, workload).await;
    let mut results = Vec::new();
    for node in nodes {
        let mut reports = node.watch(workload.run, 0).await.expect("watched");
        let mut intervals = Vec::new();
        while let Some(report) = reports.next().await.expect("a report") {
            match report {
                Report::Progress(progress) => {
                    assert_eq!(progress.first as usize, intervals.len());
                    intervals.extend(progress.ops);
                }
                Report::Ended(result) => results.push(*result),
            }
        }
        let told: u64 = intervals.iter().copied().map(u64::from).sum();
        assert_eq!(told, results.last().expect("a result").tally.ops);
    }
    results
}

#[tokio::test]
async fn nodes_run_every_workload_together_and_read_what_others_wrote() {
    on_nodes(3, &[], async |_, nodes| {
        let handles = nodes.handles(3).await;
        let names: Vec<&str> = handles.iter().map(NodeHandle::name).collect();
        assert_eq!(names, ["node1", "node2", "node3"]);
        let mut number = 0;
        for group in Group::ALL {
            for policy in [Policy::Ordered, Policy::Nofault] {
                number += 1;
                // Files may have room for more than two I/Os of each task.
                let part_ios = if policy == Policy::Nofault { 5 } else { 2 };
                let one = workload(number, group, policy, 3);
                let results = run(&handles, Workload { part_ios, ..one }).await;
                for (at, result) in results.iter().enumerate() {
                    let tally = &result.tally;
                    assert_eq!(tally.data_errors.count, 0, "{group} {policy}: {tally:?}");
                    assert_eq!(tally.io_errors.count, 0, "{group} {policy}: {tally:?}");
                    assert!(tally.ops > 0 && tally.lock_messages > 0);
                    assert_eq!(result.witness.violations.count, 0, "{:?}", result.witness);
                    assert_eq!(result.witness.grants > 0, group != Group::Ring);
                    let reader = &handles[(at + 1) % 3];
                    let found = reader.verify(number, result.ledgers.clone()).await;
                    assert_eq!(found.expect("verified").count, 0, "{group} {policy}");
                    // Verification must fail for versions that were never written.
                    let mut wrong = result.ledgers.clone();
                    for page in wrong
                        .iter_mut()
                        .flat_map(|ledger| ledger.files.iter_mut().flatten())
                    {
                        page.certain += 1;
                        page.attempted += 1;
                    }
                    let found = reader.verify(number, wrong).await.expect("verified");
                    assert!(found.count > 0, "{group} {policy}");
                }
            }
        }
        nodes.stop().await;
    })
    .await;
}

#[tokio::test]
async fn stopping_a_workload_with_an_interrupt_ends_its_deadlock() {
    on_nodes(2, &[], async |servers, nodes| {
        let handles = nodes.handles(2).await;
        let long = Workload {
            length_us: 600_000_000,
            ..workload(7, Group::Cross, Policy::Block, 2)
        };
        start(&handles, long).await;
        let busy = handles[0].prepare(&long).await.unwrap_err().to_string();
        assert!(busy.contains("busy with run 7"), "{busy}");
        let asked = dlm_locks::Servers::parse(&servers.endpoint(1)).expect("an endpoint");
        while dlm_admin::inspect::graph(&asked)
            .await
            .expect("a graph")
            .cycles
            .is_empty()
        {
            sleep(Duration::from_millis(100)).await;
        }
        for node in &handles {
            node.stop(7, true).await.expect("stopped");
        }
        for node in &handles {
            let mut reports = node.watch(7, 0).await.expect("watched");
            while reports.next().await.expect("a report").is_some() {}
            assert_eq!(
                node.status().await.expect("a status").phase,
                WorkloadPhase::Ended
            );
        }
    })
    .await;
}

#[tokio::test]
async fn a_node_that_is_killed_comes_back_under_its_name_when_it_is_fenced() {
    on_nodes(2, &["--allow-faults"], async |servers, nodes| {
        let before: Vec<FoundNode> = nodes.found(2, &[]).await;
        nodes.process(2).kill().await;
        servers.bury("node2").await;
        nodes.start_again(2);
        let after = nodes.found(2, &[before[1].session]).await;
        assert_eq!(after[0], before[0]);
        assert_eq!(after[1].name, "node2");

        // A node that is ordered to withdraw exits and prints the reason.
        let handles = nodes.handles(2).await;
        handles[1].withdraw("a test").await.expect("withdrawn");
        assert_eq!(nodes.process(2).wait().await.code(), Some(1));
        assert_contains(&nodes.process(2).log(), &["a test"]);
    })
    .await;
}

#[tokio::test]
async fn quotas_are_set_and_listed_through_the_control_service() {
    on_nodes(2, &["--quota=on"], async |_, nodes| {
        let handles = nodes.handles(2).await;
        let (user, group) = (QuotaOwner::User(0), QuotaOwner::Group(5));
        let limits = QuotaLimits {
            bytes_max: Some(64 << 20),
            bytes_warn: None,
        };
        let set = handles[0].set_quota(user, limits).await;
        set.expect("a limit");
        let set = handles[1].set_quota(group, limits).await;
        set.expect("a limit");
        for node in &handles {
            let quotas = node.quotas().await.expect("quotas");
            let said = |owner| quotas.iter().find(|quota| quota.owner == owner);
            assert_eq!(said(user).expect("a quota").limits, limits);
            let none = Quota {
                owner: group,
                limits,
                bytes: 0,
            };
            assert_eq!(said(group), Some(&none));
        }
        nodes.stop().await;

        // A node without quota accounting refuses to list quotas.
        let servers = Servers::new(3, &[]).await;
        let mut nodes = Nodes::start(&servers, 1, &[]).await;
        let refused = nodes.handles(1).await[0].quotas().await.unwrap_err();
        assert!(refused.to_string().contains("--quota"), "{refused}");
        nodes.stop().await;
    })
    .await;
}

#[tokio::test]
async fn injected_storage_faults_take_effect() {
    on_nodes(2, &["--allow-faults"], async |_, nodes| {
        let handles = nodes.handles(2).await;
        let stall = |for_us| StoreFailure {
            fault: StoreFault::Stall,
            for_us,
        };
        let long = Workload {
            length_us: 2_000_000,
            ..workload(1, Group::Cross, Policy::Ordered, 2)
        };
        start(&handles, long).await;
        handles[0]
            .fail_store(stall(Some(800_000)))
            .await
            .expect("stalled");
        let mut results = Vec::new();
        for node in &handles {
            let mut reports = node.watch(1, 0).await.expect("watched");
            while let Some(report) = reports.next().await.expect("a report") {
                if let Report::Ended(result) = report {
                    results.push(*result);
                }
            }
        }
        // Both nodes wait, and neither fails.
        assert!(results[0].stall_us >= 700_000, "{}", results[0].stall_us);
        for result in &results {
            assert_eq!(result.tally.io_errors.count, 0, "{:?}", result.tally);
            assert_eq!(result.tally.data_errors.count, 0, "{:?}", result.tally);
        }
        let status = handles[0].status().await.expect("a status");
        assert_eq!(status.store_fault, StoreFault::None);

        // If write-back fails, the node withdraws instead of passing on the glock as if it had succeeded.
        let fail = StoreFailure {
            fault: StoreFault::Fail,
            for_us: None,
        };
        // Only this node's tasks write, to all files, so it has dirty data when the other node wants them.
        let again = Workload {
            run: 2,
            length_us: 60_000_000,
            ..workload(2, Group::Counters, Policy::Ordered, 1)
        };
        handles[0].prepare(&again).await.expect("prepared");
        handles[0].start(2, None).await.expect("started");
        handles[0].fail_store(fail).await.expect("failed");
        let other = handles[1].clone();
        let wants = tokio::spawn(async move { other.prepare(&again).await });
        assert_eq!(nodes.process(1).wait().await.code(), Some(1));
        let said = nodes.process(1).log();
        assert!(said.contains("cannot be written back"), "{said}");
        wants.abort();
    })
    .await;
}

#[tokio::test]
async fn invalid_control_requests_fail_with_an_explanation() {
    on_nodes(1, &[], async |_, nodes| {
        let handle = nodes.handles(1).await.remove(0);
        let one = workload(3, Group::Cross, Policy::Ordered, 1);
        for (wrong, says) in [
            (
                Workload {
                    files: 64,
                    io_pages: 1024,
                    ..one
                },
                "fs-node mkfs",
            ),
            (Workload { nodes: 5, ..one }, "--files"),
        ] {
            let said = handle.prepare(&wrong).await.unwrap_err().to_string();
            assert!(said.contains(says), "{said}");
        }
        let said = handle.start(9, None).await.unwrap_err().to_string();
        assert!(said.contains("prepare it first"), "{said}");
        assert!(handle.watch(9, 0).await.is_err());
        assert!(handle.stop(9, true).await.is_err());
        assert!(handle.verify(9, Vec::new()).await.is_err());
        let fault = StoreFailure {
            fault: StoreFault::Fail,
            for_us: None,
        };
        let said = handle.fail_store(fault).await.unwrap_err().to_string();
        assert!(said.contains("--allow-faults"), "{said}");
        let glocks = handle.glocks().await.expect("a dump");
        assert!(glocks.lines().all(|line| !line.is_empty()), "{glocks}");
        // Prepare, stop and prepare again, then terminate the node while its tasks still wait.
        for _ in 0..2 {
            handle.prepare(&one).await.expect("prepared");
            handle.stop(3, false).await.expect("stopped");
            handle.prepare(&one).await.expect("prepared");
        }
        nodes.stop().await;
    })
    .await;
}

#[tokio::test]
async fn node_metrics_are_documented_and_served() {
    on_nodes(1, &["--http-listen", "127.0.0.1:0"], async |_, nodes| {
        nodes.found(1, &[]).await;
        let said = nodes.process(1).log();
        let at = said
            .split("http://")
            .nth(1)
            .and_then(|rest| rest.split('/').next());
        let at = at.expect("an address");
        let text = get(at, "/metrics").unwrap();
        let mut served = metrics::served(&text);
        served.retain(|name| name.starts_with("glockwork_"));
        let mut documented = metrics::documented();
        documented.retain(|name| name.starts_with("glockwork_node_"));
        assert_eq!(served, documented);
        assert!(get(at, "/health").unwrap().contains(" 200 "));
        assert!(get(at, "/else").unwrap().contains(" 404 "));
    })
    .await;
}
