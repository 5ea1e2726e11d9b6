//! Handles node commands, the gRPC requests with which `dlm node` and `dlm workload` control a running node.
//!
//! A command can query the node's status or glocks, run a workload, read or set quotas, inject a storage fault, or make
//! the node withdraw. `dlm-admin` provides the gRPC server, which calls the trait [`Orders`]. [`CommandHandler`]
//! implements that trait for a filesystem node.

use std::collections::BTreeMap;
use std::process;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dlm_admin::nodes::{
    self, Errors, IoEvent, Name, NodeStatus, OrderError, Orders, QUOTAS_MAX, QuotaLimits,
    QuotaOwner, QuotaPage, StoreFailure, Workload, WorkloadLedger, WorkloadResult,
};
use fs_node_filesystem::gfs2::quota::QuotaId;
use fs_node_filesystem::node::Sharing;
use fs_node_filesystem::{Node, NodeConfig, QuotaMode, StoreFault};
use glockwork_common::terminal::Stderr;
use tokio::task::JoinSet;

use super::health::{announce_disk_hangs, disk_hang, disk_hangs};
use super::runs::Runs;
use super::space::LastSpace;

/// The time allowed for replying to a withdraw command, before the process exits.
const REPLY_TIME: Duration = Duration::from_millis(200);

pub(super) struct CommandHandler {
    node: Node,
    is_dedicated: bool,
    runs: Runs,
    name: Name,
    volume: String,
    settings: BTreeMap<String, String>,
    space: Arc<LastSpace>,
    incarnation: u64,
    started: Instant,
    _announcing: JoinSet<()>,
}

impl CommandHandler {
    pub(super) fn new(config: &NodeConfig, runs: Runs, is_dedicated: bool) -> Self {
        let node = runs.node.clone();
        let settings = super::settings::fixed(config, &node, runs.mount.is_some());
        let mut announcing = JoinSet::new();
        if node.sharing() == Sharing::Cluster {
            announcing.spawn(announce_disk_hangs(node.clone()));
        }
        Self {
            node,
            is_dedicated,
            runs,
            name: Name::lossy(&config.name),
            volume: config.volume.display().to_string(),
            settings,
            space: Arc::default(),
            incarnation: rand::random(),
            started: Instant::now(),
            _announcing: announcing,
        }
    }

    /// Fails if quotas are off on this node, because the other nodes' usage counts then miss its changes. Also fails if
    /// the command would hang, so that blocked threads do not accumulate.
    fn check_quotas(&self) -> Result<(), OrderError> {
        if self.node.quota_mode() == QuotaMode::Off {
            return Err(OrderError::NoQuotas);
        }
        let why = match self.is_paused() {
            true => Some("it is paused; check dlm status".into()),
            false => disk_hang(&self.node).map(|hang| hang + "; check the paths to the disk"),
        };
        why.map_or(Ok(()), |why| Err(OrderError::Failed(why)))
    }

    fn is_paused(&self) -> bool {
        self.runs.mount.iter().any(|mount| mount.is_paused())
    }
}

impl Orders for CommandHandler {
    fn status(&self) -> NodeStatus {
        let (phase, run) = self.runs.phase();
        let space = self.space.refreshed(&self.node);
        let (counters, glocks) = (self.node.counters(), self.node.glock_counters());
        let left = self.node.lease().ok().map(|lease| lease.left());
        let mut settings = self.settings.clone();
        // A workload can change the hold rule.
        let rule = fs_node_filesystem::internal::glocks(&self.node).hold_rule();
        settings.insert("hold-rule".into(), rule.name().into());
        NodeStatus {
            name: self.name.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            incarnation: self.incarnation,
            uptime_us: micros(self.started.elapsed()),
            session: self.node.session(),
            lease_left_us: left.map(|left| if self.is_paused() { 0 } else { micros(left) }),
            lockspace: Name::lossy(self.node.lockspace()),
            volume: self.volume.clone(),
            bytes_total: space.bytes_total,
            bytes_free: space.bytes_free,
            policy: self.runs.policy(),
            phase,
            run,
            counters: nodes::NodeCounters {
                lock_messages: counters.lock_messages,
                faults: counters.faults,
                page_fills: counters.page_fills,
                page_write_backs: counters.page_write_backs,
                invalidations: counters.invalidations,
                io_errors: counters.io_errors,
                glock_requests: glocks.granted,
                glock_hits: glocks.cached,
                demotions: glocks.demotions,
            },
            store_fault: match disk_hangs(&self.node) {
                true => nodes::StoreFault::Stall,
                false => store_fault_name(self.node.store_fault()),
            },
            settings,
        }
    }

    fn prepare(&self, workload: Workload) -> Result<Errors, OrderError> {
        if self.is_dedicated {
            let why = "it only serves a mount; choose other nodes with --nodes, or start it with fs-node run --mount";
            return Err(OrderError::Unfit(why.into()));
        }
        self.runs.prepare(workload)
    }

    fn start(&self, run: u64, length_us: Option<u64>) -> Result<(), OrderError> {
        self.runs.start(run, length_us)
    }

    fn progress(
        &self,
        run: u64,
        from: u64,
        intervals_max: usize,
    ) -> Result<nodes::Progress, OrderError> {
        self.runs.progress(run, from, intervals_max)
    }

    fn result(&self, run: u64) -> Result<Option<WorkloadResult>, OrderError> {
        self.runs.result(run)
    }

    fn stop(&self, run: u64, interrupt: bool) -> Result<(), OrderError> {
        self.runs.stop(run, interrupt)
    }

    fn trap(&self, run: u64, event: Option<IoEvent>) -> Result<bool, OrderError> {
        self.runs.trap(run, event)
    }

    fn verify(&self, run: u64, ledgers: Vec<WorkloadLedger>) -> Result<Errors, OrderError> {
        self.runs.verify(run, ledgers)
    }

    fn glocks(&self) -> String {
        self.node.dump()
    }

    fn quotas(&self, from: u64) -> Result<QuotaPage, OrderError> {
        self.check_quotas()?;
        let quotas = self.node.quotas(from, QUOTAS_MAX);
        let page = quotas.map_err(|error| OrderError::Failed(error.to_string()))?;
        let quotas = page.quotas.into_iter().map(|(id, quota)| nodes::Quota {
            owner: if id.is_group {
                QuotaOwner::Group(id.id)
            } else {
                QuotaOwner::User(id.id)
            },
            limits: QuotaLimits {
                bytes_max: quota.bytes_max,
                bytes_warn: quota.bytes_warn,
            },
            bytes: quota.bytes,
        });
        Ok((quotas.collect(), page.next))
    }

    fn set_quota(&self, owner: QuotaOwner, limits: QuotaLimits) -> Result<(), OrderError> {
        self.check_quotas()?;
        let id = match owner {
            QuotaOwner::User(id) => QuotaId::user(id),
            QuotaOwner::Group(id) => QuotaId::group(id),
        };
        let QuotaLimits {
            bytes_max,
            bytes_warn,
        } = limits;
        let set = self.node.set_quota(id, bytes_max, bytes_warn);
        set.map_err(|error| OrderError::Failed(error.to_string()))
    }

    fn withdraw(&self, why: &str) {
        let why = format!("told to withdraw: {why}");
        let (node, mount) = (self.node.clone(), self.runs.mount.clone());
        std::thread::spawn(move || {
            std::thread::sleep(REPLY_TIME);
            match mount {
                // An exit would leave the kernel's pages mapped.
                Some(mount) => mount.fail(&why),
                None => withdraw(&why, Some(&node)),
            }
        });
    }

    fn fail_store(&self, failure: StoreFailure) -> Result<(), OrderError> {
        let fault = match failure.fault {
            nodes::StoreFault::None => StoreFault::None,
            nodes::StoreFault::Stall => StoreFault::Stall,
            nodes::StoreFault::Delay { us } => StoreFault::Delay(Duration::from_micros(us)),
            nodes::StoreFault::Fail => StoreFault::Fail,
        };
        let length = failure.for_us.map(Duration::from_micros);
        let failed = self.node.fail_store(fault, length);
        failed.map_err(|_| OrderError::NotAllowed)
    }
}

/// Prints the node's glocks and exits without closing the session. Its locks stay held until the cluster fences it.
pub fn withdraw(why: &str, node: Option<&Node>) -> ! {
    tracing::error!(target: "fs_node::service::desk", "withdrawn: {why}");
    if let Some(node) = node {
        Stderr::line(node.dump().trim_end());
    }
    Stderr::line(format_args!(
        "fs-node: withdrawn: {why}; the cluster fences this node's session"
    ));
    process::exit(1)
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

fn store_fault_name(fault: StoreFault) -> nodes::StoreFault {
    match fault {
        StoreFault::None => nodes::StoreFault::None,
        StoreFault::Stall => nodes::StoreFault::Stall,
        StoreFault::Delay(by) => nodes::StoreFault::Delay { us: micros(by) },
        StoreFault::Fail => nodes::StoreFault::Fail,
    }
}
