//! Verifies the data that the tasks of a test workload wrote on other nodes, by reading it under this node's locks.
//! Each task records the expected contents of its *region*, the part of each file that only it writes.

use dlm_admin::nodes::{Errors, Group};
use fs_node_filesystem::{AlignedBuf, Node, UserBuf};

use super::Plan;
use super::counters::word_at;
use super::crew::CrewError;
use super::expected::ExpectedContents;
use super::files::Files;
use super::layout::PAGE_BYTES;
use super::names;
use super::stamp::page_of;

/// Compares the volume with the expected contents, and returns the mismatches. Fails only if the data cannot be read.
pub(crate) fn verify(
    node: &Node,
    plan: &Plan,
    ledgers: &[ExpectedContents],
) -> Result<Errors, CrewError> {
    if plan.group == Group::Counters {
        return counters(node, plan, ledgers);
    }
    let mut errors = Errors::default();
    if plan.has_regions() {
        errors.merge(&regions(node, plan, ledgers)?);
    }
    let task = node.task("verify");
    for expected in ledgers {
        names::verify(&task, plan, expected, &mut errors)?;
    }
    Ok(errors)
}

fn regions(node: &Node, plan: &Plan, ledgers: &[ExpectedContents]) -> Result<Errors, CrewError> {
    let layout = &plan.layout;
    let files = Files::open(node, layout)?;
    let task = node.task("verify");
    let mut errors = Errors::default();
    let mut buf = AlignedBuf::new(layout.region_pages() * PAGE_BYTES);
    for expected in ledgers {
        for file in 0..layout.files {
            let offset = layout.offset(expected.writer(), 0) as u64;
            let wanted = buf.len();
            buf.fill(0);
            let failed = |why| CrewError::Verify { file, why };
            let read = task.direct_read(files.inode(file), offset, &[UserBuf::of(&mut buf)]);
            let bytes = read.map_err(|error| failed(error.to_string()))?.bytes;
            if bytes != wanted {
                return Err(failed(format!("{bytes} of {wanted} bytes")));
            }
            for page in 0..layout.region_pages() {
                expected.check(layout, file, page, &page_of(&buf, page), &mut errors);
            }
        }
    }
    Ok(errors)
}

fn counters(node: &Node, plan: &Plan, ledgers: &[ExpectedContents]) -> Result<Errors, CrewError> {
    let layout = &plan.layout;
    let files = Files::map(node, layout)?;
    // Attributes the page faults below to this task.
    let _task = node.task("verify");
    let mut errors = Errors::default();
    for expected in ledgers {
        let index = layout.counter(expected.writer());
        for (file, page) in layout.counter_pages() {
            let word = files.mapping(file).try_load_u64(word_at(page, index));
            let word = word.map_err(|error| CrewError::Verify {
                file,
                why: error.to_string(),
            })?;
            expected.check_word(file, page, page, (index, word), &mut errors);
        }
    }
    Ok(errors)
}
