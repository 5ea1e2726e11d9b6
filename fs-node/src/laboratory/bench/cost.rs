//! The `cost` scenario of `fs-node bench`: the time and the lock messages of one direct write under each policy. Its
//! buffer is plain memory, a mapping that no other node wants, or a mapping of the file that another node writes.

use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use fs_node::{AlignedBuf, IoError, Node, Policy, Protection, Share, UserBuf};

use super::fixture::Fixture;
use super::tally::{Case, Trial};
use super::{BenchError, contention};
use crate::laboratory::demo::deadlock;

const BYTES: usize = 32 << 10;
/// How long a trial may be overdue before the benchmark looks for a deadlock.
const OVERDUE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Buffer {
    Plain,
    Mapped,
    Crosswise,
}

pub(super) fn cases(fixture: &Fixture) -> Result<Vec<Case>, BenchError> {
    let mut cases = Vec::new();
    for (buffer, name) in [
        (Buffer::Plain, "plain"),
        (Buffer::Mapped, "mapped"),
        (Buffer::Crosswise, "crosswise"),
    ] {
        let file = |number: u8| fixture.file(&format!("cost-{name}{number}"), BYTES);
        let files = [file(1)?, file(2)?];
        for policy in Policy::ALL {
            let nodes = fixture.nodes()[..=usize::from(buffer == Buffer::Crosswise)].to_vec();
            let trial = Box::new(move |duration| trial(duration, policy, buffer, &nodes, files));
            cases.push(Case {
                what: format!("{name} {policy}"),
                trial,
            });
        }
    }
    Ok(cases)
}

fn trial(
    duration: Duration,
    policy: Policy,
    buffer: Buffer,
    nodes: &[Node],
    files: [u64; 2],
) -> Result<Trial, BenchError> {
    let writer = |index: usize| {
        let (node, mut plain) = (&nodes[index], AlignedBuf::new(BYTES));
        node.set_policy(policy);
        let task = node.task("writer");
        let mapping = node.map(
            files[1 - index],
            0,
            BYTES,
            Share::Shared,
            Protection::ReadWrite,
        )?;
        Ok(move |_| {
            let from = match buffer {
                Buffer::Plain => UserBuf::of(&mut plain),
                Buffer::Mapped | Buffer::Crosswise => mapping.buf(0, BYTES),
            };
            match task.direct_write(files[index], 0, &[from]) {
                Err(IoError::Interrupted) => {}
                done => assert_eq!(done?.bytes, BYTES, "a short write"),
            }
            Ok(())
        })
    };
    let messages = || {
        nodes
            .iter()
            .map(|it| it.counters().lock_messages)
            .sum::<u64>()
    };
    let before = messages();
    let (trial, deadlocked) = thread::scope(|threads| {
        let (running, ended) = channel();
        let watcher = threads.spawn(move || break_deadlock(nodes, duration, &ended));
        let trial = contention::run(nodes, duration, writer);
        drop(running);
        (trial, watcher.join())
    });
    Ok(Trial {
        lock_messages: Some(messages() - before),
        deadlocked: deadlocked.map_err(|_| BenchError::Panicked)?,
        ..trial?
    })
}

/// Interrupts the nodes if the lock graph shows why their trial does not end. Returns whether it did.
fn break_deadlock(nodes: &[Node], duration: Duration, ended: &Receiver<()>) -> bool {
    let endpoint = nodes[0].client().servers().to_string();
    let mut wait = duration + OVERDUE;
    while ended.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
        wait = OVERDUE;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        if let Ok(Ok(Some(_))) = runtime.map(|it| it.block_on(deadlock::find(&endpoint))) {
            nodes.iter().for_each(|node| node.interrupt(true));
            let _ = ended.recv();
            nodes.iter().for_each(|node| node.interrupt(false));
            return true;
        }
    }
    false
}
