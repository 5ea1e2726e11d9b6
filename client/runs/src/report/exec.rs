//! The report on a run of the user's own program.

use super::events;
use super::table::push;
use crate::exec::ExecRun;
use crate::humanize::{at, counted};

/// Keeps the output of four nodes on one screen.
const LINES_SHOWN_MAX: usize = 10;

/// Formats the report of a program's run, with the last lines of each attempt's output.
#[must_use]
pub fn exec(run: &ExecRun) -> String {
    exec_with_lines(run, LINES_SHOWN_MAX)
}

pub(crate) fn exec_with_lines(run: &ExecRun, lines_max: usize) -> String {
    let mut text = format!("$ {}\n", run.command);
    if let Some(scenario) = &run.scenario {
        push(&mut text, format_args!("scenario {scenario}\n"));
    }
    for attempt in &run.attempts {
        let (from, to) = (at(attempt.from_us), at(attempt.to_us));
        let lost = if attempt.session_lost {
            "; the node lost its session"
        } else {
            ""
        };
        let (node, ending) = (&attempt.node, attempt.ending());
        push(
            &mut text,
            format_args!("\n{node}, {from} to {to}: {ending}{lost}\n"),
        );
        let skipped = attempt.output.lines().count().saturating_sub(lines_max);
        if skipped > 0 || attempt.output_dropped_bytes > 0 {
            text.push_str("  …\n");
        }
        for line in attempt.output.lines().skip(skipped) {
            push(&mut text, format_args!("  {line}\n"));
        }
    }
    text += &events::list(&run.events, 0, "exec.json");
    text.push('\n');
    for finding in &run.findings {
        push(&mut text, format_args!("{finding}\n"));
    }
    if run.clean {
        return text + "The program exited with 0 unless a fault ended it. The run was clean.\n";
    }
    let reasons = counted(run.findings.len() as u64, "reason");
    text + &format!("The run was not clean, for {reasons}; see above.\n")
}
