//! Stops this machine's writing if it loses locks that storage depends on.
//!
//! The watchdog runs while there are such locks, and is fed only while the session lives. So it also resets a machine
//! whose agent is dead or hangs.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use glockwork_net::log::warn;
use rustix::fs::{Access, Mode, OFlags, access, open};
use tokio::process::Command;
use tokio::task::JoinHandle;

use crate::options::{AgentError, Options};

const COMMAND_PAUSE: Duration = Duration::from_secs(5);

/// If this is the last byte before `close`, the kernel stops the watchdog. Any write feeds it.
const STOP: &[u8] = b"V";
const FEED: &[u8] = b".";

pub(crate) struct Guard {
    command: Option<String>,
    watchdog: Option<PathBuf>,
    device: Option<File>,
    /// An earlier agent may have left it running.
    may_run: bool,
    /// Present from an alarm until the lost lockspaces are released.
    alarm: Option<JoinHandle<()>>,
}

fn unusable(path: &Path, source: impl Into<io::Error>) -> AgentError {
    let (path, source) = (path.to_owned(), source.into());
    AgentError::Watchdog { path, source }
}

impl Guard {
    pub(crate) fn new(options: &Options) -> Result<Self, AgentError> {
        if let Some(path) = &options.watchdog {
            // Opening it would feed it.
            access(path, Access::WRITE_OK).map_err(|errno| unusable(path, errno))?;
        }
        Ok(Self {
            command: options.stop_command.clone(),
            watchdog: options.watchdog.clone(),
            device: None,
            may_run: true,
            alarm: None,
        })
    }

    pub(crate) const fn stops_anything(&self) -> bool {
        self.command.is_some() || self.watchdog.is_some()
    }

    pub(crate) const fn is_unarmed(&self) -> bool {
        self.watchdog.is_some() && self.device.is_none()
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), AgentError> {
        let Some(path) = &self.watchdog else {
            return Ok(());
        };
        let opened = || -> io::Result<OwnedFd> {
            Ok(open(
                path,
                OFlags::WRONLY | OFlags::APPEND | OFlags::CLOEXEC,
                Mode::empty(),
            )?)
        };
        let device = match &mut self.device {
            Some(device) => device,
            none => none.insert(opened().map_err(|error| unusable(path, error))?.into()),
        };
        device
            .write_all(bytes)
            .map_err(|error| unusable(path, error))
    }

    /// Starts or feeds the watchdog, unless there is an alarm.
    pub(crate) fn feed(&mut self) -> Result<(), AgentError> {
        if self.alarm.is_none() {
            self.may_run = true;
            self.write(FEED)?;
        }
        Ok(())
    }

    /// Ends an alarm and stops the watchdog, because storage depends on no lock.
    pub(crate) fn rest(&mut self) -> Result<(), AgentError> {
        self.end_alarm();
        if self.may_run {
            self.write(STOP)?;
            (self.device, self.may_run) = (None, false);
        }
        Ok(())
    }

    pub(crate) fn end_alarm(&mut self) {
        // A command that is running is left to finish.
        self.alarm.take().inspect(|alarm| alarm.abort());
    }

    /// Reports that these lockspaces have lost their locks, and runs the command until it succeeds.
    pub(crate) fn raise_alarm(&mut self, lockspaces: String) {
        if self.alarm.is_some() {
            return;
        }
        let next = match (&self.watchdog, &self.command) {
            (Some(_), _) => "the watchdog resets this machine unless they are released in time",
            (None, Some(_)) => "running the stop command",
            (None, None) => {
                "NOTHING STOPS THIS MACHINE'S WRITING: stop it by hand, then run dlm fence confirm"
            }
        };
        warn(&format!("the locks in {lockspaces} are lost; {next}"));
        let command = self.command.clone();
        self.alarm = Some(tokio::spawn(async move {
            while let Some(command) = &command {
                let mut shell = Command::new("/bin/sh");
                shell
                    .args(["-c", command])
                    .env("GLOCKWORK_LOCKSPACES", &lockspaces);
                let why = match shell.stdin(Stdio::null()).status().await {
                    Ok(status) if status.success() => {
                        return warn("the stop command has succeeded");
                    }
                    Ok(status) => status.to_string(),
                    Err(error) => error.to_string(),
                };
                warn(&format!(
                    "the stop command failed ({why}), and runs again in {COMMAND_PAUSE:?}"
                ));
                tokio::time::sleep(COMMAND_PAUSE).await;
            }
        }));
    }
}
