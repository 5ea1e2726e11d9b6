//! Where prepared tasks wait for their start, or for the news that there is none.

use std::sync::OnceLock;

/// A gate that is shut at first. Only the first call that opens it or gives up counts.
#[derive(Debug, Default)]
pub(crate) struct Gate(OnceLock<bool>);

impl Gate {
    /// Lets everybody through.
    pub(crate) fn open(&self) {
        let _ = self.0.set(true);
    }

    /// Sends everybody home, unless it was opened before.
    pub(crate) fn give_up(&self) {
        let _ = self.0.set(false);
    }

    /// Waits, and returns whether it was opened.
    pub(crate) fn pass(&self) -> bool {
        *self.0.wait()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    #[test]
    fn the_first_word_counts() {
        for (opened, first) in [(true, Gate::open as fn(&Gate)), (false, Gate::give_up)] {
            let gate = Gate::default();
            thread::scope(|scope| {
                let waiting = scope.spawn(|| gate.pass());
                first(&gate);
                gate.give_up();
                gate.open();
                assert_eq!(waiting.join().unwrap(), opened);
            });
            assert_eq!(gate.pass(), opened);
        }
    }
}
