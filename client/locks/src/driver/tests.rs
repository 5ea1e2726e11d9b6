//! Tests that the driver, a client session's event loop, stays responsive under load. A *frame* is a batch of messages
//! from a server, and `machine` is the session's state machine.

mod delivery;

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use dlm_core::cluster::{Name, Versions};
use dlm_core::link::Event;
use dlm_core::{LockId, LogIndex, Mode, SessionId};
use glock_core::session::Config;
use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::*;
use crate::endpoints::Servers;
use crate::limits::HAPPENED_MAX;
use crate::session::Session;

/// Returns a driver whose session has joined, the id of its unanswered keepalive, and its handle.
fn driver() -> (Driver, CallId, Session) {
    let servers = Servers::parse("127.0.0.1:1").unwrap();
    let timing = Timing::DEFAULT;
    let config = Config {
        name: Name::new("node").unwrap(),
        nonce: 7,
        versions: Versions { min: 1, max: 1 },
        attests: None,
        endpoints: servers.endpoints().to_vec(),
        timing,
        seed: 1,
    };
    let joined_at = Tick(clock::now().0 - timing.keepalive_us);
    let mut machine = SessionMachine::new(joined_at, config);
    let mut outputs = Vec::new();
    machine.handle(joined_at, Incoming::Clock, &mut outputs);
    let answer = CallAnswer::Joined {
        session: SessionId(5),
        joined: LogIndex(10),
        version: 1,
        lease_us: timing.session_lease_us,
    };
    let call = find_call(&outputs, |call| matches!(call, Call::Join { .. }));
    machine.handle(joined_at, Incoming::Answered { call, answer }, &mut outputs);
    machine.handle(clock::now(), Incoming::Clock, &mut outputs);
    let call = find_call(&outputs, |call| matches!(call, Call::KeepAlive { .. }));
    let (session, mailbox) = Session::new(servers.to_string());
    let driver = Driver::new(DriverParts {
        reports: None,
        shared: Arc::clone(&session.shared),
        machine,
        timing,
        alarm: Alarm::new().unwrap(),
        channels: Channels::new(None, channels::Joiner::default()),
        mailbox,
        joining: Joining::new(servers, Tick(u64::MAX), oneshot::channel().0),
    });
    (driver, call, session)
}

/// Runs one iteration, yielding first if the driver wants to.
async fn iteration(driver: &mut Driver) {
    while !poll_fn(|context| driver.poll_iteration(context)).await {
        yield_now().await;
    }
}

fn find_call(outputs: &[Action<ReplyTo>], is_match: impl Fn(&Call) -> bool) -> CallId {
    let mut calls = outputs.iter().filter_map(|output| match output {
        Action::Call { call, request, .. } if is_match(request) => Some(*call),
        _ => None,
    });
    calls.next().expect("a call")
}

/// Builds a frame from a stream that is not open. The driver reads its messages, and the machine ignores them.
fn frame(messages: usize) -> StreamEvent {
    let message = FromServer::Event {
        sequence: 1,
        slot: None,
        event: Event::Blocking {
            lock: LockId(1),
            mode: Mode::Ex,
        },
    };
    StreamEvent::Frame {
        stream: StreamId(99),
        messages: vec![message; messages],
    }
}

#[tokio::test]
async fn answer_to_a_call_overtakes_queued_frames() {
    let (mut driver, call, _session) = driver();
    let sender = driver.sender.clone();
    for _ in 0..HAPPENED_MAX {
        assert!(sender.stream_event(frame(STEPS_AT_ONCE_MAX)).await);
    }
    let before = driver.machine.lease_ends().unwrap();
    let answered = CallResult {
        opens: false,
        call,
        endpoint: Endpoint::lossy("127.0.0.1:1"),
        answer: Ok(CallAnswer::Alive {
            map_index: LogIndex(10),
            replays: Vec::new(),
        }),
    };
    sender.answered(answered);
    iteration(&mut driver).await;
    assert!(driver.machine.lease_ends().unwrap() > before);
    assert!(sender.room() <= 1, "an iteration takes one frame");
}

#[tokio::test]
async fn a_long_frame_is_read_in_pieces_so_that_other_tasks_can_run() {
    let (mut driver, _, _session) = driver();
    let iterations = Arc::new(AtomicUsize::new(0));
    let others = Arc::clone(&iterations);
    tokio::spawn(async move {
        loop {
            others.fetch_add(1, Ordering::Relaxed);
            yield_now().await;
        }
    });
    let pieces = 8;
    let long = frame(pieces * STEPS_AT_ONCE_MAX);
    assert!(driver.sender.clone().stream_event(long).await);
    while driver.reading.is_none() {
        iteration(&mut driver).await;
    }
    while driver.reading.is_some() {
        iteration(&mut driver).await;
    }
    let iterations = iterations.load(Ordering::Relaxed);
    assert!(iterations >= pieces - 1, "{iterations}");
}

/// A program that requests thousands of locks at once must not lose its lease over them.
#[tokio::test]
async fn long_command_queue_is_submitted_in_pieces() {
    let (mut driver, _, session) = driver();
    let count = 4 * STEPS_AT_ONCE_MAX;
    for lock in 1..=count as u64 {
        session.send(Command::Submit {
            request: Request::Lock(unlock(lock, false)),
            reply_to: ReplyTo::Ignore,
        });
    }
    while driver.taken.commands.is_empty() {
        iteration(&mut driver).await;
    }
    assert!(
        driver.has_more_commands && driver.taken.commands.len() >= count - 2 * STEPS_AT_ONCE_MAX
    );
    while driver.has_more_commands {
        iteration(&mut driver).await;
    }
    assert!(driver.taken.commands.is_empty());
}

const fn unlock(lock: u64, quiet: bool) -> OperationKind {
    OperationKind::Unlock {
        lock: LockId(lock),
        flags: dlm_core::RequestFlags::empty(),
        value: None,
        quiet,
    }
}

#[tokio::test]
async fn sleeping_driver_handles_a_frame_inline_unless_a_command_is_queued() {
    let (driver, _, session) = driver();
    let sender = driver.sender.clone();
    let mut running = pin!(driver.run());
    let asleep = poll_fn(|context| Poll::Ready(running.as_mut().poll(context)));
    assert!(asleep.await.is_pending());
    let frame = || StreamEvent::Frame {
        stream: StreamId(1),
        messages: Vec::new(),
    };
    assert!(sender.stream_event(frame()).await);
    assert_eq!(sender.room(), HAPPENED_MAX, "nothing was queued");
    session.send(Command::cancel(LockId(1)));
    assert!(sender.stream_event(frame()).await);
    assert_eq!(sender.room(), HAPPENED_MAX - 1, "the command goes first");
}

#[tokio::test]
async fn a_stream_or_call_that_panics_ends_the_session() {
    let (driver, _, session) = driver();
    let sender = driver.sender.clone();
    tokio::spawn(async move {
        let _sender = sender;
        panic!("a deliberate panic");
    })
    .await
    .unwrap_err();
    driver.run().await;
    assert!(session.shared.lost_error().why.contains("panicked"));
}

/// A busy session delays a quiet unlock, whose reply no caller awaits, so that it can share a later frame to its
/// server. The session is busy from the second round on, because urgent messages then come in quick succession.
#[tokio::test]
async fn an_unlock_that_is_held_back_goes_when_its_time_is_up() {
    let (mut driver, _, _session) = driver();
    let (delayed, urgent) = (StreamId(1), StreamId(2));
    for stream in [delayed, urgent] {
        let hello = Hello {
            versions: Versions { min: 1, max: 1 },
            session: SessionId(5),
            nonce: 7,
            generation: stream.0,
            incarnation: None,
            after: 0,
        };
        driver.open(stream, Endpoint::lossy("127.0.0.1:1"), hello);
    }
    let send = |driver: &mut Driver, stream, quiet| {
        let message = ToServer::Operation {
            number: 1,
            op: OpId(1),
            slot: dlm_core::SlotId::all().next().unwrap(),
            epoch: dlm_core::Epoch(1),
            kind: unlock(1, quiet),
        };
        driver.act(Action::Send { stream, message }).unwrap();
    };
    for is_busy in [false, true] {
        send(&mut driver, delayed, true);
        send(&mut driver, urgent, false);
        driver.flush_streams();
        assert_eq!(driver.streams[&delayed].has_batch(), is_busy);
        assert!(!driver.streams[&urgent].has_batch());
    }
    driver.now = driver.unlock_delay.due().expect("a deadline");
    driver.flush_streams();
    assert!(!driver.streams[&delayed].has_batch());
}
