//! Fences the host of a dead session: the lock servers' leader powers the host off or reboots it with one of
//! `ClusterLabs`' fence agents. The settings file has one `[[fence]]` table for each host, with its agent and options.
//! The code calls a host a `machine`, after the key of that name in the table.
//!
//! An agent reads `name=value` lines from its standard input, and exits with 0 once it has confirmed that the host is
//! off. An agent acts on whole hosts, not on sessions. It therefore runs only for a session that may write to storage,
//! which is a session with a `fenced` or `replayed` lockspace open. Other sessions, and sessions that match no table,
//! are left to the *fence command*: an optional program that the operator supplies, and that gets the session's number
//! and name.
//!
//! A fenced host may itself run a lock server, so two concurrent fences could destroy the Raft quorum. Such fences are
//! serialized by a mutex, and `majority.rs` decides whether each may run.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use dlm_core::cluster::{ClusterState, Endpoint, FenceOutcome};
use dlm_core::{ServerId, SessionId};
use glockwork_net::address::certified_host;
use rustix::fs::{Access, access};
use tokio::process::Command;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{Instant, sleep};
use wildmatch::WildMatch;

use super::cause::cause;
use super::known::is_known_agent;
use super::majority::{Decision, Majority, Voter};
use super::options::{Checked, Metadata};
use super::servers::{Servers, is_same_host, own_host};
use super::{DeadSession, Ended, FenceCommand, Writes, outcome, printable, run_program};

/// How an agent's warning about an option begins. The option's line follows in quotes.
const UNKNOWN_OPTION: &str = "Ignoring unknown option '";

/// One `[[fence]]` table.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Machine {
    pub name: String,
    /// Patterns for the names of the host's sessions. A session with the host's own name matches too.
    pub sessions: Vec<String>,
    /// The id of the lock server on this host, or 0 for none. If unset, `name` is compared with the servers' hosts.
    pub server: Option<u64>,
    pub agent: PathBuf,
    /// `reboot` or `off`.
    pub action: String,
    /// Neither names nor values contain a line break.
    pub options: Vec<(String, String)>,
    /// Whether the servers may run the agent to check it. If unset, they check only the agents that they know.
    pub check: Option<bool>,
}

impl fmt::Debug for Machine {
    /// Leaves out the options, which often hold a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} by {}", self.name, self.agent.display())
    }
}

impl Machine {
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether a server may run the agent although there is nothing to fence.
    pub(crate) fn is_checked(&self) -> bool {
        self.check.unwrap_or_else(|| is_known_agent(&self.agent))
    }

    pub(crate) fn can_start(&self) -> bool {
        access(&self.agent, Access::EXEC_OK).is_ok()
    }

    /// Returns the address and the user with which the agent logs in, if the options name an address.
    fn login(&self) -> Option<String> {
        let option = |names: [&str; 2]| {
            let is_wanted = |name: &str| names.iter().any(|it| it.eq_ignore_ascii_case(name));
            let found = self.options.iter().find(|(name, _)| is_wanted(name));
            found.map(|(_, value)| value.trim().to_ascii_lowercase())
        };
        let user = option(["username", "login"]).unwrap_or_default();
        Some(format!("{user}@{}", option(["ip", "ipaddr"])?))
    }

    /// Identifies the account that a refused login could lock. Tables without an address may share one that is built
    /// into their agent.
    pub(crate) fn account(&self) -> String {
        self.login()
            .unwrap_or_else(|| self.agent.display().to_string())
    }

    fn runs(&self, session: &str) -> bool {
        let mut patterns = self.sessions.iter();
        self.name.eq_ignore_ascii_case(session)
            || patterns.any(|pattern| WildMatch::new(pattern).matches(session))
    }

    /// Asks the agent for its metadata, which does not affect the host, and checks the options. An unknown option must
    /// be found now: it would fail the fence only after the reboot, so each retry would reboot the host again.
    async fn check(&self, limit: Duration) -> Result<(Metadata, Checked), String> {
        let ended = self.ask("metadata", &self.options, limit).await?;
        let metadata = Metadata::parse(&ended.output.text());
        let checked = metadata.check(&self.options);
        Ok((metadata, checked.map_err(|why| self.mistake(&why))?))
    }

    fn mistake(&self, why: &str) -> String {
        let agent = self.agent.file_name().unwrap_or_default();
        printable(&format!(
            "in the table of {}, {} {why}",
            self.name,
            agent.display()
        ))
    }

    fn cause(&self, ended: &Ended) -> Option<String> {
        cause(&ended.tail.text(), &self.options).map(|cause| printable(&cause))
    }

    /// Runs the agent with this action and these options. Fails if the agent reports an unknown option.
    async fn ask(
        &self,
        action: &str,
        options: &[(String, String)],
        limit: Duration,
    ) -> Result<Ended, String> {
        let lines = options.iter().map(|(name, value)| {
            // An agent strips blanks, and then one pair of quotes.
            match value.trim() == value && !value.starts_with('"') {
                true => format!("{name}={value}\n"),
                false => format!("{name}=\"{value}\"\n"),
            }
        });
        // The action comes first. An agent that got only a part of its input would run its default action, a reboot.
        let input = format!("action={action}\n{}", lines.collect::<String>());
        let mut command = Command::new(&self.agent);
        command.stdout(match action {
            "metadata" => Stdio::piped(),
            _ => Stdio::null(),
        });
        let ended = run_program(command, &input, limit).await?;
        // An agent ignores a misspelt option such as `plug`, and may then have reported on another host.
        match ended.tail.text().split_once(UNKNOWN_OPTION) {
            Some((_, line)) => {
                let name = line.split(['=', '\'']).next().unwrap_or_default();
                Err(self.mistake(&format!("has no option `{name}`; correct it")))
            }
            None => Ok(ended),
        }
    }
}

/// The power status that an agent reports for its host.
pub(crate) enum Power {
    On,
    Off,
    Unknown,
}

/// Why a check of a host's agent has failed.
pub(crate) enum CheckFailure {
    /// The table or the agent has a problem that was found without a login.
    Table(String),
    /// The query for the power status has failed, perhaps because its login was refused.
    Query(String),
}

/// After this many failed queries in a row, `try_out` leaves an account alone.
const FAILED_TRIES_MAX: usize = 2;

/// Describes a table that refers to the wrong machine.
pub(crate) fn reports_running_host_off(name: &str) -> String {
    format!(
        "the agent for {name} has reported it as off while it was renewing its lease, so it would fence another \
         machine; correct the options in its table"
    )
}

/// A server's fence agents and its fence command.
#[derive(Debug)]
pub struct Fencer {
    /// Each host, with the start time of its last successful fence.
    machines: Vec<(Machine, Mutex<Option<Instant>>)>,
    /// Held during any fence that may take down a server. Waiters get it in order of arrival.
    turn: Mutex<Majority>,
    /// For all sessions that no agent fences.
    command: Option<FenceCommand>,
    time_limit: Duration,
    /// Held during a periodic check. A fence ends the check, because some power switches allow only one login.
    checking: Mutex<()>,
    /// The number of fences that need an agent at the moment.
    fencing: watch::Sender<usize>,
    /// The number of consecutive failures of `try_out`, by login.
    failed_tries: Mutex<BTreeMap<String, usize>>,
}

/// Counts in `Fencer::fencing` until it is dropped.
struct RunningFence<'a>(&'a watch::Sender<usize>);

impl Drop for RunningFence<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl Fencer {
    pub(crate) fn new(
        machines: Vec<Machine>,
        command: Option<FenceCommand>,
        time_limit: Duration,
    ) -> Self {
        Self {
            machines: machines
                .into_iter()
                .map(|one| (one, Mutex::default()))
                .collect(),
            turn: Mutex::default(),
            command,
            time_limit,
            checking: Mutex::default(),
            fencing: watch::Sender::default(),
            failed_tries: Mutex::default(),
        }
    }

    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().map(|(machine, _)| machine)
    }

    pub(crate) const fn command(&self) -> Option<&FenceCommand> {
        self.command.as_ref()
    }

    /// Returns whether a session has a `fenced` or `replayed` lockspace open, so that its host may keep writing after
    /// the lease expires.
    pub(crate) fn may_write(state: &ClusterState, session: SessionId) -> bool {
        Writes::of(state, session) != Writes::Nothing
    }

    /// Finds the host of a session that may write. Returns `None` if the fence command has to fence the session.
    pub(crate) fn machine_of(&self, session: &str) -> Result<Option<usize>, String> {
        let all = self.machines().enumerate();
        let mut found = all.filter(|(_, machine)| machine.runs(session));
        match (found.next(), found.next()) {
            (Some((_, one)), Some((_, other))) => Err(format!(
                "the [[fence]] tables of {} and {} both match {session:?}; correct their `sessions`",
                one.name, other.name
            )),
            (None, _) if self.command.is_none() => Err(format!(
                "no [[fence]] table matches {session:?}; add one, add that name to a table's `sessions`, or use a \
                 host's name as --name"
            )),
            (found, _) => Ok(found.map(|(at, _)| at)),
        }
    }

    /// Finds the table for the host of a server that is known under these host names.
    fn machine_with(&self, server: ServerId, hosts: &[String]) -> Option<usize> {
        let is_named = |one: &Machine| {
            one.server.is_none() && hosts.iter().any(|host| is_same_host(&one.name, host))
        };
        let told = self.machines().position(|one| one.server == Some(server.0));
        told.or_else(|| self.machines().position(is_named))
    }

    /// Returns a line for each host that runs a server, as far as the settings of the server `us` show.
    ///
    /// # Errors
    /// A warning, if no table is known to describe a server's host and some table does not set `server`.
    pub fn layout(
        &self,
        us: ServerId,
        peers: &BTreeMap<ServerId, Endpoint>,
    ) -> Result<Vec<String>, &'static str> {
        let mut servers = BTreeMap::from([(us, vec![own_host()])]);
        for (&server, at) in peers {
            let host = certified_host(at.as_str());
            servers.entry(server).or_default().push(host.into());
        }
        let lines = servers.iter().filter_map(|(&server, hosts)| {
            let (machine, _) = &self.machines[self.machine_with(server, hosts)?];
            let name = dlm_core::visible(&machine.name);
            Some(format!("{name} runs server {}", server.0))
        });
        let lines: Vec<String> = lines.collect();
        if lines.is_empty() && self.machines().any(|one| one.server.is_none()) {
            return Err(
                "no [[fence]] table is known to describe a lock server's host, so a server could power itself off; \
                 give each table `server = ID`, or `server = 0` if its host runs no lock server",
            );
        }
        Ok(lines)
    }

    /// Fences a session, and waits until the fence has finished.
    pub(crate) async fn run(
        &self,
        dead: &DeadSession,
        writes: Writes,
        servers: &dyn Servers,
    ) -> FenceOutcome {
        let machine = match writes {
            Writes::Storage | Writes::Volume => self.machine_of(dead.name.as_str()),
            Writes::Nothing => Ok(None),
        };
        outcome(match (machine, &self.command) {
            (Err(why), _) => Err(why),
            (Ok(Some(at)), _) => self.switch_off(at, dead, servers).await,
            (Ok(None), Some(command)) => command.try_run(dead, writes).await,
            (Ok(None), None) => {
                sleep(Duration::from_micros(dead.age.lease_left_us)).await;
                Ok(())
            }
        })
    }

    /// Runs a host's agent once for all sessions that died with the host. A second reboot could kill the sessions that
    /// replaced them.
    async fn switch_off(
        &self,
        at: usize,
        dead: &DeadSession,
        servers: &dyn Servers,
    ) -> Result<(), String> {
        let (asked, age) = (Instant::now(), Duration::from_micros(dead.age.at_least_us));
        let (machine, fenced) = &self.machines[at];
        let mut fenced = fenced.lock().await;
        if fenced.is_some_and(|began| asked <= began + age) {
            return Ok(());
        }
        let mut turn = self.take_turn(at, dead.session, servers).await?;
        self.fencing.send_modify(|count| *count += 1);
        let _running = RunningFence(&self.fencing);
        drop(self.checking.lock().await);
        let (_, checked) = machine.check(self.time_limit).await?;
        if servers.is_distrusted(&machine.name).await? {
            // The table counts as corrected if its machine is on.
            if !machine.is_checked() || !matches!(self.power_of(machine).await, Ok(Power::On)) {
                return Err(reports_running_host_off(&machine.name));
            }
            servers.set_distrusted(&machine.name, false).await;
        }
        // Check again that this server should still run the fence. During the waits, the host may have restarted and
        // reported that its old session has ended, or another server may have become the leader.
        servers.leader_for(dead.session).await?;
        let began = Instant::now();
        tracing::info!(session = dead.session.0, "{}: {machine:?}", machine.action);
        let ended = machine
            .ask(&machine.action, &checked.options, self.time_limit)
            .await;
        if let Some((majority, before)) = &mut turn
            && before.iter().all(|one| one.machine != Some(at))
            && let Ok(after) = self.voters(servers).await
        {
            let (now, reboots) = (Instant::now().into_std(), machine.action == "reboot");
            majority.fenced(now, (at, reboots), self.time_limit, (before, &after));
        }
        let ended = ended?;
        ended.succeeded_or(machine.cause(&ended))?;
        *fenced = Some(began);
        Ok(())
    }

    /// Waits until no other fence can take down a server. Fails if this server must not run the fence now. If the fence
    /// has to run exclusively, returns the guard and the voters.
    async fn take_turn(
        &self,
        at: usize,
        session: SessionId,
        servers: &dyn Servers,
    ) -> Result<Option<(MutexGuard<'_, Majority>, Vec<Voter>)>, String> {
        if self.machines[at].0.server == Some(0) {
            return Ok(None);
        }
        let mut majority = self.turn.lock().await;
        let us = servers.leader_for(session).await?;
        let voters = self.voters(servers).await?;
        let now = Instant::now().into_std();
        match majority.decide(now, (session, at), us, &voters) {
            Decision::Go => Ok(None),
            Decision::GoAlone => Ok(Some((majority, voters))),
            Decision::Wait(why) => {
                tracing::warn!(session = session.0, "the fence is postponed: {why}");
                Err(why)
            }
            Decision::HandOver(to) => {
                let why = format!(
                    "the host runs the leader, which is first transferring the leadership to server {}",
                    to.0
                );
                tracing::info!(session = session.0, "{why}");
                if servers.hand_over(to).await {
                    majority.handed_over(now, session);
                }
                Err(why)
            }
        }
    }

    async fn voters(&self, servers: &dyn Servers) -> Result<Vec<Voter>, String> {
        let voters = servers.voters().await?.into_iter().map(|one| Voter {
            server: one.server,
            runs: one.runs,
            machine: self.machine_with(one.server, &one.hosts),
        });
        Ok(voters.collect())
    }

    /// Asks a host's agent whether the host is on, without affecting the host.
    ///
    /// # Errors
    /// A one-line message if the agent does not know the action or an option, another table names the same host, or the
    /// agent does not report the host as on.
    pub async fn try_out(&self, machine: &Machine) -> Result<(), String> {
        let (login, mut failed) = (machine.login(), self.failed_tries.lock().await);
        let failures = login
            .as_ref()
            .and_then(|login| failed.remove(login))
            .unwrap_or(0);
        let power = match failures {
            FAILED_TRIES_MAX => Err(CheckFailure::Table(
                "it was not checked, because more failed logins could lock its account; correct the tables above first"
                    .into(),
            )),
            _ => self.power_of(machine).await,
        };
        let power = power.map_err(|failure| {
            let (failures, why) = match failure {
                CheckFailure::Table(why) => (failures, why),
                CheckFailure::Query(why) => (failures + 1, why),
            };
            failed.extend(login.map(|login| (login, failures)));
            why
        });
        match power? {
            Power::On => Ok(()),
            Power::Off => Err(
                "its fence agent says that it is off; if the host is running, the table's options refer to a \
                 different host"
                    .into(),
            ),
            Power::Unknown => {
                Err("its fence agent has no action `status`, so only a real fence can test the agent".into())
            }
        }
    }

    /// Works like [`Self::power_of`], but gives way to real fences. Returns `None` if a fence has ended the check.
    pub(crate) async fn check(&self, machine: &Machine) -> Option<Result<Power, CheckFailure>> {
        let (_checking, mut fencing) = (self.checking.lock().await, self.fencing.subscribe());
        tokio::select! {
            biased;
            _ = fencing.wait_for(|&count| count > 0) => None,
            power = self.power_of(machine) => Some(power),
        }
    }

    /// Checks a host's table, and asks its agent for the power status.
    async fn power_of(&self, machine: &Machine) -> Result<Power, CheckFailure> {
        let (metadata, checked) = self
            .check_table(machine)
            .await
            .map_err(CheckFailure::Table)?;
        let ended = machine
            .ask("status", &checked.options, self.time_limit)
            .await;
        let ended = ended.map_err(CheckFailure::Query)?;
        match (ended.status.code(), machine.cause(&ended)) {
            (Some(0), _) => Ok(Power::On),
            _ if metadata.lacks("status") => Ok(Power::Unknown),
            (Some(2), None) => Ok(Power::Off),
            (_, cause) => ended
                .succeeded_or(cause)
                .map(|()| Power::On)
                .map_err(CheckFailure::Query),
        }
    }

    /// Returns a mistake in a host's table, if one can be found without a login.
    pub(crate) async fn mistake_in(&self, machine: &Machine) -> Option<String> {
        self.check_table(machine).await.err()
    }

    async fn check_table(&self, machine: &Machine) -> Result<(Metadata, Checked), String> {
        let (metadata, checked) = machine.check(self.time_limit).await?;
        if metadata.lacks(&machine.action) {
            let advice = match ["off", "reboot"]
                .into_iter()
                .find(|one| !metadata.lacks(one))
            {
                Some(other) => format!("set action = \"{other}\""),
                None => "use another agent".into(),
            };
            return Err(machine.mistake(&format!("has no action `{}`; {advice}", machine.action)));
        }
        if let Some(doubt) = checked.doubts.first() {
            return Err(machine.mistake(doubt));
        }
        if let Some(twin) = self.twin_of(machine, &metadata) {
            return Err(format!(
                "its options refer to the same host as those of {}, so the wrong host would be fenced; correct the \
                 options, or list a host's additional names in `sessions`",
                twin.name
            ));
        }
        Ok((metadata, checked))
    }

    /// Finds another table for the same host. Tables with different agents can match only if they have an address.
    fn twin_of(&self, machine: &Machine, metadata: &Metadata) -> Option<&Machine> {
        let choice = metadata.choice(&machine.options);
        self.machines().find(|other| {
            other.name != machine.name
                && (other.agent == machine.agent || choice.contains_key("ip"))
                && metadata.choice(&other.options) == choice
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use dlm_core::cluster::Name;
    use tempfile::TempDir;

    use super::*;
    use crate::fence::TIME_LIMIT;
    use crate::fence::servers::VoterStatus;
    use crate::machine::SessionAge;

    /// A standalone server on a host without a table.
    #[derive(Debug)]
    struct Alone;

    #[tonic::async_trait]
    impl Servers for Alone {
        async fn leader_for(&self, _: SessionId) -> Result<ServerId, String> {
            Ok(ServerId(1))
        }

        async fn voters(&self) -> Result<Vec<VoterStatus>, String> {
            let (server, runs, hosts) = (ServerId(1), true, vec!["elsewhere".into()]);
            Ok(vec![VoterStatus {
                server,
                runs,
                hosts,
            }])
        }

        async fn is_distrusted(&self, _: &str) -> Result<bool, String> {
            Ok(false)
        }

        async fn set_distrusted(&self, _: &str, _: bool) {}

        async fn hand_over(&self, _: ServerId) -> bool {
            false
        }
    }

    const HOUR_US: u64 = 3_600_000_000;

    /// Returns a fencer for `one` and `two`, whose agent appends its input to a file and then runs `script`.
    fn fencer(script: &str, command: Option<&str>) -> (Fencer, TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let agent = dir.path().join("agent");
        // A file that this process has written may still be open in another test's child, and then cannot be run.
        let text = format!("#!/bin/sh\ncat >>\"$0.input\"\n{script}\n");
        let mut write = std::process::Command::new("sh");
        write
            .args(["-c", "printf %s \"$0\" >\"$1\"", &text])
            .arg(&agent);
        assert!(write.status().unwrap().success());
        fs::set_permissions(&agent, PermissionsExt::from_mode(0o755)).unwrap();
        let machines = ["one", "two"].map(|name| Machine {
            name: name.into(),
            sessions: vec![format!("{name}-*"), "both".into()],
            server: None,
            check: None,
            agent: agent.clone(),
            action: "off".into(),
            options: vec![
                ("plug".into(), name.into()),
                ("password".into(), " x".into()),
            ],
        });
        let command = command.map(|program| FenceCommand {
            program: program.into(),
            args: Vec::new(),
            time_limit: TIME_LIMIT,
        });
        assert!(!format!("{machines:?}").contains("password"));
        (Fencer::new(machines.into(), command, TIME_LIMIT), dir)
    }

    async fn fence(
        fencer: &Fencer,
        name: &str,
        at_least_us: u64,
        may_write: bool,
    ) -> Option<String> {
        let dead = DeadSession {
            session: SessionId(7),
            name: Name::lossy(name),
            age: SessionAge {
                at_least_us,
                lease_left_us: 0,
            },
            cluster: 1,
        };
        let writes = if may_write {
            Writes::Volume
        } else {
            Writes::Nothing
        };
        match fencer.run(&dead, writes, &Alone).await {
            FenceOutcome::Done(_) => None,
            FenceOutcome::Failed(reason) => Some(reason.as_str().into()),
        }
    }

    fn input(dir: &TempDir) -> String {
        fs::read_to_string(dir.path().join("agent.input")).unwrap_or_default()
    }

    #[tokio::test]
    async fn one_run_of_the_agent_fences_all_older_sessions_of_its_machine() {
        let (fencer, dir) = fencer("", None);
        let lines = |action| format!("action={action}\nplug=two\npassword=\" x\"\n");
        let once = lines("metadata") + &lines("off");
        let both = tokio::join!(
            fence(&fencer, "TWO", HOUR_US, true),
            fence(&fencer, "two-vol", HOUR_US, true)
        );
        assert_eq!((both, input(&dir)), ((None, None), once.clone()));
        assert_eq!(fence(&fencer, "two", 0, true).await, None);
        assert_eq!(
            input(&dir),
            once.repeat(2),
            "a later session needs a new run"
        );
    }

    #[tokio::test]
    async fn a_fence_ends_a_running_check_and_no_check_starts_beside_it() {
        let script = "tail -n 3 \"$0.input\" | grep -q action=status && sleep 1000; true";
        let (fencer, dir) = fencer(script, None);
        let machine = fencer.machines().next().unwrap();
        let fencing = async {
            while !input(&dir).contains("action=status") {
                sleep(Duration::from_millis(5)).await;
            }
            fence(&fencer, "two", 0, true).await
        };
        let (checked, failure) = tokio::join!(fencer.check(machine), fencing);
        assert!(checked.is_none() && failure.is_none());
        fencer.fencing.send_replace(1);
        let before = input(&dir);
        assert!(fencer.check(machine).await.is_none());
        assert_eq!(input(&dir), before);
    }

    #[tokio::test]
    async fn try_out_stops_before_it_can_lock_an_account() {
        let (mut fencer, dir) = fencer("exit 1", None);
        fencer.machines[0]
            .0
            .options
            .push(("ip".into(), "switch".into()));
        for _ in 0..5 {
            let machine = fencer.machines().next().unwrap();
            fencer.try_out(machine).await.unwrap_err();
        }
        assert_eq!(
            input(&dir).matches("action=status").count(),
            FAILED_TRIES_MAX
        );
    }

    #[test]
    fn a_servers_machine_is_found_by_the_server_key_or_else_by_its_host_name() {
        let (mut fencer, _dir) = fencer("", None);
        let peers = |at| BTreeMap::from([(ServerId(2), Endpoint::lossy(at))]);
        let layout = |fencer: &Fencer, at| fencer.layout(ServerId(1), &peers(at));
        assert!(layout(&fencer, "127.0.0.1:7170").is_err());
        assert_eq!(
            layout(&fencer, "two.example:7170").unwrap(),
            ["two runs server 2"]
        );
        fencer.machines[0].0.server = Some(2);
        assert_eq!(
            layout(&fencer, "two.example:7170").unwrap(),
            ["one runs server 2"]
        );
    }

    #[tokio::test]
    async fn a_failed_agent_fails_every_fence_attempt() {
        let (fencer, _dir) = fencer("echo no route >&2; exit 1", None);
        for _ in 0..2 {
            assert_eq!(
                fence(&fencer, "one", HOUR_US, true).await.unwrap(),
                "no route"
            );
        }
    }

    #[tokio::test]
    async fn no_control_character_of_an_agent_reaches_a_message() {
        let controls = r"\033[2J\r\007\302\233\342\200\256";
        for text in ["Failed: ", "Ignoring unknown option '"] {
            let script = format!("printf \"{text}{controls}refused\" >&2; exit 1");
            let (fencer, _dir) = fencer(&script, None);
            let tried = fencer.try_out(fencer.machines().next().unwrap()).await;
            let fenced = fence(&fencer, "one", 0, true).await;
            for why in [tried.unwrap_err(), fenced.unwrap()] {
                assert!(why.contains("refused"), "{why}");
                assert!(why.chars().all(|it| matches!(it, ' '..='~')), "{why:?}");
            }
        }
    }

    #[tokio::test]
    async fn the_command_never_gets_a_name_that_looks_like_a_flag() {
        let (fencer, _dir) = fencer("", Some("true"));
        for name in ["-h", "--help", "--", "-"] {
            let why = fence(&fencer, name, 0, false).await.unwrap();
            assert!(why.contains("for a flag"), "{why}");
        }
        assert_eq!(fence(&fencer, "a --help", 0, false).await, None);
    }

    #[tokio::test]
    async fn an_ignored_option_fails_the_fence_and_its_value_stays_hidden() {
        let script = "echo \"Parse error: Ignoring unknown option 'pasword=secret'\" >&2";
        let (fencer, dir) = fencer(script, None);
        let why = fence(&fencer, "one", 0, true).await.unwrap();
        assert!(
            why.contains("`pasword`") && !why.contains("secret"),
            "{why}"
        );
        assert!(!input(&dir).contains("action=off"));
    }

    #[tokio::test]
    async fn no_agent_runs_unless_the_session_may_write_and_matches_exactly_one_table() {
        let (fencer, dir) = fencer("", None);
        assert_eq!(fence(&fencer, "one", 0, false).await, None);
        for (name, why) in [("one:77", "no [[fence]] table"), ("both", "both match")] {
            assert!(fence(&fencer, name, 0, true).await.unwrap().contains(why));
        }
        assert_eq!(input(&dir), "");
    }

    #[tokio::test]
    async fn the_command_gets_the_sessions_that_no_agent_fences() {
        let (fencer, dir) = fencer("", Some("false"));
        for (name, may_write) in [("one", false), ("three", true)] {
            let why = fence(&fencer, name, 0, may_write).await.unwrap();
            assert_eq!(why, "false exited with 1");
        }
        assert_eq!(input(&dir), "");
    }
}
