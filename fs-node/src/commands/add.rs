//! The command lines of `fs-node add`, `remove` and `prepare-mount`, and the systemd generator.
//! [`glockwork_hosts::volumes`] does their work, and calls back here to read and make volumes.

use std::env;
use std::io::{self, Write};
use std::path::{self, Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Parser;
use dlm_admin::machine;
use dlm_locks::{Client, Servers};
use fs_node::QuotaMode;
use fs_node::store::LeaseTimer;
use fs_node::store::reservations::{self, SharedDisk};
use glockwork_hosts::volumes::{self, Fence, Label, NotReady, Storage, Wanted};
use glockwork_hosts::{Linux, Store, health};
use glockwork_volume::mkfs::Uuid;
use glockwork_volume::{Access, Device};
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::commands::cli::{self, AddArgs, Cli, ClusterArgs, FenceChoice, RemoveArgs, TlsArgs};
use crate::commands::host::directory;
use crate::commands::service::recorded::generation_on;
use crate::commands::{config, mount_arguments, offline};

/// How often a systemd unit checks for a disk that is missing.
const LOOK_EVERY: Duration = Duration::from_secs(1);

fn this_host() -> Store {
    Store::new("/", Arc::new(Linux { program: "fs-node" }))
}

pub(crate) fn add(args: &AddArgs) -> Result<ExitCode> {
    check_machine()?;
    let store = this_host();
    let (_, servers) = find_cluster()
        .map_err(|error| health::own_problem(&store).map_or(error, anyhow::Error::msg))?;
    let wanted = Wanted {
        device: quotable(&path::absolute(&args.volume)?)?.into(),
        directory: quotable(&resolve(&args.directory)?)?.into(),
        create: args.create.then_some(args.journals),
        fence: args.fence.map(|choice| match choice {
            FenceChoice::Manual => Fence::Manual,
            FenceChoice::Lease => Fence::Lease,
        }),
        options: args.options.clone(),
    };
    match args.replace {
        true => run(volumes::replace(&store, &servers, &Gfs2, &wanted)),
        false => run(volumes::add(&store, &servers, &Gfs2, &wanted)),
    }
}

pub(crate) fn remove(args: &RemoveArgs) -> Result<ExitCode> {
    check_machine()?;
    let directory = args.directory.as_deref().map(resolve).transpose()?;
    run(volumes::remove(
        &this_host(),
        directory.as_deref().map(quotable).transpose()?,
    ))
}

/// Does the work, and prints its report.
fn run(work: impl Future<Output = Result<String>>) -> Result<ExitCode> {
    let runtime = offline::session_runtime()?;
    let report = runtime.block_on(work).map_err(|error| anyhow!("{error:#}"));
    // Dropping the runtime would wait for a DNS server that does not respond.
    runtime.shutdown_background();
    // A write error is ignored, because the work is done.
    let _ = io::stdout().write_all(report?.as_bytes());
    Ok(ExitCode::SUCCESS)
}

/// Waits until an instance of the mount's systemd unit can start. If the first start failed, the boot would continue
/// without the mount.
pub(crate) fn prepare(instance: Option<&str>) -> Result<ExitCode> {
    let (store, mut said) = (this_host(), String::new());
    let Some(instance) = instance else {
        return volumes::record_mounted(&store, &Gfs2).map(|()| ExitCode::SUCCESS);
    };
    run(async {
        loop {
            let prepared = match find_cluster() {
                Ok((_, servers)) => {
                    volumes::prepare_with_servers(&store, &servers, &Gfs2, instance).await?
                }
                Err(_) => volumes::prepare(&store, &Gfs2, instance)?,
            };
            let Err(NotReady(why)) = prepared else {
                return Ok(String::new());
            };
            if why != said {
                offline::warn(format!("waiting: {why}"));
                said = why;
            }
            sleep(LOOK_EVERY).await;
        }
    })
}

/// Runs as a systemd generator, if systemd has started the program by that name. Returns whether it has.
pub(crate) fn run_as_generator() -> bool {
    let words = Vec::from_iter(env::args_os().map(PathBuf::from));
    match &words[..] {
        // Units in the last of the three directories do not override those of the operator or of /etc/fstab.
        [program, .., output] if program.ends_with("glockwork-mount-generator") => {
            volumes::generate_mount_units(&this_host(), output);
            true
        }
        _ => false,
    }
}

struct Gfs2;

impl Storage for Gfs2 {
    fn label(&self, path: &Path) -> Result<Label> {
        let device = Device::find(path, Access::Read).map_err(|error| {
            anyhow!(
                error
                    .to_string()
                    .replace("use `fs-node mkfs`", "add --create")
            )
        })?;
        Ok(Label {
            uuid: Uuid(device.superblock().uuid).to_string(),
            lockspace: config::lone_node(path, QuotaMode::Off).lockspace_of(device.superblock()),
        })
    }

    fn generation(&self, path: &Path, id: u64) -> Result<Option<u64>> {
        Ok(Some(generation_on(path, id)?))
    }

    fn create(&self, path: &Path, journals: usize, client: &Client) -> Result<()> {
        let count = journals.to_string();
        let words = ["fs-node", "mkfs", "-q", "--if-missing", "-j", &count, "--"].map(Into::into);
        let words = words.into_iter().chain([path.as_os_str().to_owned()]);
        let cli::Command::Mkfs(mkfs) = Cli::try_parse_from(words)?.command else {
            unreachable!("these arguments select mkfs")
        };
        block_in_place(|| {
            // If this process is suspended for longer than its lease, another host gets the lock and may make and
            // mount a volume there. So the timer kills this process when the lease ends, before it can write again.
            let timer = LeaseTimer::start(client)?;
            let _permit = timer.permit()?;
            let made = mkfs.command.make().map(drop);
            made.map_err(|error| {
                anyhow!(error.to_string().replace("add -O", "run fs-node mkfs -O"))
            })
        })
    }

    fn has_reservations(&self, path: &Path) -> Result<bool> {
        Ok(reservations::is_set(path)?)
    }

    fn lacks_reservations(&self, path: &Path) -> Option<String> {
        Some(SharedDisk::find(path).err()?.to_string())
    }

    fn try_reservations(&self, path: &Path) -> Result<Result<(), String>> {
        let tried = block_in_place(|| offline::try_reservations(path, &find_cluster()?.0))?;
        Ok(tried.map_err(|why| why.to_string()))
    }
}

/// Validates the `-o` lists in the same way as the mount will, so that a mistake is reported now, as a usage error.
pub(crate) fn check_options(lists: &[String]) -> Result<(), String> {
    let list = &*lists.join(",");
    if list.contains(|each: char| !each.is_ascii_graphic() || "\"'\\$`".contains(each)) {
        return Err("give options without spaces or quotes, separated by commas".into());
    }
    let words = [
        "fs-node",
        "mount",
        "--rejoin",
        "-o",
        list,
        "volume",
        "directory",
    ];
    let parsed = Cli::try_parse_from(mount_arguments::rewrite(words.map(Into::into).into())?);
    let first_line = |error: clap::Error| error.to_string().lines().take(1).collect::<String>();
    parsed.map_err(|error| first_line(error).replace("error: ", ""))?;
    Ok(())
}

fn check_machine() -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "run this as root");
    Ok(machine::check_systemd(
        "glockwork-mount@.service",
        "glockwork-node",
    )?)
}

/// Returns the cluster that the unit will find. The unit does not inherit this command's environment variables.
fn find_cluster() -> Result<(ClusterArgs, Servers)> {
    let settings = machine::own_settings()?;
    let endpoints = settings.get("GLOCKWORK_ENDPOINTS").context(
        "this host belongs to no cluster; first run dlm cluster init or dlm cluster join",
    )?;
    let path = |name| settings.get(name).map(PathBuf::from);
    let servers = Servers::parse(endpoints)?;
    let cluster = ClusterArgs {
        endpoints: Some(servers.clone()),
        lockspace: None,
        no_cluster_check: false,
        tls: TlsArgs {
            tls_ca: path("GLOCKWORK_TLS_CA"),
            tls_cert: path("GLOCKWORK_TLS_CERT"),
            tls_key: path("GLOCKWORK_TLS_KEY"),
        },
    };
    let servers = config::secure(servers, &cluster.tls)?;
    Ok((cluster, servers))
}

/// Returns the mount point as the mount table will have it. It need not exist yet.
fn resolve(given: &Path) -> Result<PathBuf> {
    let path: PathBuf = path::absolute(given)?.components().collect();
    match (
        directory::resolve(&path),
        path.parent().zip(path.file_name()),
    ) {
        (Err(_), Some((parent, name))) => Ok(resolve(parent)?.join(name)),
        (found, _) => found,
    }
}

fn quotable(path: &Path) -> Result<&str> {
    let text = path
        .to_str()
        .filter(|text| !text.contains(|each: char| each == '\'' || each.is_control()));
    text.with_context(|| {
        format!("{path:?}: this path cannot be used in a systemd unit; choose a path that is valid UTF-8 and has \
                 no quotes")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_checked_as_a_mount_would() {
        assert!(check_options(&["noatime,async-direct-io".into(), "quota=on".into()]).is_ok());
        assert!(check_options(&[]).is_ok());
        for bad in ["fast", "alone", "quota=much", "ro --alone", "name='a'"] {
            let said = check_options(&[bad.into()]).unwrap_err();
            assert_eq!(said.lines().count(), 1, "{said}");
        }
    }

    #[test]
    fn a_mount_point_need_not_exist() {
        assert_eq!(
            resolve(Path::new("/no such/./dir%/")).unwrap(),
            Path::new("/no such/dir%")
        );
        assert!(quotable(Path::new("/a'\nOPTIONS=")).is_err());
    }
}
