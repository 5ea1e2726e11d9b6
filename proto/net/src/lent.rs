//! The state of an event loop, which other tasks may borrow while the loop sleeps.
//!
//! Loops use it through [`LoopCell`](crate::loop_cell::LoopCell).

use std::sync::{Mutex, PoisonError, TryLockError};

use crate::inbox::Inbox;

/// Holds a loop's state while the loop runs.
#[derive(Debug)]
pub(crate) struct Lent<T>(Mutex<Option<Box<T>>>);

impl<T> Default for Lent<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Lent<T> {
    /// Stores the state.
    pub(crate) fn begin(&self, state: Box<T>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(state);
    }

    /// Locks the state for the loop; blocks while another task has borrowed it.
    ///
    /// # Panics
    /// If the loop is not running, or if a borrower has panicked and left the state unknown.
    pub(crate) fn own<R>(&self, act: impl FnOnce(&mut T) -> R) -> R {
        let mut state = self
            .0
            .lock()
            .expect("no task panicked while it held the state");
        act(state.as_mut().expect("the loop runs"))
    }

    /// Runs `act` if the loop is running, its state is unlocked and its inbox is empty. Otherwise returns `None`.
    pub(crate) fn borrow<Q, R>(
        &self,
        inbox: &Inbox<Q>,
        is_empty: impl FnOnce(&mut Q) -> bool,
        act: impl FnOnce(&mut T) -> R,
    ) -> Option<R> {
        match self.0.try_lock() {
            Ok(mut state) => {
                let state = state.as_mut()?;
                // While the state is locked here, the loop cannot be between taking a message and handling it.
                inbox.take(is_empty).then(|| act(state))
            }
            // The loop sees a poisoned mutex in its next iteration.
            Err(TryLockError::Poisoned(_) | TryLockError::WouldBlock) => None,
        }
    }

    /// Removes the state.
    pub(crate) fn end(&self) -> Option<Box<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    fn borrow<R>(
        lent: &Lent<u32>,
        inbox: &Inbox<Vec<u32>>,
        act: impl FnOnce(&mut u32) -> R,
    ) -> Option<R> {
        lent.borrow(inbox, |waiting| waiting.is_empty(), act)
    }

    #[test]
    fn the_state_can_be_borrowed_only_while_the_loop_is_idle() {
        let (lent, inbox) = (Lent::default(), Inbox::default());
        assert_eq!(borrow(&lent, &inbox, |state| *state), None);
        lent.begin(Box::new(1));
        assert_eq!(borrow(&lent, &inbox, |state| *state += 1), Some(()));
        lent.own(|state| assert_eq!((*state, borrow(&lent, &inbox, |_| ())), (2, None)));
        assert_eq!(lent.end(), Some(Box::new(2)));
        assert_eq!(borrow(&lent, &inbox, |_| ()), None);
    }

    #[test]
    fn a_queued_message_prevents_borrowing() {
        let (lent, inbox) = (Lent::default(), Inbox::default());
        lent.begin(Box::new(1));
        inbox.put(|waiting: &mut Vec<u32>| waiting.push(7));
        assert_eq!(borrow(&lent, &inbox, |_| ()), None);
        assert_eq!(inbox.take(Vec::pop), Some(7));
        assert_eq!(borrow(&lent, &inbox, |_| ()), Some(()));
    }

    #[test]
    fn a_borrowers_panic_ends_the_loop() {
        let (lent, inbox) = (Lent::default(), Inbox::default());
        lent.begin(Box::new(1));
        let has_them = || borrow(&lent, &inbox, |_| panic!("a bug"));
        assert!(catch_unwind(AssertUnwindSafe(has_them)).is_err());
        assert_eq!(borrow(&lent, &inbox, |_| ()), None);
        let goes_on = || lent.own(|_| ());
        assert!(catch_unwind(AssertUnwindSafe(goes_on)).is_err());
        assert!(lent.end().is_some());
    }
}
