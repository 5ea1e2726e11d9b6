//! Network fault injection for testing a cluster of lock servers. Every connection gets a *gate*: a wrapper around its
//! socket, below HTTP/2 and TLS, that applies the faults which an operator has injected.
//!
//! Like a real network partition, an injected partition stops the traffic without closing the connection. The protocols
//! above the gate are not notified. Their bytes are blocked, delayed or dropped (`gated.rs`, `outgoing.rs`,
//! `arriving.rs`), according to the table of active faults (`table.rs`). Each end of a link enforces a fault
//! independently: for traffic from A to B, A does not write and B does not read. Between servers, both ends do this. A
//! client has no gate, so the server's gate enforces both directions. Only one end adds a delay: the sender between
//! servers, and the server on a session's link.
//!
//! The peer of an outgoing connection is the server that was dialled. An accepted connection is anonymous until its
//! peer identifies itself (`Caller::is` in `caller.rs`), and the first identification is final. No fault applies before
//! that, so anonymous calls, in particular calls to the fault service, are never blocked.
//!
//! The simulation has two limits. Both kernels still acknowledge received data, even during a one-way partition, so a
//! sender's buffers drain further than they really would. Also, a process that is killed during a partition closes its
//! connections, and a peer without a gate sees the close.

mod arriving;
mod caller;
mod connections;
mod delay_queue;
mod gated;
mod link;
mod outgoing;
mod table;
#[cfg(test)]
mod tests;
mod timer;

use std::sync::{Arc, Weak};
use std::time::Duration;

use dlm_core::{ServerId, Tick};
use glockwork_proto::fault_injection::{ActiveFault, Healing, Injection, Member};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep_until};
use tracing::warn;

pub use caller::{Caller, CallerLost};
pub use gated::Gated;
pub use table::{FAULTS_MAX, FaultInput, FaultOutput, Faults, FaultsFull, Passage};

use link::Link;

/// One server's gates and their fault table. Clones share the state.
#[derive(Clone, Debug)]
pub struct Gates(Option<Arc<Inner>>);

#[derive(Debug)]
struct Inner {
    me: Member,
    faults: watch::Sender<Faults>,
    started: Instant,
    linger_permits: Arc<Semaphore>,
}

/// The most connections that linger after this server has dropped them, because a fault must hide the close from the
/// peer. Any further ones are closed at once.
const LINGERING_MAX: usize = 1024;

impl Gates {
    /// Disables fault injection: connections get no gate.
    #[must_use]
    pub const fn absent() -> Self {
        Self(None)
    }

    /// Creates the gates of server `me`, with no faults. Spawns a task on the current tokio runtime, which expires
    /// faults and ends when the last clone is dropped.
    #[must_use]
    pub fn new(me: ServerId) -> Self {
        let (gates, timer) = Self::with_timer(me);
        tokio::spawn(timer);
        gates
    }

    /// Creates the gates like `new`, but returns the task for the caller to run.
    pub(crate) fn with_timer(me: ServerId) -> (Self, impl Future<Output = ()>) {
        let inner = Arc::new(Inner {
            me: Member::Server(me),
            faults: watch::Sender::new(Faults::default()),
            started: Instant::now(),
            linger_permits: Arc::new(Semaphore::new(LINGERING_MAX)),
        });
        let faults = inner.faults.subscribe();
        let timer = end_in_time(Arc::downgrade(&inner), faults, inner.started);
        (Self(Some(inner)), timer)
    }

    /// Returns whether fault injection is enabled.
    #[must_use]
    pub const fn allowed(&self) -> bool {
        self.0.is_some()
    }

    /// Injects a fault on this server only, even if `here_only` is false. Does nothing without gates.
    pub fn inject(&self, injection: Injection) -> Result<(), FaultsFull> {
        let outputs = self.step(FaultInput::Inject(injection));
        let mut refused = outputs.iter().filter_map(|output| match output {
            FaultOutput::Refused(full) => Some(Err(*full)),
            FaultOutput::Began(_) | FaultOutput::Ended(_) => None,
        });
        refused.next().unwrap_or(Ok(()))
    }

    /// Removes faults on this server.
    pub fn heal(&self, healing: Healing) {
        self.step(FaultInput::Heal(healing));
    }

    /// Returns the active faults.
    #[must_use]
    pub fn list(&self) -> Vec<ActiveFault> {
        match &self.0 {
            None => Vec::new(),
            Some(inner) => inner.faults.borrow().list(inner.now()),
        }
    }

    fn step(&self, input: FaultInput) -> Vec<FaultOutput> {
        let inner = self.0.as_ref();
        inner.map(|inner| inner.step(input)).unwrap_or_default()
    }

    /// Returns a link to `to`, or to a peer that will identify itself later. Returns `None` without gates.
    fn link(&self, to: Option<Member>) -> Option<Arc<Link>> {
        let inner = self.0.as_ref()?;
        let (me, faults) = (inner.me.clone(), inner.faults.subscribe());
        let linger_permits = Arc::clone(&inner.linger_permits);
        Some(Arc::new(Link::new(me, to, faults, linger_permits)))
    }
}

impl Inner {
    fn now(&self) -> Tick {
        let us = self.started.elapsed().as_micros();
        Tick(u64::try_from(us).unwrap_or(u64::MAX))
    }

    fn step(&self, input: FaultInput) -> Vec<FaultOutput> {
        let mut outputs = Vec::new();
        self.faults.send_if_modified(|faults| {
            faults.step(self.now(), input, &mut outputs);
            !outputs.is_empty()
        });
        for output in &outputs {
            match output {
                FaultOutput::Began(ActiveFault {
                    from, to, fault, ..
                }) => warn!(%from, %to, ?fault, "fault injected"),
                FaultOutput::Ended(ActiveFault {
                    from, to, fault, ..
                }) => warn!(%from, %to, ?fault, "fault ended"),
                FaultOutput::Refused(_) => {}
            }
        }
        outputs
    }
}

/// Expires each fault at its deadline, until the gates are dropped.
async fn end_in_time(gates: Weak<Inner>, mut faults: watch::Receiver<Faults>, started: Instant) {
    loop {
        let deadline = faults.borrow_and_update().deadline();
        // Ignore a deadline that overflows the clock.
        let at = deadline.and_then(|Tick(us)| started.checked_add(Duration::from_micros(us)));
        let over = async {
            match at {
                Some(at) => sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = over => match gates.upgrade() {
                Some(inner) => drop(inner.step(FaultInput::Time)),
                None => return,
            },
            changed = faults.changed() => if changed.is_err() { return },
        }
    }
}
