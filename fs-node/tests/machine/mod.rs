//! What these tests need of the machine; as `tests/src/machine.rs`, which this crate cannot import.

use std::fmt::Display;
use std::io::Write;

/// Whether userfaultfd can be had; a test that gets `false` returns.
pub(crate) fn has_userfaultfd() -> bool {
    has("uffd", fs_node::userfaultfd_available())
}

/// Tells whether `what` was found. If not, says so, or fails if `GLOCKWORK_REQUIRE` names it.
pub(crate) fn has<T>(what: &str, found: Result<T, impl Display>) -> bool {
    let Err(error) = found else {
        return true;
    };
    let required = std::env::var("GLOCKWORK_REQUIRE").unwrap_or_default();
    let is_required = required.split(',').any(|name| name.trim() == what);
    assert!(
        !is_required,
        "GLOCKWORK_REQUIRE names {what}, and it is missing: {error}"
    );
    // Written past the test harness, which keeps what a passing test prints to itself.
    let _ = writeln!(
        std::io::stderr(),
        "\n*** SKIPPED, {what} is missing: {error}\n"
    );
    false
}
