//! The health status, and the reports from which it is computed.

use dlm_admin::inspect::{ClusterSession, Guard, Overview};
use dlm_admin::nodes::FoundMount;
use serde::Serialize;

use crate::member_list::{Host, MemberList};

pub const TWO_SERVERS: &str = "with only two lock servers, locking stops if either is down; \
    add a third, which can be a small host";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthStatus {
    Healthy,
    /// Locks are granted, but there are problems.
    Degraded,
    /// There is no leader, or no server responds.
    Down,
}

#[derive(Clone, Debug, Serialize)]
pub struct Health {
    /// The overall health status.
    pub verdict: HealthStatus,
    pub problems: Vec<Problem>,
    pub hosts: Vec<HostState>,
    pub volumes: Vec<VolumeState>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    pub what: String,
    pub next: String,
}

#[derive(Clone, Debug, Serialize)]
pub struct HostState {
    pub name: String,
    pub address: String,
    pub server: Option<u64>,
    /// The numbers of its sessions, dead ones included.
    pub sessions: Vec<u64>,
}

#[derive(Clone, Debug, Serialize)]
pub struct VolumeState {
    pub uuid: String,
    pub lockspace: String,
    /// The directory on which most hosts mount the volume.
    pub directory: String,
    /// `None` if the volume's fencing method depends on servers that do not respond.
    pub fence: Option<Guard>,
    pub mounts: Vec<MountState>,
}

#[derive(Clone, Debug, Serialize)]
pub struct MountState {
    pub host: String,
    pub directory: String,
    pub device: String,
    pub state: Activity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Activity {
    Mounted,
    Starting,
    Unmounted,
    Stalled,
    Failed,
    Silent,
    Dead,
    Unknown,
}

/// What the lock servers have reported.
#[derive(Clone, Copy)]
pub struct Seen<'a> {
    pub overview: &'a Overview,
    /// `None` if the servers could not list all mounts.
    pub mounts: Option<&'a [FoundMount]>,
}

pub(super) fn sessions_of<'a>(
    member_list: &MemberList,
    host: &Host,
    all: &'a [ClusterSession],
) -> Vec<&'a ClusterSession> {
    let is_there = |name| {
        member_list
            .find(name)
            .is_some_and(|(_, found)| found.authority == host.authority)
    };
    all.iter().filter(|one| is_there(&one.name)).collect()
}
