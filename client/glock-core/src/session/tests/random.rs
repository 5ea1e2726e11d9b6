//! Runs a client session against a model of the lock servers, with random operations and failures. Each request must be
//! applied once and answered once, and the session must agree with the masters on its locks or end with its lease.
//!
//! Run one seed again with `GLOCKWORK_SEED=17 cargo test -p glock-core --lib session::tests::random`.

use alloc::collections::BTreeSet;

use glockwork_testing::seeds;

use super::cluster::Cluster;
use super::*;

const RESOURCES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// A session, its cluster, and the messages in flight between them.
struct World {
    now: Tick,
    cluster: Cluster,
    session: Session,
    calls: Vec<(CallId, Call, Tick)>,
    /// When the cluster may declare the session dead.
    expires: Tick,
    /// Streams that the session is opening.
    opening: Vec<(StreamId, u64, link::Hello)>,
    /// The tickets (numbers) of unanswered requests.
    unanswered: BTreeSet<u64>,
    next_ticket: u64,
    answered: u64,
    /// Whether all calls fail from now on.
    silent: bool,
    is_lost: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let slots = RESOURCES.map(|resource| SlotId::of(SPACE, &name(resource)));
        let now = Tick(0);
        let mut world = Self {
            now,
            cluster: Cluster::new(seed, &slots),
            session: Session::new(now, config(seed)),
            calls: Vec::new(),
            expires: Tick(0),
            opening: Vec::new(),
            unanswered: BTreeSet::new(),
            next_ticket: 1,
            answered: 0,
            silent: false,
            is_lost: false,
        };
        world.input(Input::Clock);
        world
    }

    fn input(&mut self, input: Input) {
        let mut out = Vec::new();
        self.session.step(self.now, input, &mut out);
        assert_eq!(invariants::check(&self.session), Ok(()));
        for output in out {
            let refused = matches!(
                output,
                Output::Answer {
                    answer: Outcome::Failed(Failure::Over),
                    ..
                }
            );
            assert!(!self.is_lost || refused, "{output:?} after the end");
            self.output(output);
        }
        let lives = self.session.phase() == SessionPhase::Live;
        assert!(
            !lives || self.now < self.expires,
            "the session has outlived its lease"
        );
    }

    fn output(&mut self, output: Output) {
        match output {
            Output::Call { call, request, .. } => self.calls.push((call, *request, self.now)),
            Output::Open {
                stream,
                endpoint,
                hello,
            } => {
                let server = endpoint.as_str().parse().expect("a server");
                self.opening.push((stream, server, hello));
            }
            Output::Send { stream, message } => {
                if let Some(queue) = self.cluster.to_server.get_mut(&stream) {
                    queue.push_back(message);
                }
            }
            Output::Close { stream } => self.cluster.break_stream(stream),
            Output::Answer {
                tag: ticket,
                answer,
            } => {
                let known = self.unanswered.remove(&ticket.0);
                assert!(known, "{ticket:?} is answered twice: {answer:?}");
                self.answered += 1;
            }
            Output::Lost { why } => {
                assert_eq!(why, Loss::Lease);
                self.is_lost = true;
            }
            _ => {}
        }
    }

    fn answer_call(&mut self, at: usize, fails: bool) {
        let (call, request, sent) = self.calls.swap_remove(at);
        let answer = match request {
            _ if fails => CallAnswer::Failed,
            Call::Join { .. } => joined(),
            Call::KeepAlive { .. } => alive(self.cluster.whole_map().index.0),
            Call::Map => CallAnswer::Map(self.cluster.whole_map()),
            Call::OpenLockspace { .. } => opened(),
            _ => CallAnswer::Done,
        };
        let joins = matches!(answer, CallAnswer::Joined { .. });
        if matches!(answer, CallAnswer::Joined { .. } | CallAnswer::Alive { .. }) {
            // The cluster's lease begins no earlier than the call's send time.
            self.expires = self.expires.max(Timing::DEFAULT.session_expires(sent));
        }
        self.input(Input::Answered { call, answer });
        if joins && !self.is_lost {
            self.unanswered.insert(0);
            self.input(open_space(0));
        }
    }

    fn open(&mut self, at: usize, fails: bool) {
        let (stream, server, hello) = self.opening.remove(at);
        if fails {
            self.input(Input::Closed { stream });
        } else {
            // The server would refuse the hello of an older stream that arrives late.
            self.opening.retain(|&(_, other, _)| other != server);
            self.cluster.hello(server, stream, &hello);
        }
    }

    fn deliver(&mut self, stream: StreamId) {
        let queue = self.cluster.to_client.get_mut(&stream);
        if let Some(message) = queue.and_then(alloc::collections::VecDeque::pop_front) {
            self.input(Input::Received { stream, message });
        }
    }

    fn any_stream(&mut self) -> Option<StreamId> {
        let streams: Vec<StreamId> = self.cluster.streams.keys().copied().collect();
        let count = streams.len() as u64;
        (count > 0).then(|| streams[self.cluster.rng.below(count) as usize])
    }

    fn any_slot(&mut self) -> SlotId {
        let resource = RESOURCES[self.cluster.rng.below(6) as usize];
        SlotId::of(SPACE, &name(resource))
    }

    fn operate(&mut self) {
        let rng = &mut self.cluster.rng;
        let lock = rng.below(12);
        let mode = Mode::ALL[rng.below(6) as usize];
        let tries = RequestFlags::NOQUEUE;
        let flags = if rng.one_in(3) { tries } else { NONE };
        let resource = RESOURCES[lock as usize % 6];
        let kind = match rng.below(8) {
            0..=2 => request(lock, resource, mode, flags),
            3..=5 => convert(lock, mode, flags),
            6 => unlock(lock),
            _ => OperationKind::Cancel { lock: LockId(lock) },
        };
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.unanswered.insert(ticket);
        let ticket = Ticket(ticket);
        self.input(Input::Request(ticket, Request::Lock(kind)));
    }

    /// Performs one random step. If `with_faults`, that may be a new operation, a move of a slot (shard) or a failure.
    fn random_step(&mut self, with_faults: bool) {
        self.now = self.now.plus(self.cluster.rng.below(2000));
        let fails = with_faults && self.cluster.rng.one_in(6);
        let choice = self.cluster.rng.below(100);
        match choice {
            0..=14 if !self.calls.is_empty() => {
                let at = self.cluster.rng.below(self.calls.len() as u64);
                self.answer_call(at as usize, fails || self.silent);
            }
            15..=24 if !self.opening.is_empty() => {
                let at = self.cluster.rng.below(self.opening.len() as u64);
                self.open(at as usize, fails);
            }
            25..=49 => {
                if let Some(stream) = self.any_stream() {
                    self.deliver(stream);
                }
            }
            50..=69 => {
                if let Some(stream) = self.any_stream() {
                    self.cluster.process_message(stream);
                }
            }
            70..=77 => {
                let server = self.cluster.rng.below(3) + 1;
                self.cluster.apply(server);
            }
            78..=81 => {
                let slot = self.any_slot();
                self.cluster.grant(slot);
            }
            82..=89 if with_faults => self.operate(),
            90 if fails => {
                let server = self.cluster.rng.below(3) + 1;
                self.cluster.kill(server);
                // `close_dead_streams` reports the server's broken streams to the session.
            }
            91 if with_faults => {
                let slot = self.any_slot();
                self.cluster.move_slot(slot);
            }
            92 if fails => {
                let slot = self.any_slot();
                self.cluster.recover_slot(slot);
            }
            93 if fails => {
                if let Some(stream) = self.any_stream() {
                    self.cluster.break_stream(stream);
                    self.input(Input::Closed { stream });
                }
            }
            _ => self.input(Input::Clock),
        }
        self.close_dead_streams();
    }

    /// Reports to the session that its streams to dead servers are closed.
    fn close_dead_streams(&mut self) {
        for stream in self.session.streams_open() {
            let opening = self.opening.iter().any(|&(id, ..)| id == stream);
            if !opening && !self.cluster.streams.contains_key(&stream) {
                self.input(Input::Closed { stream });
            }
        }
    }

    /// Checks that the session and the masters agree on all locks.
    fn compare(&self) {
        for (id, lock) in self.session.book.iter() {
            let table = &self.cluster.tables[&lock.slot];
            let held = table.locks.get(&id).and_then(|held| held.granted);
            assert_eq!(lock.granted, held, "{id:?}");
        }
        let locks = self.cluster.tables.values().map(|table| table.locks.len());
        assert_eq!(locks.sum::<usize>(), self.session.book.len());
    }
}

/// In one of this many runs, the cluster stops answering calls halfway.
const ONE_FALLS_SILENT_IN: u64 = 6;

fn run(seed: u64) -> [u64; 4] {
    let mut world = World::new(seed);
    for at in 0..3000 {
        world.silent = at > 1500 && seed.is_multiple_of(ONE_FALLS_SILENT_IN);
        world.random_step(true);
    }
    for _ in 0..20_000 {
        let silent = world.silent && !world.is_lost;
        if !silent && world.unanswered.is_empty() {
            break;
        }
        world.random_step(false);
    }
    assert!(
        world.unanswered.is_empty(),
        "{:?} are not answered",
        world.unanswered
    );
    assert_eq!(
        world.is_lost, world.silent,
        "the session is lost exactly if the cluster is silent"
    );
    if !world.is_lost {
        world.compare();
    }
    let (cluster, is_lost) = (&world.cluster, u64::from(world.is_lost));
    [world.answered, cluster.recoveries, cluster.moves, is_lost]
}

#[test]
fn every_operation_is_applied_once_and_answered_once() {
    let mut sums = [0; 4];
    for seed in seeds::given().unwrap_or(1..61) {
        std::println!("GLOCKWORK_SEED={seed}");
        for (sum, count) in sums.iter_mut().zip(run(seed)) {
            *sum += count;
        }
    }
    std::println!("operations, recoveries, moves, losses: {sums:?}");
    let minimums = [1000, 100, 100, 5];
    let enough = sums.iter().zip(minimums).all(|(&sum, min)| sum > min);
    assert!(seeds::given().is_some() || enough, "{sums:?}");
}
