//! Shared parts of the generator of `docs/reference/`: the type of a page, the errors, and the conversion of `.proto`
//! comments to Markdown.

use std::io;

use thiserror::Error;

/// The command that regenerates the pages.
pub const COMMAND: &str = "cargo run --bin reference";

/// The pages' directory, relative to the repository's root.
pub const DIRECTORY: &str = "docs/reference";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The page's file name.
    pub name: String,
    pub text: String,
}

/// A failure to generate, read or write the pages.
#[derive(Debug, Error)]
pub enum ReferenceError {
    /// A program did not print its help.
    #[error("{command} does not print its help: {why}; `cargo build --bins` builds the programs")]
    Help {
        /// The program and its arguments.
        command: String,
        why: String,
    },
    /// The descriptors cannot be read, or lack something.
    #[error("the descriptors of the .proto files: {0}")]
    Descriptors(String),
    /// A service is missing from the list in `grpc.rs`.
    #[error(
        "service {0} is not in the list of services in tests/src/reference/grpc.rs; say there who it is for"
    )]
    UnknownService(String),
    /// A page cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// Relative to the repository's root.
        path: String,
        source: io::Error,
    },
}

/// The characters to escape, because a comment is plain text apart from its backquotes.
const MARKUP: [char; 4] = ['\\', '*', '<', '['];

/// Returns the anchor that GitHub generates for a heading.
pub(super) fn slug(heading: &str) -> String {
    let kept = heading
        .chars()
        .filter(|one| one.is_alphanumeric() || ['-', '_', ' '].contains(one));
    kept.map(|one| if one == ' ' { '-' } else { one })
        .flat_map(char::to_lowercase)
        .collect()
}

/// Converts a comment to Markdown paragraphs. Lists are kept. Other indented lines were aligned by hand, so they become
/// a code block.
pub(super) fn paragraphs(comment: &str) -> String {
    let mut text: Vec<String> = Vec::new();
    let mut is_list = false;
    let mut is_block = false;
    for line in comment.lines() {
        let is_indented = line.starts_with("  ");
        is_list = line.starts_with("- ") || is_list && is_indented;
        if (is_indented && !is_list) != is_block {
            is_block = !is_block;
            // A block needs no blank lines around it.
            text.push(if is_block { "```text" } else { "```" }.into());
        }
        text.push(if is_block {
            line.trim_start().to_owned()
        } else {
            escaped(line)
        });
    }
    if is_block {
        text.push("```".into());
    }
    text.join("\n")
}

/// Converts a comment to a single line for a table cell.
pub(super) fn cell(comment: &str) -> String {
    let lines = comment.lines().map(str::trim);
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    escaped(&lines.join(" ")).replace('|', "\\|")
}

/// Escapes markup, except inside backquotes.
fn escaped(line: &str) -> String {
    let mut text = String::new();
    for (at, part) in line.split('`').enumerate() {
        if at > 0 {
            text.push('`');
        }
        let is_code = at % 2 == 1;
        for letter in part.chars() {
            if !is_code && MARKUP.contains(&letter) {
                text.push('\\');
            }
            text.push(letter);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_in_comments_is_escaped() {
        assert_eq!(
            cell("DLM_LKF_*, a | b,\n `*` <c>"),
            "DLM_LKF_\\*, a \\| b, `*` \\<c>"
        );
    }

    #[test]
    fn indented_lines_become_a_code_block() {
        assert_eq!(
            paragraphs("What:\n  A    one\n  BCD  two\n\n- first\n  and more\nLast *"),
            "What:\n```text\nA    one\nBCD  two\n```\n\n- first\n  and more\nLast \\*"
        );
    }

    #[test]
    fn anchors_are_as_github_makes_them() {
        assert_eq!(slug("`dlm fence agent`"), "dlm-fence-agent");
        assert_eq!(slug("rpc Lock.Purge"), "rpc-lockpurge");
        assert_eq!(slug("What it is: lock.proto"), "what-it-is-lockproto");
    }
}
