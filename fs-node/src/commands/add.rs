//! `fs-node add` has the systemd unit `glockwork-mount@` mount a volume at every boot. `fs-node remove` undoes that.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{self, Path, PathBuf};
use std::pin::pin;
use std::process::{self, Command, ExitCode};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Parser;
use dlm_admin::inspect::{self, Guard, Overview};
use dlm_admin::machine::{self, Readers, put, systemctl};
use dlm_locks::{Client, ConnectOptions, Mode, Servers};
use fs_node::store::LeaseTimer;
use fs_node::store::reservations::{self, SharedDisk};
use glockwork_volume::{Access, Device};
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use rustix::mount::UnmountFlags;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::commands::cli::{self, AddArgs, Cli, ClusterArgs, FenceChoice, RemoveArgs, TlsArgs};
use crate::commands::host::directory;
use crate::commands::{EXIT_INTERRUPTED, config, mount_arguments, offline};

/// The lockspace of the lock that lets only one host run `add` at a time.
const LOCKSPACE: &str = "glockwork.setup";

/// The first line of a mount's settings file, by which `remove` recognizes the file.
const HEADER: &str =
    "# fs-node add has written this file. You may change OPTIONS; fs-node mount --help lists them.";

/// A systemd drop-in that orders the mount at boot and shutdown.
const ORDER_DROP_IN: &str = "\
# fs-node add has written this file. Services that follow remote-fs.target start after the mount, and stop before it.
[Unit]
Before=remote-fs.target
Wants=remote-fs.target

[Service]
# If the first start failed, the boot would go on without the mount. A disk may come late.
ExecStartPre=/bin/sh -c 'until [ -e \"$$VOLUME\" ]; do sleep 1; done'
";

/// While the volume is not mounted, programs must not write into the bare mount point, so `add` makes that immutable.
/// If it cannot, this addition to the drop-in covers the directory with an empty, read-only tmpfs. That is only a
/// fallback, because the directory then looks as if the volume were mounted.
const TMPFS_COVER: &str = "\
# The directory cannot be made immutable, so an empty filesystem keeps programs from writing beneath the mount.
ExecStartPre=/bin/sh -c 'findmnt -M \"$$DIRECTORY\" >/dev/null || mount -t tmpfs -o ro,mode=755 cover \"$$DIRECTORY\"'
";

/// The mount's lease. It is longer than a network switch's failover, and leaves time for a replay before virtual
/// machines time out on their disks after 30 s.
const LEASE_SECONDS: u32 = 10;
/// The lease if nothing fences a dead host. A node begins no write in the last eighth of its lease. Without a fence,
/// only that margin keeps late writes from corrupting the volume, and a longer lease widens it.
const UNFENCED_LEASE_SECONDS: u32 = 20;

/// How often a slow start reports what it waits for.
const EXPLAIN_EVERY: Duration = Duration::from_secs(5);

/// The unit and the files of a mount point.
struct Unit {
    /// The directory's path with hyphens, such as `srv-data`.
    instance: String,
    directory: PathBuf,
}

impl Unit {
    fn of(directory: PathBuf) -> Self {
        let path = directory.to_string_lossy();
        let instance = path[1..].replace(|each: char| !each.is_ascii_alphanumeric(), "-");
        Self {
            instance,
            directory,
        }
    }

    fn name(&self) -> String {
        format!("glockwork-mount@{}.service", self.instance)
    }

    fn settings(&self) -> PathBuf {
        format!("{}/mount-{}.conf", machine::DIRECTORY, self.instance).into()
    }

    fn order(&self) -> PathBuf {
        format!("/etc/systemd/system/{}.d/order.conf", self.name()).into()
    }

    /// Returns the last line of the mount's log.
    fn last_log_line(&self) -> String {
        let mut journal = Command::new("journalctl");
        journal.args(["--quiet", "--boot", "--lines=1", "--output=cat"]);
        let output = journal
            .arg(format!("_SYSTEMD_UNIT={}", self.name()))
            .output();
        let line = output.map(|output| output.stdout).unwrap_or_default();
        String::from_utf8_lossy(&line)
            .trim()
            .trim_start_matches("fs-node: ")
            .to_owned()
    }
}

pub(crate) fn add(args: &AddArgs) -> Result<ExitCode> {
    check_machine()?;
    let (cluster, servers) = find_cluster()?;
    // The session needs a thread of its own while the command works.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()?;
    let options = ConnectOptions {
        servers: servers.clone(),
        name: fs_node::store::process_name(),
    };
    let client = runtime.block_on(Client::connect(options))?;
    let mut interrupts = runtime.block_on(async { signal(SignalKind::interrupt()) })?;
    let leaving = client.clone();
    // If it is not closed, the session would expire, and the servers would run their fence command for it.
    runtime.spawn(async move {
        interrupts.recv().await;
        leaving.close().await;
        process::exit(EXIT_INTERRUPTED.into());
    });
    let locked = runtime.block_on(async {
        let guard = lock_setup(&client).await?;
        anyhow::Ok((guard, inspect::overview(&servers).await?))
    });
    let added =
        locked.and_then(|(_guard, overview)| add_locked(args, &client, &cluster, &overview));
    runtime.block_on(client.close());
    added
}

/// Takes the cluster's lock for `add`. Without it, two hosts could make the volume at once, or choose different fences.
async fn lock_setup(client: &Client) -> Result<dlm_locks::Guard> {
    let lockspace = client.lockspace(LOCKSPACE).await?;
    let mut request = pin!(lockspace.lock("add", Mode::Ex).into_future());
    if let Ok(guard) = timeout(EXPLAIN_EVERY, &mut request).await {
        return Ok(guard?);
    }
    offline::warn("waiting for another fs-node add; dlm graph shows where it runs");
    Ok(request.await?)
}

/// Prepares the volume, writes the unit's files, and starts the mount. The caller holds the lock from `lock_setup`.
fn add_locked(
    args: &AddArgs,
    client: &Client,
    cluster: &ClusterArgs,
    overview: &Overview,
) -> Result<ExitCode> {
    let volume = stable_name(&args.volume)?;
    let unit = Unit::of(resolve(&args.directory)?);
    let head = format!(
        "{HEADER}\nVOLUME='{}'\nDIRECTORY='{}'\n",
        quotable(&volume)?,
        quotable(&unit.directory)?
    );
    let (settings, order) = (unit.settings(), unit.order());
    let old = fs::read_to_string(&settings).ok();
    match &old {
        Some(old) => ensure!(
            old.starts_with(&head),
            "{} is for another volume or directory; choose another directory, or run fs-node remove first",
            settings.display()
        ),
        None => check_empty(&unit.directory)?,
    }
    let mut text = old.clone().unwrap_or_default();
    if old.is_none() || args.fence.is_some() || !args.options.is_empty() {
        let mut options = prepare_volume(args, client, cluster, overview)?;
        options.extend(args.options.iter().map(|list| format!("-o {list}")));
        text = format!("{head}OPTIONS=--rejoin {}\n", options.join(" "));
    }

    let is_mounted = directory::mounted_on(&unit.directory).is_some();
    let made = fs::create_dir_all(&unit.directory)
        .and_then(|()| fs::create_dir_all(order.with_file_name("")));
    made.with_context(|| format!("cannot make {}", unit.directory.display()))?;
    put(&settings, &text, Readers::All)?;
    // Only a directory without a mount can be made immutable, and a repeated `add` finds the volume mounted.
    if !order.exists() {
        let mut text = ORDER_DROP_IN.to_owned();
        if is_mounted || set_immutable(&unit.directory, true).is_err() {
            text += TMPFS_COVER;
        }
        put(&order, &text, Readers::All)?;
    }
    systemctl(&["enable", &unit.name()])?;
    machine::sync()?;
    if start(&unit).is_err() {
        let why = unit.last_log_line();
        if old.is_none() {
            remove_unit(&unit)?;
        }
        bail!("the mount has not started: {why}");
    }

    let mut report = format!(
        "settings   {}\n           {}\nunit       {}\n{} is mounted on {}, now and at every boot.\n",
        settings.display(),
        order.display(),
        unit.name(),
        volume.display(),
        unit.directory.display()
    );
    if is_mounted && old.is_some_and(|old| old != text) {
        report += &format!(
            "The new options apply after: systemctl restart {}\n",
            unit.name()
        );
    }
    if overview.status.servers.len() == 2 {
        report += machine::TWO_SERVERS;
    }
    Ok(print_report(&report))
}

/// Prints the report. A write error is ignored, because the work is done.
fn print_report(report: &str) -> ExitCode {
    let _ = io::stdout().write_all(report.as_bytes());
    ExitCode::SUCCESS
}

/// Checks the lists of `-o` as the mount will, so that a mistake is a usage error now.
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
        "this machine belongs to no cluster; first run dlm cluster init or dlm cluster join",
    )?;
    let path = |name| settings.get(name).map(PathBuf::from);
    let mut servers = Servers::parse(endpoints)?;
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
    if let Some(tls) = config::tls(&cluster.tls)? {
        servers = servers.with_tls(tls);
    }
    Ok((cluster, servers))
}

/// Makes the volume if asked to, chooses its fence, and returns the mount's flags for that.
fn prepare_volume(
    args: &AddArgs,
    client: &Client,
    cluster: &ClusterArgs,
    overview: &Overview,
) -> Result<Vec<String>> {
    let (path, fence) = (&args.volume, args.fence);
    let no_fence_error = |why: &dyn std::fmt::Display| {
        anyhow!(
            "{}: the disk cannot fence a dead host, because {why}; add --fence manual, and that host's files wait \
             until it has rebooted or you confirm that it is off, or --fence lease, and a host that was only paused \
             can corrupt the volume",
            path.display()
        )
    };
    let needs_disk = fence.is_none() && !overview.has_fence_command;
    if args.create && Device::find(path, Access::Read).is_err() {
        if needs_disk && let Err(why) = SharedDisk::find(path) {
            return Err(no_fence_error(&why));
        }
        create(path, args.journals, client)?;
    }
    let device = Device::find(path, Access::Read).map_err(|error| {
        anyhow!(
            "{}",
            error
                .to_string()
                .replace("use `fs-node mkfs`", "add --create")
        )
    })?;
    let lockspace = device.superblock().filesystem().to_owned();
    drop(device);

    let in_use = overview
        .protection
        .iter()
        .find(|one| one.lockspace == lockspace);
    let mut is_reserved = reservations::is_set(path)?;
    if let Some(theirs) = in_use {
        let is_manual = fence == Some(FenceChoice::Manual);
        ensure!(
            fence.is_none() || is_manual == theirs.is_fenced,
            "{}: its other hosts rely on {}; leave --fence out",
            path.display(),
            theirs.by.words()[0]
        );
    } else if fence.is_none() && !is_reserved {
        match offline::try_reservations(path, cluster)? {
            Ok(()) => is_reserved = true,
            Err(why) if needs_disk => return Err(no_fence_error(&why)),
            Err(_) => {}
        }
    }
    let guard = match fence {
        _ if is_reserved => Guard::Reservations,
        _ if overview.has_fence_command => Guard::FenceCommand,
        Some(FenceChoice::Manual) => Guard::Operator,
        _ => in_use.map_or(Guard::Lease, |theirs| theirs.by),
    };
    // With `--fenced`, the volume waits for a fence even if the servers lose theirs. All its mounts must agree on that.
    let needs_fence = fence.map_or(!is_reserved, |choice| choice == FenceChoice::Manual);
    Ok(fence_flags(
        guard,
        in_use.map_or(needs_fence, |theirs| theirs.is_fenced),
    ))
}

/// Prints the choice, and returns the mount's flags for it.
fn fence_flags(guard: Guard, is_fenced: bool) -> Vec<String> {
    let seconds = match guard {
        Guard::Lease => UNFENCED_LEASE_SECONDS,
        _ => LEASE_SECONDS,
    };
    let [by, not_against] = guard.words();
    print_report(&format!(
        "fence      {by}, with a lease of {seconds} s\nrisk       {not_against}\n"
    ));
    if guard == Guard::Operator {
        print_report(
            "stall      until you confirm a dead host's fence, its files wait, and so do\n           \
             about a third of the other hosts' new locks on their own files\n",
        );
    }
    let fenced = is_fenced.then(|| "--fenced".to_owned());
    Vec::from_iter([format!("--lease {seconds}")].into_iter().chain(fenced))
}

/// Makes a volume on a device that has no other data.
fn create(path: &Path, journals: usize, client: &Client) -> Result<()> {
    // If this process is suspended for longer than its lease, another host gets the lock and may make and mount a
    // volume there. So the timer kills this process when the lease ends, before it can write again.
    let timer = LeaseTimer::start(client)?;
    let _permit = timer.permit()?;
    let count = journals.to_string();
    let words = ["fs-node", "mkfs", "-q", "--if-missing", "-j", &count, "--"].map(Into::into);
    let words = words.into_iter().chain([path.as_os_str().to_owned()]);
    let cli::Command::Mkfs(mkfs) = Cli::try_parse_from(words)?.command else {
        unreachable!("these arguments select mkfs")
    };
    let made = mkfs.command.make();
    made.map_err(|error| {
        anyhow!(
            "{}",
            error.to_string().replace("add -O", "run fs-node mkfs -O")
        )
    })?;
    print_report(&format!(
        "volume     new, with journals for {journals} hosts\n"
    ));
    Ok(())
}

/// Returns a name for the device that is stable across reboots, if it has one.
fn stable_name(given: &Path) -> Result<PathBuf> {
    let shown = given.display();
    let real = fs::canonicalize(given)
        .map_err(|error| anyhow!("{shown}: {error}; name the shared disk"))?;
    let path = path::absolute(given)?;
    let numbered = ["/dev/sd", "/dev/vd", "/dev/xvd", "/dev/nvme", "/dev/dm-"];
    if !numbered
        .iter()
        .any(|start| path.to_string_lossy().starts_with(start))
        || path != real
    {
        return Ok(path);
    }
    let links = fs::read_dir("/dev/disk/by-id")
        .into_iter()
        .flatten()
        .flatten();
    let links = links.map(|entry| entry.path());
    let found = links
        .filter(|link| fs::canonicalize(link).is_ok_and(|to| to == real))
        .max();
    if found.is_none() {
        offline::warn(format!(
            "{shown} may be another disk after a reboot; prefer a name in /dev/disk"
        ));
    }
    Ok(found.unwrap_or(path))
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
        format!("{path:?}: a unit cannot name this path; choose one in UTF-8 without quotes")
    })
}

fn check_empty(path: &Path) -> Result<()> {
    let shown = path.display();
    ensure!(
        directory::mounted_on(path).is_none(),
        "{shown}: a volume is mounted there; unmount it, and take it out of /etc/fstab"
    );
    match fs::read_dir(path).map(|mut entries| entries.next().is_none()) {
        Ok(false) => {
            bail!("{shown} has files, which the volume would hide; name an empty or new directory")
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            bail!("{shown}: {error}; name a directory")
        }
        _ => Ok(()),
    }
}

/// Makes the directory beneath the mount immutable, or undoes that. Not even root can then write there by mistake.
fn set_immutable(path: &Path, is_immutable: bool) -> io::Result<()> {
    let directory = File::open(path)?;
    let mut flags = ioctl_getflags(&directory)?;
    flags.set(IFlags::IMMUTABLE, is_immutable);
    ioctl_setflags(&directory, flags)?;
    directory.sync_all()
}

/// Starts the unit, and prints what it waits for, such as a free journal.
fn start(unit: &Unit) -> io::Result<()> {
    let (name, (started, result)) = (unit.name(), mpsc::channel());
    let mut printed = unit.last_log_line();
    thread::spawn(move || started.send(systemctl(&["start", &name])));
    loop {
        match result.recv_timeout(EXPLAIN_EVERY) {
            Err(RecvTimeoutError::Timeout) => {}
            ended => return ended.map_err(io::Error::other)?,
        }
        let line = unit.last_log_line();
        if line != printed {
            offline::warn(&line);
            printed = line;
        }
    }
}

pub(crate) fn remove(args: &RemoveArgs) -> Result<ExitCode> {
    check_machine()?;
    let mut units = added_units();
    if let Some(given) = &args.directory {
        let wanted = resolve(given)?;
        units.retain(|unit| unit.directory == wanted);
        ensure!(
            !units.is_empty(),
            "{}: fs-node add has put no volume there",
            wanted.display()
        );
    }
    for unit in units {
        if directory::mounted_on(&unit.directory).is_some() {
            // Stopping the unit would take the files away from their programs.
            let unmounted = directory::unmount(&unit.directory, UnmountFlags::empty());
            unmounted
                .map_err(|error| anyhow!("{}", error.to_string().replace(", or add --lazy", "")))?;
        }
        remove_unit(&unit)?;
        print_report(&format!(
            "{} is unmounted for good. The volume keeps its files.\n",
            unit.directory.display()
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Lists the mount points that `add` has set up.
fn added_units() -> Vec<Unit> {
    let files = fs::read_dir(machine::DIRECTORY)
        .into_iter()
        .flatten()
        .flatten();
    let units = files.filter_map(|file| {
        let text = fs::read_to_string(file.path()).ok()?;
        let (_, rest) = text.strip_prefix(HEADER)?.split_once("\nDIRECTORY='/")?;
        let unit = Unit::of(Path::new("/").join(rest.split_once('\'')?.0));
        (unit.settings() == file.path()).then_some(unit)
    });
    units.collect()
}

fn remove_unit(unit: &Unit) -> Result<()> {
    systemctl(&["disable", "--now", &unit.name()])?;
    if fs::read_to_string(unit.order()).is_ok_and(|text| text.contains(TMPFS_COVER)) {
        // The covering tmpfs is missing if the unit has not started in this boot.
        let _ = rustix::mount::unmount(&unit.directory, UnmountFlags::DETACH);
    }
    // Ignore errors: there may be no immutable flag and no failed state, and a leftover one is harmless.
    let _ = set_immutable(&unit.directory, false);
    let _ = systemctl(&["reset-failed", &unit.name()]);
    machine::delete(&unit.order())?;
    let _ = fs::remove_dir(unit.order().with_file_name(""));
    machine::delete(&unit.settings())?;
    Ok(systemctl(&["daemon-reload"])?)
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
    fn a_mount_point_need_not_exist_and_names_a_valid_unit() {
        let unit = Unit::of(resolve(Path::new("/no such/./dir%/")).unwrap());
        assert_eq!(unit.directory, Path::new("/no such/dir%"));
        assert_eq!(unit.name(), "glockwork-mount@no-such-dir-.service");
        assert!(quotable(Path::new("/a'\nOPTIONS=")).is_err());
    }
}
