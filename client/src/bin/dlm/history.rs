//! `dlm history`: prints the recent lock events of one resource, from the server that is its master. Resources are
//! hashed into *slots*; each slot has one master, and an *epoch* that grows when its master changes.

use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::time::SystemTime;

use clap::Args;
use dlm_admin::events::{self, EventDocument, History};
use dlm_admin::graph::Object;
use dlm_admin::{inspect, names};
use dlm_locks::{ResourceName, Servers};
use serde::Serialize;

use crate::error::CommandError;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct HistoryArguments {
    /// The lockspace, which may be closed.
    #[arg(value_name = "LOCKSPACE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    lockspace: String,

    /// The resource as listings show it: a glock as "inode 0x102ab" or as 2/102ab, a byte as \xNN.
    #[arg(value_name = "RESOURCE", value_parser = CandidatesParser)]
    resource: Candidates,

    /// Print one JSON document.
    #[arg(long)]
    json: bool,
}

pub(crate) const HELP: &str = "\
A server keeps the last 16 events of each of its 2048 most recently active
resources. It has no events from before it took over a resource's slot.

Example: show the events of a file's lock
  dlm history volume 'inode 0x102ab'";

/// The resources that the argument may name, most likely first. Never empty. There can be several, because the text may
/// be a literal name or the displayed form of one.
#[derive(Clone, Debug)]
struct Candidates(Vec<ResourceName>);

/// The parser for `Candidates`.
#[derive(Clone)]
struct CandidatesParser;

impl clap::builder::TypedValueParser for CandidatesParser {
    type Value = Candidates;

    fn parse_ref(
        &self,
        command: &clap::Command,
        _: Option<&clap::Arg>,
        value: &std::ffi::OsStr,
    ) -> Result<Candidates, clap::Error> {
        let names = names::names(value.as_bytes());
        if names.is_empty() {
            let why = "a resource's name has at most 64 bytes\n";
            let error = clap::Error::raw(clap::error::ErrorKind::ValueValidation, why);
            return Err(error.with_cmd(command));
        }
        Ok(Candidates(names))
    }
}

/// The output of `--json`.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    object: &'a Object,
    /// The resource's master.
    server: u64,
    slot: u32,
    epoch: u32,
    /// The number of older events that the server has discarded.
    dropped: u64,
    events: Vec<EventDocument<'a>>,
}

pub(crate) async fn run(
    servers: &Servers,
    arguments: &HistoryArguments,
) -> Result<(), CommandError> {
    let (object, history) = find(servers, arguments).await?;
    let fetched_at = SystemTime::now();
    let rendered = if arguments.json {
        let events = history.events.iter();
        output::json(&Document {
            object: &object,
            server: history.server.0,
            slot: history.slot.number(),
            epoch: history.epoch.0,
            dropped: history.dropped,
            events: events
                .map(|event| EventDocument::new(event, fetched_at))
                .collect(),
        })
    } else {
        text(&object, &history, fetched_at)
    };
    output::write(None, &rendered)
}

/// Fetches the history of the first candidate that has lock events (not just events of its slot), or else of the first
/// candidate.
async fn find(
    servers: &Servers,
    arguments: &HistoryArguments,
) -> Result<(Object, History), CommandError> {
    let mut found = None;
    for name in &arguments.resource.0 {
        let history = inspect::history(servers, &arguments.lockspace, name).await?;
        let has_lock_events = history.events.iter().any(|event| !event.kind.is_of_slot());
        let object = Object {
            lockspace: arguments.lockspace.clone(),
            name: name.clone(),
        };
        if has_lock_events {
            return Ok((object, history));
        }
        found.get_or_insert((object, history));
    }
    Ok(found.expect("there is at least one candidate"))
}

fn text(object: &Object, history: &History, fetched_at: SystemTime) -> String {
    let (server, slot, epoch) = (history.server.0, history.slot.number(), history.epoch.0);
    let mut text = format!("{object}: slot {slot}, epoch {epoch}, at server {server}\n");
    if history.dropped > 0 {
        let _ = writeln!(text, "{} earlier events were discarded", history.dropped);
    }
    if history.events.is_empty() {
        text.push_str("No events are recorded.\n");
        return text;
    }
    let _ = writeln!(text, "{}", events::HEADER);
    for event in &history.events {
        let _ = writeln!(text, "{}", events::line(event, fetched_at));
    }
    text
}
