//! The server's clock.

use dlm_core::Tick;

/// Returns the microseconds since the machine was booted. A lease also runs out during a suspend, and during a pause of
/// a virtual machine that can be measured.
pub(crate) fn now() -> Tick {
    Tick(glockwork_clock::grantor_us())
}
