//! The lock server's program: see `dlm-server --help`.

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::process::{self, ExitCode};
use std::time::Duration;
use std::{env, panic, thread};

use clap::{CommandFactory, FromArgMatches};
use dlm_server::embedded::{self, Settings};
use dlm_server::settings::{self, Loaded};
use dlm_server::storage::{self, Forced, is_retired};
use dlm_server::tls::Tls;
use glockwork_common::terminal::Stderr;
use glockwork_manual::ManualArguments;
use tracing::{error, info, warn};
use tracing_subscriber::EnvFilter;

use crate::cli::{Cli, Command, ForceSingle};

mod cli;
mod unit_user;

/// The conventional exit code for a usage error.
const USAGE: u8 = 2;

/// How long a stalled server tries to print its last line before it exits.
const LAST_LINE_WAIT_MAX: Duration = Duration::from_millis(500);

fn main() -> ExitCode {
    // clap's own message would not name the variable.
    for (name, value) in env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"DLM_SERVER_") && value.to_str().is_none() {
            let name = name.display();
            eprintln!("dlm-server: {name}: the value is not UTF-8; set it again, or unset it");
            return ExitCode::from(USAGE);
        }
    }
    let matches = Cli::command().get_matches();
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match &cli.command {
        Some(Command::ForceSingle(arguments)) => return force_single(arguments),
        Some(Command::TryFence(arguments)) => {
            cli.settings.config = arguments.config.clone().or(cli.settings.config);
        }
        Some(Command::Completions(arguments)) => {
            return print(&glockwork_manual::completions(Cli::command(), arguments));
        }
        Some(Command::Manual(arguments)) => return manual(arguments),
        None => {}
    }
    let config = cli.settings.config.as_deref();
    let loaded = match settings::load(&matches, config) {
        Ok(loaded) => loaded,
        Err(mistake) => {
            eprintln!("dlm-server: {mistake}");
            return ExitCode::from(USAGE);
        }
    };
    if let Some(Command::TryFence(arguments)) = &cli.command {
        return try_fence(&loaded.settings, arguments.machine.as_deref());
    }
    if cli.check {
        return check(&loaded, config, cli.json);
    }
    serve(&loaded)
}

/// Implements `--check`: prints the settings. Fails if they are the systemd unit's settings, and the unit's user cannot
/// read one of the files.
fn check(loaded: &Loaded, config: Option<&Path>, json: bool) -> ExitCode {
    let is_for_unit = config.is_some_and(unit_user::is_units_file);
    let tls = loaded.settings.tls.as_ref();
    let expiry = tls.and_then(Tls::expiry_warning);
    let unreadable = tls.map_or_else(Vec::new, |tls| unit_user::unreadable(tls.files()));
    let fence = loaded.settings.fence.as_ref();
    let may_have_password = fence.is_some_and(|fence| is_for_unit || !fence.args.is_empty())
        || !loaded.settings.fence_agents.is_empty();
    let exposed = config
        .filter(|_| may_have_password)
        .and_then(unit_user::exposed);
    for note in loaded
        .notes
        .iter()
        .chain(&expiry)
        .chain(&exposed)
        .chain(&unreadable)
    {
        eprintln!("dlm-server: {note}");
    }
    let shown = print(&match json {
        true => format!("{:#}\n", loaded.effective.json()),
        false => loaded.effective.to_string(),
    });
    match is_for_unit && !unreadable.is_empty() {
        true => ExitCode::from(USAGE),
        false => shown,
    }
}

fn serve(loaded: &Loaded) -> ExitCode {
    let settings = &loaded.settings;
    let log = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(&loaded.log))
        .with_writer(Stderr::default)
        // Reporting a failed write would panic, and the server outlives its terminal.
        .log_internal_errors(false)
        .with_ansi(io::stderr().is_terminal());
    match loaded.logs_json {
        false => log.init(),
        true => log.json().flatten_event(true).init(),
    }
    for note in &loaded.notes {
        warn!("{note}");
    }
    match layout(settings) {
        Ok(lines) => lines.iter().for_each(|line| info!("the host {line}")),
        Err(warning) => warn!("{warning}"),
    }
    if env::var_os("RUST_BACKTRACE").is_none() {
        panic::set_hook(Box::new(|panic| {
            error!("{}", panic.to_string().replace('\n', " "))
        }));
    }
    let ready = |addr| info!("serving on {}", glockwork_net::address::text(addr));
    let run = panic::AssertUnwindSafe(|| embedded::run(settings, ready, Some(stalled)));
    match panic::catch_unwind(run) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        // The hook has logged the panic.
        Err(_) => ExitCode::FAILURE,
        Ok(Err(error)) => {
            Stderr::line(format_args!("dlm-server: {error}"));
            // Like an invalid setting, a retired directory is not fixed by a restart. The systemd units do not restart
            // the server after this exit code.
            match settings.data.as_deref().is_some_and(is_retired) {
                true => ExitCode::from(USAGE),
                false => ExitCode::FAILURE,
            }
        }
    }
}

/// Lists the hosts of the `[[fence]]` tables that run servers, or returns a warning.
fn layout(settings: &Settings) -> Result<Vec<String>, &'static str> {
    match settings.fencer() {
        Some(fencer) => fencer.layout(settings.server, &settings.peers),
        None => Ok(Vec::new()),
    }
}

fn manual(arguments: &ManualArguments) -> ExitCode {
    match glockwork_manual::manual(Cli::command(), &[], arguments) {
        Ok(text) => print(&text),
        Err(error) => {
            eprintln!("dlm-server: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Ends the process after the server's loop has stalled, even if the stall is a blocked write to standard error.
fn stalled(time: Duration) {
    let _ = thread::Builder::new().spawn(|| {
        thread::sleep(LAST_LINE_WAIT_MAX);
        process::exit(1);
    });
    let line = format!(
        "dlm-server: the server's loop has stalled for {} s, so the server is exiting; start it again\n",
        time.as_secs()
    );
    let _ = io::stderr().write_all(line.as_bytes());
    process::exit(1);
}

/// Implements `force-single`: turns one server's storage into a new cluster, after a majority was lost.
fn force_single(arguments: &ForceSingle) -> ExitCode {
    let dir = &arguments.data;
    if !arguments.yes {
        eprintln!(
            "dlm-server: this makes a new cluster from {}, may lose committed changes, and cannot be undone; make \
             sure that no other server of the old cluster runs or ever will with its old storage, wait for the \
             longest lease that a session may have, and repeat the command with --yes",
            dir.display()
        );
        return ExitCode::from(USAGE);
    }
    let forced = storage::force_single(dir);
    if forced.is_ok()
        && let Err(error) = unit_user::give_to_owner(dir)
    {
        eprintln!(
            "dlm-server: cannot give the files in {} to its owner: {error}; use chown -R",
            dir.display()
        );
    }
    match forced {
        Ok(Forced {
            identity,
            term,
            index,
        }) => print(&format!(
            "{} is the storage of server {}, alone in the new cluster {:032x}.\n\
             Entry {index} of term {term} ends all sessions and raises every slot's epoch.\n\
             Start the server as before. Start others with empty directories and --join, then add each: \
             dlm server add N HOST:PORT\n",
            dir.display(),
            identity.server.0,
            identity.cluster.0,
        )),
        Err(error) => {
            eprintln!("dlm-server: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Implements `try-fence`: asks the fence agent of each configured host, or only of `name`, for its power status.
#[tokio::main(flavor = "current_thread")]
async fn try_fence(settings: &Settings, name: Option<&str>) -> ExitCode {
    let fencer = settings.fencer();
    let mut code = None;
    if let Some(fencer) = &fencer {
        for machine in fencer.machines() {
            if name.is_some_and(|name| !name.eq_ignore_ascii_case(machine.name())) {
                continue;
            }
            let name = dlm_core::visible(machine.name());
            match fencer.try_out(machine).await {
                Ok(()) => {
                    let printed = print(&format!("{name}: its fence agent says that it is on\n"));
                    code.get_or_insert(printed);
                }
                Err(why) => {
                    eprintln!("dlm-server: {name}: {}", dlm_core::visible(&why));
                    code = Some(ExitCode::FAILURE);
                }
            }
        }
    }
    match layout(settings) {
        _ if name.is_some() => {}
        Ok(lines) => lines
            .iter()
            .for_each(|line| _ = print(&format!("{line}\n"))),
        Err(warning) => eprintln!("dlm-server: {warning}"),
    }
    code.unwrap_or_else(|| {
        let of = name.map(|name| format!(" for {name:?}")).unwrap_or_default();
        eprintln!("dlm-server: there is no [[fence]] table{of}; add one to the --config file (see docs/fencing.md)");
        ExitCode::from(USAGE)
    })
}

fn print(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader closed the pipe because it needs no more output.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("dlm-server: cannot print: {error}");
            ExitCode::FAILURE
        }
    }
}
