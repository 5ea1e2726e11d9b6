//! The sections of `dlm --help` and of the manual page that follow the options: examples, exit status and so on.

use std::fmt::Write;

use glockwork_manual::Section;

/// The manual's sections that do not come from options. `--help` shows them too.
pub(crate) const SECTIONS: [Section; 4] = [
    (
        "Examples",
        &[
            (
                "dlm lock nightly -- ./backup",
                "run ./backup while holding the lock nightly",
            ),
            (
                "dlm status --endpoints dlm1:7170",
                "show the state of the cluster that dlm1 belongs to",
            ),
        ],
    ),
    (
        "Exit status",
        &[
            (
                "0",
                "success, including when standard output is a pipe that its reader closed early",
            ),
            (
                "1",
                "failure, such as no lock server, an unknown lockspace, an unwritable file or a lost lock; one line on standard error says what failed and what to do",
            ),
            ("2", "usage error"),
            (
                "75",
                "dlm lock: the lock was not granted in time, with --try or --timeout; a retry may succeed",
            ),
            (
                "other",
                "dlm lock: the command's exit status, or 128 plus the signal number if a signal killed it",
            ),
        ],
    ),
    (
        "Environment",
        &[
            (
                "GLOCKWORK_ENDPOINTS",
                "the lock servers, if --endpoints is not given",
            ),
            (
                "GLOCKWORK_CONFIG",
                "a file to read instead of /etc/glockwork/client.conf; /dev/null for none",
            ),
            (
                "GLOCKWORK_LINK",
                "if set to grpc, sessions use gRPC for their streams instead of the plain link, which is a lighter protocol without HTTP/2",
            ),
            (
                "GLOCKWORK_LOCKSPACE, GLOCKWORK_LOCK, GLOCKWORK_MODE, GLOCKWORK_TOKEN, GLOCKWORK_VALUE, GLOCKWORK_VALUE_VALID",
                "set by dlm lock for the command that it runs; see dlm-lock(1)",
            ),
        ],
    ),
    (
        "Files",
        &[
            (
                "/etc/glockwork/client.conf",
                "this host's defaults for the lock servers and the certificates",
            ),
            (
                "DIRECTORY/gfs2/glockwork:LOCKSPACE/glocks",
                "dlm dump --tree: the glocks of a node, as gfs2 shows them in debugfs",
            ),
            (
                "DIRECTORY/dlm/LOCKSPACE, _locks, _all, _waiters",
                "dlm dump --tree: the locks, as fs/dlm shows them in debugfs",
            ),
        ],
    ),
];

/// The indent of a description and the line width in `--help`.
const HELP_INDENT: usize = 10;
const HELP_COLUMNS: usize = 78;

/// Renders the sections for the end of `--help`.
pub(crate) fn after_help() -> String {
    let mut text = String::new();
    for (title, entries) in SECTIONS {
        // Writing to a string does not fail.
        let _ = write!(text, "\n{title}:\n");
        for (term, what) in entries {
            let short = term.len() <= HELP_INDENT - 4;
            let mut line = format!("  {term}");
            if !short {
                let _ = writeln!(text, "{line}");
                line.clear();
            }
            for word in what.split(' ') {
                if line.len() + 1 + word.len() > HELP_COLUMNS {
                    let _ = writeln!(text, "{line}");
                    line.clear();
                }
                let wide = if line.len() < HELP_INDENT {
                    HELP_INDENT
                } else {
                    line.len() + 1
                };
                let _ = write!(line, "{:1$}{word}", "", wide - line.len());
            }
            let _ = writeln!(text, "{line}");
        }
    }
    text.trim().to_owned()
}
