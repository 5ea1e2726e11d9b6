//! `fs-node mount` and `fs-node umount`. The first checks that the volume may be mounted and starts its FUSE daemon, or
//! changes the flags of an existing mount. The second unmounts, and waits until the daemon has closed its journal.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use dlm_locks::internal::Terms;
use fs_node::node::Sharing;
use fs_node::store::reservations;
use glockwork_volume::{Usage, Use};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount_remount};

use crate::commands::cli::{ClusterArgs, MountArgs, UmountArgs};
use crate::commands::config::mount_options;
use crate::commands::host::background::Caller;
use crate::commands::host::daemons::{self, Daemon, Field, WAIT_MAX};
use crate::commands::host::directory::{self, NOT_MOUNTED};
use crate::commands::offline;
use crate::commands::service::{self, MountConfig, ServiceConfig};

pub(crate) fn mount(
    args: &MountArgs,
    mut config: ServiceConfig,
    caller: Option<Caller>,
) -> anyhow::Result<ExitCode> {
    let volume = &args.volume;
    let mut options = mount_options(&args.node, &args.switches);
    options.allow_other |= args.allow_other;
    options.read_only |= args.read_only;
    options.name_cache &= !args.no_name_cache;
    options.inodes_max = args.inodes_max.unwrap_or(options.inodes_max);
    if let Some(us) = args.poll_us {
        options.poll = Duration::from_micros(us as u64);
    }
    options.async_direct_io = args.async_direct_io;
    options.may_rejoin = args.rejoin;
    options.syncfs = !args.nosyncfs;
    options.local_directory_locks = args.local_directory_locks;
    let runtime_directory = match rustix::process::geteuid().is_root() {
        true => Some("/run".into()),
        false => std::env::var_os("XDG_RUNTIME_DIR"),
    };
    options.unsaved_folder = runtime_directory.map(|it| Path::new(&it).join("glockwork-unsaved"));
    let seconds = |count: u32| Duration::from_secs(count.into());
    let mount = config.mount.insert(MountConfig {
        sharing: args.sharing(),
        terms: Terms {
            pause_max: seconds(args.pause_max),
            lease: args.lease.map(seconds),
        },
        uuid: args.uuid,
        recorded: args
            .recorded
            .map(|claim| (args.directory.components().collect(), claim)),
        is_dedicated: true,
        patience: seconds(args.wait),
        caller,
        ..MountConfig::new(volume, &args.directory, options)?
    });
    let mut cluster = ClusterArgs {
        endpoints: args.endpoints.clone(),
        lockspace: args.node.lockspace.clone(),
        no_cluster_check: args.no_cluster_check,
        tls: args.node.tls.clone(),
    };
    offline::refuse_during_demo(volume)?;
    match args.sharing() {
        Sharing::Alone => {
            mount.reservation = Some(Box::new(offline::keep_for_alone(volume, &cluster)?))
        }
        Sharing::ReadOnly => {
            cluster.no_cluster_check |= cluster.endpoints.is_none();
            offline::warn_if_used(volume, &cluster);
        }
        // A daemon keeps running for a while after its unmount. With persistent reservations (SCSI or NVMe), a host can
        // have only one node of the volume at a time, so wait for such daemons to exit.
        _ if reservations::is_set(volume).unwrap_or(false) => daemons::await_unmounted(volume),
        // Without reservations, cluster nodes can share a host, so wait only if the volume has another kind of user.
        _ if matches!(Usage::find(volume), Ok(None | Some(Use::Mount))) => {}
        _ => daemons::await_unmounted(volume),
    }
    service::serve(config)
}

/// Changes the flags that the kernel enforces. The daemon reads `sync` from the mount table.
pub(crate) fn remount(args: &MountArgs) -> anyhow::Result<ExitCode> {
    let at = directory::resolve(&args.directory)?;
    let shown = at.display();
    ensure!(
        directory::mounted_on(&at).is_some(),
        "{shown}: {NOT_MOUNTED}"
    );
    let options = mount_options(&args.node, &args.switches);
    ensure!(
        !options.dirsync || directory::has_dirsync(&at),
        "{shown}: Linux cannot add dirsync in a remount; use sync, or unmount it and mount it again"
    );
    let mut flags = MountFlags::empty();
    flags.set(MountFlags::SYNCHRONOUS, options.sync);
    flags.set(MountFlags::RDONLY, options.read_only || args.read_only);
    flags.set(MountFlags::NOSUID, !options.suid);
    flags.set(MountFlags::NODEV, !options.devices);
    flags.set(MountFlags::NOEXEC, !options.exec);
    mount_remount(&at, flags, "").map_err(|errno| match errno {
        Errno::BUSY => anyhow!("{shown}: files are open for writing; close them first"),
        errno => anyhow!("{shown}: cannot remount: {errno}; unmount it, and mount it again"),
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn umount(args: &UmountArgs) -> anyhow::Result<ExitCode> {
    let at = directory::resolve(&args.directory)?;
    let identity = directory::mounted_on(&at);
    let daemon = Daemon::all().find(|daemon| match (&identity, daemon.get(Field::Identity)) {
        (Some(mounted), Some(served)) => *mounted == served,
        // A daemon records the identity a moment after it has mounted.
        (Some(_), None) => daemon.has(Field::Directory, &at),
        (None, _) => daemon.has(Field::Directory, &at) && daemon.is_unmounted(),
    });
    ensure!(
        identity.is_some() || daemon.is_some(),
        "{}: {NOT_MOUNTED}",
        at.display()
    );
    let is_dead = |identity| daemons::is_dead(&at, identity);
    let was_dead = daemon.is_none() && identity.as_deref().is_some_and(is_dead);
    if let Some(identity) = &identity {
        let all = directory::identities("/proc/self".as_ref());
        let copies = all.iter().filter(|other| *other == identity);
        let is_bound = copies.count() > 1;
        let mut flags = UnmountFlags::empty();
        flags.set(UnmountFlags::DETACH, args.lazy);
        flags.set(UnmountFlags::FORCE, args.force);
        directory::unmount(&at, flags)?;
        // Before Linux 6.5, a replacement mount is stacked on top of the failed mount. A live daemon removes the failed
        // mount itself.
        if daemon.is_none()
            && directory::mounted_on(&at).is_some_and(|below| daemons::is_dead(&at, &below))
        {
            let _ = directory::unmount(&at, UnmountFlags::DETACH);
        }
        if args.lazy || is_bound {
            return Ok(ExitCode::SUCCESS);
        }
    }
    match await_end(&at, daemon, was_dead) {
        Err(error) if args.lenient => offline::warn(error),
        ended => ended?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits for the daemon of an unmounted volume to end. Fails unless the daemon reports that it has closed its journal.
fn await_end(at: &Path, daemon: Option<Daemon>, was_dead: bool) -> anyhow::Result<()> {
    let died = || "its daemon has died; another node or the next mount replays its journal".into();
    let error = match daemon {
        Some(daemon) if daemon.wait(Instant::now()) => {
            daemon.get(Field::Error).unwrap_or_else(died)
        }
        Some(_) => format!(
            "its daemon still runs after {} s; look for a copy of the mount in a container, and run this again",
            WAIT_MAX.as_secs()
        ),
        None if was_dead => died(),
        None => "its daemon is not visible from here; wait for the daemon to exit before you check the volume"
            .into(),
    };
    ensure!(
        error.is_empty(),
        "{} is unmounted, but {error}",
        at.display()
    );
    Ok(())
}
