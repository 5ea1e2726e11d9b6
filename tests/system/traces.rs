//! Tests that one trace spans two processes: from a node's page fault through its glock to the lock server's grant.

use std::time::Duration;

use dlm_admin::nodes::{Group, Policy, Workload};
use opentelemetry_proto::tonic::trace::v1::Span;
use tests::cluster::has_userfaultfd;
use tests::collector::{Collector, text};
use tests::process::{Nodes, PATIENCE, Servers, within};
use tokio::time::sleep;

use crate::nodes::{start, workload};

#[tokio::test]
async fn a_page_fault_is_an_ancestor_of_the_servers_grant() {
    if !has_userfaultfd() {
        return;
    }
    within(PATIENCE * 2, "the trace", async {
        let collector = Collector::start().await;
        let arguments = ["--otlp-endpoint", &collector.endpoint()];
        let servers = Servers::new(1, &arguments).await;
        let mut nodes = Nodes::start(&servers, 2, &arguments).await;
        let handles = nodes.handles(2).await;
        // This workload makes the nodes contend for each other's files.
        let long = Workload {
            io_pages: 8,
            length_us: 100_000_000,
            ..workload(1, Group::Cross, Policy::Ordered, 2)
        };
        start(&handles, long).await;
        let way = until(&collector, &mut nodes, |way| {
            way[0].events.iter().any(|event| event.name == "waits")
        })
        .await;
        let names: Vec<&str> = way.iter().map(|span| &span.name[..]).collect();
        assert_eq!(names, ["grant", "glock", "fault"]);
        assert!(way.iter().all(|span| span.trace_id == way[0].trace_id));
        let grant = &way[0].attributes;
        assert_eq!(text(grant, "glockwork.lockspace"), "glockwork");
        assert!(text(grant, "glockwork.node").starts_with("node"));
        assert!(text(grant, "glockwork.resource").starts_with("       2 "));
    })
    .await;
}

/// Waits for a chain of spans between a page fault and a grant that satisfies `accepts`. Then stops the nodes and
/// returns the chain.
async fn until(
    collector: &Collector,
    nodes: &mut Nodes,
    accepts: impl Fn(&[Span]) -> bool,
) -> Vec<Span> {
    loop {
        let ways = collector.below(("dlm-server", "grant"), ("fs-node", "fault"));
        if let Some(way) = ways.into_iter().find(|way| accepts(way)) {
            for node in 1..=2 {
                nodes.process(node).terminate().await;
            }
            return way;
        }
        for node in 1..=2 {
            let counts = collector.counts();
            let process = nodes.process(node);
            assert!(
                process.ended().is_none(),
                "{}{counts:?}",
                process.log_tail()
            );
        }
        sleep(Duration::from_millis(100)).await;
    }
}
