//! Tests the simulator itself (the `World`): its datagrams, streams, suspensions and crashes. The processes here only
//! log their inputs, and send what the test orders.

use dlm_core::Tick;

use glockwork_sim::process::{Birth, InputOf, NoDisk, OutputOf};
use glockwork_sim::{Gate, Input, Output, Process, ProcessId, State, StreamKey, World};

/// An order from the test to a process.
#[derive(Clone, Debug)]
enum Order {
    Open(ProcessId, u64),
    /// Send this message over a stream.
    Over(StreamKey, u64),
    Close(StreamKey),
    /// Send this message as a datagram.
    To(ProcessId, u64),
}

/// A process that logs its inputs, with the time by its own clock.
#[derive(Debug, Default)]
struct Logger(Vec<(Tick, String)>);

impl Process for Logger {
    type Message = u64;
    type Order = Order;
    type Disk = NoDisk;
    type Setup = ();

    fn start(
        now: Tick,
        _birth: Birth,
        (): &(),
        _disk: &mut NoDisk,
        out: &mut Vec<OutputOf<Self>>,
    ) -> Self {
        out.push(Output::WakeAt(now.plus(1_000_000)));
        Self::default()
    }

    fn step(&mut self, now: Tick, input: InputOf<Self>, out: &mut Vec<OutputOf<Self>>) {
        let note = match input {
            Input::Order(Order::Open(to, number)) => {
                let message = 0;
                out.push(Output::Open {
                    to,
                    number,
                    message,
                });
                return;
            }
            Input::Order(Order::Over(stream, message)) => {
                out.push(Output::Message { stream, message });
                return;
            }
            Input::Order(Order::Close(stream)) => {
                out.push(Output::Close { stream });
                return;
            }
            Input::Order(Order::To(to, message)) => {
                out.push(Output::Datagram { to, message });
                return;
            }
            Input::Datagram { message, .. } => format!("datagram {message}"),
            Input::Message { message, .. } => format!("message {message}"),
            Input::Opened { .. } => "opened".to_owned(),
            Input::Closed { .. } => "closed".to_owned(),
            Input::Wake => "wake".to_owned(),
            Input::Written { number } => format!("written {number}"),
        };
        self.0.push((now, note));
    }
}

const A: ProcessId = ProcessId(0);
const B: ProcessId = ProcessId(1);
const KEY: StreamKey = StreamKey {
    opener: A,
    life: 1,
    number: 7,
};

/// Starts two processes with a stream from the first to the second.
fn connected_pair() -> World<Logger> {
    let mut world = World::new(5);
    for _ in 0..2 {
        let id = world.add((), NoDisk);
        world.start(id);
    }
    world.order(0, A, Order::Open(B, 7));
    world.run(100_000);
    assert_eq!(inputs(&world, B), ["opened"]);
    world
}

fn inputs(world: &World<Logger>, id: ProcessId) -> Vec<&str> {
    let inputs = world.process(id).expect("the process is alive");
    let inputs = inputs.0.iter().map(|(_, note)| note.as_str());
    inputs.filter(|note| *note != "wake").collect()
}

fn send(world: &mut World<Logger>, from: ProcessId, what: std::ops::Range<u64>) {
    what.for_each(|message| world.order(0, from, Order::Over(KEY, message)));
    world.run(200_000);
}

#[test]
fn a_stream_keeps_its_order_and_waits_for_its_link() {
    let mut world = connected_pair();
    let expected = |count| {
        let said = (0..count).map(|number| format!("message {number}"));
        ["opened".to_owned()]
            .into_iter()
            .chain(said)
            .collect::<Vec<_>>()
    };
    send(&mut world, A, 0..20);
    assert_eq!(inputs(&world, B), expected(20));
    for gate in [Gate::Cut, Gate::Stalled] {
        let before = inputs(&world, B).len() as u64 - 1;
        world.set_gate(A, B, gate);
        send(&mut world, A, before..before + 5);
        assert_eq!(inputs(&world, B), expected(before), "nothing arrives");
        send(&mut world, B, 100..101);
        assert!(
            inputs(&world, A).contains(&"message 100"),
            "the other direction is open"
        );
        world.set_gate(A, B, Gate::Open);
        world.run(100_000);
        assert_eq!(inputs(&world, B), expected(before + 5));
    }
}

#[test]
fn datagrams_over_a_cut_link_are_lost_and_over_a_stalled_one_wait() {
    let mut world = connected_pair();
    for (gate, arrives) in [(Gate::Cut, false), (Gate::Stalled, true)] {
        world.set_gate(A, B, gate);
        world.order(0, A, Order::To(B, 9));
        world.run(200_000);
        assert!(!inputs(&world, B).contains(&"datagram 9"));
        world.set_gate(A, B, Gate::Open);
        world.run(200_000);
        assert_eq!(inputs(&world, B).contains(&"datagram 9"), arrives);
    }
}

#[test]
fn a_break_is_noticed_when_the_reset_gets_through() {
    let mut world = connected_pair();
    world.set_gate(A, B, Gate::Cut);
    world.break_streams(A, B);
    world.run(500_000);
    assert_eq!(inputs(&world, A), ["closed"]);
    assert_eq!(inputs(&world, B), ["opened"], "the reset has not arrived");
    world.set_gate(A, B, Gate::Open);
    world.run(100_000);
    assert_eq!(inputs(&world, B), ["opened", "closed"]);
}

#[test]
fn a_close_arrives_after_the_messages_sent_before_it() {
    let mut world = connected_pair();
    world.order(0, A, Order::Over(KEY, 1));
    world.order(0, A, Order::Close(KEY));
    world.run(200_000);
    assert_eq!(inputs(&world, B), ["opened", "message 1", "closed"]);
    assert!(inputs(&world, A).is_empty());
}

#[test]
fn peers_notice_a_dead_process_but_not_a_host_that_is_off() {
    let mut world = connected_pair();
    world.kill(B, State::Dead);
    world.run(100_000);
    assert_eq!(inputs(&world, A), ["closed"]);

    let mut world = connected_pair();
    world.kill(B, State::Off);
    send(&mut world, A, 0..2);
    world.run(10_000_000);
    assert!(inputs(&world, A).is_empty());
    // The host boots and refuses the retransmitted messages.
    world.start(B);
    world.run(100_000);
    assert_eq!(inputs(&world, A), ["closed"]);
    assert!(inputs(&world, B).is_empty());
}

#[test]
fn opening_a_stream_to_a_host_that_is_off_times_out() {
    let mut world = connected_pair();
    world.kill(B, State::Off);
    world.order(0, A, Order::Open(B, 8));
    world.run(1_000_000);
    assert!(inputs(&world, A).is_empty());
    world.run(2_000_000);
    assert_eq!(inputs(&world, A), ["closed"]);
}

#[test]
fn a_resumed_process_gets_its_queued_inputs_and_its_clock_has_advanced() {
    let mut world = connected_pair();
    let before = world.clock(B);
    world.stop(B);
    send(&mut world, A, 0..3);
    world.run(5_000_000);
    assert_eq!(inputs(&world, B), ["opened"]);
    world.resume(B);
    assert_eq!(inputs(&world, B).len(), 4);
    let heard = &world.process(B).expect("the process is alive").0;
    let (at, _) = heard.last().expect("a note");
    let passed = at.since(before);
    assert!(passed.abs_diff(5_200_000) < 10_000, "{passed}");
    assert!(heard.iter().any(|(_, note)| note == "wake"));
}
