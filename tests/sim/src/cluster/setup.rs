//! The settings of the simulated lock cluster's processes, and the types of their inputs and outputs.

use std::rc::Rc;

use dlm_core::cluster::Timing;
use dlm_server::storage::Identity;

use super::super::{Input, Output};
use super::disk::Batch;
use super::{Borrowers, Counters, Hosts, InjectedBug, Message, NewAddresses, Workload};

pub(super) type In = Input<Message, Order>;
pub(super) type Effect = Output<Message, Batch>;
pub(super) type Out = Vec<Effect>;

/// Leases are as short as allowed, so that many expire in a short run.
pub const TIMING: Timing = Timing {
    session_lease_us: 3_200_000,
    session_margin_us: 300_000,
    keepalive_us: 640_000,
    reassert_us_max: 4_000_000,
    handover_us_max: 2_000_000,
    reconnect_us_max: 300_000,
    ..Timing::DEFAULT
};

const _: () = assert!(TIMING.check().is_ok());

/// The settings of one process.
#[derive(Clone, Debug)]
pub struct Setup {
    pub role: Role,
    /// How many servers there are; server n is process n - 1.
    pub servers: u32,
    pub hosts: Hosts,
    /// The clients' mix of operations.
    pub workload: Workload,
    /// How long a client may keep its session after its lease has ended, while it waits for a new lease.
    pub pause_us_max: u64,
    pub timing: Timing,
    /// How long the servers keep an unresponsive session that nobody needs.
    pub silence_us_max: u64,
    /// Whether the run has a client with very many locks ([`PlanKind::Large`](super::PlanKind::Large)).
    pub large: bool,
    /// The coverage counters.
    pub counters: Counters,
    /// The new addresses of the servers whose address has changed during the run.
    pub new_addresses: NewAddresses,
    /// A deliberate bug that the checkers must find.
    pub injected_bug: Option<InjectedBug>,
    /// Lets a test add a model of a cache, such as a mount's pages, to each session. That model uses one of the
    /// session's glocks (cached locks), and competes for it with the session's random tasks.
    pub borrowers: Option<Rc<dyn Borrowers>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server(Identity),
    Client,
    /// A client with very many locks.
    Hoarder(Ending),
}

/// An order from the scenario to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Request no more locks, and release those that others want.
    Finish,
}

/// How a hoarder gives up its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It closes its session.
    Goodbye,
    /// It dies, and its lease runs out.
    Death,
    /// It leaves its lockspace.
    Leave,
}
