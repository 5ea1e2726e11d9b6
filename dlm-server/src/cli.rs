//! The command line of `dlm-server`, the lock server: its options, subcommands and help texts.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use dlm_server::settings::Options;
use glockwork_manual::{CompletionsArguments, ManualArguments};

const SERVER_EXAMPLES: &str = "\
Examples:
  dlm-server                                    # one local server, in memory
  dlm-server --data dlm1                        # keep the state across restarts
  dlm-server --config dlm-server.toml --check   # validate a settings file";

const FORCE_SINGLE_EXAMPLES: &str = "\
Examples:
  dlm-server force-single --data /var/lib/glockwork   # only list the preconditions
  dlm-server force-single --data /var/lib/glockwork --yes";

const TRY_FENCE_EXAMPLES: &str = "\
Examples:
  dlm-server try-fence --config /etc/glockwork/dlm-server.toml         # all hosts
  dlm-server try-fence --config /etc/glockwork/dlm-server.toml node2";

/// Run Glockwork's lock server: a distributed lock manager with the VMS lock modes and a gRPC API.
///
/// Without arguments, the server accepts only local clients, at the address that `dlm` and `fs-node` use by default. It
/// stops on SIGINT or SIGTERM. See docs/servers.md for how to run several servers as a cluster.
#[derive(Parser)]
#[command(version = glockwork_manual::VERSION, max_term_width = 100, args_conflicts_with_subcommands = true)]
#[command(after_long_help = SERVER_EXAMPLES)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) settings: Options,

    /// Validate the settings, print the effective values and their sources, and exit.
    #[arg(long)]
    pub(crate) check: bool,

    /// With --check, print the settings as JSON.
    #[arg(long, requires = "check")]
    pub(crate) json: bool,

    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

/// The subcommands, which run instead of the server.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Turn a stopped server into a one-server cluster, if a majority of servers is permanently lost.
    ///
    /// This is a last resort and cannot be undone. It loses committed log entries that this server had not received, so
    /// choose the server with the longest log. Make sure that no other server of the cluster is running or will ever
    /// restart with its old storage, then wait for the longest lease that a session may have. See
    /// docs/troubleshooting.md for the full procedure.
    #[command(after_long_help = FORCE_SINGLE_EXAMPLES)]
    ForceSingle(ForceSingle),
    /// Test the configured fence agents without powering off any host.
    ///
    /// For each `[[fence]]` table, the command asks the fence agent for the host's power status. It exits with 0 if
    /// every agent supports its action and options and reports that its host is on, and no two tables refer to the same
    /// host. Run it on every server, because any server may become the leader and have to fence.
    #[command(after_long_help = TRY_FENCE_EXAMPLES)]
    TryFence(TryFence),
    /// Print the completion script for a shell
    #[command(after_long_help = "Example:\n  source <(dlm-server completions bash)")]
    Completions(CompletionsArguments),
    /// Print a manual page in roff format
    #[command(after_long_help = "Example:\n  dlm-server manual | man -l -")]
    Manual(ManualArguments),
}

#[derive(Debug, Args)]
pub(crate) struct TryFence {
    /// The server's settings file [default: the value of `DLM_SERVER_CONFIG`]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// The host to test, as named by the `machine` key of its `[[fence]]` table [default: all hosts]
    pub(crate) machine: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ForceSingle {
    /// The server's data directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) data: PathBuf,

    /// Confirm the change. Without this flag, the command only lists the preconditions.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn only_settings_have_an_environment_variable() {
        for flag in Cli::command().get_arguments() {
            let is_setting = !["check", "json"].contains(&flag.get_id().as_str());
            assert_eq!(flag.get_env().is_some(), is_setting, "{}", flag.get_id());
        }
    }

    #[test]
    fn mistakes_are_usage_errors() {
        for bad in [
            &["--what"][..],
            &["argument"],
            &["--json"],
            &["--id", "1", "--id", "2"],
            &["--listen"],
            &["force-single"],
            &["force-single", "--yes"],
            &["--id", "1", "force-single", "--data", "x"],
        ] {
            let error = Cli::try_parse_from([&["dlm-server"], bad].concat())
                .err()
                .unwrap();
            assert_eq!(error.exit_code(), 2, "{bad:?}");
        }
    }
}
