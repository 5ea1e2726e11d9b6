//! Replaces the kernel's cached file size with a huge *placeholder* while another node may extend the file.
//!
//! `sendfile`, `splice`, `copy_file_range` and page faults compare their offset with the cached size, and report EOF
//! without a request. No invalidation helps, because they do not check whether the cached attributes are valid. With
//! the placeholder, every offset lies before EOF. So these calls send a read, and that read waits until the size has
//! been lowered, as it does after another node's truncation.
//!
//! The kernel also uses the cached size as the offset of an append. It would then kill the writer for exceeding
//! `RLIMIT_FSIZE`, and would set the file position to the placeholder. So a file must not have the placeholder while
//! it is open for writing.
//!
//! A read that is served under the placeholder returns zeros for as many bytes as the program has asked for. So no
//! timeout ends its wait. The timeouts of `kernel_size.rs` resolve deadlocks with a change of the file, and the reply to
//! a change removes the placeholder, which a probe then shows.

use alloc::vec::Vec;

use super::{KernelSize, Output};

/// The placeholder is this value plus the file's last known size. `FIONREAD` uses only the low 32 bits of the cached
/// size, and so still reports that size.
const BASE: u64 = 1 << 61;

impl KernelSize {
    /// Starts to raise the cached size to the placeholder. No other raise and no reply to a call may be under way.
    pub(crate) fn set_placeholder(&mut self, out: &mut Vec<Output>) {
        if self.file.size < BASE && !self.has_placeholder_for_certain() {
            // The reply to a change may take effect either before or after the raise.
            self.is_contested |= self.imposed.take().is_some();
            (self.is_falling, self.work.is_placeholder_gone) = (false, false);
            self.raise(BASE + self.file.size, out);
        }
    }

    pub(crate) const fn is_raising(&self) -> bool {
        self.work.raise.is_some()
    }

    /// Returns whether the kernel may have the placeholder.
    pub(crate) const fn has_placeholder(&self) -> bool {
        self.most >= BASE && self.most > self.file.size
    }

    /// Returns whether the placeholder keeps reads waiting, however long they have waited.
    pub(super) const fn blocks_reads(&self) -> bool {
        self.has_placeholder() && !self.work.is_placeholder_gone
    }

    /// Notes the size that a probe has found. Without one, only a timeout can end a deadlock.
    pub(super) fn note_probed_placeholder(&mut self, size: Option<u64>) {
        let is_coming = self.work.raise.is_some_and(|it| it >= BASE);
        self.work.is_placeholder_gone =
            self.has_placeholder() && !is_coming && size.is_none_or(|it| it < BASE);
    }

    pub(super) const fn has_placeholder_for_certain(&self) -> bool {
        self.least >= BASE && self.least > self.file.size && !self.is_contested
    }

    /// Returns whether the kernel's size may differ from the file's size because of another node.
    pub(crate) const fn may_be_stale(&self) -> bool {
        !self.is_current || self.may_be_too_large() || self.least < self.floor
    }
}

#[cfg(test)]
mod tests {
    use glock_core::Tick;

    use super::super::{Attributes, Call, Input, Need, Outcome, Timing, Verdict};
    use super::*;

    const SIZE: u64 = 100;

    /// Lets a read wait under the placeholder, while the inode lock stays taken. The unlocked call gets its reply, and
    /// `inputs` follow. Returns whether the read is served after an hour.
    fn serves_read_after(inputs: &[Input]) -> bool {
        let (mut machine, mut out) = (KernelSize::new(Timing::DEFAULT), Vec::new());
        let seen = Input::Seen(Attributes {
            size: SIZE,
            rights: [0; 3],
        });
        let start = Tick::default();
        for input in [seen, Input::Assumed, Input::Revoked] {
            machine.step(start, input, &mut out);
        }
        machine.set_placeholder(&mut out);
        let waits = Input::Wait(1, None, Need::Pages);
        for input in [Input::Raised(BASE + SIZE), seen, waits] {
            machine.step(start, input, &mut out);
        }
        let stuck = start.plus(Timing::DEFAULT.holder);
        for input in [Input::Timer, Input::Asked(Call::Unlocked), Input::Timer] {
            machine.step(stuck, input, &mut out);
        }
        assert!(out.contains(&Output::Answer(Call::Unlocked)) && out.contains(&Output::Probe));
        for &input in inputs {
            machine.step(stuck, input, &mut out);
        }
        machine.step(stuck.plus(3_600_000_000), Input::Timer, &mut out);
        out.contains(&Output::Release(1, Verdict::Go))
    }

    #[test]
    fn no_timeout_serves_a_read_under_the_placeholder() {
        let kept = Input::Probed(Some(BASE + SIZE));
        for hindrance in [
            Input::Ended(Call::Unlocked, Outcome::Discarded),
            Input::Blocked,
        ] {
            assert!(!serves_read_after(&[hindrance]));
            assert!(!serves_read_after(&[kept, hindrance]));
        }
    }

    #[test]
    fn a_timeout_still_ends_a_deadlock_with_a_change() {
        for probed in [Some(SIZE + 1), None] {
            assert!(serves_read_after(&[Input::Probed(probed), Input::Blocked]));
        }
    }
}
