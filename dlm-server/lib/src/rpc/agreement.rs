//! Reports the settings that should be equal on all servers, and warns if they are not.
//!
//! A difference is not an error, because a setting is changed on one server at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dlm_core::cluster::Master;
use glockwork_proto::fault_injection::{ActiveFault, Fault};
use glockwork_proto::internal::INJECTED;
use glockwork_proto::wire;
use glockwork_views::ClusterStatus;
use ring::digest::{SHA256, digest};
use tokio::time::sleep;
use tracing::{info, warn};

use super::context::ServiceContext;
use crate::access::{Pattern, Policy, Rule};
use crate::error::LookError;
use crate::fence::Machine;
use crate::fence::servers::own_host;
use crate::inspect::{Look, cluster_status};
use crate::tls::Tls;

/// How often a server checks whether the set of running servers has changed. Only then does it compare their settings.
const LOOK_EVERY: Duration = Duration::from_secs(1);

impl ServiceContext {
    /// Gathers the cluster's status, and adds this server's settings, host name and warnings to its report.
    pub(super) async fn status(
        self: &Arc<Self>,
        request: wire::ClusterStatusRequest,
    ) -> Result<wire::ClusterStatusReply, LookError> {
        let mut reply = cluster_status(self, request).await?;
        for report in &mut reply.reports {
            if report.server == self.server.0 {
                report.settings = self.shared_settings();
                report.host = own_host();
                let expiry = self.channels.tls.as_ref().and_then(Tls::expiry_warning);
                report.warnings.extend(expiry);
                report.warnings.extend(self.fence_warnings().await);
                report.warnings.extend(self.packet_warnings());
                report
                    .warnings
                    .extend(injected(&self.channels.gates.list()));
            }
        }
        Ok(reply)
    }

    /// Leaves out the fence command's arguments and the agents' options: even a digest would help to guess a password.
    fn shared_settings(&self) -> Vec<wire::SharedSetting> {
        let fencer = self.fencer.as_deref();
        let command = fencer.and_then(|fencer| fencer.command());
        let machines = fencer.into_iter().flat_map(|fencer| fencer.machines());
        let (rules, servers) = match &*self.access {
            Policy::Everything => (&[][..], &[][..]),
            Policy::ByCertificate { rules, servers } => (&rules[..], &servers[..]),
        };
        let settings = [
            ("fence-command", command.map_or("not set", |_| "set").into()),
            ("[[fence]]", summary(machines.map(machine))),
            ("[[access]]", summary(rules.iter().map(rule))),
            ("`servers`", patterns(servers)),
        ];
        let setting = |(name, value): (&str, String)| wire::SharedSetting {
            name: name.into(),
            value,
        };
        settings.map(setting).into()
    }

    /// Logs the differences whenever they change. Never returns.
    pub(crate) async fn compare_settings(self: Arc<Self>) {
        let (mut compared, mut logged) = (Vec::new(), Vec::new());
        loop {
            sleep(LOOK_EVERY).await;
            // Do not add load during a failover.
            let settled = self.look(|machine, _| {
                let state = machine.state();
                let is_served = state.slots().all(|(_, slot)| slot.serving);
                is_served.then(|| state.running().collect::<Vec<Master>>())
            });
            let running = settled.await.ok().flatten();
            let Some(running) = running.filter(|running| *running != compared) else {
                continue;
            };
            let Ok(reply) = self.status(wire::ClusterStatusRequest::default()).await else {
                continue;
            };
            let found = ClusterStatus::disagreements(&reply);
            for difference in found.iter().filter(|one| !logged.contains(*one)) {
                warn!(
                    "the servers' settings differ: {difference}; see \"Changing settings\" in docs/servers.md"
                );
            }
            if found.is_empty() && !logged.is_empty() {
                info!("the settings of all reachable servers now agree");
            }
            logged = found;
            if reply.reports.len() >= running.len() {
                compared = running;
            }
        }
    }
}

/// Describes the injected faults, with one line for all links that have the same fault.
fn injected(faults: &[ActiveFault]) -> Vec<String> {
    let mut links = BTreeMap::<String, BTreeSet<String>>::new();
    for one @ ActiveFault { from, to, .. } in faults {
        let what = match one.fault {
            Fault::Delay { us } => format!("delay of {:?}", Duration::from_micros(us)),
            other => other.kind().name().into(),
        };
        let is_reverse = |it: &ActiveFault| (&it.from, &it.to, it.fault) == (to, from, one.fault);
        let (from, to) = (from.to_string(), to.to_string());
        let link = match faults.iter().any(is_reverse) {
            true => format!("between {} and {}", (&from).min(&to), (&from).max(&to)),
            false => format!("from {from} to {to}"),
        };
        links.entry(what).or_default().insert(link);
    }
    let line = |(what, links): (String, BTreeSet<String>)| {
        let links = Vec::from_iter(links).join(", ");
        format!("{INJECTED}: {what} {links}; dlm fault heal ends it")
    };
    links.into_iter().map(line).collect()
}

fn machine(machine: &Machine) -> String {
    let server = machine.server.map(|server| format!(" {server}"));
    machine.name().to_owned() + &server.unwrap_or_default()
}

fn rule(rule: &Rule) -> String {
    let (name, grants) = (rule.name.text(), &rule.grants);
    let mut text = format!("{name} {} {:?}", rule.admin, grants.sessions_max);
    text += &patterns(&rule.lockspaces);
    for (_, list) in grants.lists() {
        text += &patterns(list);
    }
    text
}

fn patterns(patterns: &[Pattern]) -> String {
    summary(patterns.iter().map(Pattern::text))
}

/// Describes a list by its length and a short digest, regardless of its order.
fn summary(items: impl Iterator<Item = String>) -> String {
    let mut items: Vec<String> = items.collect();
    if items.is_empty() {
        return "not set".into();
    }
    items.sort_unstable();
    let digest = digest(&SHA256, items.join("\n").as_bytes());
    let bytes = digest.as_ref()[..4].iter();
    let digest = bytes.fold(0, |all, &byte| (all << 8) | u32::from(byte));
    format!("a list of {} (digest {digest:08x})", items.len())
}
