//! What a lock server does while it is the Raft leader: it carries out the duties that its coordinator decides on
//! (answering lease renewals, running fences), and appends other servers' proposals to the log.

use dlm_core::ServerId;
use dlm_core::cluster::{Command, Name};

use super::ServerMachine;
use super::calls::ReplyTo;
use super::config::ASK_AGAIN_US;
use super::coordinator::{Coordinator, Duty, Renewal};
use super::membership::{LAG_MAX, role_of};
use super::message::{Notice, Output, Proposal};
use crate::replica::{self, Context, Event};

/// How long after its own start a leader waits for the other servers to announce themselves in the log. A client keeps
/// trying to join for longer than this.
const ANNOUNCEMENTS_US: u64 = 5_000_000;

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

    /// Makes the coordinator after an election win. The previous leader may be dead, so it gets only the rest of its
    /// lease.
    fn new_coordinator(&self) -> Coordinator<ReplyTo> {
        let mut coordinator = Coordinator::new(self.config.timing, self.config.fence_command);
        let silent = self.last_leader.filter(|&last| last != self.config.server);
        if let Some(process) = silent.and_then(|last| self.state.servers().get(&last)?.process()) {
            let quiet_us = self.now.since(self.replica.last_round());
            coordinator.suspect(process.incarnation, quiet_us, &self.state);
        }
        coordinator
    }

    /// Queues a renewal for the next quorum round.
    pub(super) fn renew(&mut self, renewal: Renewal<ReplyTo>) {
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.renew(self.now, renewal);
        }
    }

    /// Answers the renewals of a finished quorum round.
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
        session: dlm_core::SessionId,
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
        let lease_us = is_join.then(|| self.new_lease_us());
        let bytes = glockwork_proto::render::entry(&command, lease_us);
        self.events.push_back(Event::Propose { context, bytes });
    }

    /// Returns the lease for a session that joins now. The join's log entry records that lease, but servers of an older
    /// version ignore the record and apply their default. If such a server became the leader, it would give the locks
    /// away while the client still trusts them. So **a lease exceeds the default only if no member is that old**.
    fn new_lease_us(&self) -> u64 {
        let default_us = self.config.timing.session_lease_us;
        if self.wanted_lease_us > default_us && self.all_read_leases() {
            return self.wanted_lease_us;
        }
        default_us
    }

    /// Returns whether every member has announced a version that reads the sessions' leases from the log.
    fn all_read_leases(&self) -> bool {
        let mut members = self.replica.members().iter();
        members.all(|(server, _)| self.state.lease_readers().any(|one| one == server))
    }

    /// Returns whether the client should retry a `Join` that wants a longer lease. Just after a start, the other
    /// servers may not have announced their versions yet, and the session would get only the default lease for no good
    /// reason.
    pub(super) fn lease_is_undecided(&self) -> bool {
        self.wanted_lease_us > self.config.timing.session_lease_us
            && self.now.since(self.started) < ANNOUNCEMENTS_US
            && !self.all_read_leases()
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
