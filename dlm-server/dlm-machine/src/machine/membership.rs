//! Adds servers to the cluster of lock servers, and removes them. The Raft leader does this in steps.
//!
//! Two lists define the cluster. Raft's member list determines the quorum. The server list in the replicated state has
//! each server's addresses and slots (shards of the resources). An operator's call changes one list and leaves no other
//! record. The next step can be derived from the two lists alone, so a new leader can continue the work of a lost
//! leader. A server's *announcement* is the message by which its process tells the leader that it has started, and at
//! which address.
//!
//! | role in Raft's members | role in the state | next step |
//! |---|---|---|
//! | none | none | on `AddServer`, the leader makes the server a Raft learner |
//! | learner | none | on `AddServer` or its own announcement, the server gets [`Role::Learner`] and its address is stored |
//! | learner | [`Role::Learner`] | once the server is running and has caught up with the log, the leader promotes it |
//! | voter | [`Role::Learner`] | the server gets [`Role::Voter`] |
//! | either | [`Role::Leaving`] | the server transfers the leadership and its slots, if it has them; then the leader removes it |
//! | none | any | the leader drops the server from the state |
//!
//! A new server must be added to Raft's members before it is added to the state, or the last row would drop it from the
//! state again.
//!
//! **A removal must leave a running majority.** Checking this when the call arrives would not be enough, because a
//! voter may fail a moment later. The call is therefore not refused, and succeeds once the server is marked as leaving.
//! The leader checks just before the removal itself. If too few of the remaining voters are running, the leader waits
//! until a server returns or is added. A removal also waits if no other server can take the slots.

use dlm_core::ServerId;
use dlm_core::call::CallAnswer;
use dlm_core::cluster::{ClusterState, Command, CommandRefusal, Endpoint, Origin, Role};

use super::ServerMachine;
use super::call_state::{PendingChange, ReplyTo};
use super::message::{Notice, Output};
use crate::members::{ChangeRefusal, MemberChange, Members, ServerIdentity};
use crate::replica::{Context, Dropped, Event};

/// The maximum number of log entries by which a server may lag when the leader logs its announcement or promotes it to
/// voter. A server can catch up on so few entries without a snapshot. If it got slots earlier, they would be unserved
/// until it had caught up.
pub(super) const LAG_MAX: u64 = 8;

/// The leader's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Update the state to match Raft's members.
    Propose(Command),
    /// Change Raft's members to match the state.
    Change(MemberChange),
    /// Transfer the leadership.
    HandOver(ServerId),
}

pub(super) struct LeaderView<'a, L> {
    pub(super) state: &'a ClusterState,
    pub(super) members: &'a Members,
    pub(super) us: ServerId,
    /// Returns how many entries a server lacks.
    pub(super) lag: L,
}

impl<L: Fn(ServerId) -> Option<u64>> LeaderView<'_, L> {
    /// Returns the next steps. At most one step changes Raft's members, because Raft allows only one membership change
    /// at a time.
    pub(super) fn due(&self) -> Vec<Step> {
        let mut steps: Vec<Step> = self.state_updates().map(Step::Propose).collect();
        let change = self.promotion().or_else(|| self.removal());
        steps.extend(change.map(Step::Change));
        if self.leaves(self.us) {
            steps.extend(self.successor().map(Step::HandOver));
        }
        steps
    }

    /// Copies changed roles and removals from Raft's members to the state. New servers are not copied, because a new
    /// server's address is known only to the `AddServer` call and to the server itself.
    fn state_updates(&self) -> impl Iterator<Item = Command> {
        let servers = self.state.servers().iter();
        servers.filter_map(|(&server, known)| {
            let Some(member) = self.members.member(server) else {
                return Some(Command::ServerRemoved { server });
            };
            let role = role_of(member.voter);
            let differs = known.role != role && known.role != Role::Leaving;
            differs.then(|| Command::ServerAdded {
                server,
                peer_endpoint: known.peer_endpoint.clone(),
                role,
            })
        })
    }

    /// Picks a learner that is running and has caught up with the log. A stopped learner is not promoted, because it
    /// would count towards the quorum size without being able to vote.
    fn promotion(&self) -> Option<MemberChange> {
        let is_running = |server: &ServerId| {
            let known = self.state.servers().get(server);
            known.is_some_and(|known| known.role == Role::Learner && known.process().is_some())
        };
        let learners = self.members.iter().filter(|(_, member)| !member.voter);
        let mut learners = learners.map(|(server, _)| server).filter(is_running);
        let has_the_log = |server| (self.lag)(server).is_some_and(|lag| lag <= LAG_MAX);
        learners
            .find(|&server| has_the_log(server))
            .map(|server| MemberChange::Promote { server })
            .filter(|&change| self.members.check(change).is_ok())
    }

    /// Picks a leaving server that has no slots left and that the majority does not need.
    fn removal(&self) -> Option<MemberChange> {
        let others = self.members.iter().map(|(server, _)| server);
        let mut others = others.filter(|&server| server != self.us && self.leaves(server));
        others
            .find(|&server| self.is_empty(server) && self.can_do_without(server))
            .map(|server| MemberChange::Remove { server })
            .filter(|&change| self.members.check(change).is_ok())
    }

    fn leaves(&self, server: ServerId) -> bool {
        let known = self.state.servers().get(&server);
        known.is_some_and(|known| known.role == Role::Leaving)
    }

    /// Returns whether a server has no slots, and is not still handing a slot's lock table over to another server.
    fn is_empty(&self, server: ServerId) -> bool {
        self.state.slots().all(|(_, slot)| {
            let comes_from = match slot.origin {
                Origin::Planned { from } if !slot.serving => Some(from.server),
                _ => None,
            };
            let masters = slot.master.map(|master| master.server);
            masters != Some(server) && comes_from != Some(server)
        })
    }

    /// Returns whether a majority of the other voters is running.
    fn can_do_without(&self, server: ServerId) -> bool {
        if !self.votes(server) {
            return true;
        }
        let others = self.members.iter().map(|(other, _)| other);
        let stay: Vec<ServerId> = others
            .filter(|&other| other != server && self.votes(other))
            .collect();
        let run = stay.iter().filter(|&&other| self.runs(other)).count();
        run * 2 > stay.len()
    }

    fn votes(&self, server: ServerId) -> bool {
        let member = self.members.member(server);
        member.is_some_and(|member| member.voter)
    }

    fn runs(&self, server: ServerId) -> bool {
        let known = self.state.servers().get(&server);
        server == self.us || known.is_some_and(|known| known.process().is_some())
    }

    /// Picks the next leader: the running, remaining voter with the longest log.
    fn successor(&self) -> Option<ServerId> {
        let voters = self.members.iter().map(|(server, _)| server);
        let candidates = voters.filter(|&server| {
            server != self.us && self.votes(server) && self.runs(server) && !self.leaves(server)
        });
        candidates.min_by_key(|&server| (self.lag)(server).unwrap_or(u64::MAX))
    }
}

pub(super) const fn role_of(voter: bool) -> Role {
    if voter { Role::Voter } else { Role::Learner }
}

impl ServerMachine {
    /// Advances additions and removals, if this server leads.
    pub(super) fn change_members(&mut self) {
        if !self.replica.knows_all() {
            return;
        }
        let view = LeaderView {
            state: &self.state,
            members: self.replica.members(),
            us: self.config.server,
            lag: |server| self.replica.lag(server),
        };
        for step in view.due() {
            match step {
                Step::Propose(command) => self.propose(command, None),
                Step::Change(change) => {
                    let context = self.context();
                    self.events.push_back(Event::Change { context, change });
                }
                Step::HandOver(to) => self.events.push_back(Event::TransferLeader { to }),
            }
        }
    }

    /// Adds a server. A repeated call goes through the log too, so that only a current leader confirms it.
    pub(super) fn add_server(
        &mut self,
        server: ServerId,
        identity: ServerIdentity,
        peer_endpoint: Endpoint,
        caller: ReplyTo,
        out: &mut Vec<Output>,
    ) {
        if !self.replica.knows_all() {
            return self.answer(caller, CallAnswer::NotLeader(None), out);
        }
        match self.replica.members().member(server) {
            Some(member) if member.identity != identity => {
                let why = CommandRefusal::OtherStorage;
                self.answer(caller, CallAnswer::Refused(why), out);
            }
            Some(member) => {
                let role = role_of(member.voter);
                let added = Command::ServerAdded {
                    server,
                    peer_endpoint,
                    role,
                };
                self.propose(added, Some(caller));
            }
            // The server has left Raft's members, and is about to be dropped from the state.
            None if self.state.servers().contains_key(&server) => {
                let why = CommandRefusal::Leaving;
                self.answer(caller, CallAnswer::Refused(why), out);
            }
            None => {
                let pending = PendingChange::Add {
                    server,
                    identity,
                    peer_endpoint,
                    caller,
                };
                self.propose_change(MemberChange::AddLearner { server, identity }, pending);
            }
        }
    }

    /// Starts the removal of a server.
    pub(super) fn remove_server(
        &mut self,
        server: ServerId,
        caller: ReplyTo,
        out: &mut Vec<Output>,
    ) {
        if !self.replica.knows_all() {
            return self.answer(caller, CallAnswer::NotLeader(None), out);
        }
        if let Some(known) = self.state.servers().get(&server) {
            let leaves = Command::ServerAdded {
                server,
                peer_endpoint: known.peer_endpoint.clone(),
                role: Role::Leaving,
            };
            return self.propose(leaves, Some(caller));
        }
        let pending = PendingChange::Remove { caller };
        self.propose_change(MemberChange::Remove { server }, pending);
    }

    fn propose_change(&mut self, change: MemberChange, pending: PendingChange) {
        let context = self.context();
        self.member_changes.insert(context, pending);
        self.events.push_back(Event::Change { context, change });
    }

    /// Handles a dropped change of members. The caller can retry whether or not it took effect. Returns whether
    /// a caller was waiting for it.
    pub(super) fn change_dropped(
        &mut self,
        context: Context,
        why: Dropped,
        out: &mut Vec<Output>,
    ) -> bool {
        let Some(PendingChange::Add { caller, .. } | PendingChange::Remove { caller }) =
            self.member_changes.remove(&context)
        else {
            return false;
        };
        let answer = match why {
            Dropped::Change(why) => {
                refusal(why).map_or(CallAnswer::NotLeader(None), CallAnswer::Refused)
            }
            Dropped::NotLeader { .. } => CallAnswer::NotLeader(self.leaders_endpoint()),
            _ => CallAnswer::NotLeader(None),
        };
        self.answer(caller, answer, out);
        true
    }

    /// Handles an applied change of Raft's members.
    pub(super) fn members_changed(
        &mut self,
        members: &Members,
        context: Option<Context>,
        out: &mut Vec<Output>,
    ) {
        self.change_members_at = self.now;
        self.update_own_membership(members, out);
        match context.and_then(|context| self.member_changes.remove(&context)) {
            None => {}
            Some(PendingChange::Remove { caller }) => self.answer(caller, CallAnswer::Done, out),
            Some(PendingChange::Add {
                server,
                identity,
                peer_endpoint,
                caller,
            }) => {
                let member = members.member(server);
                let Some(member) = member.filter(|member| member.identity == identity) else {
                    return self.answer(caller, CallAnswer::NotLeader(None), out);
                };
                let role = role_of(member.voter);
                let added = Command::ServerAdded {
                    server,
                    peer_endpoint,
                    role,
                };
                self.propose(added, Some(caller));
            }
        }
    }

    /// Updates whether this server is a member. A server that has never received the member list may still become a
    /// member.
    fn update_own_membership(&mut self, members: &Members, out: &mut Vec<Output>) {
        if members.is_empty() {
            return;
        }
        let ours = self.replica.identity();
        let member = members.member(ours.server);
        let is_member = member.is_some_and(|member| member.identity == ours.server_identity);
        let was = self.member.replace(is_member);
        if !is_member && was != Some(false) {
            out.push(Output::Log(Notice::Removed));
        }
    }
}

/// Returns the caller's refusal, or `None` if it should retry.
const fn refusal(why: ChangeRefusal) -> Option<CommandRefusal> {
    match why {
        ChangeRefusal::Zero | ChangeRefusal::NotMember => Some(CommandRefusal::NoSuchServer),
        ChangeRefusal::Full => Some(CommandRefusal::Servers),
        ChangeRefusal::LastVoter => Some(CommandRefusal::LastServer),
        ChangeRefusal::Member | ChangeRefusal::Voter => None,
    }
}
