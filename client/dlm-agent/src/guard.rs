//! Stops this host from writing if it loses locks that protect shared storage. Such a loss raises an *alarm*: the agent
//! runs the operator's stop command, and no longer feeds the watchdog.
//!
//! The watchdog runs while the host has such locks, and the agent feeds it only while the session's lease is valid. So
//! the watchdog also resets a host whose agent is dead or hung.

use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;

use glockwork_net::address;
use glockwork_net::log::warn;
use tokio::process::Command;
use tokio::task::JoinHandle;

use crate::options::{AgentError, Options};
use crate::watchdog::Watchdog;

/// The pause before a failed stop command runs again.
const COMMAND_PAUSE: Duration = Duration::from_secs(5);

pub(crate) struct Guard {
    command: Option<String>,
    watchdog: Option<Watchdog>,
    /// The task that runs the stop command. It is present from an alarm until the lost lockspaces are released.
    alarm: Option<JoinHandle<()>>,
}

fn is_loopback(endpoint: &str) -> bool {
    let host = address::certified_host(endpoint);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

impl Guard {
    /// Creates the guard. `is_needed` is true if storage depends on locks from before the agent's restart, held or
    /// lost.
    pub(crate) fn new(options: &Options, is_needed: bool) -> Result<Self, AgentError> {
        let mut endpoints = options.servers.endpoints().iter();
        // If all servers are on this host, a regular file may be used as a mock watchdog.
        let is_all_local = endpoints.all(|endpoint| is_loopback(endpoint.as_str()));
        let marker = options.directory.join("state/watchdog");
        let watchdog = options.watchdog.as_deref();
        let watchdog = watchdog.map(|path| Watchdog::new(path, marker, is_needed, is_all_local));
        Ok(Self {
            command: options.stop_command.clone(),
            watchdog: watchdog.transpose()?,
            alarm: None,
        })
    }

    pub(crate) fn stops_anything(&self) -> bool {
        self.command.is_some() || self.resets()
    }

    fn resets(&self) -> bool {
        self.watchdog.as_ref().is_some_and(Watchdog::resets)
    }

    pub(crate) fn is_unarmed(&self) -> bool {
        self.watchdog.as_ref().is_some_and(|it| !it.is_open())
    }

    /// Starts or feeds the watchdog, unless there is an alarm or the session has no lease.
    pub(crate) fn feed(&mut self, has_lease: &dyn Fn() -> bool) -> Result<(), AgentError> {
        match &mut self.watchdog {
            Some(watchdog) if self.alarm.is_none() && has_lease() => watchdog.feed(has_lease),
            _ => Ok(()),
        }
    }

    /// Ends an alarm and stops the watchdog, because storage depends on no lock.
    pub(crate) fn disarm(&mut self) -> Result<(), AgentError> {
        self.end_alarm();
        self.watchdog.as_mut().map_or(Ok(()), Watchdog::stop)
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
        let consequence = match (self.resets(), &self.command) {
            (true, _) => "the watchdog will reset this host unless they are released in time",
            (false, Some(_)) => "running the stop command",
            (false, None) => {
                "NOTHING STOPS THIS HOST FROM WRITING: stop it manually, then run dlm fence confirm"
            }
        };
        warn(&format!(
            "the locks in {lockspaces} are lost; {consequence}"
        ));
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
                    "the stop command failed ({why}), and will run again in {COMMAND_PAUSE:?}"
                ));
                tokio::time::sleep(COMMAND_PAUSE).await;
            }
        }));
    }
}
