//! Checks the command-line flags of `fs-node` against each other, and turns them into settings for a node.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dlm_locks::internal::HoldRule;
use dlm_locks::{ConnectError, DEFAULT_ENDPOINT, HoldTime, Servers, Tls};
use fs_node::mount::MountOptions;
use fs_node::{NodeConfig, QuotaMode};

use crate::commands::cli::{MountArgs, NodeArgs, RunArgs, Switch, TlsArgs};
use crate::commands::service::ServiceConfig;

/// An invalid combination of flags.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error(
        "--listen: other hosts can reach {listen}, and without TLS anyone can send commands; set up TLS with \
         --tls-ca, --tls-cert and --tls-key, or allow it with --insecure"
    )]
    Exposed { listen: SocketAddr },
    /// A wildcard address cannot be advertised.
    #[error(
        "--listen: other hosts cannot connect to {listen}; give the node's address with --advertise HOST:PORT"
    )]
    Nowhere { listen: SocketAddr },
    #[error(
        "--tls-ca: the node needs a certificate to accept commands over TLS; give --tls-cert and --tls-key"
    )]
    NoCertificate,
    #[error(transparent)]
    Tls(#[from] ConnectError),
}

/// Builds the node's settings for the `run` command.
pub(crate) fn node(args: &RunArgs) -> NodeConfig {
    let (name, servers) = (args.name.clone(), args.servers.endpoints.clone());
    NodeConfig {
        policy: args.policy,
        hold: args
            .rule
            .hold_rule
            .time(args.node.hold_ms.map(|ms| ms * 1000)),
        ..common_node(name, &args.volume, servers, &args.node)
    }
}

/// Builds the node's settings for the `mount` command.
pub(crate) fn mount_node(args: &MountArgs) -> NodeConfig {
    let default = || Servers::parse(DEFAULT_ENDPOINT).expect("the default is an address");
    let servers = args.endpoints.clone().unwrap_or_else(default);
    common_node(mount_name(args), &args.volume, servers, &args.node)
}

/// Builds the settings of a node without lock servers, which lives only as long as a command.
pub(crate) fn lone_node(volume: &Path, quotas: QuotaMode) -> NodeConfig {
    NodeConfig {
        quotas,
        ..NodeConfig::new(
            "alone",
            volume,
            Servers::parse(DEFAULT_ENDPOINT).expect("the default is an address"),
        )
    }
}

/// Returns the given name, or `HOST:PID`.
pub(crate) fn mount_name(args: &MountArgs) -> String {
    args.name
        .clone()
        .unwrap_or_else(fs_node::store::process_name)
}

/// Builds a mount's options. As with any filesystem, root's mounts allow other users, setuid and devices by default.
pub(crate) fn mount_options(args: &NodeArgs, switches: &[Switch]) -> MountOptions {
    let mut options = MountOptions::default();
    let is_root = rustix::process::geteuid().is_root();
    (options.allow_other, options.suid, options.devices) = (is_root, is_root, is_root);
    options.hold = args.hold_ms.map_or(options.hold, Duration::from_millis);
    for &switch in switches {
        match switch {
            Switch::Ro | Switch::Rw => options.read_only = switch == Switch::Ro,
            Switch::Suid | Switch::Nosuid => options.suid = switch == Switch::Suid,
            Switch::Dev | Switch::Nodev => options.devices = switch == Switch::Dev,
            Switch::Exec | Switch::Noexec => options.exec = switch == Switch::Exec,
            Switch::Relatime | Switch::Noatime => options.atime = switch == Switch::Relatime,
            Switch::Sync | Switch::Async => options.sync = switch == Switch::Sync,
            Switch::Dirsync => options.dirsync = true,
        }
    }
    options
}

fn common_node(name: String, volume: &Path, servers: Servers, args: &NodeArgs) -> NodeConfig {
    NodeConfig {
        name,
        servers,
        lockspace: args.lockspace.clone(),
        fenced: args.fence.is_forced(),
        hold: args
            .hold_ms
            .map_or_else(HoldTime::default, |ms| HoldTime::fixed(ms * 1000)),
        allow_faults: args.allow_faults,
        ..lone_node(volume, args.quota)
    }
}

/// Checks and builds the settings of a node that takes commands over gRPC.
pub(crate) fn service(mut node: NodeConfig, args: &NodeArgs) -> Result<ServiceConfig, ConfigError> {
    let listen = args.listen;
    let tls = tls(&args.tls)?;
    if tls.is_some() && args.tls.tls_cert.is_none() {
        return Err(ConfigError::NoCertificate);
    }
    if tls.is_none() && !args.insecure && !listen.ip().is_loopback() {
        return Err(ConfigError::Exposed { listen });
    }
    if listen.ip().is_unspecified() && args.advertise.is_none() {
        return Err(ConfigError::Nowhere { listen });
    }
    if let Some(tls) = &tls {
        node.servers = node.servers.with_tls(tls.clone());
    }
    Ok(ServiceConfig {
        node,
        fence: args.fence.choice(),
        listen,
        advertise: args.advertise.clone(),
        http_listen: args.http_listen,
        tls,
        mount: None,
        hold_rule: HoldRule::Turns,
    })
}

/// Makes the connections to `servers` use TLS, if it is on.
pub(crate) fn secure(servers: Servers, args: &TlsArgs) -> Result<Servers, ConfigError> {
    Ok(tls(args)?.into_iter().fold(servers, Servers::with_tls))
}

/// Reads the certificates. Returns `None` if TLS is off.
pub(crate) fn tls(args: &TlsArgs) -> Result<Option<Tls>, ConfigError> {
    let identity = args.tls_cert.as_deref().zip(args.tls_key.as_deref());
    let read = args.tls_ca.as_deref().map(|ca| Tls::read(ca, identity));
    Ok(read.transpose()?)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::cli::{Cli, Command};

    #[test]
    fn wildcard_listen_address_needs_insecure_and_advertise() {
        let service = |flags: &[&str]| {
            let words = ["fs-node", "run", "--volume", "v"].iter().chain(flags);
            let Command::Run(args) = Cli::try_parse_from(words).unwrap().command else {
                panic!()
            };
            service(node(&args), &args.node).map(|config| config.advertise)
        };
        assert_eq!(service(&[]).unwrap(), None);
        for (flags, says) in [
            (&["--listen", "0.0.0.0:1"][..], "--insecure"),
            (&["--listen", "0.0.0.0:1", "--insecure"], "--advertise"),
            (&["--tls-ca", "/nowhere/ca.pem"], "/nowhere/ca.pem"),
        ] {
            let error = service(flags).unwrap_err().to_string();
            assert!(error.contains(says), "{flags:?}: {error}");
        }
        let flags = ["--listen", "0.0.0.0:1", "--insecure", "--advertise", "a:1"];
        assert_eq!(service(&flags).unwrap().as_deref(), Some("a:1"));
    }
}
