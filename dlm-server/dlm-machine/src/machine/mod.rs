//! One lock server of the cluster, as a state machine without I/O. It keeps a replica of the Raft log, from which the
//! cluster's state follows, and serves clients' lock operations. The resources are sharded into *slots*, and a *master*
//! holds the lock table of one slot.
//!
//! ```text
//!   time, peers, calls, streams ──► step ──► persist, send, reply, stream
//!                                    │
//!    replica ─► state ─► effects ─► masters ─► streams
//! ```
//!
//! [`ServerMachine::step`] takes one [`Input`] and appends [`Output`]s, which the caller carries out in order. It has
//! no clock, no disk, no network and no randomness: a simulator runs the same code as a server.
//!
//! A starting process *announces* itself with a log entry, which gives it a number, its *incarnation*. If the cluster
//! later declares it lost, the process drops its lock tables and announces itself again, as a new incarnation.
//!
//! | file | what |
//! |---|---|
//! | `message.rs` | inputs and outputs; messages between servers are in [`dlm_core::peer`] |
//! | `requests.rs`, `streams.rs` | sessions' streams: generations, sequence numbers, unacknowledged events |
//! | `masters.rs`, `per_slot.rs` | routing work to a slot's master, and applying its outputs |
//! | `waiting.rs` | blocked work, by reason |
//! | `backlog.rs` | run queues, and the budget of a step |
//! | `recording.rs` | writing the tables' traces into the [history](crate::history) |
//! | `log.rs`, `effects.rs` | applying entries and snapshots; the slot map |
//! | `moves.rs`, `reply_cache.rs` | moving a slot without applying an operation twice |
//! | `backup/` | copying locks to another host, for the case that their holder dies with their master |
//! | `calls.rs` | clients' calls, and relayed keepalives |
//! | `lease.rs` | the server's own lease |
//! | `reach.rs` | probing the other servers, and stepping aside if this server is late |
//! | `unresponsive.rs`, `needs.rs` | letting an unresponsive session live until it is needed |
//! | `proposals.rs` | this server's proposals to the leader |
//! | `coordinator.rs`, `leading.rs`, `ages.rs`, `fence_rule.rs` | the leader's duties: leases, fences, moves |
//! | `membership.rs` | adding and removing servers |
//! | `volumes.rs` | the records of the hosts' volumes |
//! | `operator.rs` | ending a deadlocked wait, purging orphans |
//! | `*_state.rs`, `probes.rs` | the state that the files above keep; these do not know the machine |
//! | `pace.rs` | when the next tick is due |
//! | `status.rs`, `trouble.rs` | read-only access |

mod ages;
mod backlog;
mod backup;
mod call_state;
mod calls;
mod config;
mod coordinator;
mod effects;
mod fence_rule;
mod leading;
mod lease;
mod log;
mod master_state;
mod masters;
mod membership;
mod message;
mod moves;
mod need_state;
mod needs;
mod notice;
mod operator;
mod pace;
mod per_slot;
mod probes;
mod proposal_state;
mod proposals;
mod reach;
mod recording;
mod reply_cache;
mod requests;
mod status;
mod streams;

#[cfg(test)]
mod tests;

mod trouble;
mod trylocks;
mod unresponsive;
mod volumes;
mod waiting;

pub use ages::SessionAge;
pub use config::{
    ANSWERED_MAX, ASK_AGAIN_US, CALLS_MAX, EVENTS_KEPT_MAX, HELD_BACK_MAX, MachineConfig,
};

pub use message::{Input, Notice, Output, PeerMessage, Proposal, StreamId};
pub use message::{OrderId, OrderRefusal, Ordered};
pub use reply_cache::{HandedLedger, HandedSession};
pub use status::Leases;
pub use streams::StreamStatus;

pub use crate::replica::rollback::Rollback;
pub use call_state::JoinTerms;
pub use fence_rule::FenceRule;
pub use trouble::Trouble;
pub use trylocks::DelayedTrylock;
pub use unresponsive::{GRACE_US, Inquiry, SILENCE_US_MAX_DEFAULT};

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dlm_core::call::CallId;
use dlm_core::cluster::{ClusterState, LeaseSettings, ReplayOrder};
use dlm_core::recovery::{MasterOutputs, SlotMaster};
use dlm_core::{Incarnation, LogIndex, ServerId, SessionId, Tick};
use glockwork_proto::wire::VolumeTable;

use crate::history::LockHistory;
use crate::replica::{Action, Context, Event, Replica};
use backup::state::Backups;
use call_state::{PendingChange, Relayed, ReplyTo};
use coordinator::{Coordinator, Renewal};
use lease::Lease;
use master_state::{Backlog, Masters};
use need_state::Needs;
use probes::Reach;
use proposal_state::PendingProposals;
use streams::Streams;

pub use master_state::STEP_WORK;

#[derive(Debug)]
pub struct ServerMachine {
    config: MachineConfig,
    started: Tick,
    now: Tick,
    /// The time of the last tick.
    ticked: Tick,
    replica: Replica,
    state: ClusterState,
    /// The random number by which this process recognizes its own announcement, combined with `lease_settings`.
    nonce: u128,
    lease_settings: LeaseSettings,
    /// What the `Join` of the current step asks for.
    terms: JoinTerms,
    volumes: VolumeTable,
    silence_us_max: u64,
    reach: Reach,
    needs: Needs,
    /// The last tick at which this process knew a leader.
    led_at: Option<Tick>,
    /// When a long period without a leader ended. It is kept until the sessions have been given their grace period.
    outage_ended: Option<Tick>,
    fence_rule: FenceRule,
    /// `None` until the announcement is applied.
    incarnation: Option<Incarnation>,
    /// This server's lease from the leader. Without it, the server grants nothing.
    lease: Lease,
    leader: Option<ServerId>,
    /// The last known leader. Unlike `leader`, it is kept during an election.
    last_leader: Option<ServerId>,
    /// The leader's deadlines and duties. It is set only while this server leads.
    coordinator: Option<Coordinator<ReplyTo>>,
    joins: ages::Joins,
    /// When the leader next compares Raft's members with the state's servers.
    change_members_at: Tick,
    /// Membership changes that a caller waits for.
    member_changes: BTreeMap<Context, PendingChange>,
    /// Whether this server is a member; `None` until it knows the members.
    member: Option<bool>,
    /// The last id (`Context`) given to a request to the replica. The replica reports the outcome under that id.
    contexts: u64,
    /// The callers that wait for a proposed log entry to be applied.
    proposed: BTreeMap<Context, ReplyTo>,
    /// The last id given to a keepalive that was relayed to the leader. `relayed` has the keepalives that await a
    /// reply.
    relays: u64,
    relayed: BTreeMap<CallId, Relayed>,
    /// The journal replays that are due, each with the session that must do it. Cached for one log index.
    replay_orders: (LogIndex, Vec<(SessionId, ReplayOrder)>),
    /// This server's own requests for log entries, which it repeats until the log has them.
    proposals: PendingProposals,
    masters: Masters,
    backlog: Backlog,
    backups: Backups,
    /// A copy of the state, shared by all masters that one entry creates.
    begin: Option<Arc<ClusterState>>,
    streams: Streams,
    history: LockHistory,
    /// Pending inputs of the replica.
    events: VecDeque<Event>,
    /// Messages of this server to itself.
    local: VecDeque<PeerMessage>,
    /// Buffers that all masters share. Empty between their steps.
    outputs: MasterOutputs,
    /// See [`ServerMachine::lazy_replies`].
    lazy_replies: Vec<usize>,
    /// The last session found live, cached for one log index. The next operation is usually from the same session.
    live: Option<(LogIndex, SessionId)>,
}

impl ServerMachine {
    /// Creates the state machine of a starting process from its replica and the replica's first actions.
    #[must_use]
    pub fn new(
        now: Tick,
        config: MachineConfig,
        replica: Replica,
        actions: Vec<Action>,
        out: &mut Vec<Output>,
    ) -> Self {
        let mut machine = Self {
            started: now,
            now,
            ticked: now,
            replica,
            state: ClusterState::new(),
            nonce: config.nonce,
            lease_settings: LeaseSettings::of(&config.timing),
            terms: JoinTerms::default(),
            volumes: VolumeTable::default(),
            silence_us_max: SILENCE_US_MAX_DEFAULT,
            reach: Reach::default(),
            needs: Needs::default(),
            led_at: None,
            outage_ended: None,
            fence_rule: FenceRule::NONE,
            incarnation: None,
            lease: Lease::new(config.timing),
            leader: None,
            last_leader: None,
            coordinator: None,
            joins: ages::Joins::default(),
            change_members_at: now,
            member_changes: BTreeMap::new(),
            member: None,
            contexts: 0,
            proposed: BTreeMap::new(),
            // Start at a random id, so that replies to an earlier process's relayed calls match none of our calls.
            relays: config.nonce as u64,
            relayed: BTreeMap::new(),
            replay_orders: (LogIndex(0), Vec::new()),
            proposals: PendingProposals::default(),
            masters: Masters::default(),
            backlog: Backlog::default(),
            backups: Backups::default(),
            begin: None,
            streams: Streams::default(),
            history: LockHistory::default(),
            events: VecDeque::new(),
            local: VecDeque::new(),
            outputs: MasterOutputs::default(),
            lazy_replies: Vec::new(),
            live: None,
            config,
        };
        machine.outputs.table.traces = Some(Vec::new());
        machine.act(actions, out);
        machine.settle(out);
        machine
    }

    /// Grants nothing before this time. Sessions can join, and their requests wait.
    pub const fn serve_from(&mut self, time: Tick) {
        self.lease.from = time;
    }

    pub const fn set_fence_rule(&mut self, rule: FenceRule) {
        self.fence_rule = rule;
    }

    /// Handles one input and appends the outputs. `now` never decreases.
    pub fn step(&mut self, now: Tick, input: Input, out: &mut Vec<Output>) {
        self.step_all(now, [input], out);
    }

    /// Handles a call like [`step`](Self::step). If the call is a `Join`, the session gets these terms. The caller has
    /// checked their lease against the limit.
    pub fn step_on_terms(
        &mut self,
        now: Tick,
        call: Input,
        terms: JoinTerms,
        out: &mut Vec<Output>,
    ) {
        self.terms = terms;
        self.step(now, call, out);
        self.terms = JoinTerms::default();
    }

    /// Records for [`troubles`](Self::troubles) that an open stream is relayed by another server.
    pub fn note_relay(&mut self, stream: StreamId, relay: ServerId) {
        self.streams.note_relay(stream, relay);
    }

    /// Offers the leadership to another voter, if this server leads. Only a change of [`leader`](Self::leader) shows
    /// success.
    pub fn hand_over(&mut self, now: Tick, to: ServerId, out: &mut Vec<Output>) {
        self.events.push_back(Event::TransferLeader { to });
        self.step_all(now, [], out);
    }

    /// Handles a batch of inputs in order; see [`Replica::step_all`].
    pub fn step_all(
        &mut self,
        now: Tick,
        inputs: impl IntoIterator<Item = Input>,
        out: &mut Vec<Output>,
    ) {
        // If these inputs leave work queued, this step continues it as far as its budget allows. A backlog from earlier
        // steps is left to `resume` and the ticks: otherwise every lock operation would take a whole budget's time.
        let was_behind = self.is_behind();
        self.begin_step(now, out);
        for input in inputs {
            self.handle(input, out);
            if self.backlog.any && !was_behind {
                self.catch_up(out);
            }
        }
        self.settle(out);
        if self.backlog.any && !was_behind {
            self.catch_up(out);
            self.settle(out);
        }
    }

    /// Returns the positions in `out`, in ascending order, of the last step's replies that no client waits for.
    pub fn lazy_replies(&self) -> &[usize] {
        &self.lazy_replies
    }

    #[inline]
    fn begin_step(&mut self, now: Tick, out: &mut Vec<Output>) {
        self.now = self.now.max(now);
        self.backlog.begin_step();
        self.lazy_replies.clear();
        if self.lease.ran_out(self.now) {
            out.push(Output::Log(Notice::LeaseRanOut));
        }
    }

    fn handle(&mut self, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Tick => self.tick(out),
            Input::Peer { from, message } => self.peer(from, *message, out),
            Input::Call { call, asked } => self.call(ReplyTo::Client(call), asked, out),
            Input::StreamOpened { stream, hello } => self.open_stream(stream, &hello, out),
            Input::StreamMessage { stream, message } => {
                self.on_stream_message(stream, message, out)
            }
            Input::StreamClosed { stream } => self.streams.closed(stream),
            Input::Persisted { number } => self.events.push_back(Event::Persisted { number }),
            Input::FenceEnded { session, outcome } => self.fence_ended(session, outcome, out),
            Input::EndWait {
                order,
                slot,
                epoch,
                victim,
            } => {
                let outcome = self.end_wait((slot, epoch), victim, out);
                out.push(Output::Ordered { order, outcome });
            }
            Input::PurgeOrphans {
                order,
                session,
                lockspace,
                owner,
            } => self.purge_orphans(order, session, lockspace, owner, out),
        }
    }

    /// Returns the cluster's state as far as this server has applied it.
    #[must_use]
    pub const fn state(&self) -> &ClusterState {
        &self.state
    }

    /// Returns how many log entries and quorum rounds this process has requested from its replica.
    #[must_use]
    pub const fn proposed(&self) -> u64 {
        self.contexts
    }

    #[must_use]
    pub const fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns this process's incarnation, or `None` until its announcement is applied.
    #[must_use]
    pub const fn incarnation(&self) -> Option<Incarnation> {
        self.incarnation
    }

    /// Returns the leader, as far as this server knows.
    #[must_use]
    pub const fn leader(&self) -> Option<ServerId> {
        self.leader
    }

    /// Returns whether this server's lease is valid, which it must be for the server to grant locks.
    #[must_use]
    pub fn holds_lease(&self, now: Tick) -> bool {
        self.lease.holds(now)
    }

    /// Returns all masters here, including those that are handing their slot over.
    pub fn masters(&self) -> impl Iterator<Item = &SlotMaster> {
        self.masters.all.values().map(|mastered| &mastered.master)
    }

    fn tick(&mut self, out: &mut Vec<Output>) {
        self.ticked = self.now;
        self.events.push_back(Event::Tick);
        self.drive(out);
        if self.replica.just_sent_heartbeat() {
            self.lease.heartbeat(self.now);
        }
        self.renew_lease(out);
        self.probe_servers(out);
        self.note_outage();
        self.lead(out);
        self.give_up_relayed(false, out);
        self.streams.spread_map(out);
        self.want_images_again(out);
        self.check_absent();
        self.review_trylocks(out);
        self.tick_backups(out);
        self.evict_late_claimers(out);
        self.catch_up(out);
    }

    fn renew_lease(&mut self, out: &mut Vec<Output>) {
        let (Some(incarnation), Some(leader)) = (self.incarnation, self.leader) else {
            return;
        };
        // A server whose disk lags cannot apply the log or serve new sessions, so it lets its slots go elsewhere.
        if !self.replica.disk_lags() && self.lease.due(self.now) && !self.stands_aside() {
            let sent = self.now;
            let renew = PeerMessage::Renew { incarnation, sent };
            if leader == self.config.server {
                // The quorum round for this renewal then starts in the same tick, which saves an idle leader a wakeup.
                self.peer(leader, renew, out);
            } else {
                self.send(leader, renew, out);
            }
        }
    }

    fn peer(&mut self, from: ServerId, message: PeerMessage, out: &mut Vec<Output>) {
        match message {
            PeerMessage::Raft(bytes) => self.events.push_back(Event::Message { from, bytes }),
            PeerMessage::Renew { incarnation, sent } => {
                let reply = ReplyTo::Server(from, sent);
                self.renew(Renewal::Server { incarnation, reply });
            }
            PeerMessage::Renewed {
                incarnation,
                sent,
                applied,
            } => {
                self.replica.leader_applied(applied.0);
                if self.incarnation == Some(incarnation) {
                    self.lease.renewed(self.now, sent);
                }
                self.release_unopened(sent, applied, out);
            }
            PeerMessage::Relay { call, asked } => {
                self.call(ReplyTo::Relay(from, call), asked, out);
            }
            PeerMessage::Relayed { call, answer } => {
                self.reach.answered(self.now, from, call);
                self.relay_answered(call, answer, out);
            }
            PeerMessage::Propose(proposal) => self.propose_for_peer(from, proposal),
            PeerMessage::ImageWanted { slot, epoch, chunk } => {
                self.image_wanted(from, (slot, epoch), chunk, out);
            }
            PeerMessage::Image {
                slot,
                epoch,
                chunk,
                ledger,
            } => self.receive_image(from, (slot, epoch), chunk, ledger, out),
        }
    }

    fn send(&mut self, to: ServerId, message: PeerMessage, out: &mut Vec<Output>) {
        if to == self.config.server {
            self.local.push_back(message);
        } else {
            let message = Box::new(message);
            out.push(Output::Send { to, message });
        }
    }

    /// Runs the replica and delivers local messages until neither has work left.
    fn settle(&mut self, out: &mut Vec<Output>) {
        loop {
            self.drive(out);
            if let Some(message) = self.local.pop_front() {
                self.peer(self.config.server, message, out);
                continue;
            }
            self.send_proposals(out);
            if self.local.is_empty() && self.events.is_empty() {
                break;
            }
        }
    }

    /// Passes pending events to the replica and carries out its actions.
    fn drive(&mut self, out: &mut Vec<Output>) {
        while !self.events.is_empty() {
            let events = std::mem::take(&mut self.events);
            let mut actions = Vec::new();
            self.replica.step_all(self.now, events, &mut actions);
            self.act(actions, out);
            // A follower that has just heard from the leader sends a renewal that is nearly due along with its reply.
            if self.coordinator.is_none() && self.replica.last_round() == self.now {
                self.lease.heartbeat(self.now);
            }
        }
    }

    fn is_live(&mut self, session: SessionId) -> bool {
        let of = Some((self.state.applied(), session));
        if self.live == of {
            return true;
        }
        let known = self.state.sessions().get(&session);
        let lives = known.is_some_and(dlm_core::cluster::Session::is_live);
        if lives {
            self.live = of;
        }
        lives
    }
}
