//! Checks for the host features that these tests need. Mirrors `tests/src/machine.rs`, which this crate cannot import.

use std::fmt::Display;
use std::io::Write;

/// Returns whether userfaultfd is available. If not, the test should return early.
pub(crate) fn has_userfaultfd() -> bool {
    has("uffd", fs_node::userfaultfd_available())
}

/// Returns whether `what` was found. If not, prints a skip notice, or panics if `GLOCKWORK_REQUIRE` names it.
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
    // Bypass the test harness, which hides the output of passing tests.
    let _ = writeln!(
        std::io::stderr(),
        "\n*** SKIPPED, {what} is missing: {error}\n"
    );
    false
}
