//! The `fs-node` program: parses the command line, sets up logging, and runs the subcommand. The subcommands create,
//! inspect and mount a shared gfs2 volume, or run benchmarks and the demo.
//!
//! Exit codes: 0 for success, 1 for a failure (with cause and remedy in one line on standard error), 2 for wrong usage,
//! 130 after a signal.

mod commands;

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use clap::CommandFactory;
use fs_node::NodeConfig;
use fs_node_laboratory::program::{ignore_empty_tmpdir, log_filter, runtime};
use fs_node_laboratory::{bench, demo};
use glockwork_common::terminal::Stderr;
use tracing::Level;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::commands::cli::{Cli, Command, MountArgs, NodeArgs, RunArgs};
use crate::commands::config::ConfigError;
use crate::commands::host::background::Caller;
use crate::commands::host::{sentinel, sync_process};
use crate::commands::service::{MountConfig, ServiceConfig};
use crate::commands::spans::Export;
use crate::commands::{
    add, cli, config, exec, freeze, growth, mount, mount_arguments, offline, service, vouch,
};

const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    if add::run_as_generator() {
        return ExitCode::SUCCESS;
    }
    let cli: Cli = match mount_arguments::rewrite(std::env::args_os().collect()) {
        Ok(words) => dlm_admin::internal::help::parse_from(words, &cli::GROUPS),
        Err(error) => {
            Stderr::line(format_args!("fs-node: {error}"));
            return ExitCode::from(EXIT_USAGE);
        }
    };
    ignore_empty_tmpdir();
    match run(cli.command) {
        Ok(code) => code,
        Err(error) => {
            Stderr::line(format_args!("fs-node: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Sets up logging and, if requested, exports spans until the result is dropped.
fn start_tracing(command: &Command, to_syslog: bool) -> anyhow::Result<Option<Export>> {
    let export = |node: &NodeArgs, name: &str| {
        let endpoint = node.otlp_endpoint.as_deref();
        endpoint.map(|at| Export::new(at, name)).transpose()
    };
    let export = match command {
        Command::Run(args) => export(&args.node, &args.name)?,
        Command::Mount(args) => export(&args.node, &config::mount_name(args))?,
        _ => None,
    };
    // Syslog adds the time itself, and takes the first word as the program's name.
    let opening: fn(&mut Writer<'_>) -> std::fmt::Result = if to_syslog {
        |line| line.write_str("fs-node:")
    } else {
        |line| SystemTime.format_time(line)
    };
    let log = tracing_subscriber::fmt::layer()
        .with_timer(opening)
        .with_ansi(!to_syslog && std::io::stderr().is_terminal())
        .with_writer(Stderr::default)
        .with_filter(log_filter());
    // Export only our own spans. The spans of dependencies are not about locks, and exporting the exporter's own spans
    // would cause a feedback loop.
    let ours = Targets::new()
        .with_target("fs_node", Level::DEBUG)
        .with_target("dlm_client", Level::DEBUG);
    let spans = export.as_ref().map(|export| {
        let layer = tracing_opentelemetry::layer().with_tracer(export.tracer());
        layer.with_filter(ours)
    });
    tracing_subscriber::registry().with(log).with(spans).init();
    Ok(export)
}

fn run(command: Command) -> anyhow::Result<ExitCode> {
    let detaches =
        matches!(&command, Command::Mount(args) if !args.foreground && !args.fake && !args.remount);
    let stays = matches!(&command, Command::Freeze(args) if args.command.is_empty());
    if matches!(command, Command::Mount(_) | Command::Run(_)) {
        fs_node::internal::limit_arenas();
    }
    let caller = (detaches || stays).then(Caller::fork).transpose()?;
    let _exporting = start_tracing(&command, detaches)?;
    glockwork_net::files::raise_limit();
    match command {
        Command::Demo(args) => demo(*args),
        Command::Exec(args) => runtime()?.block_on(exec::exec(&args, &log_filter().to_string())),
        Command::Bench(args) => bench(args),
        Command::Mkfs(args) => offline::mkfs(&args),
        Command::Inspect(args) => offline::inspect(&args),
        Command::Replay(args) => offline::replay(&args),
        Command::Quotacheck(args) => offline::quotacheck(&args),
        Command::Reservations(args) => offline::reservations(&args),
        Command::Add(args) => match add::check_options(&args.options) {
            Ok(()) => add::add(&args),
            Err(why) => misused(&why),
        },
        Command::Remove(args) => add::remove(&args),
        Command::PrepareMount { instance } => add::prepare(instance.as_deref()),
        Command::Grow(args) => growth::grow(&args),
        Command::AddJournals(args) => growth::add_journals(&args),
        Command::Mount(args) if args.remount && !args.fake => mount::remount(&args),
        Command::Mount(args) => mount(*args, caller),
        Command::AskMount {
            question,
            directory,
        } => commands::host::questions::answer(question, &directory),
        Command::Umount(args) => mount::umount(&args),
        Command::Requests(args) => commands::requests::requests(&args),
        Command::Freeze(args) => runtime()?.block_on(freeze::freeze(&args, caller)),
        Command::Thaw(args) => runtime()?.block_on(freeze::thaw(&args)),
        Command::Vouch(args) => runtime()?.block_on(vouch::vouch(&args)),
        Command::Run(args) => node(&args),
        Command::Completions(args) => print(&glockwork_manual::completions(Cli::command(), &args)),
        Command::Manual(args) => print(&glockwork_manual::manual(Cli::command(), &[], &args)?),
        Command::Sentinel => Ok(sentinel::run().map(|()| ExitCode::SUCCESS)?),
        Command::SyncProcess => Ok(sync_process::run().map(|()| ExitCode::SUCCESS)?),
        Command::Child(child) => child.run(),
    }
}

fn print(text: &str) -> anyhow::Result<ExitCode> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            anyhow::bail!("cannot print: {error}")
        }
        _ => Ok(ExitCode::SUCCESS),
    }
}

fn bench(args: bench::BenchArgs) -> anyhow::Result<ExitCode> {
    let ring = args.ring().unwrap_or_else(|error| misused(&error));
    runtime()?.block_on(bench::run(args, ring))
}

fn demo(args: cli::DemoArgs) -> anyhow::Result<ExitCode> {
    let config = demo::DemoConfig::new(args.demo, args.volume.clone());
    let config = config.unwrap_or_else(|error| misused(&error));
    let keep = |path: std::path::PathBuf| offline::keep_for_demo(&path, &args.cluster);
    let _kept = args.volume.map(keep).transpose()?;
    runtime()?.block_on(demo::run(&config))
}

fn node(args: &RunArgs) -> anyhow::Result<ExitCode> {
    offline::refuse_during_demo(&args.volume)?;
    let mut config = service_config(config::node(args), &args.node)?;
    config.hold_rule = args.rule.hold_rule;
    if let Some(directory) = &args.mount {
        let mut options = config::mount_options(&args.node, &[]);
        options.syncfs = !args.nosyncfs;
        options.local_directory_locks = args.local_directory_locks;
        config.mount = Some(MountConfig::new(&args.volume, directory, options)?);
    }
    service::serve(config)
}

fn mount(mut args: MountArgs, caller: Option<Caller>) -> anyhow::Result<ExitCode> {
    // The daemon reloads these files after it has left the caller's directory.
    let tls = &mut args.node.tls;
    for path in [&mut tls.tls_ca, &mut tls.tls_cert, &mut tls.tls_key]
        .into_iter()
        .flatten()
    {
        *path = std::path::absolute(&path)?;
    }
    let config = service_config(config::mount_node(&args), &args.node)?;
    if args.fake {
        offline::warn(
            "-f only checks the options, as in mount(8); --foreground stays in the foreground",
        );
        return Ok(ExitCode::SUCCESS);
    }
    mount::mount(&args, config, caller)
}

fn service_config(node: NodeConfig, args: &NodeArgs) -> anyhow::Result<ServiceConfig> {
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let set: Vec<String> = set
        .filter_map(|(name, _)| name.into_string().ok())
        .collect();
    for (name, meant) in cli::misspelt_variables(&set) {
        tracing::warn!("a node does not read {name}; did you mean {meant}?");
    }
    match config::service(node, args) {
        Ok(config) => Ok(config),
        Err(error @ ConfigError::Tls(_)) => Err(error.into()),
        Err(error) => misused(&error),
    }
}

/// Exits with a usage error, as clap does for a single invalid flag.
fn misused(error: &impl std::fmt::Display) -> ! {
    Cli::command()
        .error(clap::error::ErrorKind::ValueValidation, error)
        .exit()
}
