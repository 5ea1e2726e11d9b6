//! `dlm watch`: prints the cluster's lock events and deadlocks as they happen, as text or JSON.

use std::fmt::Write;
use std::process::ExitCode;
use std::time::SystemTime;

use clap::Args;
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use dlm_admin::events::{self, EventDocument, EventKind};
use dlm_admin::graph::{Cycle, Edge, text, time};
use dlm_admin::inspect::{self, Coverage, Heard, News, WatchFilter};
use dlm_locks::Servers;
use glockwork_common::duration::micros;
use serde::Serialize;

use crate::error::CommandError;
use crate::files::Selection;
use crate::output::Output;
use crate::signals::until_interrupted;

#[derive(Debug, Args)]
pub(crate) struct WatchArguments {
    /// Show only this lockspace, which need not be open yet.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    lockspace: Option<String>,

    /// Show only resources whose names match: * matches any text, ? one character. A glock matches as "inode 0x102ab"
    /// or "2/102ab". A file matches by its path, or by its inode number from `ls -i`.
    #[arg(long, value_name = "PATTERN", value_parser = NonEmptyStringValueParser::new())]
    resource: Option<String>,

    /// Show only the locks of this node (a session's number or name).
    #[arg(long, value_name = "NUMBER|NAME", value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,

    /// Show only these kinds of event, separated by commas.
    #[arg(long, value_name = "KIND,...", value_delimiter = ',', value_parser = kinds())]
    kind: Vec<EventKind>,

    /// Print one JSON document per line.
    #[arg(long)]
    json: bool,
}

pub(crate) const HELP: &str = "\
Kinds:
  waits, granted, converted, demoted, callback, released, cancelled, denied
             events of a lock
  recovered  a server took over a slot, and rebuilt its locks from the clients
  moved      a server took over a slot, and got its locks from the previous master

dlm reports when a deadlock appears and when it ends, whatever the filters. It
also reports missed events, if they came faster than they were read or if no
server was reachable. If it loses a server, it continues with another. It fails
if it reaches none for 10 s.

With --json each line is an object with a \"type\": event, missed, coverage,
deadlock, deadlock-gone, lost, back.

Example: show who has to wait in a lockspace
  dlm watch --lockspace volume --kind waits,denied";

fn kinds() -> impl TypedValueParser<Value = EventKind> {
    let named = |name: String| EventKind::ALL.into_iter().find(|kind| kind.name() == name);
    PossibleValuesParser::new(EventKind::ALL.map(EventKind::name))
        .map(move |name| named(name).expect("clap has checked the name"))
}

pub(crate) async fn run(
    servers: &Servers,
    arguments: &WatchArguments,
) -> Result<ExitCode, CommandError> {
    until_interrupted(follow(servers, arguments)).await
}

async fn follow(servers: &Servers, arguments: &WatchArguments) -> Result<(), CommandError> {
    let selection = Selection::find(servers, arguments.resource.as_deref()).await?;
    selection.warn_if_unknown();
    let filter = WatchFilter {
        lockspace: arguments.lockspace.clone(),
        resource: arguments
            .resource
            .clone()
            .filter(|_| selection.files.is_empty()),
        session: arguments.node.clone(),
        kinds: arguments.kind.clone(),
    };
    let mut watch = inspect::watch(servers, &filter).await?;
    let mut output = Output::open(None)?;
    if !arguments.json {
        output.text(&format!("{}\n", events::HEADER))?;
        output.flush()?;
    }
    loop {
        let mut news = watch.next().await?;
        if let (News::Heard(heard), false) = (&mut news, selection.files.is_empty()) {
            heard
                .events
                .retain(|it| events::object(it).is_some_and(|it| selection.has(&it)));
        }
        let now = SystemTime::now();
        let mut said = String::new();
        if arguments.json {
            write_documents(&news, now, &mut said);
        } else {
            // Writing to a string does not fail.
            let _ = write_lines(&news, now, &mut said);
        }
        output.text(&said)?;
        output.flush()?;
    }
}

/// Writes human-readable lines. Entries other than events start with `*`.
fn write_lines(news: &News, now: SystemTime, to: &mut String) -> std::fmt::Result {
    let heard = match news {
        News::Heard(heard) => heard,
        News::Lost { endpoint, why } => {
            return writeln!(to, "* lost the connection to {endpoint}: {why}");
        }
        News::Back { endpoint, after } => {
            let away = time(micros(*after));
            return writeln!(
                to,
                "* connected to {endpoint}; the events of the last {away} were missed"
            );
        }
    };
    for complaint in heard.coverage.iter().flat_map(Coverage::complaints) {
        writeln!(to, "* some events are missing: {complaint}")?;
    }
    if heard.coverage.as_ref().is_some_and(Coverage::is_whole) {
        writeln!(to, "* all servers are reporting")?;
    }
    for event in &heard.events {
        writeln!(to, "{}", events::line(event, now))?;
    }
    for missed in &heard.missed {
        let (server, count) = (missed.server, missed.events);
        writeln!(
            to,
            "* {count} events of server {server} came too fast and were missed"
        )?;
    }
    for cycle in &heard.appeared {
        write!(to, "* {}", text::ring(cycle))?;
    }
    for cycle in &heard.gone {
        let tasks: Vec<String> = cycle
            .edges
            .iter()
            .map(|one| one.waiter.to_string())
            .collect();
        writeln!(to, "* the deadlock of {} is gone", tasks.join(", "))?;
    }
    Ok(())
}

/// One line of JSON output.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
enum Line<'a> {
    Event(Box<EventDocument<'a>>),
    Missed(inspect::Missed),
    Coverage(&'a Coverage),
    Deadlock { edges: &'a [Edge] },
    DeadlockGone { edges: &'a [Edge] },
    Lost { endpoint: &'a str, why: &'a str },
    Back { endpoint: &'a str, missed_us: u64 },
}

fn write_documents(news: &News, now: SystemTime, to: &mut String) {
    let mut write = |line: Line<'_>| {
        let text = serde_json::to_string(&line);
        to.push_str(&text.expect("numbers and strings are always JSON"));
        to.push('\n');
    };
    match news {
        News::Lost { endpoint, why } => write(Line::Lost { endpoint, why }),
        News::Back { endpoint, after } => write(Line::Back {
            endpoint,
            missed_us: micros(*after),
        }),
        News::Heard(Heard {
            events,
            missed,
            coverage,
            appeared,
            gone,
        }) => {
            coverage.iter().for_each(|it| write(Line::Coverage(it)));
            for event in events {
                write(Line::Event(Box::new(EventDocument::new(event, now))));
            }
            missed.iter().for_each(|&it| write(Line::Missed(it)));
            for Cycle { edges } in appeared {
                write(Line::Deadlock { edges });
            }
            for Cycle { edges } in gone {
                write(Line::DeadlockGone { edges });
            }
        }
    }
}
