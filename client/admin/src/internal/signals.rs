//! Finds the signals that this process ignores, such as SIGHUP under `nohup`. A command installs no handler for those.

use std::{fs, io};

/// A set of ignored signals.
#[derive(Clone, Copy, Debug)]
pub struct IgnoredSignals(u64);

impl IgnoredSignals {
    /// Reads the set from the kernel.
    ///
    /// # Errors
    /// `/proc` cannot be read.
    pub fn read() -> io::Result<Self> {
        Ok(Self(ignored(&fs::read_to_string("/proc/self/status")?)))
    }

    /// Returns whether the signal with this number is ignored.
    #[must_use]
    pub const fn contains(self, signal: i32) -> bool {
        self.0 >> (signal - 1) & 1 != 0
    }
}

/// Parses the mask of ignored signals, with signal 1 in the lowest bit. Returns 0 if the kernel omits it.
fn ignored(status: &str) -> u64 {
    status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|set| u64::from_str_radix(set.trim(), 16).ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mask_of_ignored_signals_is_parsed() {
        let status = "Name:\tdlm\nSigIgn:\t0000000000001003\nSigCgt:\t0000000000000004\n";
        assert_eq!(ignored(status), 0x1003);
        assert_eq!(ignored("Name:\tdlm\n"), 0);
    }
}
