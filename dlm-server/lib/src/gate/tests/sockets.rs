//! Tests of network fault injection over TCP. A *gate* wraps one end of a connection, and applies faults until they are
//! *healed* (removed). `Stall` holds bytes back, `Cut` also blocks connecting, and `Drop` is a cut that loses bytes.

use std::io;
use std::time::Duration;

use dlm_core::ServerId;
use glockwork_net::{Listener, Port};
use glockwork_proto::fault_injection::{Fault, Healing, Injection};
use glockwork_testing::wait::PATIENCE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::server::Connected;

use super::{both_ways, member, one_way};
use crate::gate::{Gated, Gates};

/// How long to check that nothing arrives. Blocked bytes do not depend on a timer, so a shorter time could hide a bug,
/// but not cause a false failure.
const SILENCE: Duration = Duration::from_millis(100);

const DELAY_US: u64 = 80_000;
const DELAY: Duration = Duration::from_micros(DELAY_US);

/// The gates of servers 1 and 2, and the listener of server 2.
struct Pair {
    gates: [Gates; 2],
    listener: Listener,
    port: u16,
}

impl Pair {
    async fn new() -> Self {
        let gates = [Gates::new(ServerId(1)), Gates::new(ServerId(2))];
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let listener = Listener::new(listener, Port::Locks);
        Self {
            gates,
            listener,
            port,
        }
    }

    /// Dials server 2 from server 1.
    fn dial(&self) -> impl Future<Output = io::Result<Gated<TcpStream>>> + use<> {
        let gates = self.gates[0].clone();
        gates.dial(ServerId(2), "127.0.0.1", self.port)
    }

    async fn accept_anonymous(&mut self) -> Gated<TcpStream> {
        self.gates[1].accepted(self.listener.accept().await.socket)
    }

    /// Accepts a connection at server 2, and tells its gate who the peer is.
    async fn accept(&mut self, peer: &str) -> Gated<TcpStream> {
        let accepted = self.accept_anonymous().await;
        accepted.connect_info().is(member(peer)).await.unwrap();
        accepted
    }

    /// Connects server 1 to server 2, and returns both ends.
    async fn connect(&mut self) -> (Gated<TcpStream>, Gated<TcpStream>) {
        let dialled = timeout(PATIENCE, self.dial()).await.unwrap().unwrap();
        (dialled, self.accept("1").await)
    }

    fn inject(&self, injection: &Injection) {
        for gates in &self.gates {
            gates.inject(injection.clone()).unwrap();
        }
    }

    fn heal(&self) {
        for gates in &self.gates {
            gates.heal(Healing::default());
        }
    }
}

async fn assert_receives(socket: &mut Gated<TcpStream>, expected: &[u8]) {
    let mut got = vec![0; expected.len()];
    let read = timeout(PATIENCE, socket.read_exact(&mut got)).await;
    read.expect("the bytes arrive").unwrap();
    assert_eq!(got, expected);
}

/// Asserts that neither a byte nor end of file arrives.
async fn assert_silent(socket: &mut Gated<TcpStream>) {
    let read = timeout(SILENCE, socket.read_u8()).await;
    assert!(read.is_err(), "{read:?}");
}

async fn assert_passes(from: &mut Gated<TcpStream>, to: &mut Gated<TcpStream>, bytes: &[u8]) {
    from.write_all(bytes).await.unwrap();
    assert_receives(to, bytes).await;
}

async fn assert_reset(socket: &mut Gated<TcpStream>) {
    let read = timeout(PATIENCE, socket.read_u8())
        .await
        .expect("the read ends");
    let kind = read.unwrap_err().kind();
    let ends = [io::ErrorKind::ConnectionReset, io::ErrorKind::UnexpectedEof];
    assert!(ends.contains(&kind), "{kind:?}");
}

#[tokio::test]
async fn a_cut_holds_bytes_in_both_directions_until_healed() {
    for fault in [Fault::Cut, Fault::Stall] {
        let mut pair = Pair::new().await;
        let (mut one, mut two) = pair.connect().await;
        assert_passes(&mut one, &mut two, b"before").await;
        pair.inject(&both_ways(fault, "1", "2"));
        one.write_all(b"to two").await.unwrap();
        two.write_all(b"to one").await.unwrap();
        assert_silent(&mut one).await;
        assert_silent(&mut two).await;
        pair.heal();
        assert_receives(&mut one, b"to one").await;
        assert_receives(&mut two, b"to two").await;
        assert_passes(&mut one, &mut two, b"after").await;
    }
}

#[tokio::test]
async fn a_cut_at_either_end_blocks_the_link() {
    for end in 0..2 {
        let mut pair = Pair::new().await;
        let (mut one, mut two) = pair.connect().await;
        pair.gates[end]
            .inject(both_ways(Fault::Cut, "1", "2"))
            .unwrap();
        one.write_all(b"x").await.unwrap();
        two.write_all(b"y").await.unwrap();
        assert_silent(&mut one).await;
        assert_silent(&mut two).await;
        pair.heal();
        assert_receives(&mut one, b"y").await;
        assert_receives(&mut two, b"x").await;
    }
}

#[tokio::test]
async fn a_one_way_fault_does_not_affect_the_other_direction() {
    for fault in [Fault::Cut, Fault::Stall] {
        let mut pair = Pair::new().await;
        let (mut one, mut two) = pair.connect().await;
        pair.inject(&one_way(fault, "1", "2"));
        one.write_all(b"held").await.unwrap();
        assert_passes(&mut two, &mut one, b"passes").await;
        assert_silent(&mut two).await;
        pair.heal();
        assert_receives(&mut two, b"held").await;
    }
}

#[tokio::test]
async fn other_links_are_left_alone() {
    let mut pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    for (from, to) in [("1", "3"), ("3", "2"), ("1", "client"), ("session:1", "2")] {
        pair.inject(&both_ways(Fault::Drop, from, to));
    }
    assert_passes(&mut one, &mut two, b"there").await;
    assert_passes(&mut two, &mut one, b"back").await;
}

#[tokio::test]
async fn a_cut_blocks_connecting_but_a_stall_does_not() {
    for fault in [Fault::Cut, Fault::Drop] {
        for way in [("1", "2"), ("2", "1")] {
            let mut pair = Pair::new().await;
            pair.inject(&one_way(fault, way.0, way.1));
            let mut dial = Box::pin(pair.dial());
            assert!(timeout(SILENCE, &mut dial).await.is_err());
            pair.heal();
            timeout(PATIENCE, dial).await.unwrap().unwrap();
            pair.accept_anonymous().await;
        }
    }
    let mut pair = Pair::new().await;
    pair.inject(&both_ways(Fault::Stall, "1", "2"));
    timeout(PATIENCE, pair.dial()).await.unwrap().unwrap();
    // The stall also applies to a connection that is accepted during it.
    let accepted = pair.accept_anonymous().await;
    let caller = accepted.connect_info();
    let mut identified = Box::pin(caller.is(member("1")));
    assert!(timeout(SILENCE, &mut identified).await.is_err());
    pair.heal();
    timeout(PATIENCE, identified).await.unwrap().unwrap();
}

#[tokio::test]
async fn delayed_bytes_arrive_late_and_in_order() {
    let mut pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    pair.inject(&both_ways(Fault::Delay { us: DELAY_US }, "1", "2"));
    let before = Instant::now();
    for byte in 0..100u8 {
        one.write_all(&[byte]).await.unwrap();
    }
    // Bytes sent after the healing do not overtake the delayed ones.
    pair.heal();
    one.write_all(&[100]).await.unwrap();
    let all: Vec<u8> = (0..=100).collect();
    assert_receives(&mut two, &all).await;
    assert!(before.elapsed() >= DELAY);
    assert_passes(&mut one, &mut two, b"in time").await;
}

#[tokio::test]
async fn the_server_delays_both_directions_of_a_sessions_link() {
    let mut pair = Pair::new().await;
    let address = ("127.0.0.1", pair.port);
    let mut session = TcpStream::connect(address).await.unwrap();
    let mut server = pair.accept("node1").await;
    pair.inject(&both_ways(Fault::Delay { us: DELAY_US }, "client", "2"));
    let before = Instant::now();
    for byte in 0..10u8 {
        session.write_all(&[byte]).await.unwrap();
    }
    let all: Vec<u8> = (0..10).collect();
    assert_receives(&mut server, &all).await;
    assert!(before.elapsed() >= DELAY);
    let before = Instant::now();
    server.write_all(&all).await.unwrap();
    let mut got = [0; 10];
    session.read_exact(&mut got).await.unwrap();
    assert_eq!(got, all[..]);
    assert!(before.elapsed() >= DELAY);
    // End of file arrives after the delayed data.
    session.write_all(b"last").await.unwrap();
    drop(session);
    assert_receives(&mut server, b"last").await;
    assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn healing_resets_only_the_connections_that_lost_bytes() {
    let mut pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    let (mut idle_one, mut idle_two) = pair.connect().await;
    pair.inject(&one_way(Fault::Drop, "1", "2"));
    one.write_all(b"lost").await.unwrap();
    assert_silent(&mut two).await;
    assert_passes(&mut two, &mut one, b"passes").await;
    pair.heal();
    assert_reset(&mut one).await;
    assert!(one.write_all(b"x").await.is_err());
    drop(one);
    assert_reset(&mut two).await;
    assert_passes(&mut idle_one, &mut idle_two, b"goes on").await;
}

#[tokio::test]
async fn the_reading_end_also_drops_bytes() {
    let mut pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    pair.gates[1]
        .inject(both_ways(Fault::Drop, "1", "2"))
        .unwrap();
    one.write_all(b"lost").await.unwrap();
    assert_silent(&mut two).await;
    pair.heal();
    assert_reset(&mut two).await;
}

#[tokio::test]
async fn a_cut_hides_a_close_from_the_peer() {
    let mut pair = Pair::new().await;
    let mut session = TcpStream::connect(("127.0.0.1", pair.port)).await.unwrap();
    let mut server = pair.accept("node1").await;
    pair.inject(&both_ways(Fault::Cut, "2", "node1"));
    server.write_all(b"sent before").await.unwrap();
    server.shutdown().await.unwrap();
    drop(server);
    let mut got = Vec::new();
    let mut reading = Box::pin(session.read_to_end(&mut got));
    assert!(timeout(SILENCE, &mut reading).await.is_err());
    pair.heal();
    timeout(PATIENCE, reading).await.unwrap().unwrap();
    assert_eq!(got, b"sent before");
}

#[tokio::test]
async fn a_fault_ends_by_itself() {
    let mut pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    let mut cut = both_ways(Fault::Cut, "1", "2");
    let lasts = Duration::from_millis(100);
    cut.for_us = Some(100_000);
    let before = Instant::now();
    pair.inject(&cut);
    assert_passes(&mut one, &mut two, b"late").await;
    assert!(before.elapsed() >= lasts);
    assert_eq!(pair.gates[1].list(), []);
    // A fault of maximum duration does not keep a short one from expiring.
    cut.for_us = Some(u64::MAX);
    pair.inject(&cut);
    let mut short = one_way(Fault::Stall, "1", "2");
    short.for_us = Some(1000);
    pair.inject(&short);
    while pair.gates[0].list().len() > 2 {
        sleep(Duration::from_millis(1)).await;
    }
    assert_silent(&mut one).await;
}

#[tokio::test]
async fn a_sender_blocks_while_a_cut_links_buffer_is_full() {
    let mut pair = Pair::new().await;
    let (mut one, mut two) = pair.connect().await;
    pair.inject(&one_way(Fault::Cut, "1", "2"));
    let bytes: Vec<u8> = (0..9 << 20).map(|at: u32| at as u8).collect();
    let mut writing = Box::pin(one.write_all(&bytes));
    assert!(timeout(SILENCE, &mut writing).await.is_err());
    pair.heal();
    let (written, ()) = tokio::join!(writing, assert_receives(&mut two, &bytes));
    written.unwrap();
}

#[tokio::test]
async fn faults_do_not_apply_to_an_unidentified_peer() {
    let mut pair = Pair::new().await;
    pair.inject(&both_ways(Fault::Cut, "client", "2"));
    let mut nobody = TcpStream::connect(("127.0.0.1", pair.port)).await.unwrap();
    let mut server = pair.accept_anonymous().await;
    nobody.write_all(b"heal").await.unwrap();
    assert_receives(&mut server, b"heal").await;
}

#[tokio::test]
async fn without_gates_bytes_always_pass() {
    let gates = Gates::absent();
    gates.inject(both_ways(Fault::Cut, "1", "2")).unwrap();
    assert!(gates.list().is_empty() && !gates.allowed());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let dial = gates.clone().dial(ServerId(2), "127.0.0.1", port);
    let mut one = dial.await.unwrap();
    let mut two = gates.accepted(listener.accept().await.unwrap().0);
    two.connect_info().is(member("1")).await.unwrap();
    assert_passes(&mut one, &mut two, b"there").await;
    assert_passes(&mut two, &mut one, b"back").await;
}
