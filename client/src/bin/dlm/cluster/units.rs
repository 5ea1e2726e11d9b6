//! The systemd units that `dlm cluster` manages on a host: checks before a host is set up, and the removal of that
//! set-up.

use std::fs;
use std::io::ErrorKind;
use std::process::Command;

use anyhow::{Context, Result, bail};
use dlm_admin::machine::{self, systemctl};

use super::store::{SERVER_DATA, Store};

/// The *host's service*, `dlm cluster serve`, which admits new hosts and renews certificates.
pub(super) const HOST: &str = "glockwork-host.service";
pub(super) const SERVER: &str = "dlm-server.service";

pub(super) fn is_installed(unit: &str) -> bool {
    systemctl(&["cat", unit]).is_ok()
}

/// Fails if the machine was set up by hand, because the commands would overwrite that.
pub(super) fn check_unused(store: &Store) -> Result<()> {
    let has_data = fs::read_dir(SERVER_DATA).is_ok_and(|mut all| {
        all.any(|entry| entry.is_ok_and(|entry| entry.file_name() != "lost+found"))
    });
    let found = if store.client_settings().exists() {
        format!("{} exists", store.client_settings().display())
    } else if store.has_server_settings()? {
        format!("{} has settings", store.server_settings().display())
    } else if systemctl(&["is-active", SERVER]).is_ok() {
        format!("{SERVER} runs")
    } else if has_data {
        format!("{SERVER_DATA} has a lock server's data")
    } else {
        return Ok(());
    };
    bail!("this machine is set up already: {found}; if you no longer need that, remove it first")
}

pub(super) fn remove_volumes() -> Result<()> {
    match Command::new("fs-node").args(["remove", "--all"]).output() {
        // A host that only runs a server need not have the program.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).context("cannot run fs-node"),
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => bail!("{}", String::from_utf8_lossy(&output.stderr).trim()),
    }
}

/// Undoes the set-up, but does not stop the host's service, which may be the caller. After an interruption it can be
/// repeated, unless its last step had begun.
pub(super) fn take_down(store: &Store) -> Result<()> {
    remove_volumes()?;
    // The host's membership file also records whether the host runs a server, but it may be damaged.
    if store.runs_server()? {
        systemctl(&["disable", "--now", SERVER])?;
        for entry in fs::read_dir(SERVER_DATA).into_iter().flatten() {
            machine::delete(&entry?.path())?;
        }
        store.reset_server_settings()?;
    }
    store.delete_membership()?;
    systemctl(&["disable", HOST])?;
    Ok(())
}
