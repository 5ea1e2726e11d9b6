//! The systemd units that `dlm cluster` manages on a host: checks before a host is set up, and the removal of that
//! set-up.

use std::fs;

use anyhow::{Result, bail};
use dlm_admin::machine;

use crate::store::Store;
use crate::volumes;

/// The *host's service*, `dlm cluster serve`, which admits new hosts and renews certificates.
pub(crate) const HOST: &str = "glockwork-host.service";
pub(crate) const SERVER: &str = "dlm-server.service";

pub(crate) fn can_serve(store: &Store) -> bool {
    store.system.check_unit(SERVER, "glockwork-server").is_ok()
}

/// Fails if the host was set up manually, because the commands would overwrite that setup.
pub(crate) fn check_unused(store: &Store) -> Result<()> {
    store.system.check_unit(HOST, "glockwork-client")?;
    let has_data = fs::read_dir(store.server_data()).is_ok_and(|mut all| {
        all.any(|entry| entry.is_ok_and(|entry| entry.file_name() != "lost+found"))
    });
    let found = if store.client_settings().exists() {
        format!("{} exists", store.client_settings().display())
    } else if store.has_server_settings()? {
        format!("{} has settings", store.server_settings().display())
    } else if store.system.systemctl(&["is-active", SERVER]).is_ok() {
        format!("{SERVER} is running")
    } else if has_data {
        format!("{} has a lock server's data", store.server_data().display())
    } else {
        return Ok(());
    };
    bail!("this host is set up already: {found}; if you no longer need that, remove it first")
}

/// Undoes the set-up, but does not stop the host's service, which may be the caller. After an interruption it can be
/// repeated.
pub(crate) fn take_down(store: &Store) -> Result<()> {
    volumes::remove_here(store, None)?;
    // The host's membership file also records whether the host runs a server, but it may be damaged.
    if store.runs_server()? {
        store.system.systemctl(&["disable", "--now", SERVER])?;
        for entry in fs::read_dir(store.server_data()).into_iter().flatten() {
            machine::delete(&entry?.path())?;
        }
        store.reset_server_settings()?;
    }
    store.delete_membership()?;
    store.system.systemctl(&["disable", HOST])?;
    Ok(())
}
