//! `dlm dump`: writes the cluster's lock state as JSON, or in the debugfs formats of Linux' fs/dlm and gfs2, which
//! their tools can read.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use dlm_admin::inspect::dump::{DlmDump, DlmFile, View};
use dlm_admin::inspect::{self, LockspaceStatus};
use dlm_locks::Servers;

use crate::error::CommandError;
use crate::output::{Elements, Output};
use crate::warning;

mod tree;

#[derive(Debug, Args)]
pub(crate) struct DumpArguments {
    /// The output format.
    #[arg(long, value_enum, default_value_t = Format::Dlm, conflicts_with = "json")]
    format: Format,

    /// The same as `--format json`.
    #[arg(long)]
    json: bool,

    /// Which of fs/dlm's debugfs files to write, with `--format dlm`.
    #[arg(long, value_enum, default_value_t = WhichFile::Locks)]
    file: WhichFile,

    /// Dump only this lockspace. Required if several are open, except with `--tree`, with JSON, or with `--format
    /// gfs2` for all nodes.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    lockspace: Option<String>,

    /// Dump the view of this node (a session's number or name): its own glocks, and the resources on which it has a
    /// lock. The resources are shown as if the node were their master.
    #[arg(long, value_name = "NUMBER|NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    node: Option<String>,

    /// Write to this file instead of standard output.
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,

    /// Write all gfs2 and fs/dlm files under this directory, laid out as in debugfs. Without `--node`, each node gets
    /// a subdirectory with its name.
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["format", "json", "file", "output"])]
    tree: Option<PathBuf>,
}

pub(crate) const HELP: &str = "\
Where the kernel prints a process id, the dump has a task number that the
session assigned. glocktop would look these numbers up in /proc and find
unrelated processes, so run it with an empty /proc.

Example: run glocktop on node1's view
  dlm dump --tree /tmp/debug --node node1
  unshare -m sh -c 'mount --bind /tmp/debug /sys/kernel/debug
    mount -t tmpfs none /proc
    echo debugfs /sys/kernel/debug debugfs rw 0 0 >/proc/mounts
    glocktop -n 1'";

/// How a dump is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// The format of fs/dlm's debugfs files.
    Dlm,
    /// The format of gfs2's debugfs file `glocks`. Without `--node`, a line `@ node` starts each node's part.
    Gfs2,
    /// One JSON document with everything.
    Json,
}

/// Which of a lockspace's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum WhichFile {
    /// A row for each lock, as `dlm_tool lockdebug` reads it.
    Locks,
    /// Rows for resources, value blocks and locks.
    All,
    /// A row for each lock that waits or converts.
    Waiters,
    /// Human-readable text.
    Human,
}

impl WhichFile {
    const fn file(self) -> DlmFile {
        match self {
            Self::Locks => DlmFile::Locks,
            Self::All => DlmFile::All,
            Self::Waiters => DlmFile::Waiters,
            Self::Human => DlmFile::Human,
        }
    }
}

pub(crate) async fn run(servers: &Servers, arguments: &DumpArguments) -> Result<(), CommandError> {
    let lockspaces = inspect::lockspaces(servers).await?;
    let named = arguments.lockspace.as_ref();
    let lockspaces: Vec<_> = lockspaces
        .into_iter()
        .filter(|each| named.is_none_or(|name| *name == each.name))
        .collect();
    if let (Some(name), []) = (named, &lockspaces[..]) {
        return Err(CommandError::NoLockspace { name: name.clone() });
    }
    let node = match &arguments.node {
        None => None,
        Some(node) => {
            let status = inspect::status(servers).await?;
            Some(crate::purge::find(node, &status.sessions)?.clone())
        }
    };
    let session = node.as_ref().map(|node| node.session);
    if let Some(directory) = &arguments.tree {
        return tree::write(servers, directory, &lockspaces, node.as_ref()).await;
    }
    let format = if arguments.json {
        Format::Json
    } else {
        arguments.format
    };
    if format == Format::Json {
        let output = Output::open(arguments.output.as_deref())?;
        return json(servers, named.map(String::as_str), session, output).await;
    }
    if lockspaces.is_empty() {
        return Err(CommandError::NoLockspaces);
    }
    // A file covers one lockspace. Only the gfs2 format with a header line per node can cover several.
    let only = match (&lockspaces[..], format, session) {
        ([only], ..) => Some(&only.name[..]),
        (_, Format::Gfs2, None) => None,
        _ => return Err(several(&lockspaces)),
    };
    let output = Output::open(arguments.output.as_deref())?;
    match (format, only) {
        (Format::Dlm, Some(lockspace)) => {
            let view = session.map_or(View::Cluster, View::Session);
            dlm(servers, lockspace, (arguments.file.file(), view), output).await
        }
        _ => gfs2(servers, only, session, output).await,
    }
}

fn several(lockspaces: &[LockspaceStatus]) -> CommandError {
    let names: Vec<_> = lockspaces.iter().map(|each| &each.name[..]).collect();
    let names = names.join(", ");
    CommandError::SeveralLockspaces { names }
}

async fn dlm(
    servers: &Servers,
    lockspace: &str,
    (file, view): (DlmFile, View),
    mut output: Output,
) -> Result<(), CommandError> {
    let mut locks = inspect::locks(servers, Some(lockspace)).await?;
    let mut text = String::new();
    let mut dump = DlmDump::begin(file, view, &mut text);
    while let Some(resource) = locks.next_whole().await? {
        dump.resource(&resource, locks.uptime_us(), &mut text);
        output.text(&text)?;
        text.clear();
    }
    output.text(&text)?;
    output.flush()?;
    warning::incomplete(locks.coverage());
    Ok(())
}

async fn gfs2(
    servers: &Servers,
    lockspace: Option<&str>,
    session: Option<u64>,
    mut output: Output,
) -> Result<(), CommandError> {
    let mut glocks = inspect::glocks(servers, lockspace, session).await?;
    let mut last = None;
    while let Some(page) = glocks.next_page().await? {
        let mut text = String::new();
        let whose = (page.lockspace.clone(), page.session);
        if session.is_none() && last.as_ref() != Some(&whose) {
            let (name, number, lockspace) = (&page.session_name, page.session, &page.lockspace);
            text = format!("@ {name} (session {number}), {lockspace}\n");
        }
        last = Some(whose);
        tree::write_glocks(&page, &mut text);
        output.text(&text)?;
    }
    output.flush()
}

/// Streams `{"lockspaces": [...], "resources": [...], "nodes": [...]}` with one element per line: the lockspaces as in
/// `dlm lockspaces --json`, every resource with its locks, and every node's glocks. A node with many glocks appears
/// once per page of them.
async fn json(
    servers: &Servers,
    lockspace: Option<&str>,
    session: Option<u64>,
    mut output: Output,
) -> Result<(), CommandError> {
    let lockspaces = inspect::lockspaces(servers).await?;
    let wanted = |each: &LockspaceStatus| lockspace.is_none_or(|name| name == each.name);
    let mut text = "{\"lockspaces\": [".to_owned();
    let mut elements = Elements::begin();
    for each in lockspaces.into_iter().filter(wanted) {
        elements.push(&each, &mut text);
    }
    elements.end(&mut text);

    text.push_str("], \"resources\": [");
    elements = Elements::begin();
    let mut locks = inspect::locks(servers, lockspace).await?;
    while let Some(resource) = locks.next_whole().await? {
        let mut holders = resource.locks.iter();
        if session.is_none_or(|session| holders.any(|lock| lock.session == session)) {
            elements.push(&resource, &mut text);
            output.text(&text)?;
            text.clear();
        }
    }
    elements.end(&mut text);
    warning::incomplete(locks.coverage());

    text.push_str("], \"nodes\": [");
    elements = Elements::begin();
    let mut glocks = inspect::glocks(servers, lockspace, session).await?;
    while let Some(page) = glocks.next_page().await? {
        elements.push(&page, &mut text);
        output.text(&text)?;
        text.clear();
    }
    elements.end(&mut text);
    text.push_str("]}\n");
    output.text(&text)?;
    output.flush()
}
