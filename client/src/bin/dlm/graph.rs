//! `dlm graph`: fetches the cluster's wait-for graph, filters it, and prints it as text, JSON, Graphviz or SVG.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use dlm_admin::graph::filter::GraphFilter;
use dlm_admin::graph::part::LeftOut;
use dlm_admin::graph::{GraphSnapshot, dot, json, svg, text};
use dlm_admin::inspect::{GraphQuery, InspectError, graph_part};
use dlm_locks::Servers;
use glockwork_common::duration;
use tokio::time::sleep;

use crate::error::CommandError;
use crate::files::Selection;
use crate::signals::until_interrupted;
use crate::{output, warning};

#[derive(Debug, Args)]
pub(crate) struct GraphArguments {
    /// The output format.
    #[arg(long, value_enum, default_value_t = Format::Text, conflicts_with = "json")]
    format: Format,

    /// The same as `--format json`.
    #[arg(long)]
    json: bool,

    /// Write to this file instead of standard output.
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,

    /// Show only this lockspace. This hides deadlocks that span several lockspaces.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    lockspace: Option<String>,

    /// Show only resources whose names match: * matches any text, ? one character. A glock matches as "inode 0x102ab"
    /// or "2/102ab". A file matches by its path, or by its inode number from `ls -i`.
    #[arg(long, value_name = "PATTERN", value_parser = NonEmptyStringValueParser::new())]
    resource: Option<String>,

    /// Show only what this node (a session's number or name) holds, waits for or blocks.
    #[arg(long, value_name = "NUMBER|NAME", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,

    /// Show only deadlocks.
    #[arg(long)]
    cycles_only: bool,

    /// Show only waits longer than this (500ms, 5s, 2m).
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    waits_longer_than: Option<Duration>,

    /// Refresh every second, or at this interval, until interrupted.
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "1", value_parser = seconds)]
    watch: Option<Duration>,
}

pub(crate) const HELP: &str = "\
The graph shows each match in context: a resource with all its locks, and a
deadlock with all its waits.

A server with a very large number of locks omits the locks that block no other
request, unless --lockspace or --resource selects few enough locks. If too many
locks are waiting, the server rejects the query. In that case, narrow the query
with --lockspace, --resource or --cycles-only. A query that was narrowed in this
way misses deadlocks that also involve resources outside --resource.

Example: keep an image of the long waits up to date
  dlm graph --waits-longer-than 1s --format svg --output stuck.svg --watch";

/// How a graph is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Human-readable text.
    Text,
    /// One JSON document.
    Json,
    /// Input for Graphviz.
    Dot,
    /// An SVG image.
    Svg,
}

/// A filtered graph, with what the servers left out of it because of its size, and a warning for each stalled node.
struct PartialGraph {
    graph: GraphSnapshot,
    left_out: LeftOut,
    stalls: Vec<String>,
    /// How many cycles the filters have hidden.
    other_cycles: usize,
    /// Set if the user has given a path at which no file is known.
    doubt: Option<String>,
}

impl PartialGraph {
    /// Renders the text. It omits "no deadlock" if the filters hide a cycle, or if the user's path matches no known
    /// file.
    fn text(&self) -> String {
        let text = text::render_part(&self.graph, self.left_out);
        let Some(locks) = text.strip_suffix("no deadlock\n") else {
            return text;
        };
        let unknown = "no file is known at this path\n";
        let locks = if self.doubt.is_some() { unknown } else { locks };
        match self.other_cycles {
            0 if self.doubt.is_some() => unknown.into(),
            0 => text,
            count => format!(
                "{locks}cycles that the filters hide: {count}; dlm graph --cycles-only shows them\n"
            ),
        }
    }

    fn warnings(&self) -> Vec<String> {
        let mut lines = self.graph.coverage.complaints();
        lines.extend(self.left_out.complaint().map(str::to_owned));
        let lines = lines.into_iter().map(incomplete);
        lines
            .chain(self.stalls.iter().chain(&self.doubt).cloned())
            .collect()
    }
}

fn incomplete(why: impl Display) -> String {
    format!("the output is incomplete: {why}")
}

/// Clears the terminal and moves the cursor to the top.
const CLEAR: &str = "\u{1b}[H\u{1b}[2J\u{1b}[3J";

fn seconds(text: &str) -> Result<Duration, String> {
    let with_unit = || Some(duration::parse(text).ok()?.as_secs_f64());
    let seconds = text.parse().ok().or_else(with_unit);
    let in_range = seconds.filter(|seconds| (0.1..=86_400.0).contains(seconds));
    in_range
        .map(Duration::from_secs_f64)
        .ok_or_else(|| "give 100ms to 24h; a bare number counts seconds".into())
}

pub(crate) async fn run(
    servers: &Servers,
    arguments: &GraphArguments,
) -> Result<ExitCode, CommandError> {
    let Some(every) = arguments.watch else {
        let graph = arguments.fetch(servers).await?;
        output::write(arguments.output.as_deref(), &arguments.render(&graph))?;
        graph.warnings().iter().for_each(warning::say);
        return Ok(ExitCode::SUCCESS);
    };
    let picture = matches!(arguments.format(), Format::Dot | Format::Svg);
    if picture && arguments.output.is_none() {
        return Err(CommandError::Usage(
            "--watch cannot write a series of images to standard output; name a file with --output",
        ));
    }
    until_interrupted(arguments.watch(servers, every)).await
}

impl GraphArguments {
    const fn format(&self) -> Format {
        if self.json { Format::Json } else { self.format }
    }

    /// Fetches the graph. Tries without the `--resource` pattern first, because a deadlock on a matching resource also
    /// involves other resources.
    async fn fetch_unfiltered(
        &self,
        servers: &Servers,
        selection: &Selection,
    ) -> Result<(GraphSnapshot, LeftOut), InspectError> {
        let mut query = GraphQuery::default();
        query.lockspace.clone_from(&self.lockspace);
        let mut whole = graph_part(servers, &query).await;
        let is_refused = matches!(whole, Err(InspectError::Refused { .. }));
        query.resource = selection.pattern_for_servers();
        query.summary = self.cycles_only;
        if is_refused && (query.summary || query.resource.is_some()) {
            return graph_part(servers, &query).await;
        }
        if let Ok((graph, left_out @ LeftOut::Idle)) = &mut whole {
            if self.cycles_only {
                *left_out = LeftOut::Nothing;
            } else if query.resource.is_some() {
                *left_out = LeftOut::Nothing;
                // Query both patterns, because an ordinary lock may be named like a file's path.
                for pattern in BTreeSet::from([query.resource.take(), selection.pattern.clone()]) {
                    query.resource = pattern;
                    let (narrow, omitted) = graph_part(servers, &query).await?;
                    *left_out = omitted.max(*left_out);
                    graph.resources.extend(narrow.resources);
                }
                graph.resources.sort_by(|a, b| a.object.cmp(&b.object));
                graph.resources.dedup_by(|a, b| a.object == b.object);
            }
        }
        whole
    }

    async fn fetch(&self, servers: &Servers) -> Result<PartialGraph, CommandError> {
        let selection = Selection::find(servers, self.resource.as_deref()).await?;
        let (graph, left_out) = self.fetch_unfiltered(servers, &selection).await?;
        let is_known = graph.resources.iter().any(|it| selection.has(&it.object));
        let doubt = selection.doubt().filter(|_| !is_known);
        let filter = GraphFilter {
            lockspace: None,
            resource: None,
            node: self.node.clone(),
            cycles_only: self.cycles_only,
            waits_longer_than_us: self.waits_longer_than.map(duration::micros),
        };
        let stalls = dlm_admin::nodes::stalls(&graph);
        let cycles = graph.cycles.len();
        let graph = filter.apply_among(graph, |object| selection.has(object));
        Ok(PartialGraph {
            other_cycles: cycles - graph.cycles.len(),
            doubt,
            graph,
            left_out,
            stalls,
        })
    }

    fn render(&self, part: &PartialGraph) -> String {
        let PartialGraph {
            graph, left_out, ..
        } = part;
        match self.format() {
            Format::Text => part.text(),
            Format::Json => json::render_part(graph, *left_out),
            Format::Dot => dot::render(graph),
            Format::Svg => svg::render(graph),
        }
    }

    /// Redraws periodically. While the servers are unreachable, keeps the last graph and prints the error once.
    async fn watch(&self, servers: &Servers, every: Duration) -> Result<(), CommandError> {
        let mut printed = Vec::new();
        // Only a failure of the first request ends the command.
        let mut fetched: Result<_, CommandError> = Ok(self.fetch(servers).await?);
        loop {
            let warnings = match &fetched {
                Ok(graph) => {
                    self.redraw(graph)?;
                    graph.warnings()
                }
                Err(error) => vec![incomplete(error)],
            };
            if warnings != printed {
                warnings.iter().for_each(warning::say);
                printed = warnings;
            }
            sleep(every).await;
            fetched = self.fetch(servers).await;
        }
    }

    fn redraw(&self, graph: &PartialGraph) -> Result<(), CommandError> {
        let rendered = self.render(graph);
        match &self.output {
            Some(path) => output::replace(path, &rendered),
            None if io::stdout().is_terminal() => {
                output::write(None, &format!("{CLEAR}{rendered}"))
            }
            None if self.format() == Format::Text => output::write(None, &format!("{rendered}\n")),
            None => output::write(None, &rendered),
        }
    }
}
