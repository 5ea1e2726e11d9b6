//! A random test of the agent's state machine.
//!
//! The agent can be restarted at any moment, with messages in flight in both directions, which gives too many cases for
//! individual tests. Here, simulated programs make random calls to the state machine, and a real lock table acts as the
//! master. The test delays messages, restarts the agent and ends sessions at random.
//!
//! After every step, the test checks that the journal matches the state in memory, and that no program relies on a
//! stronger mode than the master has granted. It then clones the simulation, and restarts the clone's agent from the
//! journal. Once all messages have been delivered, the agent and the master must agree on the locks.

use std::collections::{BTreeMap, VecDeque};
use std::panic::catch_unwind;

use dlm_core::link::{Event, OperationKind};
use dlm_core::operation::{self, Operation};
use dlm_core::outputs::Outputs;
use dlm_core::recovery::surely_held;
use dlm_core::{Limits, LockId, LockTable, LockspaceId, LogIndex, Mode, OpId, Owner};
use dlm_core::{RequestFlags, SessionId, Status, Tick};
use dlm_locks::internal::Report;
use dlm_socket::{Call, EUNLOCK, Kind, Reply};
use glock_core::session::{Completion, Grant, Identity, Outcome, Request};
use glockwork_testing::{effort, seeds};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::{Action, AgentState, Caller, Input, Ticket};
use crate::journal::Saved;
use crate::options::Policy;
use crate::records::{self, Lock};

const PROGRAMS: usize = 3;
const STEPS: usize = 150;
const LOCKSPACE: LockspaceId = LockspaceId(1);

/// A program with at most one lock.
#[derive(Clone, Default)]
struct Program {
    opened: Option<Reply>,
    lock: u32,
    /// The mode that the program may rely on.
    holds: Option<Mode>,
    /// The program's pending call, and whether the agent state has accepted it.
    call: Option<(Call, bool)>,
}

/// The session and its master, with the messages between them and the agent state.
#[derive(Clone)]
struct Cluster {
    table: LockTable,
    session: SessionId,
    requests: VecDeque<(Ticket, Request)>,
    reports: VecDeque<Report>,
    last_op: u64,
    /// The operations of the running agent that the master has not completed.
    ops: BTreeMap<OpId, (Ticket, Option<OperationKind>)>,
    /// The flags of each lock's last request or conversion.
    flags: BTreeMap<LockId, RequestFlags>,
}

impl Cluster {
    /// Reports the joined session to a newly started agent.
    fn join(&mut self) {
        (self.requests, self.reports, self.ops) = Default::default();
        self.reports.push_back(Report::Joined(Identity {
            session: self.session,
            nonce: 1,
            joined: LogIndex(1),
            lease_us: 1,
        }));
    }

    fn replace_session(&mut self) {
        self.session.0 += 1;
        self.table = LockTable::new(Limits::DEFAULT, 1);
        self.table.add_session(self.session);
        self.join();
    }

    fn answer(&mut self, Ticket(ticket): Ticket, outcome: Outcome, grant: Option<Box<Grant>>) {
        self.reports.push_back(Report::Answer {
            ticket,
            outcome,
            grant,
        });
    }

    fn serve_one(&mut self) {
        let Some((ticket, request)) = self.requests.pop_front() else {
            return;
        };
        self.last_op += 1;
        let (session, op) = (self.session, OpId(self.last_op));
        let (action, kind) = match request {
            Request::Lock(kind) => (operation::Action::Single(kind.clone()), Some(kind)),
            Request::Bulk(kind) => (operation::Action::Bulk(kind), None),
            Request::Open { options, .. } => {
                self.table.open_lockspace(session, LOCKSPACE);
                let opened = Outcome::Opened {
                    lockspace: LOCKSPACE,
                    options: options.unwrap(),
                    replays: Vec::new(),
                };
                return self.answer(ticket, opened, None);
            }
            other => panic!("the agent state never asks for {other:?}"),
        };
        self.ops.insert(op, (ticket, kind));
        let operation = Operation {
            session,
            op,
            action,
        };
        let mut outputs = Outputs::default();
        self.table.operate(Tick(0), &operation, &mut outputs);
        self.table.finish(Tick(0), &mut outputs);
        for (_, event) in outputs.events {
            self.report(event);
        }
    }

    fn report(&mut self, event: Event) {
        match event {
            Event::Done(done) => {
                let (lock, status, mode, token) = (done.lock, done.status, done.mode, done.token);
                let Some((ticket, kind)) = self.ops.remove(&done.op) else {
                    return;
                };
                if let Some(
                    OperationKind::Request { flags, .. } | OperationKind::Convert { flags, .. },
                ) = kind
                {
                    self.flags.insert(lock, flags);
                }
                let grant = mode
                    .filter(|_| status != Status::Unlocked)
                    .map(|mode| Grant {
                        mode,
                        told: mode,
                        token,
                        flags: self.flags.get(&lock).copied().unwrap_or_default(),
                        uses_values: false,
                        value_sequence: 0,
                        value: None,
                    });
                let done = Completion {
                    lock,
                    status,
                    mode,
                    token,
                    flags: done.flags,
                    value: done.value.map(|(_, value)| value),
                };
                self.answer(ticket, Outcome::Lock(done), grant.map(Box::new));
            }
            Event::Purged { op, .. } => {
                if let Some((ticket, _)) = self.ops.remove(&op) {
                    self.answer(ticket, Outcome::Purged { locks: 0 }, None);
                }
            }
            Event::Blocking { lock, mode } => {
                self.reports.push_back(Report::Blocking { lock, mode })
            }
            Event::Queued { .. } | Event::Orphaned { .. } => {}
            other => panic!("a table never sends {other:?}"),
        }
    }
}

/// The simulation's state apart from the agent state: everything that survives a restart of the agent.
#[derive(Clone)]
struct World {
    random: SmallRng,
    now: Tick,
    programs: [Program; PROGRAMS],
    cluster: Cluster,
    journal: Saved,
    /// The journal before the last step, if the test simulates an agent that acts before it journals.
    late_journal: Option<Saved>,
    grants: usize,
}

impl World {
    /// Starts an agent from the journal. Its predecessor's requests may or may not have reached the master.
    fn start(&mut self) -> AgentState {
        for _ in 0..self.random.random_range(0..=self.cluster.requests.len()) {
            self.cluster.serve_one();
        }
        self.cluster.join();
        if let Some(late) = &self.late_journal {
            self.journal = late.clone();
        }
        let mut agent_state =
            AgentState::restore(self.now, Policy::default(), self.journal.clone());
        for lock in agent_state.table.iter() {
            self.journal.locks.insert(lock.id, Box::new(lock.clone()));
        }
        for claim in agent_state
            .saved_session()
            .iter()
            .flat_map(|saved| &saved.locks)
        {
            let claimed = claim.grant.mode;
            assert!(
                self.master_covers(claim.lock, claimed),
                "a new master would get {claim:?}"
            );
        }
        for at in 0..PROGRAMS {
            if let Some((call, false)) = self.programs[at].call.clone() {
                self.call(&mut agent_state, at, call);
            }
        }
        self.finish_iteration(&mut agent_state);
        agent_state
    }

    /// Returns whether the master has granted the lock in `mode` or a stronger mode.
    fn master_covers(&self, lock: LockId, mode: Mode) -> bool {
        let held = self.cluster.table.held(self.cluster.session, lock);
        mode == Mode::Nl || held.is_some_and(|(held, _)| held.is_down_to(mode))
    }

    fn call(&self, agent_state: &mut AgentState, at: usize, call: Call) {
        let caller = Caller {
            process: at as u32 + 1,
            is_privileged: true,
            secret: call.id,
            ..Caller::default()
        };
        agent_state.step(self.now, Input::Call(Box::new(call), caller));
    }

    /// Lets a program make its next call, cancel its wait, or die.
    fn act(&mut self, agent_state: &mut AgentState, at: usize) {
        let (random, program) = (&mut self.random, &mut self.programs[at]);
        let opened = program.opened.clone().unwrap_or_default();
        let mode = *[Mode::Nl, Mode::Nl, Mode::Cw, Mode::Pr, Mode::Ex]
            .choose(random)
            .unwrap();
        let extras = [
            RequestFlags::empty(),
            RequestFlags::NOQUEUE,
            RequestFlags::TIMEOUT,
            RequestFlags::PERSISTENT,
        ];
        let mut flags = *extras.choose(random).unwrap() | RequestFlags::VALBLK;
        let mut kind = Kind::Lock;
        match (&program.call, program.holds, random.random_range(0..10)) {
            (None, ..) if program.opened.is_none() => kind = Kind::Create,
            (None | Some((_, true)), _, 0) => {
                *program = Program::default();
                return agent_state.step(self.now, Input::Closed(Owner(opened.handle)));
            }
            (Some((_, true)), _, 1..3) => (kind, flags) = (Kind::Unlock, RequestFlags::CANCEL),
            (Some(_), ..) => return,
            (None, _, 1) => kind = Kind::Purge,
            (None, None, _) => {}
            (None, Some(_), 2..5) => {
                (kind, flags, program.holds) = (Kind::Unlock, RequestFlags::empty(), None)
            }
            (None, Some(held), _) => {
                flags |= RequestFlags::CONVERT;
                program.holds = Some(surely_held(held, mode, flags));
            }
        }
        let id = random.random();
        let (name, flags) = match kind {
            Kind::Create => (b's', 0),
            _ => (random.random_range(b'a'..=b'b'), flags.bits()),
        };
        let call = Call {
            id,
            handle: opened.handle,
            secret: opened.secret,
            name: vec![name],
            mode: mode as u32,
            flags,
            lock: program.lock,
            waits: matches!(kind, Kind::Lock | Kind::Unlock) && program.call.is_none(),
            timeout_ms: 1,
            ..Call::of(kind)
        };
        program.call.get_or_insert_with(|| (call.clone(), false));
        self.call(agent_state, at, call);
    }

    /// Passes the agent state's reply to the program that made call `id`.
    fn deliver_reply(&mut self, id: u64, reply: &Reply) {
        let mut programs = self.programs.iter_mut();
        let Some(program) =
            programs.find(|it| it.call.as_ref().is_some_and(|(call, _)| call.id == id))
        else {
            return;
        };
        let (call, _) = program.call.take().unwrap();
        match (call.kind(), &reply.completion) {
            _ if reply.errno != 0 => {}
            (Kind::Create, _) => program.opened = Some(reply.clone()),
            (Kind::Purge, _) => {}
            (_, None) => (program.lock, program.call) = (reply.lock, Some((call, true))),
            (Kind::Lock, Some(done)) if done.status == 0 => {
                program.holds = records::mode(call.mode);
                self.grants += 1;
            }
            (_, Some(done)) => assert!(
                done.status != EUNLOCK || call.kind() == Kind::Unlock,
                "{call:?}"
            ),
        }
    }

    /// Journals the agent state's changes, delivers its replies, queues its requests, and checks the invariants.
    fn finish_iteration(&mut self, agent_state: &mut AgentState) {
        let (change, actions) = agent_state.finish();
        if let Some(late) = &mut self.late_journal {
            *late = self.journal.clone();
        }
        for to in &change.replies {
            self.deliver_reply(to.call, &to.reply);
        }
        self.journal.apply(change);
        (self.journal.replies, self.journal.events) = Default::default();
        for action in actions {
            if let Action::Submit(ticket, request) = action {
                self.cluster.requests.push_back((ticket, request));
            }
        }
        self.check(agent_state);
    }

    fn report_one(&mut self, agent_state: &mut AgentState) {
        if let Some(report) = self.cluster.reports.pop_front() {
            agent_state.step(self.now, Input::Session(report));
        }
    }

    fn check(&self, agent_state: &AgentState) {
        assert_eq!(self.journal.machine, agent_state.machine);
        assert!(
            self.journal
                .handles
                .values()
                .eq(agent_state.handles.values())
        );
        let journaled = self.journal.locks.values().map(|lock| &**lock);
        assert!(journaled.eq(agent_state.table.iter()));
        for lock in agent_state.table.iter() {
            assert_eq!(
                agent_state.table.numbered(lock.space(), lock.number),
                Some(lock)
            );
            assert!(
                lock.is_orphan || agent_state.handles.contains_key(&lock.owner()),
                "{lock:?}"
            );
        }
        for program in &self.programs {
            let (Some(mode), Some(opened)) = (program.holds, &program.opened) else {
                continue;
            };
            let space = agent_state.handles[&Owner(opened.handle)].space();
            let lock = agent_state
                .table
                .numbered(space, program.lock)
                .expect("the agent state knows every held lock");
            assert!(
                self.master_covers(lock.id(), mode),
                "the master lacks {mode:?} of {lock:?}"
            );
            assert!(mode == Mode::Nl || agent_state.guards_storage());
        }
    }

    /// Delivers all messages, and checks that the agent state and the master then agree.
    fn deliver_all(&mut self, agent_state: &mut AgentState) {
        while !(self.cluster.requests.is_empty() && self.cluster.reports.is_empty()) {
            self.report_one(agent_state);
            self.cluster.serve_one();
            self.finish_iteration(agent_state);
        }
        let Cluster { table, session, .. } = &self.cluster;
        let (lost, live): (Vec<&Lock>, Vec<&Lock>) =
            agent_state.table.iter().partition(|lock| lock.is_lost);
        for lock in &live {
            assert_eq!(
                table.held(*session, lock.id()).map(|held| held.0),
                lock.held(),
                "{lock:?}"
            );
            assert_eq!(lock.unlocking, None);
        }
        let revived = lost
            .iter()
            .filter(|lock| table.held(*session, lock.id()).is_some());
        assert_eq!(table.locks(), live.len() + revived.count(), "{live:?}");
        for (call, _) in self
            .programs
            .iter()
            .filter_map(|program| program.call.as_ref())
        {
            let waits = |lock: &&Lock| lock.asking.as_ref().is_some_and(|op| op.call == call.id);
            assert!(live.iter().any(waits), "nothing will end {call:?}");
        }
    }
}

/// Returns how many grants the programs got.
fn run(seed: u64, has_late_journal: bool) -> usize {
    let mut world = World {
        random: SmallRng::seed_from_u64(seed),
        now: Tick(1),
        programs: Default::default(),
        cluster: Cluster {
            table: LockTable::new(Limits::DEFAULT, 1),
            session: SessionId(0),
            requests: VecDeque::new(),
            reports: VecDeque::new(),
            last_op: 0,
            ops: BTreeMap::new(),
            flags: BTreeMap::new(),
        },
        journal: Saved::default(),
        late_journal: has_late_journal.then(Saved::default),
        grants: 0,
    };
    world.cluster.replace_session();
    let mut agent_state = world.start();
    for _ in 0..STEPS {
        match world.random.random_range(0..100_usize) {
            0..2 => agent_state = world.start(),
            2..4 => {
                agent_state.step(world.now, Input::SessionLost);
                world.cluster.replace_session();
                let relies = world.programs.iter().any(|it| it.holds > Some(Mode::Nl));
                assert!(
                    agent_state.is_alarmed() || !relies,
                    "storage may depend on a lost lock"
                );
                if agent_state.is_alarmed() {
                    break;
                }
            }
            4..8 => {
                world.now = world.now.plus(600);
                agent_state.step(world.now, Input::Clock);
            }
            8..35 => world.cluster.serve_one(),
            35..65 => world.report_one(&mut agent_state),
            other => world.act(&mut agent_state, other % PROGRAMS),
        }
        world.finish_iteration(&mut agent_state);
        let mut copy = world.clone();
        let mut successor = copy.start();
        copy.deliver_all(&mut successor);
    }
    world.grants
}

#[test]
fn no_program_relies_on_an_ungranted_mode_across_agent_restarts() {
    let mut grants = 0;
    seeds::run_each(
        effort::pick(50, 1000, 30_000),
        "--workspace agent_state::simulation",
        |seed| grants += run(seed, false),
    );
    assert!(grants > 50 || seeds::given().is_some(), "{grants}");
}

#[test]
fn a_dead_programs_conversion_leaves_no_stale_lock_and_no_waiting_orphan() {
    // Regression seeds.
    for seed in [89, 450] {
        run(seed, false);
    }
}

#[test]
fn simulation_detects_an_agent_that_acts_before_it_journals() {
    assert!((0..10).any(|seed| catch_unwind(|| run(seed, true)).is_err()));
}
