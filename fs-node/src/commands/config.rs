//! Checks the command-line flags of `fs-node` against each other, and turns them into settings for a node or the demo.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use dlm_locks::internal::HoldRule;
use dlm_locks::{ConnectError, DEFAULT_ENDPOINT, HoldTime, Servers, Tls};
use fs_node::mount::MountOptions;
use fs_node::{CACHE_PAGES_DEFAULT, NodeConfig, OnWithdraw, Policy, QuotaMode};

use crate::commands::cli::{DemoArgs, MountArgs, NodeArgs, RunArgs, Switch, TlsArgs};
use crate::commands::service::ServiceConfig;
use crate::laboratory::demo::DemoConfig;
use crate::laboratory::workload::layout::{Layout, PAGE_BYTES};

/// 8 GiB, so that the demo runs on a laptop.
const DEMO_VOLUME_BYTES_MAX: u64 = 8 << 30;
/// The demo's minimum default number of files. With fewer, the buffers of one vectored I/O could not span three files
/// of other nodes.
const FILES_DEFAULT_MIN: usize = 6;
/// An invalid combination of flags.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    /// A node would have nothing to do I/O on.
    #[error(
        "{files} files are too few for {nodes} nodes; give --files {nodes} or more, or fewer --nodes"
    )]
    Files { files: usize, nodes: usize },
    /// The volume would be huge.
    #[error(
        "the volume would take {mib} MiB, but the demo's limit is {} MiB; give a smaller \
         --io-size, --tasks or --files", DEMO_VOLUME_BYTES_MAX >> 20
    )]
    Volume { mib: u64 },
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

/// Checks the flags of `demo` against each other, and fills in defaults.
pub(crate) fn demo(args: DemoArgs) -> Result<DemoConfig, ConfigError> {
    let files = args
        .files
        .unwrap_or_else(|| (2 * args.nodes).max(FILES_DEFAULT_MIN));
    let nodes = args.nodes;
    if files < nodes {
        return Err(ConfigError::Files { files, nodes });
    }
    let layout = Layout::of_two_parts(nodes, args.tasks, files, args.io_size / PAGE_BYTES);
    let bytes = layout.inode_bytes() * layout.files as u64;
    if args.volume.is_none() && bytes > DEMO_VOLUME_BYTES_MAX {
        return Err(ConfigError::Volume { mib: bytes >> 20 });
    }
    let asked = args.policy;
    let policies = Policy::ALL
        .into_iter()
        .filter(|policy| asked.is_empty() || asked.contains(policy));
    Ok(DemoConfig {
        layout,
        length: args.seconds.map(Duration::from_secs),
        policies: policies.collect(),
        seed: args.seed,
        volume: args.volume,
        svg: args.svg,
        json: args.json,
        hold_ms: args.hold_ms,
        hold_rule: args.hold_rule,
        delay: args.delay,
        counters: args.counters,
        skips_write_backs: args.skip_write_backs,
    })
}

/// Builds the node's settings for the `run` command.
pub(crate) fn node(args: &RunArgs) -> NodeConfig {
    let (name, servers) = (args.name.clone(), args.endpoints.clone());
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
        name: "alone".into(),
        volume: volume.into(),
        servers: Servers::parse(DEFAULT_ENDPOINT).expect("the default is an address"),
        lockspace: None,
        fenced: false,
        policy: Policy::Ordered,
        hold: HoldTime::default(),
        cache_pages_max: CACHE_PAGES_DEFAULT,
        quotas,
        allow_faults: false,
        on_withdraw: OnWithdraw::default(),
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
        fenced: args.fenced,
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
        listen,
        advertise: args.advertise.clone(),
        http_listen: args.http_listen,
        tls,
        mount: None,
        hold_rule: HoldRule::Turns,
    })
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

    fn demo(flags: &[&str]) -> Result<DemoConfig, String> {
        let words = ["fs-node", "demo"].iter().chain(flags);
        let cli = Cli::try_parse_from(words).map_err(|error| error.to_string())?;
        match cli.command {
            Command::Demo(args) => super::demo(*args).map_err(|error| error.to_string()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_demo_defaults_to_three_nodes_and_at_least_six_files() {
        let config = demo(&[]).unwrap();
        assert_eq!(config.layout.nodes, 3);
        assert_eq!(config.layout.files, 6);
        assert_eq!(config.policies, Policy::ALL);
        assert_eq!(demo(&["--nodes", "2"]).unwrap().layout.files, 6);
        assert_eq!(demo(&["--nodes", "5"]).unwrap().layout.files, 10);
    }

    #[test]
    fn policies_run_in_a_fixed_order() {
        let config = demo(&["--policy", "ordered,block", "--policy", "nofault"]).unwrap();
        assert_eq!(
            config.policies,
            [Policy::Block, Policy::Nofault, Policy::Ordered]
        );
    }

    #[test]
    fn errors_for_bad_flags_name_the_valid_values() {
        for (flags, says) in [
            (&["--nodes", "1"][..], "2..=16"),
            (&["--nodes", "17"], "2..=16"),
            (&["--policy", "hope"], "block, nofault, try-cycle, ordered"),
            (&["--io-size", "5000"], "multiple of 4096"),
            (&["--io-size", "8m"], "4k to 4m"),
            (&["--io-size", "32q"], "such as 32k"),
            (&["--files", "2"], "--files 3 or more"),
            (&["--tasks", "0"], "1..=32"),
            (&["--seconds", "0"], "from 1 to 86400"),
            (&["--delay-ms", "101"], "from 0 to 100"),
            (
                &["--io-size", "4m", "--tasks", "32", "--files", "64"],
                "smaller --io-size",
            ),
        ] {
            let error = demo(flags).unwrap_err();
            assert!(error.contains(says), "{flags:?}: {error}");
        }
    }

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
