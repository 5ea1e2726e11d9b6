//! The summary at the end of a workload run's text report: how the direct I/O locking policy performed, which errors
//! are *excused* because an injected fault explains them, and the verdict.

use glockwork_proto::node::Policy;

use super::events::names;
use crate::event::Event;
use crate::humanize::{counted, span};
use crate::node::NodeRun;
use crate::run::Run;

/// Summarizes one run: the policy's results, lost statistics, excused errors, and the verdict.
pub(super) fn of(run: &Run) -> Vec<String> {
    let mut sentences = vec![format!("{}: {}", run.policy_name(), policy(run))];
    if run.total.ops_untold > 0 {
        sentences.push(format!(
            "{} of {} are only counted: the node was lost before it reported their details. They are not in the \
             latencies and costs.",
            counted(run.total.ops_untold, "operation"),
            names(run, |node| node.summary.ops_untold > 0),
        ));
    }
    sentences.extend(excused(run));
    sentences.extend(run.verdict.faults.iter().map(|fault| fault.text.clone()));
    sentences.extend(verdict(run).lines().map(Into::into));
    sentences
}

/// Summarizes one run of a comparison.
pub(super) fn compared(run: &Run) -> Vec<String> {
    let mut sentences = vec![policy(run)];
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
    match run.config.policy {
        Policy::Block => format!("{operations}, and no deadlock this time; give it more seconds."),
        Policy::Ordered => format!(
            "{operations} ended; {} failed, which cost {}, at most {} in one operation, and {fallbacks}.",
            counted(total.trylock_failed, "trylock"),
            counted(total.lock_cycles, "lock cycle"),
            total.lock_cycles_max,
        ),
        Policy::Nofault | Policy::TryCycle => format!(
            "{operations} ended, with {fallbacks}, {} and at worst {} for one.",
            counted(total.retries, "new start"),
            span(total.max_us),
        ),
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
            "{} on nodes that an injected fault affected, which excuses them.",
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
            sentences.extend(first.map(|error| format!("The first on {}: {error}", node.name)));
        }
    }
    sentences
}

fn verdict(run: &Run) -> String {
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

/// Says how far the data of a clean run were checked, and ends with a space or a line break.
fn data(run: &Run) -> String {
    let by_writer = run.nodes.len() < 2
        || run
            .events
            .iter()
            .any(|it| it.text == Event::READ_OWN_WRITES);
    let afterwards = if by_writer {
        "was read back"
    } else {
        "others read"
    };
    if run
        .nodes
        .iter()
        .flat_map(|it| &it.lives)
        .all(|it| it.lost.is_none())
    {
        return format!(
            "Every word that was read was right, and so is what {afterwards} afterwards. "
        );
    }
    let lost = names(run, |node| node.lives.iter().any(|it| it.lost.is_some()));
    format!(
        "No node reported a wrong word, nor was there one in what {afterwards} afterwards; the checks of {lost} before the loss are unknown.\n"
    )
}
