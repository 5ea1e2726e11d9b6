//! `dlm history`: prints the recent lock events of one resource, from the server that is its master. Resources are
//! hashed into *slots*; each slot has one master, and an *epoch* that grows when its master changes.

use std::ffi::OsString;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::time::SystemTime;

use clap::Args;
use dlm_admin::events::{self, EventDocument, History};
use dlm_admin::graph::Object;
use dlm_admin::{inspect, names};
use dlm_locks::Servers;
use serde::Serialize;

use crate::error::CommandError;
use crate::files::Selection;
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct HistoryArguments {
    /// The lockspace. It does not have to be open any more.
    #[arg(value_name = "LOCKSPACE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    lockspace: String,

    /// The resource's name, as other commands print it. Write a glock as "inode 0x102ab" or 2/102ab, and an unprintable
    /// byte as \xNN. For a file, you can also give its path, or its inode number from `ls -i`.
    #[arg(value_name = "RESOURCE")]
    resource: OsString,

    /// Print one JSON document.
    #[arg(long)]
    json: bool,
}

pub(crate) const HELP: &str = "\
A server keeps the last 16 events of each of its 2048 most recently active
resources. It has no events from before it took over a resource's slot.

Example: show the events of a file's lock
  dlm history volume 'inode 0x102ab'";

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
    let found = find(servers, arguments).await?;
    let fetched_at = SystemTime::now();
    let rendered = if arguments.json {
        let (object, history) = &found[0];
        let events = history.events.iter();
        output::json(&Document {
            object,
            server: history.server.0,
            slot: history.slot.number(),
            epoch: history.epoch.0,
            dropped: history.dropped,
            events: events
                .map(|event| EventDocument::new(event, fetched_at))
                .collect(),
        })
    } else {
        Vec::from_iter(
            found
                .iter()
                .map(|(object, history)| text(object, history, fetched_at)),
        )
        .join("\n")
    };
    output::write(None, &rendered)
}

/// Fetches the histories of the resources that the argument may name, most likely first: those with lock events (not
/// just events of their slots), or else the first.
async fn find(
    servers: &Servers,
    arguments: &HistoryArguments,
) -> Result<Vec<(Object, History)>, CommandError> {
    let (lockspace, text) = (&arguments.lockspace, &arguments.resource);
    let selection = Selection::find(servers, text.to_str()).await?;
    let object = |name| Object {
        lockspace: lockspace.clone(),
        name,
    };
    let of_files = selection
        .files
        .iter()
        .flat_map(|file| names::of_file(lockspace, file.1));
    let of_files = of_files.map(object).filter(|it| selection.has(it));
    let mut found = Vec::new();
    for object in names::names_in(lockspace, text.as_bytes())
        .into_iter()
        .map(object)
        .chain(of_files)
    {
        let history = inspect::history(servers, lockspace, &object.name).await?;
        found.push((object, history));
    }
    let has_locks =
        |(_, history): &(Object, History)| history.events.iter().any(|it| !it.kind.is_of_slot());
    if found.iter().any(has_locks) {
        found.retain(has_locks);
    } else {
        selection.warn_if_unknown();
        found.truncate(1);
    }
    match found.is_empty() {
        true => Err(CommandError::Usage(
            "a resource's name has at most 64 bytes",
        )),
        false => Ok(found),
    }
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
