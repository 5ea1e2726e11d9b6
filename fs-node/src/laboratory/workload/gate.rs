//! The gate at which prepared tasks wait until the run starts or is cancelled.

use std::sync::OnceLock;

/// A gate that is shut at first. Only the first call that opens it or gives up counts.
#[derive(Debug, Default)]
pub(crate) struct Gate(OnceLock<bool>);

impl Gate {
    /// Lets all tasks start.
    pub(crate) fn open(&self) {
        let _ = self.0.set(true);
    }

    /// Cancels the start, unless the gate is already open.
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
    fn only_the_first_open_or_give_up_counts() {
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
