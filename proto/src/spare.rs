//! A per-thread pool of vectors for frames, the batches of messages that a session and a lock server exchange.
//!
//! A busy session's frame has hundreds of messages, so its vector is too large for the allocator's thread cache. In a
//! process that has once held many locks, each new vector then lands in memory that is not in the CPU's caches.
//! Without the pool, such a client takes a third more time per lock.

use std::cell::RefCell;
use std::thread::LocalKey;

use dlm_core::link::{FromServer, ToServer};

/// How many vectors a thread keeps for each message type.
const KEPT_MAX: usize = 4;

/// Smaller vectors are not pooled, because the allocator caches them.
const CAPACITY_MIN: usize = 16;

/// The maximum ratio of a reused vector's capacity to the requested one. The caller may keep the vector for long.
const FACTOR_MAX: usize = 4;

/// The empty vectors of one thread.
type Spares<T> = RefCell<Vec<Vec<T>>>;

/// A message type whose vectors are pooled.
pub trait Spared: Sized + 'static {
    fn spares() -> &'static LocalKey<Spares<Self>>;
}

macro_rules! spared {
    ($($message:ty),*) => {$(
        impl Spared for $message {
            fn spares() -> &'static LocalKey<Spares<Self>> {
                thread_local!(static SPARES: Spares<$message> = const { RefCell::new(Vec::new()) });
                &SPARES
            }
        }
    )*};
}

spared!(ToServer, FromServer);

/// Returns an empty vector with room for at least `capacity` messages.
#[must_use]
pub fn take<T: Spared>(capacity: usize) -> Vec<T> {
    if capacity < CAPACITY_MIN {
        return Vec::with_capacity(capacity);
    }
    let fits = |one: &Vec<T>| (capacity..=FACTOR_MAX * capacity).contains(&one.capacity());
    let find = |spares: &Spares<T>| {
        let mut spares = spares.borrow_mut();
        let at = spares.iter().rposition(fits)?;
        Some(spares.remove(at))
    };
    // The pool may already be destroyed if the thread is exiting.
    let found = T::spares().try_with(find).ok().flatten();
    found.unwrap_or_else(|| Vec::with_capacity(capacity))
}

/// Clears a vector and puts it into this thread's pool.
pub fn give<T: Spared>(mut vector: Vec<T>) {
    vector.clear();
    if vector.capacity() < CAPACITY_MIN {
        return;
    }
    // The pool may already be destroyed if the thread is exiting.
    let _ = T::spares().try_with(|spares| {
        let mut spares = spares.borrow_mut();
        if spares.len() == KEPT_MAX {
            // Evict the oldest, because frames tend to be as long as the most recent ones.
            spares.remove(0);
        }
        spares.push(vector);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_room(capacity: usize) -> Vec<FromServer> {
        let mut vector = Vec::with_capacity(capacity);
        vector.push(FromServer::KeepAliveWanted);
        vector
    }

    #[test]
    fn a_vector_is_reused_empty_for_a_similar_capacity() {
        give(with_room(100));
        // A new vector has exactly the requested capacity.
        assert_eq!(take::<FromServer>(101).capacity(), 101, "too short");
        assert_eq!(take::<FromServer>(24).capacity(), 24, "much too long");
        let taken = take::<FromServer>(25);
        assert_eq!((taken.capacity(), taken.len()), (100, 0));
        assert_eq!(take::<FromServer>(25).capacity(), 25, "the spare is in use");
    }

    #[test]
    fn the_pool_is_bounded_and_skips_small_vectors() {
        give(with_room(CAPACITY_MIN - 1));
        let kept = || FromServer::spares().with(|spares| spares.borrow().len());
        assert_eq!(kept(), 0);
        for capacity in 0..=KEPT_MAX {
            give(with_room(CAPACITY_MIN + capacity));
        }
        assert_eq!(kept(), KEPT_MAX);
        let newest = take::<FromServer>(CAPACITY_MIN + KEPT_MAX);
        assert_eq!(newest.capacity(), CAPACITY_MIN + KEPT_MAX);
        assert_eq!(kept(), KEPT_MAX - 1);
    }
}
