//! The node's Prometheus metrics. docs/monitoring.md describes each.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dlm_locks::Tls;
use dlm_locks::glocks::GlockCounters;
use fs_node::internal::Latencies;
use fs_node::mount::Mount;
use fs_node::{Node, NodeCounters};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeCounterValue, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};
use tokio::sync::watch::Receiver;

const PREFIX: &str = "glockwork_node";

/// Registers a node's metrics. The result encodes their current values as OpenMetrics text.
pub(super) fn scraper(
    node: Receiver<Node>,
    mount: Option<Mount>,
    tls: Option<Tls>,
) -> impl Fn() -> String + Clone {
    let mut registry = Registry::default();
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    let started = since_epoch.unwrap_or_default().as_secs_f64();
    registry.register_collector(Box::new(StartTime(started)));
    let ours = registry.sub_registry_with_prefix(PREFIX);
    let version = Info::new([("version", env!("CARGO_PKG_VERSION"))]);
    ours.register("build", "Version of the program", version);
    ours.register_collector(Box::new(NodeMetrics { node, mount, tls }));
    let registry = Arc::new(registry);
    move || {
        let mut text = String::new();
        encode(&mut text, &registry).expect("writing to a String cannot fail");
        text
    }
}

#[derive(Debug)]
struct StartTime(f64);

impl Collector for StartTime {
    fn encode(&self, mut to: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let help = "Start time of the process, in seconds since 1970";
        seconds(&mut to, "process_start_time", help, Some(self.0))
    }
}

struct NodeMetrics {
    node: Receiver<Node>,
    mount: Option<Mount>,
    tls: Option<Tls>,
}

impl fmt::Debug for NodeMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeMetrics")
    }
}

impl Collector for NodeMetrics {
    fn encode(&self, mut to: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        encode_node(&mut to, &self.node.borrow())?;
        let at = self.tls.as_ref().and_then(Tls::expires_at);
        let at = at.map(|at| at as f64);
        let help = "Expiry time of the node's certificate or its CA's certificate, whichever is earlier, in \
                    seconds since 1970";
        seconds(&mut to, "certificate_expiry_timestamp", help, at)?;
        encode_mount(&mut to, self.mount.as_ref())
    }
}

fn encode_node(to: &mut DescriptorEncoder<'_>, node: &Node) -> fmt::Result {
    let of_glocks = counts_of_glocks(node.glock_counters(), node.glock_round_trips());
    for (name, help, count) in counts_of_node(node.counters()).into_iter().chain(of_glocks) {
        let metric = ConstCounter::new(count);
        metric.encode(to.encode_descriptor(name, help, None, metric.metric_type())?)?;
    }
    let left = node.lease().map_or(Duration::ZERO, |lease| lease.left());
    let busy = node.busy_with().map_or(Duration::ZERO, |(_, age)| age);
    let help = "Remaining lease by the node's own clock; 0 if the session is over";
    seconds(to, "lease_left", help, Some(left.as_secs_f64()))?;
    let help = "Age of the oldest unfinished job of the node's internal threads";
    seconds(to, "busy", help, Some(busy.as_secs_f64()))?;
    let help = "Latency of disk requests";
    histograms(to, "disk_request", help, &node.disk_latencies())?;
    let (path, age) = node.disk_wait();
    let labels = [("disk", path.display().to_string())];
    let help = "Age of the oldest pending disk request";
    let mut to =
        to.encode_descriptor("disk_wait", help, Some(&Unit::Seconds), MetricType::Gauge)?;
    ConstGauge::new(age.as_secs_f64()).encode(to.encode_family(&labels)?)
}

/// Encodes the mount's metrics. Without a mount they have no samples.
fn encode_mount(to: &mut DescriptorEncoder<'_>, mount: Option<&Mount>) -> fmt::Result {
    let counters = mount.map(Mount::counters);
    let requests = counters.iter().flat_map(|all| &all.requests).copied();
    by_kind(to, "mount_requests", "Requests from the kernel", requests)?;
    let help = "Time from the arrival of a request to its reply";
    histograms(
        to,
        "mount_request",
        help,
        &mount.map(Mount::latencies).unwrap_or_default(),
    )?;
    let dropped = counters.iter().flat_map(|all| &all.invalidations).copied();
    let help = "Invalidations of the kernel's caches";
    by_kind(to, "mount_invalidations", help, dropped)?;
    let waits = counters.iter().flat_map(|all| &all.waits);
    let counts = waits.clone().map(|&(kind, count, _)| (kind, count));
    by_kind(to, "mount_waits", "Waits in the mount", counts)?;
    let times = waits.map(|&(kind, _, time)| (kind, time.as_secs_f64()));
    by_kind(
        to,
        "mount_wait_seconds",
        "Time spent waiting in the mount",
        times,
    )?;
    let help =
        "Direct reads and writes that were submitted asynchronously, without a worker thread";
    let submitted = to.encode_descriptor("mount_submitted", help, None, MetricType::Counter)?;
    (counters.as_ref()).map_or(Ok(()), |all| {
        ConstCounter::new(all.submitted).encode(submitted)
    })?;
    let inodes = counters.map(|all| all.inodes.cast_signed());
    let failed = mount.map(|mount| i64::from(mount.failure().is_some()));
    for (name, help, value) in [
        ("mount_inodes", "Inodes that the kernel has cached", inodes),
        (
            "mount_failed",
            "1 if the mount has failed and returns EIO",
            failed,
        ),
    ] {
        let to = to.encode_descriptor(name, help, None, MetricType::Gauge)?;
        value.map_or(Ok(()), |value| ConstGauge::new(value).encode(to))?;
    }
    let paused = mount.map(|mount| mount.paused_for().unwrap_or_default().as_secs_f64());
    let help = "How long programs have been waiting for a lease; 0 unless the mount is paused";
    seconds(to, "mount_paused", help, paused)
}

fn seconds(
    to: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    value: Option<f64>,
) -> fmt::Result {
    let to = to.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
    value.map_or(Ok(()), |value| ConstGauge::new(value).encode(to))
}

fn histograms(
    to: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    latencies: &Latencies,
) -> fmt::Result {
    let to = to.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
    latencies.metric().encode(to)
}

fn by_kind(
    to: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    mut counts: impl Iterator<Item = (&'static str, impl EncodeCounterValue)>,
) -> fmt::Result {
    let mut to = to.encode_descriptor(name, help, None, MetricType::Counter)?;
    counts.try_for_each(|(kind, count)| {
        ConstCounter::new(count).encode(to.encode_family(&[("kind", kind)])?)
    })
}

/// A counter's name, help text and value.
type Count = (&'static str, &'static str, u64);

fn counts_of_node(node: NodeCounters) -> [Count; 10] {
    [
        (
            "lock_messages",
            "Lock operations sent and callbacks received",
            node.lock_messages,
        ),
        ("page_faults", "Page faults served", node.faults),
        ("page_fills", "Pages read from the volume", node.page_fills),
        (
            "page_write_backs",
            "Pages written back to the volume",
            node.page_write_backs,
        ),
        (
            "invalidations",
            "Inodes dropped from the cache when their glock was demoted",
            node.invalidations,
        ),
        ("io_errors", "Write-backs that failed", node.io_errors),
        (
            "log_flushes",
            "Flushes of the node's journal",
            node.log_flushes,
        ),
        (
            "log_blocks",
            "Blocks written into the node's journal",
            node.log_blocks,
        ),
        (
            "metadata_write_backs",
            "Metadata blocks written in place",
            node.metadata_write_backs,
        ),
        (
            "replays",
            "Journals of dead nodes that this node replayed",
            node.replays,
        ),
    ]
}

fn counts_of_glocks(glocks: GlockCounters, round_trips: u64) -> [Count; 6] {
    [
        ("glock_requests", "Glocks granted to tasks", glocks.granted),
        (
            "glock_hits",
            "Requests for glocks that were granted without a message to a lock server",
            glocks.cached,
        ),
        (
            "glock_waits",
            "Requests for glocks that had to wait",
            glocks.waits,
        ),
        (
            "glock_round_trips",
            "Waits for a lock server, for one glock or for several together",
            round_trips,
        ),
        (
            "glock_trylocks_failed",
            "Trylocks that failed",
            glocks.try_failed,
        ),
        (
            "glock_demotions",
            "Glocks that were demoted",
            glocks.demotions,
        ),
    ]
}
