//! Lets a test put a cache on top of each session, which borrows one of the glocks that the client's tasks use.

use std::fmt::Debug;

use dlm_core::Tick;
use glock_core::{Glock, HolderId, Input};

use super::super::Random;

/// The caches of a whole run.
pub trait Borrowers: Debug {
    /// Makes the cache of a new session. The client drops it when it dies or loses the session.
    fn begin(&self, random: Random) -> Box<dyn Borrower>;

    /// Checks the caches at the end of the run, and says what is wrong.
    fn check(&self) -> Result<(), String>;
}

/// The cache of one session. The numbers of its holders must fit 32 bits.
pub trait Borrower: Debug {
    /// Starts new work.
    fn act(&mut self, now: Tick);

    /// Returns when to call [`Self::wake`].
    fn next(&self) -> Option<Tick>;

    fn wake(&mut self, now: Tick);

    fn granted(&mut self, now: Tick, holder: HolderId);

    /// Returns the next input for the glock. The client asks after each step of the glock or the cache.
    fn call(&mut self, now: Tick, glock: &mut Glock) -> Option<Input>;
}
