//! Handles clients' calls to the cluster of lock servers: joining, keepalives, opening lockspaces, administration, and
//! fetching the slot map. The slot map lists the master server of each slot (a shard of the resources).
//!
//! The leader appends most calls to the Raft log, and replies when they are applied. Other servers redirect the client
//! to the leader. They relay keepalives instead, because a client may be unable to reach the leader.

use dlm_core::call::{Call, CallAnswer, CallId};
use dlm_core::cluster::{Command, CommandRefusal, Death, Endpoint, FenceOutcome, Fenced, Join};
use dlm_core::cluster::{ReplayOrder, Reply};
use dlm_core::{LogIndex, SessionId, SlotId};

use super::ServerMachine;
use super::call_state::{Relayed, ReplyTo};
use super::config::CALLS_MAX;
use super::coordinator::Renewal;
use super::message::{Output, PeerMessage};
use crate::members::ServerIdentity;

impl ServerMachine {
    /// Handles a call from a client, or one that another server has relayed.
    pub(super) fn call(&mut self, from: ReplyTo, asked: Call, out: &mut Vec<Output>) {
        if asked == Call::Map {
            // If this server's disk is lagging, its map may not show where its own slots have been moved.
            if self.replica.disk_lags() && self.coordinator.is_none() {
                return self.redirect_or_relay(from, asked, out);
            }
            let map = self.map(SlotId::all());
            return self.answer(from, CallAnswer::Map(map), out);
        }
        if let Some(why) = self.authenticate(&asked) {
            return self.answer(from, why, out);
        }
        if self.coordinator.is_none() {
            return self.redirect_or_relay(from, asked, out);
        }
        if let Call::KeepAlive { session, nonce } = asked {
            let reply = from;
            return match &mut self.coordinator {
                Some(coordinator) if coordinator.waiting() < CALLS_MAX => {
                    let renewal = Renewal::Session {
                        session,
                        nonce,
                        reply,
                    };
                    coordinator.renew(self.now, renewal, &self.state);
                }
                _ => self.answer(from, CallAnswer::NotLeader(None), out),
            };
        }
        match asked {
            Call::AddServer {
                server,
                peer_endpoint,
                identity,
            } => {
                let identity = ServerIdentity(identity);
                self.add_server(server, identity, peer_endpoint, from, out);
            }
            Call::RemoveServer { server } => self.remove_server(server, from, out),
            asked => {
                if let Call::FenceConfirmed { session } = asked
                    && self.end_silence(self.now, session)
                {
                    let why = Death::LeaseRanOut;
                    self.propose(Command::Expire { session, why }, None);
                }
                if let Some(command) = command(asked) {
                    self.propose(command, Some(from));
                }
            }
        }
    }

    /// Returns the refusal for a call that does not come from the session that it names. A session proves its identity
    /// with the secret nonce with which it joined.
    ///
    /// Any server can refuse a wrong nonce. An unknown session is harder to handle, because this server may merely be
    /// lagging behind the log. A client learns its session id only after some leader has applied the join. A leader
    /// that has applied all entries of earlier leaders therefore knows every session, and may refuse an unknown
    /// session. Until then, the server tells the client to retry. A keepalive is not refused here, but is checked after
    /// a quorum has confirmed that this server is still the leader.
    fn authenticate(&self, asked: &Call) -> Option<CallAnswer> {
        let (session, nonce) = asked.says_to_be()?;
        match self.state.sessions().get(&session) {
            Some(known) if known.nonce == nonce => None,
            Some(_) => Some(CallAnswer::Refused(CommandRefusal::NotYours)),
            None if self.coordinator.is_none() || matches!(asked, Call::KeepAlive { .. }) => None,
            None if self.replica.knows_all() => {
                Some(CallAnswer::Refused(CommandRefusal::NoSuchSession))
            }
            None => Some(CallAnswer::NotLeader(None)),
        }
    }

    fn redirect_or_relay(&mut self, from: ReplyTo, asked: Call, out: &mut Vec<Output>) {
        let leader = self.leader.filter(|&leader| leader != self.config.server);
        if let (Call::KeepAlive { .. }, ReplyTo::Client(call), Some(leader)) =
            (&asked, from, leader)
            && self.relayed.len() < CALLS_MAX
        {
            self.relays = self.relays.wrapping_add(1);
            let relay = CallId(self.relays);
            let until = self.now.plus(self.config.timing.call_us_max);
            self.relayed.insert(relay, Relayed { call, until });
            let message = PeerMessage::Relay { call: relay, asked };
            return self.send(leader, message, out);
        }
        let endpoint = self.leaders_endpoint();
        self.answer(from, CallAnswer::NotLeader(endpoint), out);
    }

    /// Forwards the leader's reply to the client.
    pub(super) fn relay_answered(
        &mut self,
        relay: CallId,
        answer: CallAnswer,
        out: &mut Vec<Output>,
    ) {
        if let Some(Relayed { call, .. }) = self.relayed.remove(&relay) {
            out.push(Output::Answer { call, answer });
        }
    }

    /// Abandons the relayed calls that have timed out, or `all` of them.
    pub(super) fn give_up_relayed(&mut self, all: bool, out: &mut Vec<Output>) {
        let expired = self.relayed.iter();
        let expired = expired.filter(|(_, relayed)| all || relayed.until <= self.now);
        let expired: Vec<CallId> = expired.map(|(&relay, _)| relay).collect();
        for relay in expired {
            let answer = CallAnswer::NotLeader(self.leaders_endpoint());
            self.relay_answered(relay, answer, out);
        }
    }

    /// Returns the leader's address for clients.
    #[must_use]
    pub fn leaders_endpoint(&self) -> Option<Endpoint> {
        let leader = self.state.servers().get(&self.leader?)?;
        Some(leader.process()?.endpoint.clone())
    }

    pub(super) fn answer(&mut self, to: ReplyTo, answer: CallAnswer, out: &mut Vec<Output>) {
        match to {
            ReplyTo::Client(call) => out.push(Output::Answer { call, answer }),
            ReplyTo::Relay(server, call) => {
                self.send(server, PeerMessage::Relayed { call, answer }, out);
            }
            ReplyTo::Server(..) => {}
        }
    }

    /// Replies to the caller whose proposal was applied.
    pub(super) fn applied_for(&mut self, to: ReplyTo, reply: Reply, out: &mut Vec<Output>) {
        let answer = match reply {
            Reply::Joined {
                session,
                joined,
                version,
            } => CallAnswer::Joined {
                session,
                joined,
                version,
                lease_us: self.promised_lease_us(session),
            },
            Reply::LockspaceOpened {
                lockspace,
                options,
                replays,
            } => CallAnswer::Opened {
                lockspace,
                options,
                replays,
            },
            Reply::Done | Reply::Started { .. } => CallAnswer::Done,
            // There is a leader, but no server has announced itself yet.
            Reply::Refused(CommandRefusal::NotRunning) => CallAnswer::NotLeader(None),
            Reply::Refused(why) => CallAnswer::Refused(why),
        };
        self.answer(to, answer, out);
    }

    /// Returns the lease to promise a client. A repeated `Join` may reach a leader that did not admit the session.
    fn promised_lease_us(&self, session: SessionId) -> u64 {
        let timing = &self.config.timing;
        match self.state.lease_of(session, timing) {
            // The log does not record this session's lease, so its length is a guess. A leader of an older version
            // would apply its own setting, which may be shorter, so promise no more than the setting.
            lease if lease.is_assumed => lease.us.min(timing.session_lease_us),
            lease => lease.us,
        }
    }

    /// Confirms a renewal.
    pub(super) fn acknowledge(&mut self, renewal: Renewal<ReplyTo>, out: &mut Vec<Output>) {
        match renewal {
            Renewal::Session { session, reply, .. } => {
                let map_index = self.map_index(session);
                let replays = self.replay_orders(session);
                self.answer(reply, CallAnswer::Alive { map_index, replays }, out);
            }
            Renewal::Server { incarnation, reply } => {
                if let ReplyTo::Server(to, sent) = reply {
                    let renewed = PeerMessage::Renewed {
                        incarnation,
                        sent,
                        applied: self.state.applied(),
                    };
                    self.send(to, renewed, out);
                }
            }
        }
    }

    /// Returns the log index that a session's copy of the slot map must have reached to be current. This is the index
    /// of the map's last change, or of the session's join if that is later. The index of the last entry would be
    /// correct too, but then every entry, such as another session's join, would make all sessions fetch the map.
    fn map_index(&self, session: SessionId) -> LogIndex {
        match (&self.coordinator, self.state.sessions().get(&session)) {
            (Some(coordinator), Some(known)) => coordinator.map_index.max(known.joined),
            _ => self.state.applied(),
        }
    }

    /// Returns the journals of dead sessions that this session must replay. Every session asks with each keepalive,
    /// once a second, so the list for all sessions is computed only once per log entry.
    fn replay_orders(&mut self, session: SessionId) -> Vec<ReplayOrder> {
        let applied = self.state.applied();
        if self.replay_orders.0 != applied {
            self.replay_orders = (applied, self.state.replay_orders().collect());
            self.replay_orders.1.sort_by_key(|(by, _)| *by);
        }
        let orders = &self.replay_orders.1;
        let first = orders.partition_point(|(by, _)| *by < session);
        let its = orders[first..].iter().take_while(|(by, _)| *by == session);
        its.map(|(_, order)| order.clone()).collect()
    }

    /// Rejects a renewal. A server gets no reply, because it learns from the log that it was declared lost.
    pub(super) fn deny(&mut self, renewal: Renewal<ReplyTo>, out: &mut Vec<Output>) {
        if let Renewal::Session {
            session,
            nonce,
            reply,
        } = renewal
        {
            let why = self.renewal_refusal(session, nonce);
            self.answer(reply, CallAnswer::Refused(why), out);
        }
    }

    fn renewal_refusal(&self, session: SessionId, nonce: u128) -> CommandRefusal {
        match self.state.sessions().get(&session) {
            None => CommandRefusal::NoSuchSession,
            Some(known) if known.nonce != nonce => CommandRefusal::NotYours,
            Some(_) => CommandRefusal::SessionDead,
        }
    }
}

/// Converts a call that maps directly to a log command.
fn command(asked: Call) -> Option<Command> {
    Some(match asked {
        Call::Join {
            nonce,
            name,
            versions,
            attests,
        } => Command::Join(Join {
            nonce,
            name,
            versions,
            attests,
        }),
        Call::Goodbye { session, .. } => Command::Goodbye { session },
        Call::OpenLockspace {
            session,
            name,
            options,
            ..
        } => Command::OpenLockspace {
            session,
            name,
            options,
        },
        Call::LeaveLockspace {
            session, lockspace, ..
        } => Command::LeaveLockspace { session, lockspace },
        Call::Replayed { replay, .. } => Command::Replayed(replay),
        Call::Evict { session } => Command::Expire {
            session,
            why: Death::Evicted,
        },
        Call::FenceConfirmed { session } => Command::FenceResult {
            session,
            outcome: FenceOutcome::Done(Fenced::Operator),
        },
        Call::AddServer { .. } | Call::RemoveServer { .. } | Call::KeepAlive { .. } | Call::Map => {
            return None;
        }
    })
}
