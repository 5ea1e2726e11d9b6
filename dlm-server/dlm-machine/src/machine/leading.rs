//! What a lock server does while it is the Raft leader. It carries out the decisions of its coordinator
//! (`coordinator.rs`), such as acknowledging lease renewals and running fences. It also appends other servers'
//! proposals to the log.

use dlm_core::cluster::{Command, Name};
use dlm_core::{ServerId, SessionId, Tick};
use glockwork_proto::internal::REPLAY_OF;
use glockwork_proto::internal::carriers::pausable;

use super::ServerMachine;
use super::call_state::ReplyTo;
use super::config::ASK_AGAIN_US;
use super::coordinator::{Coordinator, Duty, Renewal};
use super::membership::{LAG_MAX, role_of};
use super::message::{Notice, Output, Proposal};
use super::unresponsive::{GRACE_US, Inquiry};
use crate::replica::{self, Context, Event};

impl ServerMachine {
    /// Handles a change of this server's role or of the known leader.
    pub(super) fn role_changed(
        &mut self,
        role: replica::Role,
        term: u64,
        leader: Option<ServerId>,
        out: &mut Vec<Output>,
    ) {
        if role == replica::Role::Leader {
            if self.coordinator.is_none() {
                self.coordinator = Some(self.new_coordinator());
                out.push(Output::Log(Notice::Leads { term }));
            }
        } else if let Some(coordinator) = self.coordinator.take() {
            let endpoint = leader.and_then(|_| self.leaders_endpoint());
            for renewal in coordinator.abandoned() {
                if let Renewal::Session { reply, .. } = renewal {
                    let answer = dlm_core::call::CallAnswer::NotLeader(endpoint.clone());
                    self.answer(reply, answer, out);
                }
            }
        }
        if leader != self.leader {
            self.leader = leader;
            self.last_leader = leader.or(self.last_leader);
            self.give_up_relayed(true, out);
            self.lease.hurry();
            self.proposals.forget();
        }
    }

    /// Creates the coordinator after this server has won an election. The previous leader may be dead, so it gets only
    /// the rest of its lease.
    fn new_coordinator(&self) -> Coordinator<ReplyTo> {
        let mut coordinator = Coordinator::new(self.config.timing, self.config.fence_command);
        let silent = self.last_leader.filter(|&last| last != self.config.server);
        if let Some(process) = silent.and_then(|last| self.state.servers().get(&last)?.process()) {
            let quiet_us = self.now.since(self.replica.last_round());
            coordinator.suspect(process.incarnation, quiet_us, &self.state);
        }
        coordinator.unresponsive.limit_us = self.silence_us_max;
        for (session, silent_us) in self.needs.unresponsive(self.now) {
            coordinator
                .unresponsive
                .inherit(session, silent_us, &self.state);
        }
        for (session, grace_us) in self.needs.graces(self.now) {
            coordinator
                .unresponsive
                .give_grace(session, Tick(grace_us), &self.state);
        }
        coordinator
    }

    /// Sets how long a session may stay unresponsive while no other session needs its locks. Call it before the first
    /// step.
    pub const fn limit_silence(&mut self, us_max: u64) {
        self.silence_us_max = us_max;
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.unresponsive.limit_us = us_max;
        }
    }

    /// Gives the sessions a grace period if this server is the leader after a cluster-wide outage.
    ///
    /// A server suspects such an outage if it has known no leader since it started, or for so long that sessions pause.
    /// If only this server was disconnected, it either finds the existing leader, or learns from a voter that the
    /// cluster had a leader (`replica/witness.rs`).
    pub(super) fn note_outage(&mut self) {
        let (now, timing) = (self.now, &self.config.timing);
        let outage_at = |led_at: Tick| led_at.plus(timing.session_lease_us * 3 / 5);
        if self.leader.is_some() && Some(now) > self.led_at.replace(now).map(outage_at) {
            self.outage_ended = Some(now);
        }
        // A candidate that was disconnected has also missed any grace periods that are still running. So this server
        // does not act as a witness during a grace period.
        let is_witness = self.outage_ended.is_none() && self.needs.graces(now).next().is_none();
        let until = self.led_at.filter(|_| is_witness).map(outage_at);
        self.replica.witness_until(until.unwrap_or_default());
        let Some(coordinator) = &mut self.coordinator else {
            // If all servers were stopped, the leader that this server remembers may no longer exist.
            self.outage_ended
                .take_if(|at| now.since(*at) > 2 * timing.election_us());
            return;
        };
        if self
            .outage_ended
            .take_if(|_| self.replica.knows_all())
            .is_some()
            && !self.replica.has_witness(now)
        {
            let end = coordinator.counted_time(now).plus(GRACE_US);
            for &session in self.state.pausable() {
                coordinator
                    .unresponsive
                    .give_grace(session, end, &self.state);
            }
        }
    }

    /// Returns the next query about unresponsive sessions, if a query is due, and the other servers to which it must be
    /// sent. Those servers handle it in [`inquire`](Self::inquire). Call this after each tick.
    pub fn take_inquiry(&mut self) -> Option<(Inquiry, Vec<ServerId>)> {
        let (coordinator, us) = (self.coordinator.as_mut()?, self.config.server);
        let now = coordinator.counted_time(self.now);
        let inquiry = coordinator.unresponsive.inquiry(now, &self.state)?;
        let needed = self.inquire(self.now, &inquiry);
        self.inquiry_answered(self.now, us, &needed);
        let running = self.state.running().map(|one| one.server);
        Some((inquiry, running.filter(|&server| server != us).collect()))
    }

    pub fn inquiry_answered(&mut self, now: Tick, master: ServerId, needed: &[SessionId]) {
        if let Some(coordinator) = &mut self.coordinator {
            let now = coordinator.counted_time(now);
            coordinator.unresponsive.answered(now, master, needed);
        }
    }

    /// Declares a session dead if it is unresponsive and its lease has expired. Returns whether it did so.
    pub fn end_silence(&mut self, now: Tick, session: SessionId) -> bool {
        self.coordinator.as_mut().is_some_and(|coordinator| {
            let now = coordinator.counted_time(now);
            coordinator.unresponsive.end(now, session)
        })
    }

    /// Expires the leases of the sessions with this name if this server is the leader, and returns whether it is the
    /// leader. **Only for tests**, because the lease holders are not told. A release build does nothing, and returns
    /// false.
    pub fn end_leases_of(&mut self, now: Tick, name: &str) -> bool {
        let Some(coordinator) = self.coordinator.as_mut().filter(|_| cfg!(debug_assertions)) else {
            return false;
        };
        for (&session, known) in self.state.sessions() {
            if known.name.as_str() == name {
                coordinator.end_lease(now, session);
            }
        }
        true
    }

    /// Notes how many bytes a session has read and written for the journal of `dead`, if this server leads.
    pub fn note_replay_progress(
        &mut self,
        (by, nonce): (SessionId, u128),
        dead: SessionId,
        bytes: [u64; 2],
    ) {
        let is_genuine = self
            .state
            .sessions()
            .get(&by)
            .is_some_and(|it| it.nonce == nonce);
        if let Some(coordinator) = self.coordinator.as_mut().filter(|_| is_genuine) {
            coordinator.note_progress(dead, by, bytes);
        }
    }

    /// Describes the progress of each replay that has reported any.
    pub fn replay_progress(&self) -> impl Iterator<Item = String> {
        let all = self.coordinator.iter().flat_map(|it| &it.progress);
        all.filter_map(|((dead, _), bytes)| {
            let (name, [read, written]) = (
                &self.state.sessions().get(dead)?.name,
                bytes.map(|it| it >> 20),
            );
            Some(format!(
                "{REPLAY_OF} {name} ({}) has read {read} MiB and written {written} MiB",
                dead.0
            ))
        })
    }

    /// Proposes a change of the [distrusted](dlm_core::cluster::ClusterState::distrusted) hosts, if this server leads.
    /// The next step appends the entry.
    pub fn set_distrusted(&mut self, machine: String, is_distrusted: bool) {
        if self.coordinator.is_some() {
            self.propose(
                Command::SetDistrusted {
                    machine,
                    is_distrusted,
                },
                None,
            );
        }
    }

    /// Queues a renewal for the next quorum round.
    pub(super) fn renew(&mut self, renewal: Renewal<ReplyTo>) {
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.renew(self.now, renewal, &self.state);
        }
    }

    /// Replies to the renewals of a finished quorum round.
    pub(super) fn round_over(&mut self, context: Context, out: &mut Vec<Output>) {
        let mut duties = Vec::new();
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.round_over(self.now, context, &self.state, &mut duties);
        }
        self.carry_out(duties, out);
    }

    /// Handles the result of a fence command. If this server no longer leads, the next leader runs it again.
    pub(super) fn fence_ended(
        &mut self,
        session: SessionId,
        outcome: dlm_core::cluster::FenceOutcome,
        out: &mut Vec<Output>,
    ) {
        let mut duties = Vec::new();
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.fence_ended(self.now, session, outcome, &mut duties);
        }
        self.carry_out(duties, out);
    }

    /// Does the leader's work of one tick, if this server leads.
    pub(super) fn lead(&mut self, out: &mut Vec<Output>) {
        // The leader acknowledges no renewal while it waits for its disk, so that time must not count against leases.
        if self.replica.rounds_wait_for_disk() {
            return;
        }
        let round = self.context();
        let mut duties = Vec::new();
        let Some(coordinator) = &mut self.coordinator else {
            return;
        };
        // Start a quorum round together with a heartbeat, which wakes the other servers anyway.
        if self.replica.just_sent_heartbeat() || self.replica.is_alone() {
            coordinator.hurry();
        }
        coordinator.fence_rule = self.fence_rule;
        coordinator.tick(self.now, round, &self.state, &mut duties);
        coordinator.set_alone(self.replica.is_alone());
        self.carry_out(duties, out);
        if self.change_members_at <= self.now {
            self.change_members_at = self.now.plus(ASK_AGAIN_US);
            self.change_members();
        }
    }

    fn carry_out(&mut self, duties: Vec<Duty<ReplyTo>>, out: &mut Vec<Output>) {
        for duty in duties {
            match duty {
                Duty::Round(context) => self.events.push_back(Event::Read { context }),
                Duty::Acknowledge(renewal) => self.acknowledge(renewal, out),
                Duty::Deny(renewal) => self.deny(renewal, out),
                Duty::Propose(command) => self.propose(command, None),
                Duty::Fence(session, age) => {
                    let age = self.joins.raise(self.now, session, age);
                    let known = self.state.sessions().get(&session);
                    let name: Option<Name> = known.map(|known| known.name.clone());
                    out.extend(name.map(|name| Output::Fence { session, name, age }));
                }
            }
        }
    }

    /// Proposes a command, and remembers the caller that waits for it, if any.
    pub(super) fn propose(&mut self, command: Command, caller: Option<ReplyTo>) {
        let context = self.context();
        if let Some(caller) = caller {
            self.proposed.insert(context, caller);
        }
        let is_join = matches!(command, Command::Join(_));
        let lease_us =
            is_join.then(|| self.terms.lease_us.max(self.config.timing.session_lease_us));
        let mut bytes = glockwork_proto::render::entry(&command, lease_us);
        if is_join && self.terms.pauses {
            pausable::mark_entry(&mut bytes);
        }
        self.events.push_back(Event::Propose { context, bytes });
    }

    /// Returns a new id for a request to the Raft replica, which reports the outcome under that id.
    pub(super) fn context(&mut self) -> Context {
        self.contexts += 1;
        Context(self.contexts)
    }

    /// Appends another server's proposal to the log. A non-leader ignores it, and the sender repeats it.
    pub(super) fn propose_for_peer(&mut self, from: ServerId, proposal: Proposal) {
        if self.coordinator.is_none() {
            return;
        }
        if let Proposal::Started(started) = &proposal {
            let member = self.replica.members().member(from);
            let Some(member) = member.filter(|_| started.server == from) else {
                return;
            };
            // Wait until the server has nearly caught up. Otherwise its announcement could reach it inside a snapshot,
            // and a process that finds itself in a snapshot has missed events, so it must announce itself again.
            if self.replica.lag(from).is_none_or(|lag| lag > LAG_MAX) {
                return;
            }
            if !self.state.servers().contains_key(&from) {
                let added = Command::ServerAdded {
                    server: from,
                    peer_endpoint: started.peer_endpoint.clone(),
                    role: role_of(member.voter),
                };
                self.propose(added, None);
            }
        }
        self.propose(proposal.command(), None);
    }
}
