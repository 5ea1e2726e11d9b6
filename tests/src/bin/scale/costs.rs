//! Measures the cost of a slot in a slot map, which docs/performance.md lacks.

use std::hint::black_box;
use std::time::Instant;

use dlm_core::cluster::Endpoint;
use dlm_core::link::{FromServer, MasterPlace, PlaceOrigin, SlotMap, SlotPlace};
use dlm_core::{Epoch, Incarnation, LogIndex, ServerId, SlotId};
use glockwork_proto::frames::Frame;
use glockwork_proto::link::FromServerFrame;
use tests::sim::scale::cost::PLACE_NS;

/// Only the fastest round counts, because other work on the machine disturbed the rest.
const ROUNDS: usize = 50;
const TURNS: u32 = 100;

/// Prints the time per slot that a server needs to encode a full map, and a client to decode it.
pub(super) fn measure() {
    let place = |slot: SlotId| SlotPlace {
        slot,
        epoch: Epoch(7),
        since: LogIndex(1000),
        origin: PlaceOrigin::Lost,
        serving: true,
        master: Some(MasterPlace {
            server: ServerId(3),
            incarnation: Incarnation(12),
            endpoint: Endpoint::new("server-17.example.net:7400").expect("an endpoint"),
        }),
    };
    let map = SlotMap {
        index: LogIndex(2000),
        slots: SlotId::all().map(place).collect(),
    };
    let slots = map.slots.len() as u32;
    let write = || {
        let messages = vec![FromServer::Map(map.clone())];
        let frame = FromServerFrame {
            messages,
            ..FromServerFrame::default()
        };
        let mut bytes = Vec::new();
        frame.write(&mut bytes);
        bytes
    };
    let bytes = write();
    let read = || FromServerFrame::read(&bytes).expect("what was written");
    let each_ns = |work: &dyn Fn()| {
        let rounds = (0..ROUNDS).map(|_| {
            let began = Instant::now();
            (0..TURNS).for_each(|_| work());
            began.elapsed().as_nanos() / u128::from(TURNS * slots)
        });
        rounds.min().unwrap_or_default()
    };
    println!(
        "a slot of a map: {} ns to write, {} ns to read, {} bytes; the simulation counts {PLACE_NS} ns",
        each_ns(&|| drop(black_box(write()))),
        each_ns(&|| drop(black_box(read()))),
        bytes.len() as u32 / slots,
    );
}
