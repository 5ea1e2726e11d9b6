//! Benchmarks of `LockSet`, the state machine that orders the cluster locks of a direct I/O whose buffer is mapped from
//! another file. Each `pub(crate)` function returns a closure that runs one iteration.

use fs_core::direct_io::{Access, Action, Direction, Event, LockSet, Policy};
use fs_core::order::Key;

/// Pages of the buffer.
const PAGES: usize = 16;

/// Runs one write to the inode `target` from a buffer that is mapped from the inode `mapping`. The first `refusals`
/// trylocks fail.
fn run(target: u64, mapping: u64, mut refusals: u32, actions: &mut Vec<Action>) {
    let mut lock_set = LockSet::new(Policy::Ordered, Direction::Write, Key::new(1, target));
    let mut page = 0;
    let mut next = Some(Event::Begin);
    loop {
        let event = next.take().unwrap_or_else(|| Event::Page {
            mapping: Key::new(1, mapping),
            access: Access::Read,
            resident: true,
        });
        actions.clear();
        lock_set.step(event, actions);
        for action in actions.iter() {
            match action {
                Action::Lock(_) => next = Some(Event::Granted),
                Action::Try(..) if refusals > 0 => {
                    refusals -= 1;
                    next = Some(Event::Refused);
                }
                Action::Try(..) => next = Some(Event::Granted),
                Action::Pin => page += 1,
                Action::Rewalk => page = 0,
                _ => {}
            }
        }
        if page == PAGES && next.is_none() {
            break;
        }
    }
    for event in [Event::ChunkDone, Event::End] {
        actions.clear();
        lock_set.step(event, actions);
    }
}

pub(crate) fn two_files() -> Box<dyn FnMut()> {
    let mut actions = Vec::new();
    Box::new(move || run(1, 2, 0, &mut actions))
}

/// Forces the I/O to release its locks and retake them in order: the mapped file comes first in the lock order, and its
/// trylock fails.
pub(crate) fn cycled() -> Box<dyn FnMut()> {
    let mut actions = Vec::new();
    Box::new(move || run(2, 1, 1, &mut actions))
}
