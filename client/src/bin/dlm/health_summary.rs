//! Formats the health summary that `dlm status` prints first on a host that was set up with `dlm cluster`.
//!
//! An operator first wants to know whether anything is wrong, and what to do about it. So the summary starts with the
//! health status (HEALTHY, DEGRADED or DOWN), and lists each problem with a suggested next step. Tables of the hosts,
//! volumes and mounts follow. [`glockwork_hosts::health`] makes the assessment.

use dlm_admin::inspect::ClusterStatus;
use dlm_core::visible;
use dlm_locks::{ConnectError, Servers};
use glockwork_common::table::{Table, or_dash};
use glockwork_hosts::health::{self, Health, HealthStatus};
use glockwork_views::internal::counted;

use crate::cluster::{self, this_host};
use crate::error::CommandError;

pub(crate) fn text(health: &Health, cluster: Option<&ClusterStatus>) -> String {
    let count = |number: usize, noun| counted(number as u64, noun);
    let size = format!(
        "{}, {}",
        count(health.hosts.len(), "host"),
        count(health.volumes.len(), "volume")
    );
    let mut text = match health.verdict {
        HealthStatus::Healthy => format!("HEALTHY: {size}\n"),
        HealthStatus::Degraded => format!(
            "DEGRADED: {size}, {}\n",
            count(health.problems.len(), "problem")
        ),
        HealthStatus::Down if cluster.is_none() => {
            "DOWN: no lock server responds to this host\n".into()
        }
        HealthStatus::Down => "DOWN: there is no leader, so no lock is granted\n".into(),
    };
    for problem in &health.problems {
        text += &format!(
            "  * {}\n    next: {}\n",
            visible(&problem.what),
            visible(&problem.next)
        );
    }
    text += &cluster::table(&health.hosts, cluster).section();
    let mut volumes = Table::new(&["<VOLUME", "<UUID", "<FENCE"]);
    let mut mounts = Table::new(&["<MOUNT", "<HOST", "<STATE", "<DEVICE"]);
    for volume in health.volumes.iter().cloned() {
        volumes.row([
            volume.directory,
            volume.uuid,
            or_dash(volume.fence.map(|guard| guard.words()[0])),
        ]);
        for mount in volume.mounts {
            mounts.row([
                mount.directory,
                mount.host,
                format!("{:?}", mount.state).to_lowercase(),
                mount.device,
            ]);
        }
    }
    text + &volumes.section() + &mounts.section()
}

/// Replaces the advice in a connection error. The usual advice is to start `dlm-server` manually, which is wrong on a
/// host that was set up with `dlm cluster`.
pub(crate) fn explain(error: CommandError, servers: &Servers) -> CommandError {
    let what = match &error {
        CommandError::Unreachable { tried } if !tried.advice("none").is_empty() => {
            Some(format!("cannot reach a lock server at {tried}"))
        }
        CommandError::Unreachable { .. }
        | CommandError::Connect(ConnectError::Tls { .. } | ConnectError::Silent { .. }) => None,
        _ => return error,
    };
    let store = this_host();
    let line = health::assess(&store, servers, None).and_then(|health| {
        health::own_problem(&store)
            .or_else(|| Some(format!("{}; {}", what?, health.problems.first()?.next)))
    });
    line.map_or(error, |line| anyhow::Error::msg(line).into())
}
