//! Declares each setting once, as a flag, an environment variable and a key of the settings file.
//!
//! The values stay text here. They are parsed after the three sources have been merged, so that an error can name the
//! source of its value, and never repeats the arguments of a fence command.

use std::env;
use std::path::PathBuf;

use clap::{Arg, Args};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use toml::{Spanned, Value};

use super::tables::{AccessTable, FenceTable};

pub(super) const VARIABLE_PREFIX: &str = "DLM_SERVER_";

/// The settings as the user has written them. Flags that a command declares before these get a variable too.
#[derive(Default, Args, Deserialize)]
#[command(mut_args = with_variable)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Options {
    /// Read settings from this TOML file; docs/dlm-server.toml explains each setting.
    ///
    /// Flags override the environment, which overrides the file, which overrides the defaults. A setting has the same
    /// name everywhere. For example, --tls-cert is DLM_SERVER_TLS_CERT in the environment and tls-cert in the file.
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    pub config: Option<PathBuf>,

    /// Listen on this address; port 0 picks a free port [default: 127.0.0.1:7170].
    ///
    /// An address other than loopback requires --data, and either TLS or --insecure.
    #[arg(long, value_name = "ADDR")]
    pub(super) listen: Option<String>,

    /// What to log to standard error: error, warn, info, debug, trace, off, or a filter such as
    /// `info,dlm_server=debug` [default: info,raft_engine=warn].
    #[arg(long, value_name = "FILTER")]
    pub(super) log: Option<String>,

    /// Log in this format: text, or json with one document per line [default: text].
    #[arg(long, value_name = "FORMAT")]
    pub(super) log_format: Option<String>,

    /// Set this server's number in the cluster, starting at 1 [default: 1].
    #[arg(long, value_name = "N", help_heading = "Cluster")]
    #[serde(deserialize_with = "number")]
    pub(super) id: Option<String>,

    /// Advertise this address to clients and other servers [default: this server's --peer entry, or the --listen
    /// address].
    #[arg(long, value_name = "HOST:PORT", help_heading = "Cluster")]
    pub(super) advertise: Option<String>,

    /// Give the number and address of a server of the cluster. Repeat the flag for each server, and use the same list
    /// on all servers. Without this flag, the server runs standalone.
    #[arg(long, value_name = "N=HOST:PORT", help_heading = "Cluster")]
    pub(super) peer: Vec<String>,

    /// Join a running cluster instead of creating a new one. Name one of its servers with --peer, and admit this server
    /// with `dlm server add`.
    #[arg(long, help_heading = "Cluster")]
    #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(deserialize_with = "switch")]
    pub(super) join: Option<String>,

    /// Store the cluster's state in this directory. Only a single server whose addresses are all on loopback can run
    /// without it, in memory.
    #[arg(long, value_name = "DIR", help_heading = "Cluster")]
    pub(super) data: Option<String>,

    /// Set the session lease: how long a client's session stays valid without a keepalive [default: 5000].
    #[arg(long, value_name = "MS", help_heading = "Cluster")]
    #[serde(deserialize_with = "duration")]
    pub(super) session_lease_ms: Option<String>,

    /// Set the server lease: how long a server keeps granting locks without a renewal from the leader. If a server
    /// fails, the other servers take over its locks after this time [default: 350].
    #[arg(long, value_name = "MS", help_heading = "Cluster")]
    #[serde(deserialize_with = "duration")]
    pub(super) server_lease_ms: Option<String>,

    /// Run this command before a dead session's locks are granted to others. It must ensure that the session's node can
    /// no longer write.
    #[arg(
        long,
        value_name = "\"PROGRAM ARG...\"",
        help_heading = "Dead sessions"
    )]
    pub(super) fence_command: Option<String>,

    /// Time out the fence command after this many seconds [default: 60].
    #[arg(long, value_name = "SECONDS", help_heading = "Dead sessions")]
    #[serde(deserialize_with = "duration")]
    pub(super) fence_seconds: Option<String>,

    /// Present this certificate, followed by any intermediate certificates (PEM).
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub(super) tls_cert: Option<String>,

    /// Use this private key for --tls-cert (PEM).
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub(super) tls_key: Option<String>,

    /// Require clients and other servers to present a certificate from one of these CAs (PEM).
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    pub(super) tls_ca: Option<String>,

    /// Allow connections without TLS on an address other than loopback. Anyone who can connect has full access.
    #[arg(long, help_heading = "Security")]
    #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(deserialize_with = "switch")]
    pub(super) insecure: Option<String>,

    /// Allow `dlm fault` to inject faults into this server. Use this only for tests.
    #[arg(long, help_heading = "Monitoring and testing")]
    #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[serde(deserialize_with = "switch")]
    pub(super) allow_faults: Option<String>,

    /// Serve plain HTTP on this address: a web page with the cluster's status and lock graph, and Prometheus metrics at
    /// /metrics.
    #[arg(long, value_name = "ADDR", help_heading = "Monitoring and testing")]
    pub(super) http_listen: Option<String>,

    /// Export OpenTelemetry spans to this OTLP/gRPC collector, such as http://127.0.0.1:4317. The server exports an
    /// operation only if its client is tracing it [default: none].
    #[arg(long, value_name = "URL", help_heading = "Monitoring and testing")]
    pub(super) otlp_endpoint: Option<String>,

    /// Serve the Prometheus metrics on this address, without the web page.
    #[arg(long, value_name = "ADDR", help_heading = "Monitoring and testing")]
    pub(super) metrics_listen: Option<String>,

    // The remaining settings exist only in the file.
    #[arg(skip)]
    #[serde(deserialize_with = "duration")]
    pub(super) session_lease_ms_max: Option<String>,
    #[arg(skip)]
    #[serde(deserialize_with = "duration")]
    pub(super) session_silence_ms_max: Option<String>,
    #[arg(skip)]
    pub(super) servers: Vec<String>,
    #[arg(skip)]
    pub(super) access: Vec<Spanned<AccessTable>>,
    #[arg(skip)]
    pub(super) fence: Vec<Spanned<FenceTable>>,
}

/// Gives a flag its environment variable. An empty variable counts as unset, since environment files often have them.
fn with_variable(arg: Arg) -> Arg {
    let name = variable(arg.get_id().as_str());
    if env::var_os(&name).is_some_and(|value| value.is_empty()) {
        return arg;
    }
    // clap takes only static names. A value may hold a password, so `--help` must not show it.
    arg.env(&*name.leak()).hide_env_values(true)
}

/// Returns the name of a setting's environment variable.
pub(super) fn variable(name: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", name.replace('-', "_").to_uppercase())
}

fn number<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    match Value::deserialize(from)? {
        Value::Integer(number) => Ok(Some(number.to_string())),
        _ => Err(D::Error::custom("the value must be a number")),
    }
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    match Value::deserialize(from)? {
        Value::Integer(number) => Ok(Some(number.to_string())),
        Value::String(text) if text.ends_with(char::is_alphabetic) => Ok(Some(text)),
        _ => Err(D::Error::custom(
            "the value must be a number, or a string with a unit such as \"5s\"",
        )),
    }
}

fn switch<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Some(bool::deserialize(from)?.to_string()))
}
