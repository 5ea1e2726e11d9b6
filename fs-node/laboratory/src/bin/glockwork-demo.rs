//! The program `glockwork-demo`, which runs the same demo as `fs-node demo` and needs fewer packages. It lacks the
//! flag `--volume`, whose checks for other users of a volume belong to `fs-node`.

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use dlm_admin::environment;
use fs_node_laboratory::demo::{self, Child, DemoArgs, DemoConfig};
use fs_node_laboratory::program::{ignore_empty_tmpdir, log_filter, runtime};
use glockwork_common::terminal::Stderr;

/// Demonstrate a direct I/O deadlock, and the policies that avoid it, on a local cluster
#[derive(Parser)]
#[command(
    name = "glockwork-demo",
    version,
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true
)]
struct Cli {
    #[command(flatten)]
    demo: DemoArgs,
    #[command(subcommand)]
    child: Option<Child>,
}

fn main() -> ExitCode {
    run(environment::parse()).unwrap_or_else(|error| {
        Stderr::line(format_args!("glockwork-demo: {error}"));
        ExitCode::FAILURE
    })
}

fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    ignore_empty_tmpdir();
    tracing_subscriber::fmt()
        .with_ansi(io::stderr().is_terminal())
        .with_writer(Stderr::default)
        .with_env_filter(log_filter())
        .init();
    glockwork_net::files::raise_limit();
    if let Some(child) = cli.child {
        return child.run();
    }
    let config = DemoConfig::new(cli.demo, None).unwrap_or_else(|error| {
        Cli::command()
            .error(ErrorKind::ValueValidation, error)
            .exit()
    });
    runtime()?.block_on(demo::run(&config))
}
