//! Formats the tables, for both standard output and docs/scale.md.

use std::fmt::Write as _;

use tests::sim::scale::{About, Lost, Size};

use super::sweep::{Measured, WORKLOADS};

/// Formats a table with a row per number of nodes and a column per number of servers.
fn grid(measured: &[Measured], cell: impl Fn(&Measured) -> String) -> String {
    let sizes = |of: fn(&Size) -> usize| {
        let mut sizes: Vec<usize> = measured.iter().map(|one| of(&one.size)).collect();
        sizes.sort_unstable();
        sizes.dedup();
        sizes
    };
    let servers = sizes(|size| size.servers);
    let mut table = String::from("| nodes |");
    for servers in &servers {
        let _ = write!(table, " {servers} servers |");
    }
    table += "\n|---|";
    table += &"---|".repeat(servers.len());
    for nodes in sizes(|size| size.nodes) {
        let _ = write!(table, "\n| {} |", grouped(nodes as u64));
        for &servers in &servers {
            let size = Size { nodes, servers };
            let one = measured.iter().find(|one| one.size == size);
            let _ = write!(table, " {} |", one.map(&cell).unwrap_or_default());
        }
    }
    table + "\n"
}

/// Tabulates operations per second, and the busiest server's load.
pub(super) fn operations(measured: &[Measured], workload: usize) -> String {
    grid(measured, |one| {
        let work = &one.works[workload];
        format!("{}/s, {}", grouped(work.operations), percent(work.busiest))
    })
}

/// Tabulates the median and 99th percentile of the wait for a lock.
pub(super) fn latencies(measured: &[Measured], workload: usize) -> String {
    grid(measured, |one| {
        let work = &one.works[workload];
        format!("{}, {}", span(work.p50_us), span(work.p99_us))
    })
}

/// Tabulates the load of the leader and of the other servers in an idle cluster.
pub(super) fn rest(measured: &[Measured]) -> String {
    grid(measured, |one| {
        format!("{}, {}", percent(one.rest.leader), percent(one.rest.others))
    })
}

/// Tabulates each workload's results for one cluster size.
pub(super) fn workloads(one: &Measured) -> String {
    let mut table = String::from(
        "| workload | messages for an operation | operations | mean server | busiest | a node | wait, p50 | p99 |\n\
         |---|---|---|---|---|---|---|---|\n",
    );
    for (work, _) in one.works.iter().zip(WORKLOADS) {
        let _ = writeln!(
            table,
            "| {} | {:.2} | {}/s | {} | {} | {} | {} | {} |",
            work.workload,
            work.messages,
            grouped(work.operations),
            percent(work.mean),
            percent(work.busiest),
            percent(work.nodes),
            span(work.p50_us),
            span(work.p99_us),
        );
    }
    table
}

/// Tabulates the messages of idle clusters.
pub(super) fn messages(measured: &[&Measured]) -> String {
    let kinds = [About::KeepAlives, About::Servers, About::Raft];
    let mut table = String::from(
        "| nodes | servers | keepalives | servers' leases | Raft | maps after one more node joined |\n\
         |---|---|---|---|---|---|\n",
    );
    for one in measured {
        let Size { nodes, servers } = one.size;
        let _ = write!(table, "| {} | {servers} |", grouped(nodes as u64));
        for kind in kinds {
            let sent = one.rest.messages.get(&kind).copied().unwrap_or_default();
            let _ = write!(table, " {}/s |", grouped(sent));
        }
        let _ = writeln!(table, " {} |", grouped(one.rest.maps));
    }
    table
}

/// Tabulates the milliseconds after a loss until slots have new masters and until all are served, and the longest wait.
pub(super) fn losses(measured: &[Measured], which: usize) -> String {
    grid(measured, |one| {
        let Lost {
            placed_ms,
            served_ms,
            longest_ms,
            ..
        } = &one.losses[which];
        format!("{placed_ms}, {served_ms}, {longest_ms}")
    })
}

/// Formats a number with thousands separators.
pub(super) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut grouped = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// Formats a fraction as a percentage.
pub(super) fn percent(part: f64) -> String {
    let percent = part * 100.0;
    if percent < 9.95 {
        format!("{percent:.1} %")
    } else {
        format!("{percent:.0} %")
    }
}

/// Formats a duration in µs or ms.
pub(super) fn span(us: u32) -> String {
    if us < 1_000 {
        format!("{us} µs")
    } else if us < 10_000 {
        format!("{:.1} ms", f64::from(us) / 1e3)
    } else {
        format!("{} ms", us / 1_000)
    }
}
