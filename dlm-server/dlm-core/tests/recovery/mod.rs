//! A property test that replaces the master of a slot while clients keep working and lose messages. A *slot* is a shard
//! of the lock resources, and its *master* has its lock table. In a *recovery* the new master rebuilds the table from
//! *claims*, the clients' records of their locks. In a planned *move* it receives the old table. If a session dies
//! before it claims, the lockspace is *closed* (grants wait) until the session is *purged*.
//!
//! After every recovery: no honest client is evicted, no lock is lost, waiters that received a queue position keep
//! their order, new fencing tokens exceed earlier ones, and every value block is preserved or marked invalid. After
//! every move the table is unchanged.

mod client;
mod faults;
mod pieces;

use std::collections::{BTreeMap, HashSet};

use client::{Client, LOCKSPACE, padded};
use dlm_core::deadlock::Queue;
use dlm_core::detail::ResourceDetail;
use dlm_core::recovery::{Begin, Claim, Config, Member, PhaseName, SlotInput, SlotMaster};
use dlm_core::recovery::{ClaimedState, SlotOutput, Standing};
use dlm_core::{Epoch, Input, Limits, LockId, Mode, OpId, Output, Owner};
use dlm_core::{RequestFlags as F, ResourceName, SessionId, SlotId, Status, Tick};
use dlm_core::{ValueBlock, invariants};
use glockwork_testing::effort::is_long;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::against_model::History;
use crate::against_model::operations::{flags, options};

const CONFIG: Config = Config {
    limits: Limits::DEFAULT,
    seed: 3,
    reassert_us_max: 1_000_000,
    waiting_per_session_max: 8,
};

/// Returns a slot and three resource names in it.
fn names() -> (SlotId, Vec<ResourceName>) {
    let all = (0..10_000_u32).map(|n| ResourceName::new(&n.to_le_bytes()).expect("a name"));
    let slot = SlotId::new(7).expect("a slot");
    let names = all.filter(|name| SlotId::of(LOCKSPACE, name) == slot);
    (slot, names.take(3).collect())
}

/// A random action. The first number selects a session, and the second a resource (`Request`) or one of the session's
/// locks. The `Option<u8>` of `Convert` and `Unlock` is the byte that fills the value block.
#[derive(Clone, Debug)]
enum Op {
    Request(u8, u8, Mode, F),
    Convert(u8, u8, Mode, F, Option<u8>),
    Unlock(u8, u8, Option<u8>),
    /// Drops messages from now on: from the session if `true`, otherwise to it.
    Cut(u8, bool),
    /// The master is lost. Optionally, a session dies before it can claim.
    Lose(Option<u8>),
    /// The slot moves as planned.
    Move,
}

/// The flags of a request, each with its probability in percent.
const OF_REQUEST: &[(F, u32)] = &[
    (F::NOQUEUE, 10),
    (F::VALBLK, 60),
    (F::HEADQUE, 8),
    (F::NOORDER, 8),
    (F::ALTPR, 6),
    (F::ALTCW, 6),
];

const OF_CONVERT: &[(F, u32)] = &[
    (F::NOQUEUE, 10),
    (F::VALBLK, 60),
    (F::IVVALBLK, 6),
    (F::QUECVT, 8),
    (F::CONVDEADLK, 20),
    (F::NODLCKWT, 8),
    (F::HEADQUE, 8),
    (F::NOORDER, 8),
    (F::ALTPR, 10),
    (F::ALTCW, 10),
];

fn op() -> impl Strategy<Value = Op> {
    let (session, pick) = (0..3_u8, 0..12_u8);
    let mode = (0..6_u8).prop_map(|number| Mode::from_number(number).expect("six modes"));
    let value = prop_oneof![1 => Just(None), 4 => (1..=250_u8).prop_map(Some)];
    prop_oneof![
        8 => (session.clone(), 0..3_u8, mode.clone(), flags(OF_REQUEST))
            .prop_map(|(session, name, mode, flags)| Op::Request(session, name, mode, flags)),
        12 => (session.clone(), pick.clone(), mode, flags(OF_CONVERT), value.clone())
            .prop_map(|(session, lock, mode, flags, value)| Op::Convert(session, lock, mode, flags, value)),
        5 => (session.clone(), pick, value).prop_map(|(session, lock, value)| Op::Unlock(session, lock, value)),
        2 => (session.clone(), any::<bool>()).prop_map(|(session, sends)| Op::Cut(session, sends)),
        2 => prop_oneof![4 => Just(None), 1 => session.prop_map(Some)].prop_map(Op::Lose),
        1 => Just(Op::Move),
    ]
}

struct World {
    slot: SlotId,
    names: Vec<ResourceName>,
    master: SlotMaster,
    clients: BTreeMap<SessionId, Client>,
    now: Tick,
    /// The last number used as an operation id or lock id.
    last: u64,
    session_last: u64,
    history: History,
    /// Values that were sent to be stored since the last recovery, by resource.
    sent: HashSet<(Vec<u8>, ValueBlock)>,
}

type Checked = Result<(), TestCaseError>;

impl World {
    fn new() -> Self {
        let (slot, names) = names();
        let clients: BTreeMap<SessionId, Client> = (1..=3)
            .map(|session| (SessionId(session), Client::new()))
            .collect();
        let begin = begin(slot, Epoch(1), std::iter::empty());
        let mut out = Vec::new();
        let mut master = SlotMaster::recover(Tick(0), CONFIG, &begin, &mut out);
        assert_eq!(out, [SlotOutput::Serving]);
        for &session in clients.keys() {
            join(&mut master, session);
        }
        Self {
            slot,
            names,
            master,
            clients,
            now: Tick(1),
            last: 0,
            session_last: 3,
            history: History::default(),
            sent: HashSet::new(),
        }
    }

    fn session(&self, index: u8) -> SessionId {
        let index = usize::from(index) % self.clients.len();
        *self.clients.keys().nth(index).expect("three sessions")
    }

    fn run(&mut self, op: &Op) -> Checked {
        self.now = self.now.plus(1);
        self.last += 1;
        match *op {
            Op::Request(session, name, mode, flags) => {
                let name = self.names[usize::from(name)].clone();
                let input = Input::Request {
                    session: self.session(session),
                    op: OpId(self.last),
                    lockspace: LOCKSPACE,
                    lock: LockId(self.last),
                    name,
                    mode,
                    flags,
                    owner: Owner(0),
                };
                self.send(input)
            }
            Op::Convert(session, pick, mode, flags, value) => {
                self.convert(session, pick, (mode, flags), value)
            }
            Op::Unlock(session, pick, value) => self.unlock(session, pick, value),
            Op::Cut(session, sends) => {
                let session = self.session(session);
                let client = self.clients.get_mut(&session).expect("a live client");
                if sends {
                    client.sends = false;
                } else {
                    client.hears = false;
                }
                Ok(())
            }
            Op::Lose(dies) => self.lose_master(dies.map(|index| self.session(index))),
            Op::Move => self.move_as_planned(),
        }
    }

    fn convert(
        &mut self,
        session: u8,
        pick: u8,
        (mode, flags): (Mode, F),
        value: Option<u8>,
    ) -> Checked {
        let session = self.session(session);
        let idle = |lock: &client::Lock| lock.pending.is_empty();
        let Some((lock, held, name)) = self.pick(session, pick, idle) else {
            return Ok(());
        };
        let mut flags = flags;
        if flags.contains(F::NOQUEUE) {
            flags.remove(F::CONVDEADLK);
        }
        if held.is_none_or(|held| held.is_down_to(mode)) {
            flags.remove(F::QUECVT);
        }
        let value = value.map(|byte| self.new_value(&name, byte));
        self.send(Input::Convert {
            session,
            op: OpId(self.last),
            lock,
            mode,
            flags,
            owner: Owner(0),
            value,
        })
    }

    fn unlock(&mut self, session: u8, pick: u8, value: Option<u8>) -> Checked {
        let session = self.session(session);
        let has_no_unlock_or_try = |lock: &client::Lock| {
            let last = lock.pending.last();
            let tries = last.is_some_and(|it| match it.input {
                Input::Unlock { .. } => true,
                Input::Request { flags, .. } | Input::Convert { flags, .. } => {
                    flags.contains(F::NOQUEUE)
                }
                _ => false,
            });
            !tries
        };
        // With a conversion unanswered, the client would not know which mode it unlocks from.
        let can_unlock = |lock: &client::Lock| {
            has_no_unlock_or_try(lock) && (lock.pending.is_empty() || lock.held.is_none())
        };
        let Some((lock, _, name)) = self.pick(session, pick, can_unlock) else {
            return Ok(());
        };
        let value = value.map(|byte| self.new_value(&name, byte));
        self.send(Input::Unlock {
            session,
            op: OpId(self.last),
            lock,
            flags: F::VALBLK,
            value,
        })
    }

    /// Makes a value of eight equal bytes, and records that it is sent for this resource.
    fn new_value(&mut self, name: &ResourceName, byte: u8) -> ValueBlock {
        let value = ValueBlock::new(&[byte; 8]).expect("a value");
        self.sent.insert((name.as_bytes().to_vec(), value.clone()));
        value
    }

    /// Selects one of the session's locks that satisfy `wanted`. Returns its id, held mode and resource.
    fn pick(
        &self,
        session: SessionId,
        pick: u8,
        wanted: impl Fn(&client::Lock) -> bool,
    ) -> Option<(LockId, Option<Mode>, ResourceName)> {
        let locks = &self.clients[&session].locks;
        let fitting: Vec<_> = locks.iter().filter(|(_, lock)| wanted(lock)).collect();
        let &(&id, lock) = fitting.get(usize::from(pick) % fitting.len().max(1))?;
        Some((id, lock.held, lock.name.clone()))
    }

    /// Sends a client's operation, which may be lost.
    fn send(&mut self, input: Input) -> Checked {
        let (Input::Request { session, .. }
        | Input::Convert { session, .. }
        | Input::Unlock { session, .. }) = input
        else {
            unreachable!("clients only request, convert and unlock")
        };
        let client = self.clients.get_mut(&session).expect("a live client");
        client.sent(&input);
        if !client.sends {
            return Ok(());
        }
        self.operate(input)
    }

    fn operate(&mut self, operation: Input) -> Checked {
        let epoch = self.master.epoch();
        let out = self.step(SlotInput::Operation { epoch, operation });
        self.deliver(&out)
    }

    fn step(&mut self, input: SlotInput) -> Vec<SlotOutput> {
        let mut out = Vec::new();
        self.master.step(self.now, input, &mut out);
        out
    }

    /// Checks the table and the master's outputs, and passes each output to its client unless that one is cut off.
    fn deliver(&mut self, out: &[SlotOutput]) -> Checked {
        self.check_invariants()?;
        for output in out {
            let output = match output {
                SlotOutput::Table(output) => output,
                SlotOutput::Serving => continue,
                other => {
                    return Err(TestCaseError::fail(format!("{other:?}")));
                }
            };
            self.check_token(output)?;
            let (Output::Done { session, .. }
            | Output::Queued { session, .. }
            | Output::Blocking { session, .. }) = output
            else {
                continue;
            };
            if let Some(client) = self.clients.get_mut(session).filter(|client| client.hears) {
                client.heard(output);
            }
        }
        Ok(())
    }

    /// Checks that a grant's token exceeds those of all earlier incompatible grants.
    fn check_token(&mut self, output: &Output) -> Checked {
        let Output::Done {
            session,
            lock,
            status: Status::Granted,
            mode: Some(mode),
            token,
            ..
        } = output
        else {
            return Ok(());
        };
        let views = self.master.table().view(None);
        let has_lock = |view: &&dlm_core::deadlock::ResourceView| {
            let mut locks = view.locks.iter();
            locks.any(|it| (it.session, it.lock) == (*session, *lock))
        };
        let Some(view) = views.iter().find(has_lock) else {
            return Ok(());
        };
        let resource = (view.lockspace, view.name.clone());
        self.history.check(&resource, *mode, *token)?;
        // A token that never reached its client was never used.
        if self.clients.get(session).is_some_and(|client| client.hears) {
            self.history.record(resource, *mode, *token);
        }
        Ok(())
    }

    /// Loses the master and the session `dies`, then recovers the slot and checks the result.
    fn lose_master(&mut self, dies: Option<SessionId>) -> Checked {
        let before = self.master.table().detail(None);
        let epoch = Epoch(self.master.epoch().0 + 1);
        let begin = begin(self.slot, epoch, self.clients.keys().copied());
        let mut out = Vec::new();
        self.master = SlotMaster::recover(self.now, CONFIG, &begin, &mut out);
        prop_assert_eq!(&out, &[]);
        let (mut claimed, mut to_resend) = (Vec::new(), Vec::new());
        let sessions: Vec<SessionId> = self.clients.keys().copied().collect();
        for session in sessions {
            prop_assert_eq!(self.master.phase(), PhaseName::Recovering);
            if dies == Some(session) {
                self.clients.remove(&session);
                out.extend(self.step(SlotInput::Died { session }));
                continue;
            }
            let client = self.clients.get_mut(&session).expect("a live client");
            (client.sends, client.hears) = (true, true);
            let (claims, tries) = client.claims();
            to_resend.extend(tries);
            claimed.extend(claims.iter().map(|claim| (session, claim.clone())));
            out.extend(self.step(SlotInput::Claims {
                session,
                epoch,
                claims,
                done: true,
            }));
        }
        prop_assert_eq!(self.master.phase(), PhaseName::Serving);
        self.check_rebuilt(&claimed, &out, dies.is_some())?;
        self.check_positions(&claimed)?;
        self.deliver(&out)?;
        for input in to_resend {
            self.operate(input)?;
        }
        self.check_values(&before, &claimed)?;
        self.sent.clear();
        if let Some(session) = dies {
            self.purge(session)?;
        }
        self.check_invariants()
    }

    /// Purges a dead session, and lets a new one join so that there are always three.
    fn purge(&mut self, session: SessionId) -> Checked {
        let dirty = true;
        let out = self.step(SlotInput::Purged { session, dirty });
        self.deliver(&out)?;
        self.session_last += 1;
        let session = SessionId(self.session_last);
        self.clients.insert(session, Client::new());
        join(&mut self.master, session);
        Ok(())
    }

    /// Checks that the table has exactly the claimed locks, and that none is stronger than claimed unless a reply
    /// granted it. If `closed`, a session died before it claimed, so no waiter may have been granted.
    fn check_rebuilt(
        &self,
        claimed: &[(SessionId, Claim)],
        out: &[SlotOutput],
        closed: bool,
    ) -> Checked {
        let views = self.master.table().view(None);
        let mut locks = BTreeMap::new();
        for view in &views {
            for lock in &view.locks {
                locks.insert((lock.session, lock.lock), (view.name.clone(), lock));
            }
        }
        let answer_to = |session: SessionId, op: OpId| {
            out.iter().find_map(|output| match output {
                SlotOutput::Table(Output::Done {
                    session: to,
                    op: of,
                    status,
                    ..
                }) if (*to, *of) == (session, op) => Some(*status),
                _ => None,
            })
        };
        let mut expected = 0;
        for (session, claim) in claimed {
            let found = locks.get(&(*session, claim.lock));
            match claim.stands {
                ClaimedState::Granted { mode, unanswered } => {
                    let held = found.and_then(|(_, lock)| lock.granted);
                    prop_assert_eq!(held, Some(mode), "{:?}", claim);
                    let answer = unanswered.map(|op| answer_to(*session, op));
                    prop_assert!(answer.is_none_or(|it| it == Some(Status::Granted)));
                }
                ClaimedState::Converting { op, held, .. } => {
                    let (_, lock) = found.ok_or_else(|| TestCaseError::fail("forgotten"))?;
                    let answer = answer_to(*session, op);
                    let waits = lock.queue == Queue::Converting;
                    prop_assert_eq!(answer.is_none(), waits, "{:?}", claim);
                    prop_assert!(
                        answer == Some(Status::Granted)
                            || lock.granted == Some(held)
                            || lock.granted == Some(Mode::Nl)
                    );
                    prop_assert!(!closed || answer != Some(Status::Granted), "closed");
                }
                ClaimedState::Waiting { op, .. } => {
                    let (_, lock) = found.ok_or_else(|| TestCaseError::fail("forgotten"))?;
                    let answer = answer_to(*session, op);
                    prop_assert_eq!(answer.is_none(), lock.granted.is_none(), "{:?}", claim);
                    prop_assert!(!closed || answer.is_none(), "answered while closed");
                }
                ClaimedState::Unlocked { op, ends } => {
                    prop_assert!(found.is_none());
                    for op in ends.into_iter().chain([op]) {
                        prop_assert_eq!(answer_to(*session, op), Some(Status::Unlocked));
                    }
                    continue;
                }
            }
            expected += 1;
        }
        prop_assert_eq!(locks.len(), expected, "a lock that nobody claimed");
        Ok(())
    }

    /// Checks that waiters keep the queue positions they had received, and wait in that order.
    fn check_positions(&self, claimed: &[(SessionId, Claim)]) -> Checked {
        let views = self.master.table().view(None);
        let mut locks = BTreeMap::new();
        for view in &views {
            for lock in &view.locks {
                locks.insert((lock.session, lock.lock), lock);
            }
        }
        for view in &views {
            for queue in [Queue::Converting, Queue::Waiting] {
                let waits = view.locks.iter().filter(|lock| lock.queue == queue);
                let plain = waits.filter(|lock| !lock.flags.contains(F::HEADQUE));
                let serials: Vec<u64> = plain.map(|lock| lock.serial).collect();
                prop_assert!(serials.is_sorted(), "{:?}", serials);
            }
        }
        for (session, claim) in claimed {
            if let (Some(serial), Some(lock)) = (claim.serial(), locks.get(&(*session, claim.lock)))
            {
                // A conversion may lose its position: the master submits it again if it would deadlock in its old one.
                let arrives_again = matches!(claim.stands, ClaimedState::Converting { .. });
                let stays = lock.queue == Queue::Granted || lock.serial == serial;
                prop_assert!(stays || arrives_again, "{:?}", claim);
            }
        }
        Ok(())
    }

    /// Checks that each value is unchanged, was sent by a client, or is invalid. It must stay valid if a client knows
    /// it and holds a lock that excludes writers.
    fn check_values(&self, before: &[ResourceDetail], claimed: &[(SessionId, Claim)]) -> Checked {
        for now in self.master.table().detail(None) {
            let was = before.iter().find(|it| it.name == now.name);
            let was_value = was.and_then(|it| it.value.clone());
            let is_claimed = claimed.iter().any(|(_, claim)| {
                claim.name == now.name && !matches!(claim.stands, ClaimedState::Unlocked { .. })
            });
            let Some(value) = now.value else {
                // If no client claims a lock on the resource, none can expect a value.
                let lost = was_value.is_some() && is_claimed;
                prop_assert!(!lost, "value lost silently: {:?}, {:?}", was, claimed);
                continue;
            };
            let kept = was.is_some_and(|it| it.value_valid) && was_value.as_ref() == Some(&value);
            let sent = self
                .sent
                .contains(&(now.name.as_bytes().to_vec(), padded(&value)));
            prop_assert!(
                !now.value_valid || kept || sent,
                "{:?}, was {:?}",
                value,
                was
            );
            let mut knows = claimed.iter().filter(|(_, claim)| {
                let known = claim.value.as_ref();
                claim.name == now.name
                    && claim.held() > Some(Mode::Cr)
                    && claim.held() == claim.granted
                    && known.is_some_and(|it| it.valid && it.sequence == claim.value_sequence)
                    && matches!(
                        claim.stands,
                        ClaimedState::Granted {
                            unanswered: None,
                            ..
                        }
                    )
            });
            let marked = claimed
                .iter()
                .any(|(_, claim)| claim.flags.contains(F::IVVALBLK));
            let unlocks = claimed
                .iter()
                .any(|(_, claim)| matches!(claim.stands, ClaimedState::Unlocked { .. }));
            prop_assert!(
                now.value_valid || marked || unlocks || knows.next().is_none(),
                "the value is invalid although a lock that excludes writers knew it"
            );
        }
        Ok(())
    }

    fn check_invariants(&self) -> Checked {
        let checked = invariants::check(self.master.table());
        prop_assert!(checked.is_ok(), "{checked:?}");
        Ok(())
    }

    fn move_as_planned(&mut self) -> Checked {
        let before = self.master.table().detail(None);
        let epoch = Epoch(self.master.epoch().0 + 1);
        let begin = begin(self.slot, epoch, self.clients.keys().copied());
        let mut asked = Vec::new();
        let mut next = SlotMaster::arrive(CONFIG, &begin, &mut asked);
        let streams = Vec::new();
        let mut out = self.step(SlotInput::Leave { streams });
        while let Some(SlotOutput::Image(chunk)) = out.pop() {
            let mut next_out = Vec::new();
            next.step(self.now, SlotInput::Image(chunk), &mut next_out);
            if let Some(SlotOutput::ImageWanted { chunk }) = next_out.last() {
                out = self.step(SlotInput::ImageWanted { chunk: *chunk });
            }
        }
        prop_assert_eq!(next.phase(), PhaseName::Serving);
        prop_assert_eq!(next.table().detail(None), before);
        let (now, was) = (next.table().view(None), self.master.table().view(None));
        prop_assert_eq!(now, was);
        self.master = next;
        Ok(())
    }
}

fn begin(slot: SlotId, epoch: Epoch, sessions: impl Iterator<Item = SessionId>) -> Begin {
    let member = |session| Member {
        session,
        lockspaces: vec![LOCKSPACE],
        standing: Standing::Live,
    };
    Begin {
        slot,
        epoch,
        lockspaces: vec![(LOCKSPACE, options())],
        members: sessions.map(member).collect(),
    }
}

fn join(master: &mut SlotMaster, session: SessionId) {
    let mut out = Vec::new();
    master.step(Tick(0), SlotInput::Joined { session }, &mut out);
    let opened = SlotInput::LockspaceOpened {
        session,
        lockspace: LOCKSPACE,
        options: options(),
    };
    master.step(Tick(0), opened, &mut out);
    assert_eq!(out, []);
}

fn run(ops: &[Op]) -> Checked {
    let mut world = World::new();
    for op in ops {
        world.run(op)?;
    }
    world.lose_master(None)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if is_long() { 60_000 } else { 600 }))]

    #[test]
    fn recovery_and_moves_preserve_the_state_that_clients_saw(ops in vec(op(), 1..80)) {
        run(&ops)?;
    }
}
