//! Loads a lock server's settings, and stops at the first mistake.
//!
//! A flag overrides the environment, which overrides the file, which overrides the default. A list (`peer`) is replaced
//! as a whole, never merged. clap reads the flags and the environment, and serde reads the file. This file parses the
//! merged values, and makes the checks that span several settings.

mod doubts;
mod effective;
mod options;
mod sources;
mod tables;
#[cfg(test)]
mod tests;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgMatches, Args as _, Command};
use dlm_core::ServerId;
use dlm_core::cluster::limits::SERVERS_MAX;
use dlm_core::cluster::{Endpoint, Timing};
use dlm_server_lib::access::Policy;
use dlm_server_lib::durations::{checked, with_server_lease, with_session_lease};
use dlm_server_lib::fence::FenceCommand;
use dlm_server_lib::settings::Settings;
use dlm_server_lib::tls::{Tls, TlsFile, TlsFiles};
use glockwork_net::address;
use glockwork_net::log_filter::log_filter;
use glockwork_proto::DEFAULT_ENDPOINT;

pub use effective::Effective;
pub use options::Options;
pub use sources::Mistake;
use sources::Sources;

const LOG_DEFAULT: &str = "info,raft_engine=warn";

#[derive(Debug)]
pub struct Loaded {
    pub settings: Settings,
    /// A `tracing` filter.
    pub log: String,
    /// Whether the log has one JSON document per line.
    pub logs_json: bool,
    pub effective: Effective,
    /// Warnings about likely mistakes, one line each.
    pub notes: Vec<String>,
}

/// Loads the settings that `dlm-server` would have with these flags, in this process's environment.
pub fn from_flags<T: AsRef<str>>(flags: &[T]) -> Result<Loaded, Mistake> {
    let command = Options::augment_args(Command::new("dlm-server")).no_binary_name(true);
    let matches = command.try_get_matches_from(flags.iter().map(T::as_ref));
    let matches = matches.map_err(|error| Mistake::new("the flags", error))?;
    load(&matches, matches.get_one("config").map(PathBuf::as_path))
}

/// Merges the [`Options`] that clap has found with those in the file, validates them, and reads the certificates.
pub fn load(matches: &ArgMatches, file: Option<&Path>) -> Result<Loaded, Mistake> {
    let (options, sources) = &Sources::merge(matches, file)?;
    let mut all = addresses(options, sources)?;
    membership(&mut all, options, sources)?;
    fencing(&mut all, options, sources)?;
    leases(&mut all, options, sources)?;
    let insecure = sources.parse("insecure", &options.insecure, value::switch)?;
    let insecure = insecure.unwrap_or(false);
    all.tls = tls(options, sources)?;
    all.access = access(&all, insecure, options, sources)?;
    all.faults = sources.parse("allow-faults", &options.allow_faults, value::switch)? == Some(true);
    all.otlp_endpoint = sources.parse("otlp-endpoint", &options.otlp_endpoint, value::collector)?;
    // `try-fence` starts no server, and does not get the flag --data.
    if matches.subcommand().is_none() {
        all.check_data()
            .map_err(|error| sources.mistake(error.setting, &error))?;
    }
    let log = sources.parse("log", &options.log, log_filter)?;
    let log = log.unwrap_or_else(|| LOG_DEFAULT.into());
    let logs_json = sources.parse("log-format", &options.log_format, value::is_json)? == Some(true);
    let mut notes = doubts::of_variables();
    if let Some(file) = file.filter(|_| sources.keys.is_empty()) {
        let file = file.display();
        notes.push(format!("{file} sets nothing; is it the right file?"));
    }
    notes.extend(doubts::of_settings(&all, &log, options, sources));
    Ok(Loaded {
        effective: Effective::new(&all, insecure, &log, logs_json, sources),
        settings: all,
        log,
        logs_json,
        notes,
    })
}

/// Returns the default settings, with the addresses to listen on.
fn addresses(options: &Options, sources: &Sources<'_>) -> Result<Settings, Mistake> {
    let mut used = BTreeMap::new();
    let mut parse = |name: &'static str, text: &Option<String>| {
        let at = sources.parse(name, text, address::parse)?;
        if let Some(at) = at.filter(|at| at.port() != 0)
            && let Some(other) = used.insert(at, name)
        {
            let text = format!("`{other}` has {at} already; give `{name}` a port of its own");
            return Err(sources.mistake(name, text));
        }
        Ok(at)
    };
    let listen = options.listen.as_deref().unwrap_or(DEFAULT_ENDPOINT);
    let listen = parse("listen", &Some(listen.into()))?.expect("a value was given");
    Ok(Settings {
        http_listen: parse("http-listen", &options.http_listen)?,
        metrics_listen: parse("metrics-listen", &options.metrics_listen)?,
        ..Settings::alone(listen)
    })
}

/// Sets the server's id, its advertised address, its peers and its directory.
fn membership(all: &mut Settings, options: &Options, sources: &Sources<'_>) -> Result<(), Mistake> {
    let server = sources.parse("id", &options.id, value::server)?;
    all.server = server.unwrap_or(all.server);
    all.join = sources.parse("join", &options.join, value::switch)? == Some(true);
    all.data = sources.parse("data", &options.data, value::directory)?;
    all.peers = peers(&options.peer).map_err(|why| sources.mistake("peer", why))?;
    if all.join && all.peers.keys().all(|peer| *peer == all.server) {
        let text = "joining a cluster needs the address of one of its servers; name one with --peer N=HOST:PORT";
        return Err(sources.mistake("join", text));
    }
    let (number, listen) = (all.server.0, all.listen);
    let given = sources.parse("advertise", &options.advertise, value::endpoint)?;
    match (given.as_ref(), all.peers.get(&all.server)) {
        (Some(given), Some(peer)) if given != peer => {
            let text = format!(
                "this is server {number}, at {given} here and at {peer} in --peer; make them the same"
            );
            return Err(sources.mistake("advertise", text));
        }
        (Some(known), _) | (_, Some(known)) => all.advertise = known.clone(),
        _ if listen.ip().to_canonical().is_unspecified() => {
            let text = format!(
                "{listen} stands for all addresses of this host, but others need a specific one; give it with \
                 --advertise HOST:PORT"
            );
            return Err(sources.mistake("listen", text));
        }
        _ if listen.port() == 0 && !all.peers.is_empty() => {
            let text = "other servers cannot know a random port; name a port, or give --advertise";
            return Err(sources.mistake("listen", text));
        }
        _ => {}
    }
    if !all.peers.is_empty() {
        all.peers.insert(all.server, all.advertise.clone());
    }
    if all.peers.len() > SERVERS_MAX {
        let text = format!("a cluster has at most {SERVERS_MAX} servers; name fewer");
        return Err(sources.mistake("peer", text));
    }
    if BTreeSet::from_iter(all.peers.values()).len() < all.peers.len() {
        let text = "two servers are at the same address (this one is where --advertise or --listen says); give each \
                    its own";
        return Err(sources.mistake("peer", text));
    }
    Ok(())
}

fn peers(texts: &[String]) -> Result<BTreeMap<ServerId, Endpoint>, String> {
    let mut peers = BTreeMap::new();
    for text in texts {
        let (server, at) = value::peer(text)?;
        if let Some(before) = peers.insert(server, at.clone()).filter(|it| *it != at) {
            let number = server.0;
            return Err(format!(
                "server {number} is at {before} and at {at}; leave one out"
            ));
        }
    }
    Ok(peers)
}

fn fencing(all: &mut Settings, options: &Options, sources: &Sources<'_>) -> Result<(), Mistake> {
    let seconds = sources.parse(
        "fence-seconds",
        &options.fence_seconds,
        value::fence_seconds,
    )?;
    if let Some(seconds) = seconds {
        if options.fence_command.is_none() && options.fence.is_empty() {
            let text = "this time limit needs a fence command; give one with --fence-command";
            return Err(sources.mistake("fence-seconds", text));
        }
        // This cannot overflow: the limit is at most a day.
        all.timing.fence_us_max = seconds * 1_000_000;
    }
    let command = sources.parse("fence-command", &options.fence_command, value::command)?;
    all.fence = command.map(|(program, args)| FenceCommand {
        program,
        args,
        time_limit: Duration::from_micros(all.timing.fence_us_max),
    });
    let (mut names, mut servers) = (BTreeSet::new(), BTreeMap::new());
    for table in &options.fence {
        let machine = table.get_ref().machine();
        if !names.insert(machine.name.to_ascii_lowercase()) {
            let text = format!("{:?} has a table already; remove one", machine.name);
            return Err(sources.mistake_at(table.span().start, text));
        }
        if let Some(server @ 1..) = machine.server
            && let Some(other) = servers.insert(server, machine.name.clone())
        {
            let text = format!("{other:?} runs server {server} already; correct one `server`");
            return Err(sources.mistake_at(table.span().start, text));
        }
        all.fence_agents.push(machine);
    }
    Ok(())
}

fn leases(all: &mut Settings, options: &Options, sources: &Sources<'_>) -> Result<(), Mistake> {
    let mut apply = |name, text, with: fn(Timing, u64) -> Timing| {
        let Some(lease_ms) = sources.parse(name, text, value::lease_ms)? else {
            return Ok(());
        };
        all.timing = checked(all.timing, with, lease_ms).map_err(|(rule, longer_ms)| {
            let remedy = match longer_ms {
                Some(longer_ms) => format!("{longer_ms} is the minimum"),
                None => "shorten it, or lengthen the other lease".into(),
            };
            let text = format!("{lease_ms} ms is not allowed, because {rule}; {remedy}");
            sources.mistake(name, text)
        })?;
        Ok(())
    };
    apply(
        "session-lease-ms",
        &options.session_lease_ms,
        with_session_lease,
    )?;
    apply(
        "server-lease-ms",
        &options.server_lease_ms,
        with_server_lease,
    )?;
    let (lease, silence) = (
        &options.session_lease_ms_max,
        &options.session_silence_ms_max,
    );
    if let Some(ms) = sources.parse("session-lease-ms-max", lease, value::lease_ms)? {
        all.session_limits.lease_us_max = ms * 1000;
    }
    if let Some(ms) = sources.parse("session-silence-ms-max", silence, value::silence_ms)? {
        all.session_limits.silence_us_max = ms * 1000;
    }
    Ok(())
}

fn tls(options: &Options, sources: &Sources<'_>) -> Result<Option<Tls>, Mistake> {
    let (cert, key, ca) = (&options.tls_cert, &options.tls_key, &options.tls_ca);
    if cert.is_none() && key.is_none() && ca.is_none() {
        return Ok(None);
    }
    let missing = "TLS needs a certificate, its key and the CA certificates; set this one too";
    let path = |name, text| {
        let path = sources.parse(name, text, value::path)?;
        path.ok_or_else(|| sources.mistake(name, missing))
    };
    let files = TlsFiles {
        cert: path("tls-cert", cert)?,
        key: path("tls-key", key)?,
        ca: path("tls-ca", ca)?,
    };
    Tls::read(&files).map(Some).map_err(|errors| {
        let name = match errors[0].file {
            TlsFile::Certificate => "tls-cert",
            TlsFile::Key => "tls-key",
            TlsFile::Authority => "tls-ca",
        };
        sources.mistake(name, &errors[0])
    })
}

/// Returns the access rules, and checks that they, the certificate and the address fit together.
fn access(
    all: &Settings,
    insecure: bool,
    options: &Options,
    sources: &Sources<'_>,
) -> Result<Policy, Mistake> {
    let set_up = "set up TLS with --tls-cert, --tls-key and --tls-ca";
    let Some(tls) = &all.tls else {
        let listen = all.listen;
        if !insecure && !listen.ip().to_canonical().is_loopback() {
            let text = format!(
                "others can reach {listen}, and without TLS any of them has full access; {set_up}, or allow it with \
                 --insecure"
            );
            return Err(sources.mistake("listen", text));
        }
        let first_rule = options.access.first().map(|rule| rule.span().start);
        if let Some(at) = first_rule.or_else(|| sources.keys.get("servers").copied()) {
            let text = format!(
                "this setting applies to certificates, which need TLS; {set_up}, or remove it"
            );
            return Err(sources.mistake_at(at, text));
        }
        return Ok(Policy::Everything);
    };
    if insecure {
        let text = "this setting allows plain text, but TLS is set up; remove one of them";
        return Err(sources.mistake("insecure", text));
    }
    if options.access.is_empty() {
        let text = "with TLS, clients need a rule [[access]] in the file (--config), and there is none; \
                    docs/dlm-server.toml has examples";
        return Err(sources.mistake("tls-ca", text));
    }
    let servers = tables::patterns(&options.servers);
    let peers_names = (!all.peers.is_empty()).then(|| servers.clone());
    tls.require_fit(all.advertise.clone(), peers_names)
        .map_err(|why| sources.mistake("tls-cert", why))?;
    let rules = options.access.iter().map(|table| table.get_ref().rule());
    let rules = rules.collect();
    Ok(Policy::ByCertificate { rules, servers })
}
