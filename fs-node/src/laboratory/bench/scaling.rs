//! The `scaling` scenario of `fs-node bench`. It measures a growing number of filesystem nodes that work concurrently
//! and do not contend for locks. A *turn* is one timed measurement, here without a baseline (`floor`).

use std::time::Duration;

use fs_node::{Node, UserBuf};

use super::BenchError;
use super::fixture::Fixture;
use super::tally::{Case, Trial, run_concurrently};

/// How many nodes work at once.
pub(super) const NODES: [usize; 4] = [1, 2, 4, 8];

/// The sizes of each file and of each operation.
const FILE_BYTES: usize = 1 << 20;
const BYTES: usize = 4 << 10;

pub(super) fn cases(fixture: &Fixture) -> Result<Vec<Case>, BenchError> {
    let common = fixture.file("common", FILE_BYTES)?;
    let own =
        (1..=fixture.nodes().len()).map(|number| fixture.file(&format!("own{number}"), FILE_BYTES));
    let own: Vec<u64> = own.collect::<Result<_, _>>()?;
    let case = |writes: bool, count: usize| {
        let (what, files) = match writes {
            true => ("own files".into(), own[..count].to_vec()),
            false => ("one file, read".into(), vec![common; count]),
        };
        let nodes = fixture.nodes()[..count].to_vec();
        let turn = Box::new(move |duration| turn(duration, writes, &nodes, &files));
        Case { what, turn }
    };
    let own = NODES.map(|count| case(true, count));
    let common = NODES.map(|count| case(false, count));
    Ok(own.into_iter().chain(common).collect())
}

/// Has each node work on its entry of `files`. With `writes`, every other operation writes.
fn turn(
    duration: Duration,
    writes: bool,
    nodes: &[Node],
    files: &[u64],
) -> Result<Trial, BenchError> {
    let worker = |node_index: usize| {
        let (task, file) = (nodes[node_index].task("scaling"), files[node_index]);
        let mut buffer = vec![1; BYTES];
        Ok(move |done: usize| {
            let offset = (done * BYTES % FILE_BYTES) as u64;
            let own = [UserBuf::of(&mut buffer)];
            let done = match writes && done.is_multiple_of(2) {
                true => task.write(file, offset, &own)?,
                false => task.read(file, offset, &own)?,
            };
            assert_eq!(done.bytes, BYTES, "a short read or write");
            Ok(())
        })
    };
    Ok(Trial {
        nodes: run_concurrently(nodes.len(), duration, worker)?,
        ..Trial::default()
    })
}
