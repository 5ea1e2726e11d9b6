//! Checks what a program has printed, and shows all of it if a check fails.

use std::process::Output;

#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

/// Asserts that an error message is one line, as each must be, and that it contains all `parts`.
#[track_caller]
pub fn assert_one_line(message: &str, parts: &[&str]) {
    assert_eq!(message.lines().count(), 1, "{message}");
    assert_contains(message, parts);
}

/// Returns the standard output, followed by the standard error.
#[must_use]
pub fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Asserts that a program has exited with 0, and returns its standard output.
#[track_caller]
pub fn succeeded(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(0), "{}", text(output));
    String::from_utf8(output.stdout.clone()).expect("UTF-8")
}

/// Asserts that a program has exited with `code` and one line on its standard error. Returns that line.
#[track_caller]
pub fn failed(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{}", text(output));
    let message = String::from_utf8(output.stderr.clone()).expect("UTF-8");
    assert_one_line(&message, &[]);
    message
}
