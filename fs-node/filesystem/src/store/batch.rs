//! Runs many reads or writes at once, while the calling thread waits for all of them. On a disk with high latency, they
//! then take little longer than one.
//!
//! Each transfer needs an [`IoPermit`]. A transfer that gets no permit, or that fails, is repeated with an ordinary
//! call afterwards.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{Aio, GuardedDevice, IoPermit, RawBuf, Store};
use crate::locked;

/// The maximum number of transfers of one batch that are in flight at once.
pub(crate) const BATCH_DEPTH_MAX: usize = 64;

/// The maximum number of concurrent batches. Any further batch runs its transfers one at a time.
const BATCHES_MAX: usize = 16;

/// A transfer's offset on the device, and its memory.
pub(crate) type Part = (u64, RawBuf);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Read,
    Write,
}

type Queue = Aio<(Part, IoPermit)>;

/// The process keeps its queues, because the kernel takes tens of milliseconds to destroy one.
struct Queues {
    unused: Vec<Queue>,
    attempts: usize,
}

static QUEUES: Mutex<Queues> = Mutex::new(Queues {
    unused: Vec::new(),
    attempts: 0,
});

fn take_queue() -> Option<Queue> {
    let mut queues = locked(&QUEUES);
    if queues.unused.is_empty() && queues.attempts < BATCHES_MAX {
        queues.attempts += 1;
        return Aio::new(BATCH_DEPTH_MAX).ok();
    }
    queues.unused.pop()
}

/// Transfers all parts completely, in any order. `device` is the device that `store` wraps. No two writes may overlap.
pub(crate) fn transfer_all(
    store: &dyn Store,
    device: Option<&Arc<GuardedDevice>>,
    mut parts: &[Part],
    direction: Direction,
) -> io::Result<()> {
    let writes = direction == Direction::Write;
    let transfer = |&(at, buffer): &Part| {
        let bytes = match direction {
            Direction::Read => store.read(at, &[buffer])?,
            Direction::Write => store.write(at, &[buffer])?,
        };
        match bytes == buffer.len {
            true => Ok(()),
            false => Err(io::Error::other(
                "the device has completed only a part of a transfer",
            )),
        }
    };
    let permit = |&(at, buffer): &Part| {
        if !store.may_bypass(at, buffer.len, writes) {
            return None;
        }
        device?.try_permit(at, buffer, writes)
    };
    loop {
        if parts.len() > 1
            && device.is_some()
            && let Some(queue) = take_queue()
        {
            let failed = run(&queue, &mut parts, permit);
            locked(&QUEUES).unused.push(queue);
            failed.iter().try_for_each(transfer)?;
        }
        // This call waits for whatever has kept the part from getting a permit, such as a heartbeat that is due.
        match parts.split_off_first() {
            Some(part) => transfer(part)?,
            None => return Ok(()),
        }
    }
}

/// Submits parts from the front of the list until a part gets no permit or fails, and waits for them. Returns the parts
/// that have failed.
fn run(
    queue: &Queue,
    parts: &mut &[Part],
    permit: impl Fn(&Part) -> Option<IoPermit>,
) -> Vec<Part> {
    let (mut failed, mut ended, mut under_way, mut goes_on) = (Vec::new(), Vec::new(), 0, true);
    loop {
        let room = parts.len().min(BATCH_DEPTH_MAX - under_way);
        if goes_on && failed.is_empty() && room > 0 {
            let batch = Vec::from_iter(
                parts[..room]
                    .iter()
                    .map_while(|part| Some((*part, permit(part)?))),
            );
            (*parts, goes_on) = (&parts[batch.len()..], batch.len() == room);
            under_way += batch.len();
            let refused = queue.submit(batch, |(_, permit)| permit.submission());
            under_way -= refused.len();
            failed.extend(refused.into_iter().map(|(part, _)| part));
        }
        if under_way == 0 {
            return failed;
        }
        queue.wait(Duration::from_secs(60), &mut ended);
        under_way -= ended.len();
        for ((part, permit), result) in ended.drain(..) {
            failed.extend((!permit.end(&result)).then_some(part));
        }
    }
}
