//! `dlm leader`: prints or follows the leader of an election. It has no session, so it can be stopped at any time.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use clap::Args;
use dlm_locks::{Election, Leader, Observer, Servers, election};
use serde_json::json;

use crate::error::CommandError;
use crate::{output, signals, value};

pub(crate) const HELP: &str = "\
The output is the value that the leader has given to dlm campaign, or an empty
line if nobody leads. With --json, each line is null or an object with the keys
value, token and session.

Examples:
  dlm leader db
  dlm leader --follow --json db";

#[derive(Debug, Args)]
pub(crate) struct LeaderArguments {
    /// The name of the election.
    #[arg(value_name = "NAME")]
    name: OsString,

    /// The election's lockspace.
    #[arg(long, value_name = "NAME", default_value = election::LOCKSPACE)]
    lockspace: String,

    /// Print another line whenever the leader changes. If no lock server confirms the leader for three seconds, print
    /// an empty line, and keep waiting.
    #[arg(long, short)]
    follow: bool,

    /// Print the leader's fencing token and session too, as one line of JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(
    servers: &Servers,
    arguments: &LeaderArguments,
) -> Result<ExitCode, CommandError> {
    let election = Election::in_lockspace(&arguments.lockspace, arguments.name.as_bytes())?;
    signals::until_interrupted(print_leaders(election.observe(servers), arguments)).await
}

async fn print_leaders(
    mut observer: Observer,
    arguments: &LeaderArguments,
) -> Result<(), CommandError> {
    loop {
        let leader = observer.next().await?;
        let line = match arguments.json {
            true => format!("{}\n", leader.map(document).unwrap_or_default()),
            false => value::line(&leader.map(|leader| leader.value).unwrap_or_default()),
        };
        output::write(None, &line)?;
        if !arguments.follow {
            return Ok(());
        }
    }
}

fn document(leader: Leader) -> serde_json::Value {
    json!({
        "value": value::line(&leader.value).trim_end_matches('\n'),
        "token": leader.token.0,
        "session": leader.session_name,
    })
}
