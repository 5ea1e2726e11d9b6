//! Warnings about settings that are valid but usually mistakes. The server starts anyway.

use std::env;
use std::net::SocketAddr;

use clap::{Arg, Args as _, Command};
use dlm_server_lib::settings::Settings;
use glockwork_net::log_filter::idle_directives;

use super::options::{Options, VARIABLE_PREFIX};
use super::sources::{Sources, nearest};

/// Returns warnings for variables that resemble a setting's. They cannot be errors, because orchestrators set variables
/// with our prefix for their own purposes (`DLM_SERVER_SERVICE_HOST`).
pub(super) fn of_variables() -> Vec<String> {
    let command = Options::augment_args(Command::new("dlm-server"));
    let flags = command.get_arguments().filter_map(Arg::get_long);
    let known = Vec::from_iter(flags.map(|flag| flag.replace('-', "_").to_uppercase()));
    let doubt = |name: &str| {
        let rest = name.strip_prefix(VARIABLE_PREFIX)?;
        let meant = nearest(rest, known.iter().map(String::as_str)).filter(|it| *it != rest)?;
        Some(format!(
            "{name} is not a setting; did you mean {VARIABLE_PREFIX}{meant}?"
        ))
    };
    let names = env::vars_os().map(|(name, _)| name);
    names.filter_map(|name| doubt(name.to_str()?)).collect()
}

/// Returns a warning for each suspicious setting, with the place where it was given.
pub(super) fn of_settings(
    settings: &Settings,
    log: &str,
    options: &Options,
    sources: &Sources<'_>,
) -> Vec<String> {
    let mut doubts = Vec::new();
    for directive in idle_directives(log) {
        let text =
            format!("\"{directive}\" is neither a log level nor a module, and has no effect");
        doubts.push(sources.mistake("log", text));
    }
    if let Some(data) = settings.data.as_ref().and_then(|data| data.to_str())
        && (data.starts_with(['~', '"', '\'']) || data.contains('$') || data.trim() != data)
    {
        let text = format!(
            "the directory is literally named {data:?}, since no shell expands it; write its full path"
        );
        doubts.push(sources.mistake("data", text));
    }
    if settings.fencer().is_some() && settings.data.is_none() {
        let text = "a server without --data can forget at a restart which sessions it must fence; give it a directory";
        doubts.push(sources.mistake("fence-command", text));
    }
    if listens_elsewhere(settings, options.listen.is_none()) {
        let (listen, advertise) = (settings.listen, &settings.advertise);
        let text = format!(
            "others look for this server at {advertise}, but it listens on {listen}; correct one of the addresses, \
             unless a proxy connects them"
        );
        doubts.push(sources.mistake("listen", text));
    }
    let listed = options.peer.len();
    if !settings.join && listed < settings.peers.len() && settings.peers.len().is_multiple_of(2) {
        let (id, all) = (settings.server.0, settings.peers.len());
        let text = format!(
            "server {id} is not in `peer`, so the cluster has {all} servers; correct the number, or add --join"
        );
        doubts.push(sources.mistake("id", text));
    }
    for table in &options.access {
        if let Some(name) = table.get_ref().list_in_a_name() {
            let text = format!(
                "{name:?} is one name, with its commas and spaces; quote each name separately"
            );
            doubts.push(sources.mistake_at(table.span().start, text));
        }
    }
    doubts.iter().map(ToString::to_string).collect()
}

/// Returns whether the advertised address seems not to reach the listening socket.
fn listens_elsewhere(settings: &Settings, is_default: bool) -> bool {
    let (listen, advertise) = (settings.listen, settings.advertise.as_str());
    match advertise.parse::<SocketAddr>() {
        Ok(at) if is_default => at != listen,
        Ok(at) => listen.ip().is_loopback() && !at.ip().is_loopback(),
        Err(_) => is_default && advertise != format!("localhost:{}", listen.port()),
    }
}
