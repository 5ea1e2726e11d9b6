//! Logs the steps of a direct I/O. `RUST_LOG=fs_node::direct_io=debug` shows them, and the demo builds its timeline
//! from them.

use dlm_locks::State;

/// Logs a step that concerns the glock of `inode`.
#[inline]
pub(super) fn note(step: &'static str, inode: u64, state: State) {
    tracing::debug!(target: "fs_node::direct_io", step, inode, state = state.name());
}
