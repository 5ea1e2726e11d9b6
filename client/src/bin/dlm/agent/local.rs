//! `dlm agent status` and `dlm agent leave`. They call the running *agent*, the daemon that holds the locks of this
//! host's programs, over its local socket.

use std::path::Path;

use clap::Subcommand;
use dlm_socket::{ALL, Call, Description, FORCE, Kind, Reply};
use glockwork_common::table::Table;
use rustix::io::Errno;
use serde_json::json;

use crate::error::CommandError;
use crate::output;

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// Show this host's session and lockspaces. Fails if the agent has no session, or has lost its locks.
    #[command(after_long_help = "Example:\n  dlm agent status --json")]
    Status {
        /// Print one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Leave a lockspace that a program has abandoned, or whose locks are lost.
    #[command(after_long_help = "Example:\n  dlm agent leave lvm_vg0")]
    Leave {
        /// The lockspace to leave.
        #[arg(value_name = "NAME")]
        lockspace: String,

        /// Also release the lockspace's locks, including orphan locks. First make sure that nothing on this host
        /// depends on them.
        #[arg(long)]
        force: bool,
    },
}

fn call_agent(directory: &Path, call: Call) -> Result<Reply, CommandError> {
    let answer = dlm_socket::call_once(directory, call).map_err(|errno| match errno {
        Errno::BUSY => {
            "the lockspace has locks; stop the programs that hold them, or use --force to release locks taken through libdlm"
                .into()
        }
        Errno::PERM => "this user may not release the lockspace; ask root".into(),
        Errno::TIMEDOUT => "no lock server has responded to the agent; see dlm status".into(),
        errno => format!(
            "no agent responds in {} ({errno}); start dlm agent, or give its directory with --directory",
            directory.display()
        ),
    });
    Ok(answer.map_err(CommandError::LocalAgent)?.reply)
}

/// Returns the agent's session, if it has one, and its lockspaces.
fn describe(directory: &Path) -> Result<(Option<u64>, Vec<Description>), CommandError> {
    let mut lockspaces = Vec::new();
    loop {
        let call = Call {
            lock: lockspaces.len() as u32,
            ..Call::of(Kind::Describe)
        };
        let reply = call_agent(directory, call)?;
        match reply.lockspace {
            Some(lockspace) => lockspaces.push(lockspace),
            None => return Ok(((reply.handle != 0).then_some(reply.handle), lockspaces)),
        }
    }
}

pub(super) fn run(directory: &Path, action: &Action) -> Result<(), CommandError> {
    let (session, lockspaces) = describe(directory)?;
    let problem = match action {
        Action::Status { json } => {
            let render = if *json { document } else { text };
            output::write(None, &render(session, &lockspaces))?;
            match (session, lockspaces.iter().any(|it| it.is_lost)) {
                (_, true) => {
                    "locks are lost; stop the programs that used them, then run dlm agent leave"
                }
                (None, _) => "the agent has no session yet; see its log, and dlm status",
                _ => return Ok(()),
            }
        }
        Action::Leave { lockspace, force } if lockspaces.iter().any(|it| it.name == *lockspace) => {
            let call = Call {
                name: lockspace.clone().into(),
                flags: if *force { ALL | FORCE } else { ALL },
                ..Call::of(Kind::Release)
            };
            return call_agent(directory, call).map(drop);
        }
        Action::Leave { .. } => {
            "this host has no such lockspace; dlm agent status lists its lockspaces"
        }
    };
    Err(CommandError::LocalAgent(problem.into()))
}

fn document(session: Option<u64>, lockspaces: &[Description]) -> String {
    let lockspaces = Vec::from_iter(lockspaces.iter().map(|it| {
        json!({
            "name": it.name, "fenced": it.is_fenced, "lost": it.is_lost,
            "handles": it.handles, "locks": it.locks, "orphans": it.orphans,
        })
    }));
    output::json(&json!({ "session": session, "lockspaces": lockspaces }))
}

fn text(session: Option<u64>, lockspaces: &[Description]) -> String {
    let session = session.map_or_else(|| "none".into(), |session| session.to_string());
    if lockspaces.is_empty() {
        return format!("session     {session}\nlockspaces  none\n");
    }
    let mut table = Table::new(&["<LOCKSPACE", "<STATE", ">HANDLES", ">LOCKS", ">ORPHANS"]);
    for it in lockspaces {
        let state = match (it.is_lost, it.is_fenced) {
            (true, _) => "LOST",
            (_, true) => "fenced",
            _ => "leased",
        };
        let [handles, locks, orphans] =
            [it.handles, it.locks, it.orphans].map(|count| count.to_string());
        table.row([it.name.clone(), state.into(), handles, locks, orphans]);
    }
    format!("session     {session}\n\n{table}")
}
