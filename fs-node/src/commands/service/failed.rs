//! Handles a mount of `fs-node mount` after its node has failed. The node is the part of the daemon that has the
//! cluster session, the locks and the journal.
//!
//! If the daemon simply unmounted the volume, programs would go on writing into the directory beneath the mount point
//! without noticing. The failed mount therefore stays in place and returns `EIO`, like a withdrawn gfs2 mount.
//!
//! With `--rejoin`, the mount can recover if its session has only expired, and was not evicted:
//!
//! 1. The daemon reports the failure, and waits until programs have released the locks that they have lost.
//! 2. It stops the failed node and starts a new node, which joins the cluster with a new session.
//! 3. It hands the mount over to the new node. If changes were lost, a new mount replaces the old mount.
//!
//! A mount never rejoins if its disk is an *old copy*, which lacks writes that the failed node has made or seen.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::pending;
use std::pin::Pin;
use std::time::Duration;

use anyhow::ensure;
use dlm_admin::inspect;
use dlm_admin::internal::{OLD_COPY, OLD_COPY_REMEDY};
use dlm_admin::nodes::announce_mount;
use dlm_locks::internal::was_evicted;
use dlm_locks::{Client, ConnectOptions};
use fs_node::Node;
use fs_node::node::{Sharing, old_copy};
use glockwork_common::terminal::Stderr;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::member::{Member, ServiceConfig};
use super::mounted::{Mounted, report_state};

/// How often a failed mount tries to report its failure to the cluster, and to join again.
const RETRY: Duration = Duration::from_secs(1);

/// How often a failed mount checks whether programs have released their lost locks.
const CHECK_EVERY: Duration = Duration::from_millis(200);

/// How long a rejoin waits for the lock servers or a journal: practically forever.
const REJOIN_WAIT_MAX: Duration = Duration::from_secs(u32::MAX as u64);

/// How long the report of a failure waits for a check of the disk, which may hang.
const DISK_CHECK_MAX: Duration = Duration::from_secs(1);

const MOUNTED_AGAIN: &str = "you unmount it and mount it again";

struct Failed<'a> {
    config: &'a ServiceConfig,
    mounted: &'a Mounted,
    node: Node,
    why: &'a str,
    is_old_copy: Cell<bool>,
}

/// Keeps the failed mount in place, and rejoins if that is allowed. Returns the new node, or `None` once `ending`
/// completes, as on a stop signal or an unmount. `why` is the cause of the failure. Before a rejoin, this takes the
/// failed node out of `old` and stops it.
pub(super) async fn stay(
    config: &ServiceConfig,
    address: Option<&str>,
    mounted: &Mounted,
    old: &mut Option<Member>,
    why: &str,
    mut ending: Pin<&mut impl Future>,
) -> Option<Member> {
    if mounted.mount.is_ending() {
        return None;
    }
    let failed = Failed {
        config,
        mounted,
        node: mounted.mount.node(),
        why,
        is_old_copy: Cell::new(false),
    };
    let _ = timeout(DISK_CHECK_MAX, failed.finds_old_copy()).await;
    if !failed.is_old_copy.get() {
        failed
            .announce_during(failed.await_rejoin(), ending.as_mut())
            .await?;
        let stopping = old.take()?.leave();
        tokio::select! {
            _ = &mut ending => return None,
            // Ignore the result: the lost changes have already been logged.
            _ = stopping => {}
        }
        let new = failed.rejoin(address, ending.as_mut()).await;
        if !failed.is_old_copy.get() {
            return new;
        }
    }
    failed
        .announce_during(failed.stay_off_old_copy(), ending)
        .await;
    None
}

impl Failed<'_> {
    /// Shows the failure to the cluster while `work` runs. Returns `None` if `ending` completes first.
    async fn announce_during(
        &self,
        work: impl Future<Output = ()>,
        ending: Pin<&mut impl Future>,
    ) -> Option<()> {
        let mut reporter = None;
        let done = tokio::select! {
            _ = ending => None,
            () = work => Some(()),
            never = self.announce_failure(&mut reporter) => match never {},
        };
        if let Some(reporter) = reporter {
            reporter.close().await;
        }
        done
    }

    /// Checks whether the disk is an old copy, and remembers the result.
    async fn finds_old_copy(&self) -> bool {
        let node = self.node.clone();
        let found = spawn_blocking(move || old_copy::is_found(&node)).await;
        self.is_old_copy.set(found.unwrap_or_default());
        self.is_old_copy.get()
    }

    /// Tells the operator what to do about the old copy, and never returns.
    async fn stay_off_old_copy(&self) {
        let (lockspace, at, node) = (self.node.lockspace(), self.directory(), self.node.clone());
        let line =
            format!("fsid={lockspace}: withdrawn: {OLD_COPY}; {at} returns EIO; {OLD_COPY_REMEDY}");
        report_state(self.config.mount.as_ref(), Some(&line));
        let _ = spawn_blocking(move || old_copy::attest(&node)).await;
        pending().await
    }

    fn directory(&self) -> String {
        let mount = self.config.mount.as_ref();
        mount.map_or_else(String::new, |mount| mount.directory.display().to_string())
    }

    /// Shows the mount's state to the operator. `until` completes the sentence "it returns EIO until ...".
    fn report_until(&self, until: &str) {
        let (lockspace, why, at) = (self.node.lockspace(), self.why, self.directory());
        let line = format!("fsid={lockspace}: withdrawn: {why}; {at} returns EIO until {until}");
        report_state(self.config.mount.as_ref(), Some(&line));
    }

    /// Gives up on rejoining: asks the operator to mount again, and never returns.
    async fn give_up(&self) {
        self.report_until(MOUNTED_AGAIN);
        pending().await
    }

    /// Returns once the node may be replaced, if ever.
    async fn await_rejoin(&self) {
        let mut reported = None;
        if self.mounted.mount.may_rejoin() {
            self.report_until(reported.insert("it has rejoined the cluster".to_owned()));
            // To a node in a network partition, an eviction may look like an ordinary expiry. If the servers cannot
            // tell which of the two happened, do not rejoin.
            if was_evicted(self.node.client()).await != Some(false) {
                return self.give_up().await;
            }
        }
        while self.mounted.mount.may_rejoin() {
            let mount = self.mounted.mount.clone();
            let awaited = spawn_blocking(move || mount.awaited()).await.ok().flatten();
            let until = match &awaited {
                Some(what) => format!("it has rejoined the cluster; the rejoin waits for {what}"),
                None => "it has rejoined the cluster".to_owned(),
            };
            if reported.as_ref() != Some(&until) {
                self.report_until(reported.insert(until));
            }
            if awaited.is_none() {
                return;
            }
            sleep(CHECK_EVERY).await;
        }
        self.give_up().await
    }

    /// Starts nodes until one serves the mount. Returns `None` if `ending` completes first, or if the disk is an old copy.
    async fn rejoin(
        &self,
        address: Option<&str>,
        mut ending: Pin<&mut impl Future>,
    ) -> Option<Member> {
        let mut reported = String::new();
        while self.mounted.mount.may_rejoin() {
            match self.try_rejoin(address, ending.as_mut()).await {
                Ok(new) => return new,
                Err(error) if error.to_string() == reported => {}
                Err(error) => {
                    reported = error.to_string();
                    self.report_until(&format!(
                        "it has rejoined the cluster; the last attempt failed: {reported}"
                    ));
                }
            }
            if timeout(RETRY, &mut ending).await.is_ok() {
                return None;
            }
        }
        let why = if reported.is_empty() { "" } else { ": " };
        self.report_until(&format!("{MOUNTED_AGAIN}{why}{reported}"));
        ending.await;
        None
    }

    /// Starts one new node and hands the mount over to it. Returns `None` as [`Self::rejoin`] does.
    async fn try_rejoin(
        &self,
        address: Option<&str>,
        mut ending: Pin<&mut impl Future>,
    ) -> anyhow::Result<Option<Member>> {
        tokio::select! {
            _ = &mut ending => return Ok(None),
            is_old_copy = self.finds_old_copy() => if is_old_copy {
                return Ok(None);
            },
        }
        let has_ended = Cell::new(false);
        let ended = async {
            ending.as_mut().await;
            has_ended.set(true);
        };
        let joining = Member::join(
            self.config,
            address,
            Some(&self.node),
            REJOIN_WAIT_MAX,
            ended,
        );
        let new = match joining.await {
            Ok(Ok(new)) => new,
            Err(error) if !has_ended.get() => return Err(error),
            _ => return Ok(None),
        };
        // The device's name may have got another disk since the new node opened it.
        if self.finds_old_copy().await {
            let _ = new.leave().await;
            return Ok(None);
        }
        let handed = tokio::select! {
            handed = self.mounted.hand_over(&new.node) => Some(handed),
            _ = ending => None,
        };
        if let Some(Ok(loss)) = handed {
            let mut how = String::new();
            if let (Some(loss), Some(mount)) = (loss, &self.config.mount) {
                mount.publish(&self.mounted.mount);
                how = format!(
                    ", on a new mount because {loss}; restart the programs and containers that used the old one"
                );
            }
            let (lockspace, session) = (new.node.lockspace(), new.node.session().0);
            Stderr::line(format_args!(
                "fs-node: fsid={lockspace}: joined again as session {session}{how}"
            ));
            report_state(self.config.mount.as_ref(), None);
            return Ok(Some(new));
        }
        // The handover may be waiting for a lock, and must not succeed any more.
        if handed.is_none() {
            self.mounted.detach().await;
            new.node.interrupt(true);
        }
        let _ = new.leave().await;
        handed.transpose().map(|_| None)
    }

    /// Shows the failure in `dlm node list`, through a session that has no lock on the volume.
    async fn announce_failure(&self, reporter: &mut Option<Client>) -> Infallible {
        while self.node.sharing() == Sharing::Cluster {
            if let Err(error) = self.announce(reporter).await {
                tracing::debug!(%error, "cannot report the mount's failure yet");
            }
            sleep(RETRY).await;
        }
        pending().await
    }

    /// Opens a session that reports the failure, and returns only on an error. If that session is lost too, no further
    /// session is opened, because the cluster fences each lost session.
    async fn announce(&self, reporter: &mut Option<Client>) -> anyhow::Result<()> {
        let (servers, name) = (
            self.config.node.servers.clone(),
            self.config.node.name.clone(),
        );
        // Until the fence has completed, the node's name must refer only to the old session, for operators and for
        // fence agents.
        let mut sessions = inspect::cluster(&servers).await?.sessions.into_iter();
        let old = sessions.find(|one| one.name == name && one.session == self.node.session().0);
        if old.as_ref().is_some_and(|old| old.is_silent()) {
            // This query also tells the leader that the session will not reconnect.
            was_evicted(self.node.client()).await;
        }
        ensure!(
            old.is_none_or(|old| old.is_fenced()),
            "the node is not fenced"
        );
        let client = reporter.insert(Client::connect(ConnectOptions { servers, name }).await?);
        let why = match self.is_old_copy.get() {
            true => format!("{OLD_COPY}; {OLD_COPY_REMEDY}"),
            false => self.why.to_owned(),
        };
        let (lockspace, directory) = (self.node.lockspace(), self.directory());
        let _announced = announce_mount(client, lockspace, &directory, Some(&why)).await;
        pending().await
    }
}
