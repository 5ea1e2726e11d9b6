//! A cluster's *volume ownership* of a volume: its exclusive use, which it proves through the disk.
//!
//! Locks cannot keep two clusters off one volume, or two volumes out of one lockspace. Two sectors do: the [`Owner`]
//! names the volume ownership, and every node of it keeps changing the [`Beat`], a heartbeat. A node that wants to
//! begin a new volume ownership is a *bidder*. If an owner is recorded, the bidder first watches the heartbeat stay
//! unchanged for one lease.
//!
//! | a node | does |
//! |---|---|
//! | of the volume ownership | writes a heartbeat, then reads the owner. If that is still its volume ownership, it may write for one lease, counted from before the heartbeat |
//! | whose heartbeats take most of a lease | marks the volume ownership as slow, in a third sector. Its later heartbeats then count for [`SLOW_FACTOR`] leases. A bidder reads the mark after the heartbeat, and watches for that long too |
//! | that is the first in its lockspace | makes a [`Bid`] for a new volume ownership |
//! | that is not the first | joins only after it has seen a heartbeat of the lockspace's volume ownership appear on its own device |
//!
//! A bidder writes the owner and then reads the heartbeat; a node of the volume ownership writes the heartbeat and then
//! reads the owner. So however long either is delayed, one of them sees the other's write. The same holds for two
//! bidders.
//!
//! That stops the old volume ownership from beginning new writes. But a write that hangs on its way to the device can
//! arrive at any time. So before it follows [`Output::WriteOwner`], the bidder also asks the old volume ownership's
//! lock servers whether one of their nodes may still write.

mod sectors;
#[cfg(test)]
mod tests;

pub use sectors::{BEAT_OFFSET, Beat, OWNER_OFFSET, Owner, SECTOR_BYTES, SLOW_OFFSET};

/// How many times longer the lease of a slow volume ownership is. With the usual lease, each disk request may then take
/// 12 s, and a crashed volume can still be mounted within a minute.
pub const SLOW_FACTOR: u64 = 8;

/// What the bidder has to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Answer with [`Input::Beat`].
    ReadBeat,
    /// Pause briefly, and answer with [`Input::Beat`].
    WatchBeat,
    /// Answer with [`Input::Owner`].
    ReadOwner,
    /// Write the bidder's own [`Owner`], and answer with [`Input::Written`]. Any former owner's lease has run out.
    WriteOwner,
    /// The bidder is a node of its volume ownership, and may write after its first heartbeat has confirmed that.
    Won,
    /// A node of another volume ownership is alive.
    InUse,
}

/// The result of an [`Output`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    Beat(Beat),
    /// The lease of the recorded owner in microseconds, or `None` if the volume is free.
    Owner(Option<u64>),
    Written,
}

/// An attempt to begin a period of ownership. Its first step is [`Output::ReadBeat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bid {
    beat: Beat,
    /// When the bidder first saw `beat`, in microseconds.
    since_us: u64,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    Watching { until_us: u64 },
    Written,
}

impl Bid {
    /// Starts from a heartbeat that was read by `now_us`. If the bid's first read finds the same heartbeat, the time
    /// since `now_us` counts towards the lease that it has to watch.
    #[must_use]
    pub const fn new(now_us: u64, beat: Beat) -> Self {
        Self {
            beat,
            since_us: now_us,
            phase: Phase::Starting,
        }
    }

    /// Takes the result of the last output, which was complete by `now_us`.
    pub fn step(&mut self, now_us: u64, input: Input) -> Output {
        match (input, self.phase) {
            (Input::Beat(beat), Phase::Starting) => {
                if beat != self.beat {
                    *self = Self::new(now_us, beat);
                }
                Output::ReadOwner
            }
            (Input::Owner(None), _) => Output::WriteOwner,
            (Input::Owner(Some(lease_us)), _) => {
                // Watch for an extra eighth of the lease, to cover the drift of clocks and writes in flight.
                let until_us = self.since_us + lease_us + lease_us / 8;
                self.phase = Phase::Watching { until_us };
                Output::WatchBeat
            }
            (Input::Beat(beat), _) if beat != self.beat => Output::InUse,
            (Input::Beat(_), Phase::Watching { until_us }) if now_us < until_us => {
                Output::WatchBeat
            }
            (Input::Beat(_), Phase::Watching { .. }) => Output::WriteOwner,
            (Input::Written, _) => {
                self.phase = Phase::Written;
                Output::ReadBeat
            }
            (Input::Beat(_), Phase::Written) => Output::Won,
        }
    }
}
