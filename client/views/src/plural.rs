//! Formats a count with its noun, in the singular or the plural.

/// Formats `1 operation` or `2 operations`.
#[must_use]
pub fn counted(count: u64, noun: &str) -> String {
    if count == 1 {
        format!("1 {noun}")
    } else {
        format!("{count} {noun}s")
    }
}
