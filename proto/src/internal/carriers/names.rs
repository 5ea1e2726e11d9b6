//! Formats and parses the extra information that the RPC `Inspect.Graph` embeds in the names of tasks and sessions. The
//! RPC `Waits.List` has a separate field for each item.

const MAY_CONTINUE: &str = " (may continue)";

/// Appends "(may continue)" to the name of a task in a cycle. This marks a task whose locks may be released by a thread
/// or a process outside the cycle.
#[must_use]
pub fn doubted(name: &str) -> String {
    format!("{name}{MAY_CONTINUE}")
}

/// Returns whether [`doubted`] has marked this name. The same words in the path of the task's file do not count.
#[must_use]
pub fn is_doubted(name: &str) -> bool {
    let before = name.split_once(MAY_CONTINUE);
    before.is_some_and(|(before, _)| !before.contains("] on "))
}

/// Names the task of a session that runs within `session`. The id comes first, because a long name is truncated.
#[must_use]
pub fn nested(session: u64, session_name: &str) -> String {
    format!("within session {session} ({session_name})")
}

/// Returns the outer session's number, if [`nested`] has made this name.
#[must_use]
pub fn outer_session(task_name: &str) -> Option<u64> {
    let (number, _) = task_name
        .strip_prefix("within session ")?
        .split_once(" (")?;
    number.parse().ok()
}

pub fn add_path(name: &mut String, path: &str) {
    let gap = if name.is_empty() { "" } else { " " };
    *name += &format!("{gap}on {path}");
}

#[must_use]
pub fn without_path(name: &str) -> &str {
    name.split(" on /").next().unwrap_or_default()
}

/// Splits a session's default name, such as `one:812`.
#[must_use]
pub fn host_and_process(session: &str) -> Option<(&str, u32)> {
    let (host, id) = session.rsplit_once(':')?;
    Some((host, id.parse().ok()?))
}

/// Splits a task's name, such as `sqlite3[812]`.
pub(super) fn program_and_process(task: &str) -> Option<(&str, u32)> {
    let (program, rest) = task.rsplit_once('[')?;
    Some((program, rest.split_once(']')?.0.parse().ok()?))
}
