//! How a `dlm lock` that runs within the command of another one says so: in the name of its task.

/// Makes the task name of a session that runs within this one. The number comes first, since a long name is cut.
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
