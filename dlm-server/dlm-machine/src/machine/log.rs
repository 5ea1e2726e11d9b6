//! Applies Raft log entries and snapshots to a lock server's copy of the cluster state. From that state the process
//! learns its *incarnation*: the number that the log gives it when it announces itself. If the cluster declares it
//! *lost*, because its lease expired, it starts over as a new incarnation.

use dlm_core::LogIndex;
use dlm_core::call::CallAnswer;
use dlm_core::cluster::{ClusterState, Reply};
use glockwork_proto::internal::carriers::{pausable, volumes};

use super::ServerMachine;
use super::message::{Notice, Output, PeerMessage};
use crate::replica::{Action, Context, Dropped, Event};

impl ServerMachine {
    /// Carries out the replica's actions in order.
    pub(super) fn act(&mut self, actions: Vec<Action>, out: &mut Vec<Output>) {
        for action in actions {
            match action {
                Action::Persist(write) => out.push(Output::Persist(Box::new(write))),
                Action::Send { to, bytes } => {
                    let message = Box::new(PeerMessage::Raft(bytes));
                    out.push(Output::Send { to, message });
                }
                Action::Apply {
                    index,
                    bytes,
                    context,
                } => self.apply(index, &bytes, context, out),
                Action::ReadReady { context, .. } => self.round_over(context, out),
                Action::ReadDropped { context } => {
                    if let Some(coordinator) = &mut self.coordinator {
                        coordinator.round_dropped(context);
                    }
                }
                Action::Restore { index, bytes } => self.restore(index, &bytes, out),
                Action::RoleChanged { role, term, leader } => {
                    self.role_changed(role, term, leader, out);
                }
                Action::ProposalDropped { context, why } => {
                    self.proposal_dropped(context, why, out)
                }
                Action::MembershipChanged {
                    members, context, ..
                } => self.members_changed(&members, context, out),
                Action::SnapshotWanted { index } => {
                    let mut bytes = glockwork_proto::render::snapshot(&self.state);
                    volumes::save(self.volumes.clone(), &mut bytes);
                    self.events.push_back(Event::SnapshotMade { index, bytes });
                }
                Action::MessageRefused { from, why } => {
                    out.push(Output::Log(Notice::MessageRefused { from, why }));
                }
            }
        }
    }

    fn apply(
        &mut self,
        index: LogIndex,
        bytes: &[u8],
        context: Option<Context>,
        out: &mut Vec<Output>,
    ) {
        // Skipping an entry would make this server's state diverge from the others'.
        let (command, lease_us) = glockwork_proto::convert::entry(bytes)
            .unwrap_or_else(|why| panic!("entry {} of the log: {why}", index.0));
        let mut effects = Vec::new();
        let reply = self
            .state
            .apply_entry(index, command, lease_us, &mut effects);
        let reply = self.apply_volumes(bytes).unwrap_or(reply);
        if let Reply::Joined {
            session, joined, ..
        } = reply
            && joined == index
            && pausable::is_marked(bytes)
        {
            self.state.allow_pause(session);
        }
        if let Some(coordinator) = &mut self.coordinator {
            coordinator.applied(index, &effects);
        }
        self.joins.applied(self.now, &effects, &self.state);
        self.check_own_incarnation(out);
        // A process that has not been admitted yet is catching up on old entries, whose times it does not know.
        if self.incarnation.is_some() {
            self.history.note_failures(self.now, &self.state, &effects);
        }
        self.apply_effects(effects, out);
        if let Some(caller) = context.and_then(|context| self.proposed.remove(&context)) {
            self.applied_for(caller, reply, out);
        }
    }

    /// Replaces the state with a snapshot. The lock tables have missed the events before the snapshot, so an announced
    /// process drops them and starts a new incarnation.
    fn restore(&mut self, index: LogIndex, bytes: &[u8], out: &mut Vec<Output>) {
        // Do not log the snapshot that is restored at startup.
        let was_behind = self.state.applied() > LogIndex(0);
        self.state = if bytes.is_empty() {
            ClusterState::new()
        } else {
            glockwork_proto::convert::snapshot(bytes)
                .unwrap_or_else(|why| panic!("the snapshot of entry {}: {why}", index.0))
        };
        self.volumes = volumes::load(bytes).unwrap_or_default();
        if was_behind {
            out.push(Output::Log(Notice::Restored { index }));
        }
        if self.incarnation.is_some() || self.logged_incarnation().is_some() {
            self.start_new_incarnation(out);
        }
    }

    fn proposal_dropped(&mut self, context: Context, why: Dropped, out: &mut Vec<Output>) {
        if self.change_dropped(context, why, out) {
            return;
        }
        let Some(caller) = self.proposed.remove(&context) else {
            return;
        };
        // The caller can retry, whether or not the command was applied.
        let endpoint = match why {
            Dropped::NotLeader { leader } if leader == self.leader => self.leaders_endpoint(),
            _ => None,
        };
        self.answer(caller, CallAnswer::NotLeader(endpoint), out);
    }

    /// Returns the incarnation under which the state lists this process as running.
    fn logged_incarnation(&self) -> Option<dlm_core::Incarnation> {
        let process = self.state.servers().get(&self.config.server)?.process()?;
        (process.nonce == self.lease_settings.nonce(self.nonce)).then_some(process.incarnation)
    }

    /// Checks whether the state has just admitted this process, or has declared it lost.
    fn check_own_incarnation(&mut self, out: &mut Vec<Output>) {
        let logged = self.logged_incarnation();
        match (self.incarnation, logged) {
            (Some(before), now) if now != Some(before) => self.start_new_incarnation(out),
            (None, Some(incarnation)) => {
                self.incarnation = Some(incarnation);
                self.lease.hurry();
                self.proposals.hurry();
                let endpoint = self.config.endpoint.clone();
                out.push(Output::Log(Notice::Announced {
                    incarnation,
                    endpoint,
                }));
            }
            _ => {}
        }
    }

    /// Starts a new incarnation. **A server that learns that it is lost drops all tables, and announces itself
    /// under a new nonce.**
    fn start_new_incarnation(&mut self, out: &mut Vec<Output>) {
        if let Some(incarnation) = self.incarnation.take() {
            self.reach.note_loss(self.now);
            out.push(Output::Log(Notice::Lost { incarnation }));
        }
        self.drop_masters(out);
        self.backups.restart();
        self.history.lost();
        self.streams.drop_all(out);
        self.lease.lose();
        // Repeatedly adding an odd number never repeats a nonce, and each nonce is as random as the first.
        let increment = (u128::from(self.config.seed) << 64) | 1;
        self.nonce = self.nonce.wrapping_add(increment);
        self.proposals.forget();
    }
}
