//! The summary at the end of a workload run's text report: how the direct I/O locking policy performed, which errors
//! are *excused* because an injected fault explains them, and whether the run was clean.

use dlm_admin::nodes::{Group, LIVELOCK_RETRIES};

use super::events::names;
use crate::event::Event;
use crate::humanize::{counted, span};
use crate::node::NodeRun;
use crate::run::Run;

/// Summarizes one run: the policy's results, lost statistics, excused errors, and whether the run was clean.
pub(super) fn of(run: &Run) -> Vec<String> {
    let mut sentences = vec![format!("{}: {}", run.policy_name(), policy(run))];
    sentences.extend(outcome(run));
    if run.total.ops_untold > 0 {
        sentences.push(format!(
            "{} of {} are missing from the latencies and costs, because the node was lost before it reported \
             their details.",
            counted(run.total.ops_untold, "operation"),
            names(run, |node| node.summary.ops_untold > 0),
        ));
    }
    sentences.extend(excused(run));
    sentences.extend(run.verdict.faults.iter().map(|fault| fault.text.clone()));
    sentences.extend(conclusion(run).lines().map(Into::into));
    sentences
}

/// Summarizes one run of a comparison.
pub(super) fn compared(run: &Run) -> Vec<String> {
    let mut sentences = vec![policy(run)];
    sentences.extend(outcome(run));
    sentences.extend(excused(run));
    sentences.extend(run.verdict.faults.iter().map(|fault| fault.text.clone()));
    if !run.verdict.clean {
        sentences.push("not clean.".into());
    }
    sentences
}

fn policy(run: &Run) -> String {
    let total = &run.total;
    let operations = counted(total.ops, "operation");
    if let Some(found) = &run.deadlock {
        let waits = counted(found.edges.len() as u64, "wait");
        return format!("deadlocked after {operations}, in a cycle of {waits}.");
    }
    let fallbacks = counted(total.fallbacks, "fallback");
    let policy = run.config.policy;
    if policy.may_deadlock() {
        format!("{operations}, and no deadlock this time; increase --seconds.")
    } else if policy.is_bounded() {
        format!(
            "{operations} completed; {} failed, causing {} (at most {} in one operation) and {fallbacks}.",
            counted(total.trylock_failed, "trylock"),
            counted(total.lock_cycles, "lock cycle"),
            total.lock_cycles_max,
        )
    } else {
        format!(
            "{operations} completed, with {fallbacks} and {}; the slowest operation took {}.",
            counted(total.retries, "restart"),
            span(total.max_us),
        )
    }
}

/// Names the outcome of a ring, and of any run in which an I/O kept retrying.
fn outcome(run: &Run) -> Option<String> {
    let (outcome, observed) = (run.outcome(), run.observed());
    let retries = match observed.retries_in_a_row {
        ..LIVELOCK_RETRIES if run.config.group != Group::Ring => return None,
        ..LIVELOCK_RETRIES => String::new(),
        most => format!(", and one I/O retried {most} times without transferring a byte"),
    };
    run.deadlock.is_none().then(|| {
        format!(
            "The outcome is {outcome}: the slowest node did {:.2} of the fastest node's operations{retries}.",
            observed.share
        )
    })
}

/// Says whether the data of all compared runs was verified.
pub(super) fn data_of_all(runs: &[Run]) -> &'static str {
    let was_lost = |node: &NodeRun| node.lives.iter().any(|life| life.lost.is_some());
    if runs.iter().any(|run| run.data_errors() > 0) {
        "The data of some runs was wrong; see above."
    } else if runs.iter().any(|run| run.checked.is_none()) {
        "The data of some runs was not verified; see above."
    } else if runs.iter().flat_map(|run| &run.nodes).any(was_lost) {
        "No data errors were reported, but the results of a lost node's checks before its failure are unknown."
    } else {
        "Data verified: no errors during or after any run."
    }
}

fn excused(run: &Run) -> Vec<String> {
    let verdict = &run.verdict;
    let mut sentences = Vec::new();
    if verdict.sessions_excused > 0 {
        sentences.push(format!(
            "{} ended, which an injected fault explains.",
            counted(verdict.sessions_excused, "session")
        ));
    }
    if verdict.io_errors_excused > 0 {
        sentences.push(format!(
            "{} occurred on nodes that an injected fault affected, which is expected.",
            counted(verdict.io_errors_excused, "I/O error")
        ));
        // An excused error may be a livelock that an injected delay has caused, which the user wants to see.
        let is_excused = |node: &&NodeRun| {
            !verdict
                .faults
                .iter()
                .any(|it| it.node.as_ref() == Some(&node.name))
        };
        for node in run.nodes.iter().filter(is_excused) {
            let first = node.summary.io_errors.first.first();
            sentences.extend(first.map(|error| format!("First error on {}: {error}", node.name)));
        }
    }
    sentences
}

fn conclusion(run: &Run) -> String {
    if run.verdict.clean {
        let end = match run.deadlock {
            Some(_) => "The run ended in a deadlock, which this policy does not prevent.",
            None => "The run was clean.",
        };
        return format!("{}{end}", data(run));
    }
    let faults = counted(run.verdict.faults.len() as u64, "reason");
    format!("The run was not clean, for {faults}; see above.")
}

/// Describes how the data of a clean run was verified. The text ends with a space or a line break.
fn data(run: &Run) -> String {
    let was_lost = |node: &NodeRun| node.lives.iter().any(|life| life.lost.is_some());
    let is_read_by_writer = run.nodes.len() < 2
        || run
            .events
            .iter()
            .any(|event| event.text == Event::READ_OWN_WRITES);
    let mut text = String::new();
    if is_read_by_writer {
        text +=
            "After the run, data was read back by the node that wrote it, not by another node.\n";
    }
    if run.nodes.iter().any(was_lost) {
        let lost = names(run, was_lost);
        text += "No data errors were reported during or after the run.\n";
        text += &format!("The results of the checks on {lost} before the failure are unknown.\n");
    } else {
        text += "Data verified: no errors during or after the run. ";
    }
    text
}
