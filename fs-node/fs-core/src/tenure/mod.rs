//! Volume ownership: ensures that only one cluster uses a volume at a time, like ext4's multi-mount protection.
//!
//! Cluster locks cannot prevent two clusters from mounting the same volume, because each cluster has its own lock
//! servers. Nor can they detect that two different volumes use the same lockspace. Both mistakes are detected through
//! two sectors on the disk. The [`Owner`] sector names the cluster that owns the volume, and every node of that cluster
//! keeps rewriting the [`Beat`] sector, the *disk heartbeat*.
//!
//! In the names of this module, a `tenure` is one period of ownership, which has a random id. A node that wants to
//! begin a new period is a *bidder*. The nodes follow these rules:
//!
//! | node | rule |
//! |---|---|
//! | The first node in its lockspace | It makes a [`Bid`] for ownership. If an owner is recorded, the bidder first watches the heartbeat, which must stay unchanged for one lease. |
//! | Any later node | It joins only after it has seen a heartbeat with the ownership id of its lockspace appear on its own device. |
//! | Every node of the owning cluster | It writes a heartbeat, and then reads the owner. If the ownership id is unchanged, the node may write for one lease, counted from before the heartbeat. |
//! | A node whose heartbeats take most of a lease | It marks the ownership as slow, in a third sector. Its later heartbeats are then valid for [`SLOW_FACTOR`] leases. A bidder reads the mark after the heartbeat, and watches for that long too. |
//!
//! A bidder writes the owner and then reads the heartbeat, whereas a node of the owning cluster writes the heartbeat
//! and then reads the owner. As in Dekker's algorithm, at least one of them sees the other's write, however long either
//! is delayed. The same holds for two bidders. For example:
//!
//! 1. Node A of the owning cluster stalls for longer than its lease.
//! 2. Node B of another cluster sees no heartbeat for one lease. It writes the owner, finds the heartbeat still
//!    unchanged, and wins.
//! 3. A resumes, and writes a heartbeat. It then reads B's record in the owner sector, and so does not write to the
//!    filesystem again.
//!
//! This protocol stops the former owner from starting new writes. However, a write that is stuck on its way to the
//! device can arrive at any time. So before a bidder executes [`Output::WriteOwner`], it also asks the former owner's
//! lock servers whether any of their nodes may still write.

mod sectors;
#[cfg(test)]
mod tests;

pub use sectors::{BEAT_OFFSET, Beat, OWNER_OFFSET, Owner, SECTOR_BYTES, SLOW_OFFSET};

/// The factor by which the lease grows if the ownership is marked as slow. With the usual lease, each disk request may
/// then take 12 s, and a crashed volume can still be mounted within a minute.
pub const SLOW_FACTOR: u64 = 8;

/// What the bidder has to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Read the disk heartbeat, and respond with [`Input::Beat`].
    ReadBeat,
    /// Sleep briefly, read the disk heartbeat again, and respond with [`Input::Beat`].
    WatchBeat,
    /// Read the owner sector, and respond with [`Input::Owner`].
    ReadOwner,
    /// Write the bidder's own [`Owner`], and respond with [`Input::Written`]. Any former owner's lease has expired.
    WriteOwner,
    /// The bidder's cluster now owns the volume. The bidder may write once its first heartbeat has confirmed that.
    Won,
    /// The heartbeat has changed, so another cluster is using the volume.
    InUse,
}

/// The result of an [`Output`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The disk heartbeat that was read.
    Beat(Beat),
    /// The lease of the recorded owner in microseconds, or `None` if the volume is free.
    Owner(Option<u64>),
    Written,
}

/// An attempt to take ownership of a volume. Its first step is [`Output::ReadBeat`].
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
