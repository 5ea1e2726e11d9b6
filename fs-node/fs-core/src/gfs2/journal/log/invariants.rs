//! The invariants of `Log`, the state machine that writes a gfs2 journal. They hold after every step.
//!
//! Operations collect in the *batch*. A *flush* commits the batch by writing *copies* of its blocks to the circular
//! journal. *Write-back* later writes the blocks in place, to their own addresses. A replay restores the copies from
//! the *tail* to the *head*, except those that a later flush *revokes*.
//!
//! | name | statement | needed for |
//! |---|---|---|
//! | room-for-the-batch | the batch fits in the free part of the journal, with a reserve | a flush, which cannot wait |
//! | flushes-in-order | flushes with copies lie in order from tail to head | replay, which restores the last copy |
//! | left-is-counted | each flush counts its blocks that await write-back | the tail, which must not pass any of them |
//! | committed-is-copied | a committed block's newest copy is at or after the tail | replay, as its only source |
//! | revoked-is-in-place | a block that the batch revokes is freed or written in place | replay, which skips it |
//! | freed-is-nobodys | a block is not reused until its free is durable | replay, which would give it two owners |

use super::{Log, RESERVE};

/// The name of an invariant that does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation(pub &'static str);

/// Checks every invariant. This scans the log's whole state.
///
/// # Errors
/// The first invariant that does not hold.
pub fn check(log: &Log) -> Result<(), Violation> {
    let statements = [
        ("room-for-the-batch", room_for_the_batch(log)),
        ("flushes-in-order", flushes_in_order(log)),
        ("left-is-counted", left_is_counted(log)),
        ("committed-is-copied", committed_is_copied(log)),
        ("revoked-is-in-place", revoked_is_in_place(log)),
        ("freed-is-nobodys", freed_is_nobodys(log)),
    ];
    let broken = statements.into_iter().find(|(_, holds)| !holds);
    broken.map_or(Ok(()), |(name, _)| Err(Violation(name)))
}

fn room_for_the_batch(log: &Log) -> bool {
    let usage = log.usage();
    // A flush that is only a log header may use one reserved block. Once durable, it frees space by moving the tail.
    usage.used + usage.batch + RESERVE - 1 <= usage.length
}

fn flushes_in_order(log: &Log) -> bool {
    let used = log.journal.distance(log.tail, log.head);
    let mut before = None;
    log.flushes.values().all(|flushed| {
        let offset = log.journal.distance(log.tail, flushed.first);
        let is_after = before.is_none_or(|before| before < offset);
        before = Some(offset);
        is_after && offset < used
    })
}

fn left_is_counted(log: &Log) -> bool {
    log.flushes.iter().all(|(&sequence, flushed)| {
        let committed = log.committed.iter();
        let of = committed.filter(|(_, _, committed)| committed.sequence == sequence);
        of.count() == flushed.left
    })
}

fn committed_is_copied(log: &Log) -> bool {
    log.committed.iter().all(|(number, _, committed)| {
        log.copies.get(number) == Some(&committed.sequence)
            && log.flushes.contains_key(&committed.sequence)
    })
}

fn revoked_is_in_place(log: &Log) -> bool {
    let mut revoked = log.batch.revoked.iter();
    revoked.all(|number| log.batch.freed.contains(*number) || log.is_in_place(*number))
}

fn freed_is_nobodys(log: &Log) -> bool {
    let flushing = log
        .flushing
        .iter()
        .flat_map(|flushing| flushing.batch.freed.iter());
    let mut freed = log.batch.freed.iter().chain(flushing).flatten();
    freed.all(|number| !log.batch.has(number) && !log.batch.ordered.contains_key(&number))
}
