//! Lets a test expire a session's lease on the leader immediately, instead of waiting for it to run out. This works
//! only in a debug build.
//!
//! `GLOCKWORK_LEASE_ENDS` names a directory. If a file appears there, the leader ends the leases of the sessions that
//! have the file's name, and removes the file. The test must first have ended these leases in the clients that hold
//! them.

use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs};

use tokio::time::sleep;

use super::handle::Handle;
use crate::vital::Vital;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn watch(handle: &Handle, vital: &mut Vital) {
    if cfg!(debug_assertions)
        && let Some(dir) = env::var_os("GLOCKWORK_LEASE_ENDS")
    {
        vital.spawn("ends leases for a test", follow(dir.into(), handle.clone()));
    }
}

async fn follow(dir: PathBuf, handle: Handle) {
    loop {
        sleep(POLL_INTERVAL).await;
        for file in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            let told = handle.tell(move |machine, now| machine.end_leases_of(now, &name));
            if told.await.is_ok_and(|is_leader| is_leader) {
                let _ = fs::remove_file(file.path());
            }
        }
    }
}
