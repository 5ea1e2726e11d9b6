//! The implementation of `System` for a real Linux host with systemd.

use std::fs::File;
use std::io;
use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use dlm_admin::attestation::machine_ids;
use dlm_admin::machine;
use dlm_admin::nodes::here;
use dlm_locks::Client;
use glockwork_common::signals::{INTERRUPTS, Signals};
use glockwork_common::terminal::Stderr;
use rustix::fs::{IFlags, Mode, OFlags, ioctl_getflags, ioctl_setflags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::keys::digest;
use crate::member_list::Machine;
use crate::system::System;

/// How often a slow start reports what it waits for.
const EXPLAIN_EVERY: Duration = Duration::from_secs(5);
/// The memory file in which each mount daemon describes itself (`fs-node/src/commands/host/daemons.rs`).
const DAEMON_RECORD: &str = "glockwork-mount";

pub struct Linux {
    /// The name that begins each warning.
    pub program: &'static str,
}

impl System for Linux {
    fn machine(&self) -> Machine {
        // machine-id(5) asks programs to keep the id itself off the network.
        let hide = |id: String| digest(format!("glockwork {id}").as_bytes());
        let [hardware, installation] = machine_ids().map(|id| id.map(hide));
        let hostname = rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned();
        Machine {
            hostname,
            hardware,
            installation,
        }
    }

    fn has_address(&self, address: &str) -> bool {
        // Debian's /etc/hosts maps the host's own name to a loopback address, and a clone has that file too.
        let is_name = address.parse::<IpAddr>().is_err();
        let mut all = (address, 0).to_socket_addrs().into_iter().flatten();
        all.any(|one| !(is_name && one.ip().is_loopback()) && UdpSocket::bind(one).is_ok())
    }

    fn check_unit(&self, unit: &str, package: &str) -> io::Result<()> {
        machine::check_systemd(unit, package)
    }

    fn systemctl(&self, arguments: &[&str]) -> io::Result<()> {
        machine::systemctl(arguments)?;
        match arguments {
            ["enable", ..] => machine::sync(),
            _ => Ok(()),
        }
    }

    fn is_starting(&self, unit: &str) -> bool {
        output("systemctl", &["is-active", unit]) == "activating"
    }

    fn is_shutting_down(&self) -> bool {
        output("systemctl", &["is-system-running"]) == "stopping"
    }

    fn start_watched(&self, unit: &str) -> io::Result<()> {
        let (name, (started, result)) = (unit.to_owned(), mpsc::channel());
        let mut printed = last_log_line(unit);
        thread::spawn(move || started.send(machine::systemctl(&["start", &name])));
        loop {
            match result.recv_timeout(EXPLAIN_EVERY) {
                Err(RecvTimeoutError::Timeout) => {}
                Ok(Ok(())) => return Ok(()),
                _ => return Err(io::Error::other(last_log_line(unit))),
            }
            let line = last_log_line(unit);
            if line != printed {
                self.say(&line);
                printed = line;
            }
        }
    }

    fn check_server_settings(&self, path: &Path) -> io::Result<()> {
        let ended = Command::new("dlm-server")
            .args(["--check", "--config"])
            .arg(path)
            .output()?;
        match ended.status.success() {
            true => Ok(()),
            false => Err(io::Error::other(
                String::from_utf8_lossy(&ended.stderr)
                    .trim()
                    .replace('\n', " "),
            )),
        }
    }

    fn mounted_on(&self, directory: &Path) -> Option<PathBuf> {
        // With a path as its argument, findmnt would look at the mount, which may hang.
        let arguments = [
            "--json",
            "--list",
            "--types=fuse.glockwork,fuseblk.glockwork",
            "--output=TARGET,SOURCE",
        ];
        let table: serde_json::Value = output("findmnt", &arguments).parse().ok()?;
        let mut mounts = table["filesystems"].as_array()?.iter();
        let found = mounts.rfind(|one| one["target"].as_str().map(Path::new) == Some(directory))?;
        Some(found["source"].as_str()?.into())
    }

    fn has_mount_daemons(&self) -> bool {
        here::published(DAEMON_RECORD).any(|daemon| !daemon.is_killed)
    }

    fn is_busy(&self, directory: &Path) -> bool {
        // See `MNT_EXPIRE` in umount(2): it only marks an idle mount as expired, but unmounts a mount that is already
        // marked. Any access clears the mark, so open the directory first.
        drop(rustix::fs::open(
            directory,
            OFlags::PATH | OFlags::CLOEXEC,
            Mode::empty(),
        ));
        unmount(directory, UnmountFlags::EXPIRE | UnmountFlags::NOFOLLOW) == Err(Errno::BUSY)
    }

    fn unmount(&self, directory: &Path) -> io::Result<()> {
        Ok(unmount(directory, UnmountFlags::NOFOLLOW)?)
    }

    fn set_immutable(&self, directory: &Path, is_immutable: bool) -> io::Result<()> {
        let directory = File::open(directory)?;
        let mut flags = ioctl_getflags(&directory)?;
        flags.set(IFlags::IMMUTABLE, is_immutable);
        ioctl_setflags(&directory, flags)?;
        directory.sync_all()
    }

    fn cover(&self, directory: &Path) -> io::Result<()> {
        if output("findmnt", &["--mountpoint", &directory.to_string_lossy()]).is_empty() {
            mount("cover", directory, "tmpfs", MountFlags::RDONLY, c"mode=755")?;
        }
        Ok(())
    }

    fn close_on_signal(&self, client: &Client) -> io::Result<()> {
        let (mut signals, client) = (Signals::listen(&INTERRUPTS)?, client.clone());
        tokio::spawn(async move {
            let signal = signals.next().await;
            client.close().await;
            process::exit(128 + signal.as_raw());
        });
        Ok(())
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(60)
    }

    fn say(&self, line: &str) {
        Stderr::line(format_args!("{}: {line}", self.program));
    }
}

fn last_log_line(unit: &str) -> String {
    let of_unit = format!("_SYSTEMD_UNIT={unit}");
    let line = output(
        "journalctl",
        &["--quiet", "--boot", "--lines=1", "--output=cat", &of_unit],
    );
    line.trim_start_matches("fs-node: ").to_owned()
}

/// Returns a program's output, even if the program fails.
pub(crate) fn output(program: &str, arguments: &[&str]) -> String {
    let bytes = Command::new(program)
        .args(arguments)
        .output()
        .map(|ended| ended.stdout);
    String::from_utf8_lossy(&bytes.unwrap_or_default())
        .trim()
        .to_owned()
}
