//! The table of settings. Each row defines a flag with its help, an environment variable and a key in the file.

use std::fmt;
use std::path::PathBuf;

use clap::Args;

/// Defines [`Flags`] and [`Key`] from rows of `field: type => Key = position in --check, "name", Kind;`.
macro_rules! settings {
    ($($(#[$($clap:tt)*])* $field:ident: $many:ident<String> => $key:ident = $at:literal, $name:literal, $kind:ident;)*) => {
        /// What can be set on the command line.
        #[derive(Clone, Debug, Default, Args)]
        pub struct Flags {
            /// Read settings from this TOML file; docs/dlm-server.toml explains each setting.
            ///
            /// Flags override the environment, which overrides the file, which overrides the defaults. A setting has
            /// the same name everywhere. For example, --tls-cert is DLM_SERVER_TLS_CERT in the environment and tls-cert
            /// in the file.
            #[arg(long, value_name = "FILE")]
            pub config: Option<PathBuf>,
            $($(#[$($clap)*])* #[arg(long = $name)] pub $field: $many<String>,)*
        }

        impl Flags {
            pub(super) fn values(self) -> Vec<(Key, Vec<String>)> {
                vec![$((Key::$key, Vec::from_iter(self.$field))),*]
            }
        }

        /// One setting. Its name is the same everywhere: `--tls-cert` on the command line, `DLM_SERVER_TLS_CERT`
        /// in the environment, `tls-cert` in the file. [`Flags`] describes each.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Key {
            $($key = $at,)*
        }

        impl Key {
            /// All settings, in the order in which `--check` prints them.
            pub const ALL: [Self; [$($at),*].len()] = {
                let mut all = [$(Self::$key),*];
                $(all[$at] = Self::$key;)*
                all
            };

            /// Returns the name in the file, which is the flag without `--`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$key => $name,)* }
            }

            pub(super) const fn kind(self) -> Kind {
                match self { $(Self::$key => Kind::$kind,)* }
            }
        }
    };
}

// In the order of `--help`.
settings! {
    /// Listen on this address; port 0 picks a free port [default: 127.0.0.1:7170].
    ///
    /// An address other than loopback requires TLS or --insecure.
    #[arg(value_name = "ADDR")]
    listen: Option<String> => Listen = 1, "listen", Text;

    /// What to log to standard error: error, warn, info, debug, trace, off, or a filter such as
    /// `info,dlm_server=debug` [default: info,raft_engine=warn].
    #[arg(value_name = "FILTER")]
    log: Option<String> => Log = 17, "log", Text;

    /// Log in this format: text, or json with one document per line [default: text].
    #[arg(value_name = "FORMAT")]
    log_format: Option<String> => LogFormat = 18, "log-format", Text;

    /// Set this server's number in the cluster, starting at 1 [default: 1].
    #[arg(value_name = "N", help_heading = "Cluster")]
    id: Option<String> => Id = 0, "id", Number;

    /// Advertise this address to clients and other servers [default: this server's --peer entry, or the --listen
    /// address].
    #[arg(value_name = "HOST:PORT", help_heading = "Cluster")]
    advertise: Option<String> => Advertise = 2, "advertise", Text;

    /// Give the number and address of a server of the cluster. Repeat the flag for each server, and use the same list
    /// on all servers. Without this flag, the server runs standalone.
    #[arg(value_name = "N=HOST:PORT", help_heading = "Cluster")]
    peer: Vec<String> => Peer = 3, "peer", List;

    /// Join a running cluster instead of creating a new one. Name one of its servers with --peer, and admit this server
    /// with `dlm server add`.
    #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true", help_heading = "Cluster")]
    join: Option<String> => Join = 4, "join", Switch;

    /// Store the cluster's state in this directory. Required in a cluster; without it, a single server keeps its state
    /// in memory.
    #[arg(value_name = "DIR", help_heading = "Cluster")]
    data: Option<String> => Data = 5, "data", Text;

    /// Set the session lease: how long a client's session stays valid without a keepalive [default: 5000].
    #[arg(value_name = "MS", help_heading = "Cluster")]
    session_lease_ms: Option<String> => SessionLeaseMs = 8, "session-lease-ms", Duration;

    /// Set the server lease: how long a server keeps granting locks without a renewal from the leader. If a server
    /// fails, the other servers take over its locks after this time [default: 350].
    #[arg(value_name = "MS", help_heading = "Cluster")]
    server_lease_ms: Option<String> => ServerLeaseMs = 9, "server-lease-ms", Duration;

    /// Run this command before a dead session's locks are granted to others. It must ensure that the session's node can
    /// no longer write.
    #[arg(value_name = "\"PROGRAM ARG...\"", help_heading = "Dead sessions")]
    fence_command: Option<String> => FenceCommand = 6, "fence-command", Text;

    /// Time out the fence command after this many seconds [default: 60].
    #[arg(value_name = "SECONDS", help_heading = "Dead sessions")]
    fence_seconds: Option<String> => FenceSeconds = 7, "fence-seconds", Duration;

    /// Present this certificate, followed by any intermediate certificates (PEM).
    #[arg(value_name = "FILE", help_heading = "Security")]
    tls_cert: Option<String> => TlsCert = 12, "tls-cert", Text;

    /// Use this private key for --tls-cert (PEM).
    #[arg(value_name = "FILE", help_heading = "Security")]
    tls_key: Option<String> => TlsKey = 13, "tls-key", Text;

    /// Require clients and other servers to present a certificate from one of these CAs (PEM).
    #[arg(value_name = "FILE", help_heading = "Security")]
    tls_ca: Option<String> => TlsCa = 14, "tls-ca", Text;

    /// Allow connections without TLS on an address other than loopback. Anyone who can connect has full access.
    #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true", help_heading = "Security")]
    insecure: Option<String> => Insecure = 15, "insecure", Switch;

    /// Allow `dlm fault` to inject faults into this server. Use this only for tests.
    #[arg(value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true", help_heading = "Monitoring and testing")]
    allow_faults: Option<String> => AllowFaults = 16, "allow-faults", Switch;

    /// Serve plain HTTP on this address: a web page with the cluster's status and lock graph, and Prometheus metrics at
    /// /metrics.
    #[arg(value_name = "ADDR", help_heading = "Monitoring and testing")]
    http_listen: Option<String> => HttpListen = 10, "http-listen", Text;

    /// Export OpenTelemetry spans to this OTLP/gRPC collector, such as http://127.0.0.1:4317. The server exports an
    /// operation only if its client is tracing it [default: none].
    #[arg(value_name = "URL", help_heading = "Monitoring and testing")]
    otlp_endpoint: Option<String> => OtlpEndpoint = 19, "otlp-endpoint", Text;

    /// Serve only the Prometheus metrics on this address. This is the older form of --http-listen.
    #[arg(value_name = "ADDR", help_heading = "Monitoring and testing")]
    metrics_listen: Option<String> => MetricsListen = 11, "metrics-listen", Text;
}

/// A setting's type in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Number,
    /// A number in the unit that the name gives, or a string with its own unit.
    Duration,
    Switch,
    /// Strings, which the environment separates with commas.
    List,
}

pub(super) const ENVIRONMENT_PREFIX: &str = "DLM_SERVER_";

/// Older variable names that are still read. The current name overrides them.
pub(super) const OLDER_VARIABLES: [(Key, &str); 2] = [
    (Key::Listen, "GLOCKWORK_LISTEN"),
    (Key::Log, "GLOCKWORK_LOG"),
];

impl Key {
    /// Returns the name of the environment variable.
    #[must_use]
    pub fn variable(self) -> String {
        let name = self.name().replace('-', "_").to_ascii_uppercase();
        format!("{ENVIRONMENT_PREFIX}{name}")
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Returns the known name that `name` is most likely a typo of, if any.
pub(crate) fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let alike = |known: &'a str| (strsim::jaro_winkler(name, known), known);
    let alike = known.into_iter().map(alike).filter(|(how, _)| *how > 0.85);
    let (_, known) = alike.max_by(|(a, _), (b, _)| a.total_cmp(b))?;
    Some(known)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::super::Source;
    use super::super::layer::{Given, Layer};
    use super::*;

    #[derive(Debug, Parser)]
    struct Program {
        #[command(flatten)]
        flags: Flags,
    }

    #[test]
    fn the_flags_are_exactly_the_settings_plus_config() {
        let command = Program::command();
        command.clone().debug_assert();
        let mut flags: Vec<&str> = command
            .get_arguments()
            .filter_map(|a| a.get_long())
            .collect();
        flags.retain(|flag| *flag != "config");
        flags.sort_unstable();
        let mut keys = Key::ALL.map(Key::name).to_vec();
        keys.sort_unstable();
        assert_eq!(flags, keys);
    }

    #[test]
    fn every_flag_gets_into_the_layer() {
        for key in Key::ALL {
            let argument = format!("--{key}=7");
            let program = Program::try_parse_from(["dlm-server", &argument]).unwrap();
            let layer = program.flags.layer();
            let source = Source::Flag(key);
            assert_eq!(layer, Layer::from([(key, Given::one("7".into(), source))]));
        }
        let program = Program::try_parse_from(["dlm-server", "--join"]).unwrap();
        assert_eq!(program.flags.layer()[&Key::Join].values, ["true"]);
    }

    #[test]
    fn all_keys_are_listed_once_and_in_order() {
        assert!(Key::ALL.is_sorted_by(|a, b| a < b));
        assert_eq!(Key::ALL[Key::ALL.len() - 1], Key::OtlpEndpoint, "the last");
        assert_eq!(Key::TlsCert.variable(), "DLM_SERVER_TLS_CERT");
    }

    #[test]
    fn nearest_matches_typos_but_not_unrelated_words() {
        let names = Key::ALL.map(Key::name);
        assert_eq!(nearest("listn", names), Some("listen"));
        assert_eq!(nearest("tls_cert", names), Some("tls-cert"));
        assert_eq!(nearest("peers", names), Some("peer"));
        assert_eq!(nearest("colour", names), None);
    }
}
