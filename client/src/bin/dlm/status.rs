//! `dlm status`: prints an overview of the cluster: its servers, sessions, locks and troubled mounts. Resources are
//! hashed into *slots*, each served by one server. An *agent* is the daemon that holds the locks of a host's
//! programs.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::{IsTerminal, stdout};
use std::mem::take;
use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use dlm_admin::inspect::{self, ClusterStatus, Overview, Program};
use dlm_admin::inspect::{SLOTS, ServerStatus};
use dlm_admin::nodes::here::{self, Trouble};
use dlm_admin::nodes::{FoundMount, find_faults, find_mounts};
use dlm_locks::{Servers, Tls};
use glockwork_common::duration::brief;
use glockwork_common::table::{Table, or_dash};
use glockwork_hosts::health::{self, Health, Seen};
use glockwork_views::internal::counted;
use glockwork_views::protection::{Guard, Protection};
use serde::Serialize;
use tokio::time::timeout;

use crate::cluster::this_host;
use crate::error::CommandError;
use crate::output::{self, JsonFlag};
use crate::server::state;
use crate::waits::{self, Waits};
use crate::{files, health_summary, warning};

#[derive(Debug, Args)]
pub(crate) struct StatusArguments {
    #[command(flatten)]
    format: JsonFlag,
    /// Exit with status 1 if the cluster has no leader. Without this option, the command fails only if it cannot get
    /// the status from a server.
    #[arg(long)]
    check: bool,
}

/// The output of `--json`.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    status: &'a ServerStatus,
    cluster: &'a ClusterStatus,
    /// The id of each server's backup. A server that did not reply is missing.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    backups: Backups,
    protection: &'a [Protection],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    disagreements: &'a [String],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    warnings: &'a [String],
    #[serde(skip_serializing_if = "<[Program]>::is_empty")]
    programs: &'a [Program],
    #[serde(skip_serializing_if = "<[FoundMount]>::is_empty")]
    mounts_in_trouble: &'a [FoundMount],
    #[serde(skip_serializing_if = "<[Trouble]>::is_empty")]
    mounts_here: &'a [Trouble],
    #[serde(flatten)]
    waits: &'a Waits,
    #[serde(flatten)]
    health: Option<&'a Health>,
}

type Backups = BTreeMap<u64, Option<u64>>;

fn backups(cluster: &ClusterStatus) -> Backups {
    let of = |one: &inspect::ClusterServer| {
        let id = one.report.as_ref()?.backup?;
        Some((one.server, Some(id).filter(|&id| id != 0)))
    };
    match cluster.servers.len() {
        0 | 1 => Backups::new(),
        _ => cluster.servers.iter().filter_map(of).collect(),
    }
}

/// The width of the usual terminal.
const COLUMNS: usize = 80;

/// How long the status waits for the mounts of all volumes.
const MOUNTS_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a listing waits for the names of programs. The listing is still useful without them.
const PROGRAMS_WAIT_MAX: Duration = Duration::from_secs(1);

/// Asks the agents among `sessions` for their programs. Returns none if the server is too old or too busy.
pub(crate) async fn programs(servers: &Servers, sessions: Vec<u64>) -> Vec<Program> {
    if sessions.is_empty() {
        return Vec::new();
    }
    let asked = timeout(PROGRAMS_WAIT_MAX, inspect::programs(servers, sessions)).await;
    asked.ok().and_then(Result::ok).unwrap_or_default()
}

pub(crate) async fn run(
    servers: &Servers,
    arguments: &StatusArguments,
) -> Result<(), CommandError> {
    // Check this host's mounts first: while a mount is paused because its lease was not renewed, the servers usually
    // do not respond.
    let (here, is_json) = (here::troubles(servers), arguments.format.json);
    let lines = Vec::from_iter(
        here.iter()
            .map(|one| format!("{}: {}", one.directory, one.state)),
    );
    let health_without_servers = assess(servers, None, &lines, &[]);
    let print = |text| output::write(None, &wrap_for_terminal(text));
    if !is_json && !lines.is_empty() && health_without_servers.is_none() {
        print(format!("this host's mounts:\n  {}\n\n", lines.join("\n  ")))?;
    }
    let mut replies = match Replies::fetch(servers).await {
        Ok(replies) => replies,
        Err(error) => {
            match health_without_servers {
                _ if is_json => lines.iter().for_each(warning::say),
                Some(health) => print(health_summary::text(&health, None))?,
                None => {}
            }
            return Err(error);
        }
    };
    let overview = &replies.overview;
    let seen = Seen {
        overview,
        mounts: replies.mounts.as_deref(),
    };
    let mut health = assess(servers, Some(seen), &lines, &replies.silent_services);
    if let Some(health) = health.as_mut().filter(|_| replies.waits.has_deadlock()) {
        health.add(
            "programs wait for each other in a deadlock",
            "end one of the programs that are listed below",
        );
    }
    let mut troubled = replies.mounts.take().unwrap_or_default();
    troubled.retain(|one| one.failure.is_some() || one.stall.is_some() || one.hindrance.is_some());
    let document = Document {
        status: &replies.status,
        cluster: &overview.status,
        backups: backups(&overview.status),
        protection: &overview.protection,
        disagreements: &overview.disagreements,
        warnings: &overview.warnings,
        programs: &replies.programs,
        mounts_in_trouble: &troubled,
        mounts_here: &here,
        waits: &replies.waits,
        health: health.as_ref(),
    };
    match (is_json, &health) {
        (true, _) => output::write(None, &output::json(&document))?,
        (false, Some(health)) => print(document.text_on_host(health))?,
        (false, None) => print(document.text())?,
    }
    warning::incomplete(&replies.status.coverage);
    if arguments.check && overview.status.leader.is_none() {
        let why =
            "there is no leader; start a majority of the lock servers, or repair their network";
        return Err(anyhow!(why).into());
    }
    Ok(())
}

/// Assesses the cluster's health if this is one of its hosts. `here` lists the problems of this host's mounts.
fn assess(
    servers: &Servers,
    seen: Option<Seen<'_>>,
    here: &[String],
    silent_services: &[String],
) -> Option<Health> {
    let mut health = health::assess_with(&this_host(), servers, seen, silent_services)?;
    for line in here {
        health.add_line(line, "the mount resumes when this problem is resolved");
    }
    Some(health)
}

/// The servers' replies.
struct Replies {
    status: ServerStatus,
    overview: Overview,
    programs: Vec<Program>,
    waits: Waits,
    mounts: Option<Vec<FoundMount>>,
    silent_services: Vec<String>,
}

impl Replies {
    async fn fetch(servers: &Servers) -> Result<Self, CommandError> {
        let status = inspect::status(servers).await?;
        let mut overview = inspect::overview(servers).await?;
        let live = status.sessions.iter().filter(|one| !one.dead);
        let locking = live.filter(|one| one.locks + one.waiting > 0);
        let programs = programs(servers, locking.map(|one| one.session).collect());
        let waits = async {
            match status.locks {
                0 => Waits::default(),
                _ => Waits::of(&waits::graph(servers, None, None).await.0),
            }
        };
        let host = this_host();
        let (programs, waits, silent_services) =
            tokio::join!(programs, waits, health::silent_services(&host, servers));
        overview.ask_absent_servers(servers).await;
        let warnings = &mut overview.warnings;
        let own = servers.tls().and_then(Tls::expiry_warning);
        warnings.extend(own.map(|text| format!("this client: {text}")));
        if overview.status.servers.len() == 2 {
            warnings.push(health::TWO_SERVERS.into());
        }
        let mounts = list_mounts(servers, &status, warnings).await;
        Ok(Self {
            status,
            overview,
            programs,
            waits,
            mounts,
            silent_services,
        })
    }
}

/// Lists the mounts. A mount publishes its state by holding a lock, so this needs a cluster that serves all slots.
/// Nodes publish their injected faults in the same way, and those go into `warnings`.
async fn list_mounts(
    servers: &Servers,
    status: &ServerStatus,
    warnings: &mut Vec<String>,
) -> Option<Vec<FoundMount>> {
    if status.coverage.slots < SLOTS {
        return None;
    }
    let mut mounts = Vec::new();
    let finding = async {
        for volume in files::volumes(status) {
            // The caller may lack the permission to look at a volume.
            mounts.extend(find_mounts(servers, volume).await.unwrap_or_default());
            warnings.extend(find_faults(servers, volume).await.unwrap_or_default());
        }
    };
    if timeout(MOUNTS_WAIT_MAX, finding).await.is_err() {
        warning::say("the output is incomplete: the servers did not list the mounts in time");
        return None;
    }
    Some(mounts)
}

impl Document<'_> {
    fn text(&self) -> String {
        text(self.status, self.cluster, &self.backups, self.warnings)
            + &self.waits.text()
            + &mount_table(self.mounts_in_trouble)
            + &program_table(self.status, self.programs)
            + &protection_table(self.protection)
            + &section("the servers' settings differ", self.disagreements)
            + &section("warnings", self.warnings)
    }

    /// Formats the status with the health summary first, and omits what the summary already covers.
    fn text_on_host(&self, health: &Health) -> String {
        let (mut status, mut protection) = (self.status.clone(), self.protection.to_vec());
        status.lockspaces.retain(|name| !Health::is_auxiliary(name));
        let is_volume = |name: &str| health.volumes.iter().any(|volume| volume.lockspace == name);
        protection
            .retain(|one| !Health::is_auxiliary(&one.lockspace) && !is_volume(&one.lockspace));
        let cluster = ClusterStatus {
            blocked: Vec::new(),
            ..self.cluster.clone()
        };
        health_summary::text(health, Some(self.cluster))
            + "\n"
            + &text(&status, &cluster, &self.backups, self.warnings)
            + &self.waits.text()
            + &program_table(&status, self.programs)
            + &protection_table(&protection)
    }
}

fn text(
    status: &ServerStatus,
    cluster: &ClusterStatus,
    backups: &Backups,
    warnings: &[String],
) -> String {
    let mut lines = String::new();
    write_text(&mut lines, status, cluster, backups).expect("writing to a string");
    lines + &session_table(status, warnings).section()
}

fn write_text(
    text: &mut String,
    status: &ServerStatus,
    cluster: &ClusterStatus,
    backups: &Backups,
) -> std::fmt::Result {
    write_cluster(text, cluster)?;
    let lockspaces = match &status.lockspaces[..] {
        [] => "none".into(),
        open => comma_lines(open, COLUMNS - 12).join("\n            "),
    };
    writeln!(text, "lockspaces  {lockspaces}")?;
    let (locks, resources, waiting) = (status.locks, status.resources, status.waiting);
    writeln!(
        text,
        "locks       {locks} on {resources} resources, {waiting} waiting"
    )?;
    if status.sessions.is_empty() {
        writeln!(text, "sessions    none")?;
    } else {
        let dead = status.sessions.iter().filter(|one| one.dead).count();
        let all = cluster.sessions.iter();
        let silent = all.filter(|one| one.is_live() && one.is_silent()).count();
        let live = status.sessions.len().saturating_sub(dead + silent);
        let silent = if silent > 0 {
            format!("{silent} unresponsive, ")
        } else {
            String::new()
        };
        writeln!(text, "sessions    {live} live, {silent}{dead} dead")?;
    }
    let (servers, load) = (server_table(cluster), load_table(cluster, backups));
    write!(text, "\n{servers}\n{load}")?;
    *text += &section("blocked", &cluster.blocked);
    Ok(())
}

fn write_cluster(text: &mut String, cluster: &ClusterStatus) -> std::fmt::Result {
    let view = cluster.servers.iter();
    let view = view.filter(|one| one.server == cluster.server);
    let term = view
        .filter_map(|one| one.report.as_ref())
        .map(|one| one.term);
    let term = term.max().unwrap_or_default();
    let (servers, applied) = (
        counted(cluster.servers.len() as u64, "server"),
        cluster.applied,
    );
    let leads = match cluster.leader {
        Some(leader) => format!("server {leader} leads"),
        None => "no leader".into(),
    };
    writeln!(
        text,
        "cluster     {servers}, {leads}; term {term}, entry {applied}"
    )?;
    if let Some(isolation) = cluster.isolation() {
        writeln!(text, "            {isolation}")?;
    }
    let slots = &cluster.slots;
    let mut said = format!("{} of {SLOTS} served", slots.serving);
    for (count, what) in [
        (slots.recovering, "recovering"),
        (slots.moving, "moving"),
        (slots.masterless, "have no master"),
    ] {
        if count > 0 {
            write!(said, ", {count} {what}")?;
        }
    }
    writeln!(text, "slots       {said}")
}

fn server_table(cluster: &ClusterStatus) -> Table {
    let mut table = Table::new(&[
        ">SERVER", "<ROLE", "<STATE", "<ADDRESS", ">UP", ">LEASE", ">LAG", "<VERSION",
    ]);
    for each in &cluster.servers {
        let report = each.report.as_ref();
        let address = each.endpoint.as_ref().unwrap_or(&each.peer_endpoint);
        // Prefer the leader's figure, and fall back on the server's own report.
        let lease = each
            .lease_left_us
            .or_else(|| report.and_then(|it| it.lease_left_us));
        table.row([
            each.server.to_string(),
            each.role.into(),
            state(each, cluster.leader).into(),
            address.clone(),
            or_dash(report.map(|it| brief(it.uptime_us))),
            or_dash(lease.map(brief)),
            or_dash(each.lag),
            or_dash(report.map(|it| &it.version)),
        ]);
    }
    table
}

fn load_table(cluster: &ClusterStatus, backups: &Backups) -> Table {
    let mut table = Table::new(&[
        ">SERVER",
        ">SLOTS",
        ">BUSY",
        ">SESSIONS",
        ">LOCKS",
        ">WAITING",
        "<LOCKS COPIED TO",
    ]);
    for each in &cluster.servers {
        let report = each.report.as_ref();
        let name = |id: &Option<u64>| id.map_or("none".into(), |id| format!("server {id}"));
        table.row([
            each.server.to_string(),
            each.slots.to_string(),
            or_dash(report.map(|it| it.recovering + it.arriving + it.leaving + it.broken)),
            or_dash(report.map(|it| it.streams)),
            or_dash(report.map(|it| it.locks)),
            or_dash(report.map(|it| it.waiting)),
            or_dash(backups.get(&each.server).map(name)),
        ]);
    }
    table
}

fn session_table(status: &ServerStatus, warnings: &[String]) -> Table {
    let mut table = Table::new(&[
        ">SESSION",
        "<NAME",
        "<STATE",
        ">LOCKS",
        ">WAITING",
        ">MESSAGES",
    ]);
    for each in &status.sessions {
        // Only the leader's warnings say that a session is unresponsive.
        let silent = format!("{} ({}) is silent", each.name, each.session);
        let says_so = |line: &String| {
            line.split_once(": ")
                .is_some_and(|it| it.1.starts_with(&silent))
        };
        let live = if warnings.iter().any(says_so) {
            "unresponsive"
        } else {
            "live"
        };
        table.row([
            each.session.to_string(),
            each.name.clone(),
            if each.dead { "dead" } else { live }.into(),
            each.locks.to_string(),
            each.waiting.to_string(),
            each.operations.to_string(),
        ]);
    }
    table
}

fn mount_table(mounts: &[FoundMount]) -> String {
    let mut table = Table::new(&["<NODE", "<MOUNTED ON", "<TROUBLE"]);
    for mount in mounts {
        let failure = mount.failure.as_ref().map(|why| format!("failed: {why}"));
        let hindrance = mount.hindrance.map(|why| why.to_string());
        let trouble = failure
            .or_else(|| mount.stall.clone())
            .or(hindrance)
            .unwrap_or_default();
        table.row([mount.name.clone(), mount.directory.clone(), trouble]);
    }
    table.section()
}

/// Tabulates the lockspaces by what protects their data from a dead lock holder, and what that does not cover.
fn protection_table(protection: &[Protection]) -> String {
    let mut guarded: BTreeMap<Guard, Vec<&str>> = BTreeMap::new();
    for one in protection {
        guarded.entry(one.by).or_default().push(&one.lockspace);
    }
    let mut table = Table::new(&["<PROTECTED BY", "<NOT AGAINST", "<LOCKSPACES"]);
    let widest = |column: usize| guarded.keys().map(|it| it.words()[column].len()).max();
    let room = COLUMNS - (0..2).flat_map(widest).map(|it| it + 2).sum::<usize>();
    for (guard, lockspaces) in &guarded {
        let [mut by, mut gap] = guard.words().map(String::from);
        for line in comma_lines(lockspaces, room) {
            table.row([take(&mut by), take(&mut gap), line]);
        }
    }
    table.section()
}

fn section(title: &str, lines: &[impl ToString]) -> String {
    if lines.is_empty() {
        return String::new();
    }
    let lines = Vec::from_iter(lines.iter().map(ToString::to_string));
    format!("\n{title}:\n  {}\n", lines.join("\n  "))
}

/// Breaks long lines for a terminal. A script gets each sentence in one line.
fn wrap_for_terminal(text: String) -> String {
    match stdout().is_terminal() {
        true => text.lines().map(wrap).collect(),
        false => text,
    }
}

fn wrap(line: &str) -> String {
    let (mut wrapped, mut width) = (String::new(), 0);
    for word in line.split_inclusive(' ') {
        if width > 0 && width + word.trim_end().chars().count() > COLUMNS {
            wrapped = wrapped.trim_end().to_owned() + "\n    ";
            width = 4;
        }
        wrapped += word;
        width += word.chars().count();
    }
    wrapped + "\n"
}

/// Lists names in lines of at most `room` characters. A longer name gets a line of its own.
fn comma_lines(names: &[impl AsRef<str>], room: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for (place, name) in names.iter().enumerate() {
        let comma = if place + 1 < names.len() { "," } else { "" };
        let word = format!("{}{comma}", name.as_ref());
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < room => {
                line.extend([" ", &word])
            }
            _ => lines.push(word),
        }
    }
    lines
}

fn program_table(status: &ServerStatus, programs: &[Program]) -> String {
    let mut table = Table::new(&["<HOST", ">TASK", "<PROGRAM"]);
    for program in programs {
        let mut sessions = status.sessions.iter();
        let session = sessions.find(|one| one.session == program.session);
        let host = session.map(|one| one.name.clone()).unwrap_or_default();
        table.row([host, program.owner.to_string(), program.name.clone()]);
    }
    table.section()
}

#[cfg(test)]
mod tests {
    use dlm_admin::inspect::{Blocked, ClusterServer, Named, Report, SessionStatus, Slots};

    use super::*;

    fn status() -> ServerStatus {
        ServerStatus {
            version: "1.2.3".into(),
            uptime_us: 61_000_000,
            lockspaces: vec!["jobs".into(), "volume".into()],
            resources: 3,
            locks: 5,
            waiting: 1,
            sessions: vec![SessionStatus {
                session: 4,
                name: "node1".into(),
                locks: 5,
                waiting: 1,
                operations: 77,
                ..SessionStatus::default()
            }],
            ..ServerStatus::default()
        }
    }

    fn text_of(status: &ServerStatus, warnings: &[String]) -> String {
        text(status, &ClusterStatus::default(), &Backups::new(), warnings)
    }

    #[test]
    fn a_long_line_is_broken_between_its_words() {
        let (fits, long) = (format!("  {}", "ä".repeat(78)), "word ".repeat(40));
        assert_eq!(wrap(&fits), fits + "\n");
        assert!(
            wrap(&long)
                .lines()
                .all(|line| line.trim_end().len() <= COLUMNS)
        );
        assert!(wrap(&long).split_whitespace().eq(long.split_whitespace()));
    }

    #[test]
    fn the_status_of_a_standalone_server_has_a_line_for_each_session() {
        let expected = "\
SESSION  NAME   STATE  LOCKS  WAITING  MESSAGES
      4  node1  live       5        1        77
";
        assert!(text_of(&status(), &[]).ends_with(expected));
        let warnings = ["server 1: node1 (4) is silent, and dies".into()];
        assert!(text_of(&status(), &warnings).contains("node1  unresponsive"));
        let nobody = ServerStatus {
            sessions: Vec::new(),
            ..status()
        };
        let said = text_of(&nobody, &[]);
        assert!(said.contains("sessions    none\n"), "{said}");
        assert!(!said.contains("MESSAGES"), "{said}");
    }

    #[test]
    fn many_lockspaces_fit_the_terminal() {
        let lockspaces = Vec::from_iter((0..99).map(|number| format!("volume{number}.ranges")));
        let status = ServerStatus {
            lockspaces,
            ..status()
        };
        let said = text_of(&status, &[]);
        assert!(said.lines().all(|line| line.len() <= COLUMNS), "{said}");
        let words = Vec::from_iter(said.split_whitespace()).join(" ");
        assert!(words.contains(&status.lockspaces.join(", ")), "{said}");
    }

    #[test]
    fn the_status_of_a_cluster_has_a_line_for_each_server_and_each_blocked_step() {
        let server = |server, report: Option<Report>| ClusterServer {
            server,
            role: "voter",
            peer_endpoint: format!("10.0.0.{server}:7171"),
            endpoint: Some(format!("10.0.0.{server}:7170")),
            incarnation: Some(7),
            slots: 86,
            lease_left_us: Some(310_000),
            lag: (server != 1).then_some(0),
            report,
            ..ClusterServer::default()
        };
        let report = Report {
            version: "1.2.3".into(),
            uptime_us: 7_300_000_000,
            term: 7,
            lease_left_us: Some(250_000),
            recovering: 2,
            streams: 1,
            locks: 5,
            waiting: 1,
            ..Report::default()
        };
        let mut servers = vec![server(1, Some(report)), server(2, None)];
        servers[1].incarnation = None;
        let cluster = ClusterStatus {
            leader: Some(1),
            server: 1,
            applied: 1234,
            servers,
            slots: Slots {
                serving: 254,
                recovering: 2,
                ..Slots::default()
            },
            blocked: vec![Blocked::Reassert {
                session: Named {
                    number: 4,
                    name: "node1".into(),
                },
                slots: 2,
            }],
            ..ClusterStatus::default()
        };
        let expected = "\
cluster     2 servers, server 1 leads; term 7, entry 1234
            server 1 cannot reach a majority of the servers (no reply from 2), so this status may be out of date
slots       254 of 256 served, 2 recovering
lockspaces  jobs, volume
locks       5 on 3 resources, 1 waiting
sessions    1 live, 0 dead

SERVER  ROLE   STATE  ADDRESS         UP   LEASE  LAG  VERSION
     1  voter  leads  10.0.0.1:7170  2 h  310 ms    -  1.2.3
     2  voter  down   10.0.0.2:7170    -  310 ms    0  -

SERVER  SLOTS  BUSY  SESSIONS  LOCKS  WAITING  LOCKS COPIED TO
     1     86     2         1      5        1  none
     2     86     -         -      -        -  -

blocked:
  2 slots wait for node1 (4) to report its locks; it is evicted if it does not

SESSION  NAME   STATE  LOCKS  WAITING  MESSAGES
      4  node1  live       5        1        77
";
        let backups = Backups::from([(1, None)]);
        assert_eq!(text(&status(), &cluster, &backups, &[]), expected);
    }
}
