//! Renders the lock server's HTML status page: cluster status, lock graph and recent events. The first load and the
//! live updates use the same function for each part.

use dlm_core::Mode;
use glockwork_views::graph::filter::GraphFilter;
use glockwork_views::graph::part::LeftOut;
use glockwork_views::graph::{GraphSnapshot, Lock, Resource, svg, text, time};
use glockwork_views::{ClusterServer, ClusterSession, ClusterStatus, Coverage};

use super::data::{GraphResult, Mounts, PageData, PageError};
use super::failures;
use super::history::{Recent, address};
use super::tables::{Cell, list, paragraph, table};
use crate::inspect::Look;

const PAGE: &str = include_str!("page.html");

/// The maximum number of rows in a table. The JSON routes return the remaining rows too.
const ROWS_MAX: usize = 100;

/// Renders the whole page around `history`, which is HTML.
pub(super) async fn whole<L: Look>(data: &PageData<L>, history: &str) -> String {
    let (fetched, drawn, recent) =
        tokio::join!(cluster(data), data.graph(String::new()), data.recent());
    let recent = match recent {
        Ok(events) => Recent::of(events).html(),
        Err(error) => paragraph("trouble", &error.to_string()),
    };
    let drawn = data.draw(|| graph(drawn)).await;
    // Inserted text cannot contain a placeholder, because its angle brackets are escaped.
    PAGE.replace("<!--status-->", &fetched)
        .replace("<!--graph-->", &drawn)
        .replace("<!--recent-->", &recent)
        .replace("<!--history-->", history)
}

/// Fetches and renders the cluster's status: its problems, servers, mounts, sessions and failed sessions.
pub(super) async fn cluster<L: Look>(data: &PageData<L>) -> String {
    let (fetched, failed) = tokio::join!(data.status(), data.failures());
    let found = match &fetched {
        Ok((status, _)) => data.mounts(status).await,
        Err(_) => None,
    };
    status(fetched, &found) + &failures::html(&failed)
}

fn status(fetched: Result<(ClusterStatus, Vec<String>), PageError>, found: &Mounts) -> String {
    let (status, warnings) = match fetched {
        Ok(status) => status,
        Err(error) => return paragraph("trouble", &error.to_string()),
    };
    let slots = &status.slots;
    let leader = match status.leader {
        Some(leader) => format!("server {leader} is the leader"),
        None => "there is no leader".into(),
    };
    let others: String = [
        (slots.recovering, "are recovering"),
        (slots.moving, "are moving"),
        (slots.masterless, "have no master"),
    ]
    .into_iter()
    .filter(|(count, _)| *count > 0)
    .map(|(count, what)| format!(", {count} {what}"))
    .collect();
    // An isolated server knows nothing about the leader or the slots on the other side of the partition.
    let isolation = status.isolation();
    let is_isolated = isolation.is_some();
    let summary = isolation
        .unwrap_or_else(|| format!("{leader}; {} slots are served{others}", slots.serving));
    let mut all = found.iter().flatten();
    let mount_fails = all.any(|(_, one)| one.failure.is_some() || one.stall.is_some());
    let summary = summary
        + if mount_fails {
            "; a mount is in trouble"
        } else {
            ""
        };
    let is_ok =
        status.leader.is_some() && status.blocked.is_empty() && others.is_empty() && !mount_fails;
    let class = if is_ok && !is_isolated {
        "summary"
    } else {
        "summary trouble"
    };
    [
        paragraph(class, &summary),
        list("trouble", status.blocked.iter().map(ToString::to_string)),
        list("trouble", warnings),
        coverage_gaps(&status.coverage),
        servers(&status),
        mounts(found, &status.sessions),
        sessions(&status.sessions),
    ]
    .concat()
}

/// Lists the reasons why the data covers only a part of the cluster.
fn coverage_gaps(coverage: &Coverage) -> String {
    list("trouble", coverage.complaints())
}

fn servers(status: &ClusterStatus) -> String {
    let row = |one: &ClusterServer| -> [Cell; 8] {
        let endpoint = one.endpoint.clone().unwrap_or_else(|| "down".into());
        let Some(report) = &one.report else {
            let nothing = || Cell::from("");
            return [
                one.server.into(),
                endpoint.into(),
                one.role.into(),
                "no reply".into(),
                nothing(),
                nothing(),
                nothing(),
                nothing(),
            ];
        };
        [
            one.server.into(),
            endpoint.into(),
            one.role.into(),
            report.raft.into(),
            report.serving.into(),
            report.streams.into(),
            report.locks.into(),
            report.waiting.into(),
        ]
    };
    let columns = [
        "server", "address", "member", "raft", "slots", "sessions", "locks", "waiting",
    ];
    let rows = status.servers.iter().map(row).collect();
    table("Servers", columns, rows, ROWS_MAX)
}

fn mounts(found: &Mounts, sessions: &[ClusterSession]) -> String {
    let Some(found) = found else {
        return paragraph("trouble", "the servers did not list the mounts");
    };
    let rows = found.iter().map(|(volume, one)| -> [Cell; 4] {
        let session = sessions.iter().find(|it| it.session == one.session);
        let state = match (
            &one.failure,
            &one.stall,
            session.map_or("live", |it| it.state),
        ) {
            (Some(why), _, _) => format!("failed: {why}"),
            (_, Some(why), "live") => why.clone(),
            (_, _, "live") => "mounted".into(),
            (_, _, state) => state.into(),
        };
        [&one.name, volume, &one.directory, &state].map(|text| text.as_str().into())
    });
    match found.is_empty() {
        true => String::new(),
        false => table(
            "Mounts",
            ["host", "volume", "directory", "state"],
            rows.collect(),
            ROWS_MAX,
        ),
    }
}

fn sessions(sessions: &[ClusterSession]) -> String {
    let row = |one: &ClusterSession| -> [Cell; 4] {
        let state = match one.death {
            None => one.state.to_owned(),
            Some(why) => format!("{}: {why}", one.state),
        };
        [
            one.session.into(),
            one.name.clone().into(),
            state.into(),
            one.lockspaces.join(", ").into(),
        ]
    };
    let columns = ["session", "name", "state", "lockspaces"];
    table(
        "Sessions",
        columns,
        sessions.iter().map(row).collect(),
        ROWS_MAX,
    )
}

/// Renders the lock graph as a picture, as text and as a table of contended resources.
pub(super) fn graph(fetched: GraphResult) -> String {
    let (graph, left_out) = match fetched {
        Ok(fetched) => fetched,
        Err(error) => return paragraph("trouble", &error.to_string()),
    };
    let mut html = String::new();
    for (cycle, ring) in graph.rings().enumerate() {
        let kind = if ring.is_suspected() {
            "Suspected deadlock"
        } else {
            "Deadlock"
        };
        let lines = text::cycle(&graph, cycle);
        let title = format!("{kind} of {}", counted(lines.len(), "task", "tasks"));
        html.push_str(&paragraph("summary deadlock", &title));
        html.push_str(&list("deadlock", lines));
        let explanation = text::explain(&graph, cycle);
        if !explanation.is_empty() {
            html.push_str(&paragraph("summary", text::EXPLANATION_TITLE));
            html.push_str(&list("explanation", explanation));
        }
    }
    if graph.cycles.is_empty() {
        let waits = counted(graph.edges.len(), "wait", "waits");
        let summary = match left_out {
            LeftOut::Nothing | LeftOut::Idle => format!("No deadlock; {waits}"),
            _ => format!("No deadlock was found; the longest {waits}"),
        };
        html.push_str(&paragraph("summary", &summary));
    }
    html.extend(left_out.complaint().map(|text| paragraph("note", text)));
    if !graph.silent.is_empty() {
        let silent = graph.silent.join(", ");
        let text = format!("did not report their tasks in time: {silent}");
        html.push_str(&paragraph("trouble", &text));
    }
    html.push_str(&coverage_gaps(&graph.coverage));
    html.push_str(
        "<figure role=\"img\" aria-label=\"the wait graph; the table below lists the same waits\">",
    );
    // In a graph with many waits, a deadlock would be too small to read, or off the screen.
    let cycles_only = !graph.cycles.is_empty();
    let filter = GraphFilter {
        cycles_only,
        ..GraphFilter::default()
    };
    let cycles = cycles_only.then(|| filter.apply(GraphSnapshot::clone(&graph)));
    html.push_str(&svg::render(cycles.as_ref().unwrap_or(&graph)));
    html.push_str("</figure>\n");
    html.push_str(&resources(&graph, left_out));
    html
}

fn counted(count: usize, one: &str, many: &str) -> String {
    match count {
        1 => format!("1 {one}"),
        _ => format!("{count} {many}"),
    }
}

/// Renders the contended resources and their waiters.
fn resources(graph: &GraphSnapshot, left_out: LeftOut) -> String {
    let contended = graph.resources.iter().filter(|one| one.is_contended());
    let rows: Vec<[Cell; 5]> = contended
        .flat_map(|resource| {
            let locks = resource.locks.iter().filter(|lock| !is_bystander(lock));
            locks.flat_map(move |lock| rows_of(resource, lock))
        })
        .collect();
    let total = counted(graph.resources.len(), "resource", "resources");
    let caption = match left_out {
        LeftOut::Nothing => format!("Contended resources, out of {total}"),
        _ => "Contended resources".to_owned(),
    };
    let columns = ["resource", "session", "granted", "wanted", "since"];
    table(&caption, columns, rows, ROWS_MAX)
}

/// Returns whether a lock neither blocks nor waits. A node keeps such a lock in NL for each glock that it has given up.
fn is_bystander(lock: &Lock) -> bool {
    lock.granted == Some(Mode::Nl)
        && lock.requested.is_none()
        && lock.holders.iter().all(|holder| holder.granted)
}

/// Makes a row for a lock, and one for each task that waits for it.
fn rows_of(resource: &Resource, lock: &Lock) -> Vec<[Cell; 5]> {
    let mode = |mode: Option<_>| mode.map(|mode| resource.object.mode(mode));
    let row = |who: String, granted, wanted, age_us| {
        let (text, address) = (resource.object.to_string(), address(&resource.object));
        let [granted, wanted] = [granted, wanted].map(|it| mode(it).unwrap_or_default().into());
        [
            Cell::Link { text, address },
            who.into(),
            granted,
            wanted,
            time(age_us).into(),
        ]
    };
    let session = &lock.session_name;
    let mut rows = vec![row(
        session.clone(),
        lock.granted,
        lock.requested,
        lock.age_us,
    )];
    for it in lock.holders.iter().filter(|it| !it.granted) {
        rows.push(row(
            format!("{session}/{}", it.task),
            None,
            Some(it.mode),
            it.age_us,
        ));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_all_placeholders_and_no_external_resources() {
        for mark in [
            "<!--status-->",
            "<!--graph-->",
            "<!--recent-->",
            "<!--history-->",
        ] {
            assert_eq!(PAGE.matches(mark).count(), 1, "{mark}");
        }
        for elsewhere in ["http:", "https:", "//", " on", "style="] {
            assert!(!PAGE.contains(elsewhere), "{elsewhere}");
        }
    }

    #[test]
    fn a_failed_part_shows_its_error() {
        assert!(graph(Err(PageError::Stuck)).contains("did not respond"));
        assert!(status(Err(PageError::NotText("<b>")), &None).contains("&lt;b&gt;"));
    }

    #[test]
    fn a_cluster_without_a_leader_is_in_trouble() {
        let warnings = vec!["<b> (1) is silent".into()];
        let html = status(Ok((ClusterStatus::default(), warnings)), &Some(Vec::new()));
        assert!(html.contains("(1) is silent") && !html.contains("<b>"));
        assert!(html.contains("trouble") && html.contains("there is no leader"));
    }
}
