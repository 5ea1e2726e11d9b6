//! `dlm agent`: parses the options of the *agent* and starts it. The agent is a daemon that keeps one lock session for
//! all programs on this host.

mod local;

use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use dlm_agent::{Options, Policy};
use dlm_core::cluster::Name;
use dlm_locks::{Servers, Tls};
use dlm_socket::{DIRECTORY_DEFAULT, DIRECTORY_VARIABLE};
use glockwork_common::signals::Signals;
use nix::unistd::User;
use rustix::process::Signal;

use crate::error::CommandError;

#[derive(Debug, Args)]
pub(crate) struct AgentArguments {
    #[command(subcommand)]
    action: Option<local::Action>,

    /// The session's name, which the fence command uses to identify this host. The default is the hostname.
    #[arg(long, value_name = "NAME", value_parser = session_name)]
    name: Option<String>,

    /// The directory for the agent's sockets and state. Programs read the same environment variable to find the agent.
    #[arg(long, global = true, value_name = "DIR", env = DIRECTORY_VARIABLE, default_value = DIRECTORY_DEFAULT)]
    directory: PathBuf,

    /// Allow USER (a name, a uid, or * for all users) to create and use the lockspaces whose names match PATTERN.
    /// Separate several patterns with commas. May be repeated. Root and the agent's own user may use all lockspaces.
    #[arg(long, value_name = "USER=PATTERN", value_parser = allowance)]
    allow: Vec<(Option<u32>, String)>,

    /// Arm this watchdog device while libdlm programs hold locks. The agent sends keepalives only while its session is
    /// alive, so that the watchdog can reset a host that has lost its locks. The agent sets the watchdog's timeout, and
    /// refuses a device that cannot reset the host.
    #[arg(long, value_name = "DEVICE")]
    watchdog: Option<PathBuf>,

    /// If libdlm programs lose their locks, run this shell command, and repeat it until it succeeds. The variable
    /// GLOCKWORK_LOCKSPACES lists the affected lockspaces. For LVM, use glockwork-stop-volumes.
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    stop_command: Option<String>,

    /// Declare that no storage depends on the libdlm lockspaces whose names match PATTERN. If this host fails, their
    /// locks are released when its lease expires, without fencing. May be repeated.
    #[arg(long, value_name = "PATTERN", value_parser = NonEmptyStringValueParser::new())]
    unfenced: Vec<String>,

    /// The name that LVM records in shared volume groups. It must be the same on all hosts, and must never change.
    #[arg(long, value_name = "NAME", default_value = "glockwork", value_parser = cluster_name)]
    cluster_name: String,
}

pub(crate) const HELP: &str = "\
Examples:
  dlm agent --allow 'backup=jobs*'
  dlm agent --endpoints dlm1:7170,dlm2:7170,dlm3:7170 --watchdog /dev/watchdog

On SIGTERM or Ctrl-C, the agent closes its session only if no program holds a lock.";

fn session_name(text: &str) -> Result<String, String> {
    Name::new(text)
        .map(String::from)
        .map_err(|why| why.to_string())
}

fn cluster_name(text: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    // LVM has 64 bytes for the name and a version.
    let fits = (1..=48).contains(&text.len()) && text.chars().all(is_plain);
    fits.then(|| text.to_owned())
        .ok_or("give 1 to 48 letters, digits, '-', '_' or '.'")
}

/// Parses `USER=PATTERN` into a user id (`None` for all users) and the pattern.
fn allowance(text: &str) -> Result<(Option<u32>, String), String> {
    let parts = text
        .split_once('=')
        .filter(|(_, pattern)| !pattern.is_empty());
    let (user, pattern) =
        parts.ok_or("give a user and lockspaces, such as backup=jobs or '*=*'")?;
    if pattern.split(',').skip(1).any(|part| part.contains('=')) {
        return Err("repeat --allow for each user".into());
    }
    let user = match user.parse() {
        _ if user == "*" => None,
        Ok(number) => Some(number),
        Err(_) => {
            let found = User::from_name(user).ok().flatten();
            Some(
                found
                    .ok_or_else(|| format!("there is no user \"{user}\""))?
                    .uid
                    .as_raw(),
            )
        }
    };
    Ok((user, pattern.to_owned()))
}

/// Splits the patterns of an `--allow` at commas. Also keeps the unsplit text, since a lockspace's name may have a
/// comma.
fn each_pattern(
    (user, patterns): &(Option<u32>, String),
) -> impl Iterator<Item = (Option<u32>, String)> {
    let parts = patterns.split(',').map(str::trim).chain([&**patterns]);
    parts.map(|pattern| (*user, pattern.to_owned()))
}

impl AgentArguments {
    /// Returns whether the command only calls the running agent, and so needs no lock server.
    pub(crate) const fn is_local(&self) -> bool {
        self.action.is_some()
    }
}

pub(crate) async fn run(servers: Servers, arguments: &AgentArguments) -> Result<(), CommandError> {
    if let Some(action) = &arguments.action {
        return local::run(&arguments.directory, action);
    }
    let host = || {
        rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned()
    };
    let options = Options {
        servers,
        name: arguments.name.clone().unwrap_or_else(host),
        directory: arguments.directory.clone(),
        cluster_name: arguments.cluster_name.clone(),
        policy: Policy {
            allowed: arguments.allow.iter().flat_map(each_pattern).collect(),
            unfenced: arguments.unfenced.clone(),
        },
        stop_command: arguments.stop_command.clone(),
        watchdog: arguments.watchdog.clone(),
    };
    let ending = [Signal::INT, Signal::TERM];
    let mut signals = Signals::listen(&ending).map_err(CommandError::Runtime)?;
    tokio::spawn(Tls::renew_on_hangup(options.servers.tls()).map_err(CommandError::Runtime)?);
    let ready = || glockwork_common::systemd::notify("READY=1");
    Ok(dlm_agent::serve(options, ready, signals.next()).await?)
}
