//! The interface between the cluster simulator (the *world*) and a simulated process, which is a state machine. The
//! *scenario* is the test that sets the world up, and a *fact* is an event that is recorded for the checkers.

use std::fmt::Debug;

use dlm_core::Tick;

pub use crate::checkers::ProcessId;
use crate::checkers::{ClientId, Fact};

/// Identifies a stream by the process that opened it, that process's [life](Birth::life), and a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamKey {
    pub opener: ProcessId,
    pub life: u32,
    /// Chosen by the opener, and unique within its life.
    pub number: u64,
}

/// An event delivered to a process.
#[derive(Clone, Debug)]
pub enum Input<M, O> {
    /// The time set with `Output::WakeAt` has come.
    Wake,
    /// A message outside of any stream came, perhaps late or twice.
    Datagram { from: ProcessId, message: M },
    /// Another process opened a stream.
    Opened {
        stream: StreamKey,
        /// Its first message.
        message: M,
    },
    /// A message came over a stream, in order.
    Message { stream: StreamKey, message: M },
    /// A stream ended. A process that closed the stream itself does not get this event.
    Closed { stream: StreamKey },
    /// All writes up to this one are done.
    Written {
        /// The last one's number.
        number: u64,
    },
    /// An order from the scenario.
    Order(O),
}

/// An effect that a process requests. The world carries effects out in order.
#[derive(Clone, Debug)]
pub enum Output<M, W> {
    /// Wakes the process when its own clock shows this time. Replaces the previous alarm.
    WakeAt(Tick),
    /// A message outside of any stream.
    Datagram { to: ProcessId, message: M },
    /// Opens a stream. If that fails, the process gets `Input::Closed`.
    Open {
        to: ProcessId,
        /// The stream's number, unique within this life of the process.
        number: u64,
        /// Its first message.
        message: M,
    },
    /// Sends a message over a stream. It is lost if the stream has ended.
    Message { stream: StreamKey, message: M },
    /// Closes a stream. Messages already sent still arrive, unless the stream breaks.
    Close { stream: StreamKey },
    /// Writes to the disk. Writes complete in order, with `Input::Written`.
    Write {
        /// An increasing sequence number.
        number: u64,
        write: W,
    },
    /// Records a fact for the checkers.
    Fact(Fact),
    /// The process ends itself.
    Exit,
}

/// A process's disk.
pub trait Device {
    type Write: Clone + Debug;

    /// Performs a write. Returns false on failure, which kills the process.
    fn write(&mut self, write: &Self::Write) -> bool;

    /// Returns how many writes a crash could lose.
    fn unsynced(&self) -> u64;

    /// Simulates a crash that preserves only the first `kept` unsynced writes.
    fn crash(&mut self, kept: u64);

    /// Sets whether the next write fails.
    fn fail(&mut self, fails: bool);
}

/// A device for processes that keep nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoDisk;

impl Device for NoDisk {
    type Write = ();

    fn write(&mut self, (): &()) -> bool {
        true
    }

    fn unsynced(&self) -> u64 {
        0
    }

    fn crash(&mut self, _kept: u64) {}

    fn fail(&mut self, _fails: bool) {}
}

/// The input type of process `P`.
pub type InputOf<P> = Input<<P as Process>::Message, <P as Process>::Order>;

/// The output type of process `P`.
pub type OutputOf<P> = Output<<P as Process>::Message, <<P as Process>::Disk as Device>::Write>;

/// The parameters of one start of a process.
#[derive(Clone, Copy, Debug)]
pub struct Birth {
    pub id: ProcessId,
    /// Counts the process's starts, from 1. A *life* lasts from one start to the next death.
    pub life: u32,
    /// The process's only source of randomness.
    pub seed: u64,
    /// How many times the process's address has changed.
    pub moves: u32,
}

impl Birth {
    /// Returns the history's ID for this life's session with the given number.
    pub(crate) const fn client_id(self, session: u64) -> ClientId {
        ClientId(((self.id.0 as u64) << 32) + ((self.life as u64) << 16) + session)
    }

    pub(crate) const fn stream_key(self, number: u64) -> StreamKey {
        StreamKey {
            opener: self.id,
            life: self.life,
            number,
        }
    }
}

/// A running process, which sees only its own clock. A crash drops it. While it is suspended, its inputs queue up, and
/// they arrive together when it resumes.
pub trait Process: Sized {
    /// A message between processes. Its `Debug` text goes into the run's digest.
    type Message: Clone + Debug;
    /// An order from the scenario.
    type Order: Clone + Debug;
    /// The storage that survives a crash.
    type Disk: Device;
    /// The settings, which are the same at every start.
    type Setup;

    /// Starts the process from the contents of its disk.
    fn start(
        now: Tick,
        birth: Birth,
        setup: &Self::Setup,
        disk: &mut Self::Disk,
        out: &mut Vec<OutputOf<Self>>,
    ) -> Self;

    /// Returns whether a message fills a packet.
    fn is_large(_: &Self::Message) -> bool {
        false
    }

    /// Handles one input and appends the resulting outputs.
    fn step(&mut self, now: Tick, input: InputOf<Self>, out: &mut Vec<OutputOf<Self>>);

    /// Returns how long the last step took, in microseconds. The process gets no input meanwhile, and all clocks keep
    /// running.
    fn step_us(&self) -> u64 {
        0
    }

    /// Returns a fact for the world to record when the process dies.
    fn died(&self) -> Option<Fact> {
        None
    }

    /// Returns a fact for the world to record when the process's clock reaches the given time, even if the process is
    /// suspended.
    fn expires(&self) -> Option<(Tick, Fact)> {
        None
    }
}
