//! Keeps a task that waits to change a directory from blocking the directory's readers for long.
//!
//! Lock queues are fair, so readers queue behind a waiting writer. That is harmful if the writer waits for a dead node:
//!
//! 1. Node C resolves a path, and so has the root directory's glock cached in SH. Then C dies.
//! 2. A task on node A creates a file in the root, and waits for EX until C is fenced.
//! 3. A and B need only SH to resolve their own paths, but their requests queue behind A's request for EX.
//!
//! No node or server knows that C is dead until its lease has ended. So the writer *steps aside* on suspicion: it
//! cancels its request after a short time, lets the readers pass during a pause, and then asks again.
//!
//! | rule | reason |
//! |---|---|
//! | The writer pauses only if its node had the glock in SH when the wait timed out. | Then only readers were in the way. A pause helps nobody while another writer has the glock. |
//! | Otherwise the writer takes the glock in SH, and then asks for EX again at once. | If a dead node has EX, the task waits for SH without polling, and does not block readers any more than the dead node does. |
//! | After two leases, the writer steps aside only while the servers report an unresponsive or dead node. Otherwise it doubles its timeout. | Slow but live nodes must not starve the writer. A dead node's lease has ended by then, even if a new leader has restarted the lease once. |
//!
//! [`DirectoryWait`] is a pure state machine. Its driver carries out each [`Step`] until it has the glock in EX.
//!
//! A rule on the lock servers could not replace this. The servers learn of a death only when the lease ends, and they
//! cannot help the readers on the writer's own node, which queue in the node's glock.

/// How long a writer waits before it steps aside, which is also how long it delays a reader.
const WAIT_US: u64 = 200_000;

/// The pauses double from [`WAIT_US`] up to this length. A pause can delay the writer after the fence.
const PAUSE_US_MAX: u64 = 800_000;

/// What the driver does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Wait for EX for at most this many microseconds, and report [`Event::TimedOut`] if that fails.
    Wait(u64),
    /// Sleep for this many microseconds, and report [`Event::Done`].
    Pause(u64),
    /// Wait for SH, release the holder, and report [`Event::Done`].
    Share,
    /// Ask the lock servers about the other nodes, and report [`Event::Nodes`].
    AskServers,
}

/// The result of a [`Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// `is_shared` says whether the node has the glock cached in SH.
    TimedOut {
        is_shared: bool,
    },
    Done,
    /// `are_alive` is false if a node is unresponsive or dead, or if the servers have not replied.
    Nodes {
        are_alive: bool,
    },
}

/// One task's wait for a directory's glock in EX.
#[derive(Clone, Copy, Debug)]
pub struct DirectoryWait {
    lease_us: u64,
    wait_us: u64,
    pause_us: u64,
    /// Whether the node had the glock in SH at the last timeout.
    is_shared: bool,
}

impl DirectoryWait {
    /// Begins a wait on a node whose session has this lease, and returns the first step.
    #[must_use]
    pub const fn begin(lease_us: u64) -> (Self, Step) {
        let wait = Self {
            lease_us,
            wait_us: WAIT_US,
            pause_us: WAIT_US,
            is_shared: false,
        };
        (wait, Step::Wait(WAIT_US))
    }

    /// Returns the next step. `waited_us` is the time since the wait began.
    pub fn step(&mut self, waited_us: u64, event: Event) -> Step {
        match event {
            Event::TimedOut { is_shared } => {
                self.is_shared = is_shared;
                if waited_us / 2 < self.lease_us {
                    self.step_aside()
                } else {
                    Step::AskServers
                }
            }
            Event::Nodes { are_alive: false } => self.step_aside(),
            Event::Nodes { are_alive: true } => {
                self.wait_us = self.wait_us.saturating_mul(2);
                Step::Wait(self.wait_us)
            }
            Event::Done => Step::Wait(self.wait_us),
        }
    }

    fn step_aside(&mut self) -> Step {
        self.wait_us = WAIT_US;
        if !self.is_shared {
            return Step::Share;
        }
        let pause_us = self.pause_us;
        self.pause_us = PAUSE_US_MAX.min(2 * pause_us);
        Step::Pause(pause_us)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    const LEASE_US: u64 = 10_000_000;
    const HOUR_US: u64 = 3_600_000_000;

    /// Returns the steps of an hour's wait that readers block, each with the time at which it begins.
    fn steps_behind_readers(are_alive: impl Fn(u64) -> bool) -> Vec<(u64, Step)> {
        let ((mut wait, mut step), mut now, mut steps) =
            (DirectoryWait::begin(LEASE_US), 0, Vec::new());
        while now < HOUR_US {
            steps.push((now, step));
            let (us, event) = match step {
                Step::Wait(us) => (us, Event::TimedOut { is_shared: true }),
                Step::Pause(us) => (us, Event::Done),
                Step::Share => unreachable!("the node has SH"),
                Step::AskServers => (
                    0,
                    Event::Nodes {
                        are_alive: are_alive(now),
                    },
                ),
            };
            now += us;
            step = wait.step(now, event);
        }
        steps
    }

    #[test]
    fn a_writer_behind_a_dead_reader_never_blocks_other_readers_for_long() {
        // A new leader restarts the dead node's lease.
        let steps = steps_behind_readers(|now| now < 2 * LEASE_US - 1);
        let mut has_paused = true;
        for (_, step) in steps {
            match step {
                Step::Wait(us) => assert!(us == WAIT_US && core::mem::take(&mut has_paused)),
                Step::Pause(us) => has_paused = (WAIT_US..=PAUSE_US_MAX).contains(&us),
                Step::Share | Step::AskServers => {}
            }
        }
    }

    #[test]
    fn live_readers_cannot_starve_a_writer_however_slow_they_are() {
        let steps = steps_behind_readers(|_| true);
        let is_pause = |step: Step| matches!(step, Step::Pause(_));
        assert!(
            steps
                .iter()
                .all(|&(at, step)| at < 2 * LEASE_US || !is_pause(step))
        );
        assert!(matches!(steps.last(), Some(&(_, Step::Wait(us))) if us > HOUR_US / 4));
    }

    #[test]
    fn a_writer_without_sh_takes_sh_instead_of_pausing() {
        let (mut wait, _) = DirectoryWait::begin(LEASE_US);
        assert_eq!(
            wait.step(WAIT_US, Event::TimedOut { is_shared: false }),
            Step::Share
        );
        assert_eq!(wait.step(WAIT_US, Event::Done), Step::Wait(WAIT_US));
    }

    #[test]
    fn a_long_timeout_becomes_short_again_when_a_node_dies() {
        let steps = steps_behind_readers(|now| now < 3 * LEASE_US);
        let waits = steps
            .iter()
            .filter(|(_, step)| matches!(step, Step::Wait(_)));
        let waits = Vec::from_iter(waits);
        assert!(waits.iter().any(|(_, step)| *step != Step::Wait(WAIT_US)));
        assert!(
            waits
                .iter()
                .all(|&&(at, step)| at < 3 * LEASE_US || step == Step::Wait(WAIT_US))
        );
    }
}
