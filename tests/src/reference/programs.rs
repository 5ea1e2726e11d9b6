//! Generates a page in `docs/reference/` for each program from its commands' help texts, and the index of the pages.

use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use super::page::slug;
use super::{COMMAND, Page, ReferenceError};

/// A program that has a page.
#[derive(Clone, Copy, Debug)]
pub(super) struct Program {
    /// The executable's name.
    pub(super) name: &'static str,
    /// A one-line description.
    pub(super) what: &'static str,
}

pub(super) const PROGRAMS: [Program; 3] = [
    Program {
        name: "dlm",
        what: "the command for users and operators: take and inspect locks, control nodes, inject faults",
    },
    Program {
        name: "dlm-server",
        what: "the lock server",
    },
    Program {
        name: "fs-node",
        what: "the filesystem node, and the demo",
    },
];

/// The width of the help, as on a wide terminal.
const COLUMNS: &str = "100";

/// The limit on the nesting of subcommands. Reaching it means that a help text was parsed wrongly.
const DEPTH_MAX: usize = 5;

/// A command and its help text.
struct Help {
    /// The program and its subcommands, separated by spaces.
    command: String,
    text: String,
}

/// Renders the page of the program at `path`.
pub(super) fn page(path: &Path, program: &Program) -> Result<Page, ReferenceError> {
    let mut helps = Vec::new();
    collect(path, program.name, &[], &mut helps)?;
    let mut text = format!(
        "# Commands of {}\n\n{}\nThe `--help` text of every command. [Other pages](README.md).\n\n",
        program.name,
        sentence(program.what)
    );
    for help in &helps {
        let depth = help.command.split(' ').count() - 1;
        let indent = "  ".repeat(depth);
        let anchor = slug(&format!("`{}`", help.command));
        let _ = writeln!(text, "{indent}- [`{}`](#{anchor})", help.command);
    }
    for help in &helps {
        let _ = write!(
            text,
            "\n## `{}`\n\n```text\n{}\n```\n",
            help.command, help.text
        );
    }
    Ok(Page {
        name: format!("{}.md", program.name),
        text,
    })
}

fn sentence(what: &str) -> String {
    let mut letters = what.chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    format!("{}.", first.chain(letters).collect::<String>())
}

/// Collects the help of a command, and then recursively that of its subcommands.
fn collect(
    path: &Path,
    program: &str,
    arguments: &[&str],
    helps: &mut Vec<Help>,
) -> Result<(), ReferenceError> {
    let command = [&[program], arguments].concat().join(" ");
    let text = ask(path, &command, arguments)?;
    let inner = commands(&text);
    helps.push(Help {
        command: command.clone(),
        text,
    });
    if arguments.len() >= DEPTH_MAX {
        return Err(ReferenceError::Help {
            command,
            why: format!("commands within commands, more than {DEPTH_MAX} deep"),
        });
    }
    for name in inner {
        collect(path, program, &[arguments, &[&name]].concat(), helps)?;
    }
    Ok(())
}

/// Returns a command's `--help`. Runs it without a terminal or environment, so that the text is the same on every host:
/// the help would show the values of variables.
fn ask(path: &Path, command: &str, arguments: &[&str]) -> Result<String, ReferenceError> {
    let error = |why: String| ReferenceError::Help {
        command: command.to_owned(),
        why,
    };
    let output = Command::new(path)
        .args(arguments)
        .arg("--help")
        .env_clear()
        .env("COLUMNS", COLUMNS)
        .stdin(Stdio::null())
        .output()
        .map_err(|source| error(source.to_string()))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        return Err(error(format!("{}: {}", output.status, said.trim())));
    }
    let said = String::from_utf8(output.stdout).map_err(|source| error(source.to_string()))?;
    let lines: Vec<&str> = said.lines().map(str::trim_end).collect();
    Ok(lines.join("\n").trim_end().to_owned())
}

/// Returns the subcommands that a help text lists, except `help`. Names are indented by two columns, and their
/// descriptions by more.
#[must_use]
pub fn commands(help: &str) -> Vec<String> {
    let mut is_listing = false;
    let listed = help.lines().filter(|line| {
        if !line.is_empty() && !line.starts_with(' ') {
            is_listing = *line == "Commands:" || line.ends_with(" commands:");
        }
        is_listing
    });
    listed
        .filter_map(|line| line.strip_prefix("  "))
        .filter(|line| !line.starts_with(' '))
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
        .map(str::to_owned)
        .collect()
}

/// Renders the index of all pages.
pub(super) fn index() -> Page {
    let mut text = String::from(
        "# Reference\n\n\
         Every command, option and gRPC message.\n\n\
         | page | content |\n\
         |---|---|\n",
    );
    for program in PROGRAMS {
        let _ = writeln!(text, "| [{0}]({0}.md) | {1} |", program.name, program.what);
    }
    text.push_str(
        "| [gRPC](grpc.md) | services, calls, messages and enums of lock servers, nodes and container fencers; how to \
         call them without a `.proto` file |\n\n\
         The [README](../../README.md#documentation) lists the other pages.\n\n\
         ## Regenerating these pages\n\n\
         These pages are generated from `--help` and from the comments in [proto/proto](../../proto/proto). \
         To change a page, edit its source and then run\n\n",
    );
    let _ = write!(
        text,
        "```console\n$ {COMMAND}\n```\n\n\
         A test fails if a page is stale.\n",
    );
    Page {
        name: "README.md".into(),
        text,
    }
}

#[cfg(test)]
mod tests {
    use super::commands;

    #[test]
    fn commands_are_found_in_all_forms_of_the_list() {
        let short = "It does.\n\nUsage: it <COMMAND>\n\nCommands:\n  lock    Run a thing\n          while locked\n  \
                     unlock  Stop\n  help    Print this\n\nOptions:\n  -h, --help  Print help";
        assert_eq!(commands(short), ["lock", "unlock"]);
        let long = "Commands:\n  lock\n          Run a thing\n\n  unlock\n          Stop\n\nOptions:\n  --all";
        assert_eq!(commands(long), ["lock", "unlock"]);
        let groups = "Everyday commands:\n  lock  Run\n\nOther commands:\n  unlock  Stop\n\nOptions:\n  --all";
        assert_eq!(commands(groups), ["lock", "unlock"]);
        assert!(commands("Usage: it\n\nOptions:\n  -h, --help").is_empty());
    }
}
