//! Marks nested lock commands in the lock graph. `dlm lock NAME -- COMMAND` holds a lock while COMMAND runs. If COMMAND
//! runs another `dlm lock`, the outer session waits for the inner one. The inner one reports that in its task's name,
//! so that deadlock detection sees the wait.

/// Builds the task name for a session that runs within `session`. The id comes first, because a long
/// name is truncated.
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
