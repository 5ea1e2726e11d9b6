//! The `scaling` scenario of `fs-node bench`. It measures how the total throughput grows with the number of nodes, when
//! the nodes do not contend for locks. The scenario has no baseline.

use std::time::Duration;

use fs_node_filesystem::{Node, UserBuf};

use super::BenchError;
use super::fixture::Fixture;
use super::tally::{Case, Trial, run_concurrently};

/// The numbers of nodes that are measured.
pub(super) const NODES: [usize; 4] = [1, 2, 4, 8];

const FILE_BYTES: usize = 1 << 20;
const IO_BYTES: usize = 4 << 10;

/// What each node does with its file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pattern {
    /// Alternates between a write and a read.
    WriteAndRead,
    ReadOnly,
}

/// Returns two cases for each number of nodes: each node writes and reads its own file, or all nodes read one file.
pub(super) fn cases(fixture: &Fixture) -> Result<Vec<Case>, BenchError> {
    let common_file = fixture.file("common", FILE_BYTES)?;
    let mut own_files = Vec::new();
    for number in 1..=fixture.nodes().len() {
        own_files.push(fixture.file(&format!("own{number}"), FILE_BYTES)?);
    }

    let mut cases = Vec::new();
    for count in NODES {
        let files = own_files[..count].to_vec();
        cases.push(case(fixture, "own files", Pattern::WriteAndRead, files));
    }
    for count in NODES {
        let files = vec![common_file; count];
        cases.push(case(fixture, "one file, read", Pattern::ReadOnly, files));
    }
    Ok(cases)
}

/// Builds a case with one node for each inode number in `files`.
fn case(fixture: &Fixture, label: &str, pattern: Pattern, files: Vec<u64>) -> Case {
    let nodes = fixture.nodes()[..files.len()].to_vec();
    Case {
        what: label.to_owned(),
        trial: Box::new(move |duration| trial(duration, pattern, &nodes, &files)),
    }
}

/// Runs all nodes concurrently. `nodes[i]` does sequential I/O on `files[i]`, and wraps around at EOF.
fn trial(
    duration: Duration,
    pattern: Pattern,
    nodes: &[Node],
    files: &[u64],
) -> Result<Trial, BenchError> {
    // Each node's thread calls this closure once, and then repeats the operation that it returns.
    let make_operation = |node_index: usize| {
        let task = nodes[node_index].task("scaling");
        let file = files[node_index];
        let mut buffer = vec![1; IO_BYTES];
        Ok(move |iteration: usize| {
            let offset = (iteration * IO_BYTES % FILE_BYTES) as u64;
            let buffers = [UserBuf::of(&mut buffer)];
            let is_write = pattern == Pattern::WriteAndRead && iteration.is_multiple_of(2);
            let outcome = if is_write {
                task.write(file, offset, &buffers)?
            } else {
                task.read(file, offset, &buffers)?
            };
            assert_eq!(outcome.bytes, IO_BYTES, "a short read or write");
            Ok(())
        })
    };
    Ok(Trial {
        nodes: run_concurrently(nodes.len(), duration, make_operation)?,
        ..Trial::default()
    })
}
