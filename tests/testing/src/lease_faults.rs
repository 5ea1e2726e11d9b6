//! Ends a session's lease on demand, so that a test can have long leases. Only debug builds take these faults.
//!
//! A lease has to end at its holder before it ends at the leader, as it does in real time.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::wait::until;

/// The files through which the processes of one test cluster get the faults.
#[derive(Clone, Debug)]
pub struct LeaseFaults(PathBuf);

impl LeaseFaults {
    /// Keeps the files below `dir`.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        let faults = Self(dir.join("leases"));
        fs::create_dir_all(faults.ends()).expect("a directory");
        faults
    }

    pub fn prepare_server(&self, server: &mut Command) {
        server.env("GLOCKWORK_LEASE_ENDS", self.ends());
    }

    /// Lets [`Self::skip`] reach the process that has the session `name`.
    pub fn prepare_holder(&self, name: &str, holder: &mut Command) {
        holder.env("GLOCKWORK_SKIP", self.clock(name));
    }

    /// Lets [`Self::end_ownership`] reach a filesystem node.
    pub fn prepare_bidder(&self, node: &mut Command) {
        node.env("GLOCKWORK_TENURE_END", self.ownership_end());
    }

    /// Moves a holder's clock forward. Its lease loses that time, unless it is renewed.
    pub fn skip(&self, name: &str, ms: u32) {
        let mut options = File::options();
        let clock = options.create(true).append(true).open(self.clock(name));
        let clock = clock.expect("a file");
        let skipped_ms = clock.metadata().expect("a file").len();
        clock.set_len(skipped_ms + u64::from(ms)).expect("a file");
    }

    /// Ends the lease of the session `name` at the leader. Its holder must be dead, or have skipped a whole lease.
    #[track_caller]
    pub fn expire(&self, name: &str) {
        let order = self.ends().join(name);
        File::create(&order).expect("a file");
        until("the leader has ended the lease", || !order.exists());
    }

    /// Ends the lease that a node has on its volume. From now on, a first node takes the volume without watching the
    /// heartbeats for a lease, so no other cluster may use it.
    pub fn end_ownership(&self) {
        File::create(self.ownership_end()).expect("a file");
    }

    fn ownership_end(&self) -> PathBuf {
        self.0.join("tenure")
    }

    fn ends(&self) -> PathBuf {
        self.0.join("ends")
    }

    fn clock(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.clock"))
    }
}
