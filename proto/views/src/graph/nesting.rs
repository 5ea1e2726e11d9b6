//! The task name by which a `dlm lock` reports that it runs within the command of another `dlm lock`.

/// Builds the task name for a session that runs within `session`. The id comes first, because a long name is truncated.
#[must_use]
pub fn within(session: u64, session_name: &str) -> String {
    format!("within session {session} ({session_name})")
}

/// Returns the outer session's number, if [`within`] has made this name.
#[must_use]
pub fn outer(task_name: &str) -> Option<u64> {
    let (number, _) = task_name
        .strip_prefix("within session ")?
        .split_once(" (")?;
    number.parse().ok()
}
