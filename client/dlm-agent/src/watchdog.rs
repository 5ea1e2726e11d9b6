//! Self-fencing with the kernel's watchdog device.
//!
//! If the agent's lease expires while its locks protect shared storage, this host must stop writing before another host
//! gets those locks. As in sanlock and SBD, a watchdog enforces this: the agent feeds the watchdog only while the lease
//! is valid, and the cluster's fence waits until the watchdog must have reset the host.
//!
//! Every call on a running watchdog may feed it, even the implicit `close` when a process is killed. The agent
//! therefore checks the lease before each call, and reads the device's state from sysfs instead of opening the device.
//! Even so, up to three timeouts can pass after the lease has expired:
//!
//! 1. The timeout from the last feed runs.
//! 2. If the agent was stalled between a check and its call, that call starts the timeout again.
//! 3. If the agent then exits, its `close` starts the timeout a third time. Later agents have no lease, so they do not
//!    touch the device.
//!
//! The reset thus happens within three timeouts of the lease's expiry. A test checks that docs/shared-lvm.md agrees.

use std::ffi::c_int;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use glockwork_net::log::warn;
use rustix::fs::{OFlags, SeekFrom, major, minor, seek};
use rustix::ioctl::{Getter, Opcode, Updater, ioctl, opcode};

use crate::options::{AgentError, at};

/// The timeout that the agent gives its watchdog.
const WATCHDOG_SECONDS: u32 = 20;

/// How long the session waits for a renewal after its lease has expired. The watchdog is not fed meanwhile. The rest of
/// the watchdog's timeout is left for the operator's command that stops this host from writing.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(WATCHDOG_SECONDS as u64 - 5);

/// If this is the last byte before `close`, the kernel stops the watchdog. Any write feeds it.
const STOP: &[u8] = b"V";
const FEED: &[u8] = b".";

/// `struct watchdog_info` of `linux/watchdog.h`. Its first word has the options.
type Support = [u32; 10];
const GET_SUPPORT: Opcode = opcode::read::<Support>(b'W', 0);
const SET_TIMEOUT: Opcode = opcode::read_write::<c_int>(b'W', 6);
const GET_TIMEOUT: Opcode = opcode::read::<c_int>(b'W', 7);
const MAGIC_CLOSE: u32 = 0x100;
const ALARM_ONLY: u32 = 0x400;

/// The major and minor number of `/dev/watchdog`, which is another name of the first watchdog.
const DEV_WATCHDOG: (u32, u32) = (10, 130);

pub(crate) struct Watchdog {
    path: PathBuf,
    /// Its directory in sysfs. A mock watchdog, which is a regular file, has none.
    attributes: Option<PathBuf>,
    /// This file exists while an agent of this directory may have left the watchdog running.
    marker: PathBuf,
    may_run: bool,
    device: Option<File>,
}

fn unusable(path: &Path, why: &str) -> AgentError {
    AgentError::Watchdog {
        path: path.to_owned(),
        source: io::Error::other(why),
    }
}

fn failed(path: &Path, error: impl Into<io::Error>) -> AgentError {
    let error = error.into();
    let why = format!("{error}; load its driver and make sure that no other program uses it");
    AgentError::Watchdog {
        path: path.to_owned(),
        source: io::Error::new(error.kind(), why),
    }
}

/// Finds the device in sysfs, and refuses it if its attributes are unsuitable. Returns `None` for a mock watchdog,
/// which is a regular file.
fn find_in_sysfs(path: &Path, is_all_local: bool) -> Result<Option<PathBuf>, AgentError> {
    let metadata = fs::metadata(path).map_err(|error| failed(path, error))?;
    // A write to /dev/watchdog leaves a file there if no driver is loaded.
    let is_in_dev = path
        .canonicalize()
        .is_ok_and(|it| it.parent() == Some(Path::new("/dev")));
    if metadata.is_file() && is_all_local && !is_in_dev {
        return Ok(None);
    }
    let directory = PathBuf::from(match (major(metadata.rdev()), minor(metadata.rdev())) {
        DEV_WATCHDOG => "/sys/class/watchdog/watchdog0".to_owned(),
        (major, minor) => format!("/sys/dev/char/{major}:{minor}"),
    });
    let class = fs::read_link(directory.join("subsystem"));
    let has_text =
        |name, value| fs::read_to_string(directory.join(name)).is_ok_and(|it| it == value);
    let why = if !metadata.file_type().is_char_device()
        || !class.is_ok_and(|class| class.ends_with("watchdog"))
    {
        "it is not listed in /sys/class/watchdog, so it cannot reset this host; run modprobe softdog"
    } else if has_text("nowayout", "1\n") {
        "it cannot be stopped; load its driver with nowayout=0"
    } else if has_text("identity", "Software Watchdog\n") && softdog_only_logs() {
        "it cannot reset this host; load softdog without soft_noboot"
    } else {
        return Ok(Some(directory));
    };
    Err(unusable(path, why))
}

/// Returns whether the kernel's log still shows that softdog was loaded with `soft_noboot`. Nothing else shows that.
fn softdog_only_logs() -> bool {
    let mut options = OpenOptions::new();
    let at_once = OFlags::NONBLOCK.bits().cast_signed();
    let Ok(mut log) = options.read(true).custom_flags(at_once).open("/dev/kmsg") else {
        return false;
    };
    // As `dmesg` does, skip what an administrator has cleared.
    let _ = seek(&log, SeekFrom::Data(0));
    let (mut record, mut only_logs) = ([0; 8192], false);
    while let Ok(length @ 1..) = log.read(&mut record) {
        let line = String::from_utf8_lossy(&record[..length]);
        if let Some((_, value)) = line.split_once(";softdog: initialized. soft_noboot=") {
            only_logs = !value.starts_with('0');
        }
    }
    only_logs
}

/// Returns the reason if a watchdog with these options and this timeout cannot guarantee a reset in time.
fn defect(options: u32, seconds: c_int) -> Option<String> {
    let why = if options & ALARM_ONLY != 0 {
        "it only raises an alarm, and cannot reset this host".to_owned()
    } else if options & MAGIC_CLOSE == 0 {
        "it stops if the agent dies, and then cannot reset this host".to_owned()
    } else if !(1..=WATCHDOG_SECONDS.cast_signed()).contains(&seconds) {
        format!("it does not accept a timeout of {WATCHDOG_SECONDS} s, so its reset may come late")
    } else {
        return None;
    };
    Some(format!("{why}; load softdog in place of its driver"))
}

/// Sets the timeout, which feeds the watchdog. Returns the device's options, and the timeout that it has now.
fn configure(device: &File) -> io::Result<(u32, c_int)> {
    let mut seconds = WATCHDOG_SECONDS.cast_signed();
    // SAFETY: The device is a watchdog, and each call has the type that `linux/watchdog.h` gives it.
    unsafe {
        // A fixed timeout will do if it is short enough.
        let _ = ioctl(device, Updater::<SET_TIMEOUT, c_int>::new(&mut seconds));
        let support = ioctl(device, Getter::<GET_SUPPORT, Support>::new())?;
        let seconds = ioctl(device, Getter::<GET_TIMEOUT, c_int>::new());
        Ok((support[0], seconds.unwrap_or(0)))
    }
}

impl Watchdog {
    /// Checks the device, and starts it if it `is_needed` for an earlier agent's locks. Does not touch a running
    /// watchdog. If `is_all_local` (all servers are on this host), a regular file may be used as a mock device.
    pub(crate) fn new(
        path: &Path,
        marker: PathBuf,
        is_needed: bool,
        is_all_local: bool,
    ) -> Result<Self, AgentError> {
        let mut watchdog = Self {
            path: path.to_owned(),
            attributes: find_in_sysfs(path, is_all_local)?,
            may_run: is_needed || marker.exists(),
            marker,
            device: None,
        };
        if !watchdog.is_running()? {
            let started = watchdog.open(&|| true);
            let stopped = match watchdog.device {
                Some(_) if started.is_err() || !is_needed => watchdog.stop(),
                Some(_) => watchdog.write(FEED),
                None => fs::remove_file(&watchdog.marker).map_err(at(&watchdog.marker)),
            };
            started.and(stopped)?;
        } else if !watchdog.may_run {
            // The agent's state may have been deleted, while volumes are still active.
            let why = "it is running, but not for the locks that this agent knows of; end the program that uses it, or \
                stop this host's writes to shared storage and then write V to the watchdog";
            return Err(unusable(path, why));
        }
        if !watchdog.resets() {
            warn(&format!(
                "{} is a file, and CANNOT RESET THIS HOST: it is accepted as a mock watchdog only because all lock \
                 servers are on loopback",
                path.display()
            ));
        }
        Ok(watchdog)
    }

    pub(crate) const fn resets(&self) -> bool {
        self.attributes.is_some()
    }

    pub(crate) const fn is_open(&self) -> bool {
        self.device.is_some()
    }

    fn is_running(&self) -> Result<bool, AgentError> {
        let Some(directory) = &self.attributes else {
            let written = fs::read(&self.path).map_err(|error| failed(&self.path, error))?;
            return Ok(written.ends_with(FEED));
        };
        let why = "sysfs does not show whether it runs; use a kernel with CONFIG_WATCHDOG_SYSFS";
        let state = fs::read(directory.join("state")).map_err(|_| unusable(&self.path, why))?;
        Ok(state == b"active\n")
    }

    fn open(&mut self, has_lease: &dyn Fn() -> bool) -> Result<(), AgentError> {
        File::create(&self.marker).map_err(at(&self.marker))?;
        self.may_run = true;
        if !has_lease() {
            return Ok(());
        }
        let opened = OpenOptions::new().append(true).open(&self.path);
        let device = opened.map_err(|error| failed(&self.path, error))?;
        let device = self.device.insert(device);
        if self.attributes.is_none() || !has_lease() {
            return Ok(());
        }
        let (options, seconds) = configure(device).map_err(|error| failed(&self.path, error))?;
        defect(options, seconds).map_or(Ok(()), |why| Err(unusable(&self.path, &why)))
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), AgentError> {
        let written = self.device.as_mut().map(|device| device.write_all(bytes));
        written
            .unwrap_or(Ok(()))
            .map_err(|error| failed(&self.path, error))
    }

    /// Starts or feeds the watchdog, if the session has its lease.
    pub(crate) fn feed(&mut self, has_lease: &dyn Fn() -> bool) -> Result<(), AgentError> {
        if !self.is_open() {
            self.open(has_lease)?;
        }
        if has_lease() {
            self.write(FEED)?;
        }
        Ok(())
    }

    pub(crate) fn stop(&mut self) -> Result<(), AgentError> {
        if self.may_run {
            if !self.is_open() {
                self.open(&|| true)?;
            }
            self.write(STOP)?;
            (self.device, self.may_run) = (None, false);
            fs::remove_file(&self.marker).map_err(at(&self.marker))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use dlm_core::cluster::Timing;

    use super::*;

    #[test]
    fn the_documented_fence_delay_covers_the_latest_possible_reset() {
        let manual = include_str!("../../../docs/shared-lvm.md");
        let number_after = |words: &str| -> u64 {
            let rest = manual.split_once(words).expect(words).1;
            let digits = rest.split(|c: char| !c.is_ascii_digit()).next();
            digits.unwrap().parse().unwrap()
        };
        let lease = Timing::DEFAULT.session_lease_us.div_ceil(1_000_000);
        let timeout = u64::from(WATCHDOG_SECONDS);
        assert_eq!(number_after("| the rest of the lease | "), lease);
        assert_eq!(number_after("| three timeouts of "), timeout);
        assert_eq!(number_after(" s each | "), 3 * timeout);
        let wait = lease + 3 * timeout + number_after("that it has received | ");
        assert_eq!(number_after("fence-command = \"sh -c 'sleep "), wait);
        assert!(number_after("fence-seconds = ") > wait);
    }

    #[test]
    fn a_watchdog_must_reset_in_time_and_outlive_the_agent() {
        let reports = |options, seconds, words| defect(options, seconds).unwrap().contains(words);
        assert_eq!([20, 8].map(|it| defect(MAGIC_CLOSE, it)), [None, None]);
        assert!(reports(
            MAGIC_CLOSE | ALARM_ONLY,
            20,
            "only raises an alarm"
        ));
        assert!(reports(0, 20, "stops if the agent dies"));
        assert!(reports(MAGIC_CLOSE, 21, "timeout") && reports(MAGIC_CLOSE, 0, "timeout"));
    }

    #[test]
    fn the_lease_is_checked_before_each_call() {
        for (checks, is_open, written) in [(0, false, "V"), (1, true, "V"), (2, true, "V.")] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("watchdog");
            fs::write(&path, "").unwrap();
            let mut watchdog = Watchdog::new(&path, dir.path().join("mark"), false, true).unwrap();
            let left = Cell::new(checks);
            watchdog.feed(&|| left.replace(left.get() - 1) > 0).unwrap();
            assert_eq!(watchdog.is_open(), is_open);
            assert_eq!(fs::read_to_string(&path).unwrap(), written);
        }
    }
}
