//! The `cost` scenario of `fs-node bench`: the time and the lock messages of one direct write under each policy. Its
//! buffer is plain memory, a mapping that no other node wants, or a mapping of the file that another node writes.

use std::time::Duration;

use fs_node_filesystem::{AlignedBuf, IoError, Node, Policy, Protection, Share, UserBuf};

use super::fixture::Fixture;
use super::tally::{Case, Trial};
use super::{BenchError, contention};

const BYTES: usize = 32 << 10;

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
    let trial = contention::run(nodes, duration, writer)?;
    Ok(Trial {
        lock_messages: Some(messages() - before),
        ..trial
    })
}
