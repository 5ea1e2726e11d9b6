//! The saved result and the evaluation of `dlm workload --exec`, which runs the user's own program on every node while
//! it injects faults. The program may fail only if an injected fault explains the failure.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::attachments::Attachments;
use crate::conditions::Conditions;
use crate::config::{Config, Expect};
use crate::evaluation::excuse::Excuses;
use crate::event::{Event, EventKind};
use crate::humanize::{at, span};
use crate::limits::EVENTS_MAX;
use crate::run::FORMAT;

/// The result of a program on all nodes, as it is saved and as `--json` prints it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExecRun {
    /// The document's format version: [`FORMAT`] of the program that wrote it.
    pub format: u32,
    /// Whether there are no findings.
    pub clean: bool,
    /// A sentence for each broken rule.
    pub findings: Vec<String>,
    pub command: String,
    /// The policies under which `fs-node exec` ran the command, joined by `+`. `None` if it ran in the mounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    pub scenario: Option<String>,
    pub began_unix_s: u64,
    /// In order of time; at most [`EVENTS_MAX`].
    pub events: Vec<Event>,
    /// By node, then in order of time.
    pub attempts: Vec<Attempt>,
    #[serde(default, skip_serializing_if = "Conditions::is_empty")]
    pub conditions: Conditions,
    #[serde(skip)]
    pub attachments: Attachments,
}

/// One start of the program on one node. Times count from the run's start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attempt {
    pub node: String,
    pub from_us: u64,
    pub to_us: u64,
    /// The exit status as a shell reports it. `None` if the shell was killed too.
    pub status: Option<u8>,
    /// Whether `dlm workload` killed the program, at the deadline or after a signal.
    pub stopped: bool,
    /// Whether the node's session turned out to be over after the program had failed.
    pub session_lost: bool,
    /// The end of standard output and standard error, interleaved.
    pub output: String,
    /// How many earlier bytes are left out.
    pub output_dropped_bytes: u64,
}

impl Attempt {
    /// Parses the summary of `fs-node exec`: direct I/Os, retries, lock cycles, the most lock cycles in one I/O, and
    /// fallbacks.
    pub(crate) fn counts(&self) -> Option<[u64; 5]> {
        self.numbers(" direct I/Os, ")
    }

    /// Parses how many I/Os took each path: direct, through a bounce buffer, as a fallback, and buffered.
    pub(crate) fn routes(&self) -> Option<[u64; 4]> {
        self.numbers("fs-node: routes: ")
    }

    fn numbers<const N: usize>(&self, mark: &str) -> Option<[u64; N]> {
        let (_, line) = self
            .output
            .lines()
            .rfind(|line| line.contains(mark))?
            .rsplit_once(':')?;
        Vec::from_iter(line.split(' ').filter_map(|word| word.parse().ok()))
            .try_into()
            .ok()
    }

    /// Describes how the program ended, as a phrase that can follow "the program".
    #[must_use]
    pub fn ending(&self) -> String {
        match self.status {
            Some(status) => format!("exited with {status}"),
            None if self.stopped => "was still running and was killed".into(),
            None => "ended without an exit status".into(),
        }
    }
}

impl ExecRun {
    /// Builds and evaluates the document. `attempts` must be sorted by node, then by time.
    #[must_use]
    pub fn of(
        command: &str,
        config: &Config,
        mut events: Vec<Event>,
        attempts: Vec<Attempt>,
    ) -> Self {
        events.sort_by_key(|event| event.at_us);
        let excuses = Excuses::of_events(config, &events);
        let mut findings = Vec::new();
        let deadlock_us = deadlock_us(&events);
        match deadlock_us {
            Some(us) if !config.policy.may_deadlock() => {
                findings.push(format!(
                    "The nodes deadlocked at {}; their policies must not deadlock.",
                    at(us)
                ));
            }
            None if config.expect == Expect::Deadlock => {
                findings.push("A deadlock was expected, and there was none.".into())
            }
            _ => {}
        }
        for (index, attempt) in attempts.iter().enumerate() {
            if deadlock_us.is_some() && attempt.stopped {
                continue;
            }
            let next = attempts
                .get(index + 1)
                .filter(|next| next.node == attempt.node);
            findings.extend(check_attempt(attempt, next, config, &excuses));
        }
        if let Some(first) = events.iter().find(|event| event.kind.hurts())
            && findings.is_empty()
            && attempts.iter().all(|attempt| attempt.to_us < first.at_us)
        {
            findings.push(format!(
                "The program had ended on all nodes before the {} at {}; let it run for $GLOCKWORK_SECONDS.",
                first.kind,
                at(first.at_us)
            ));
        }
        events.truncate(EVENTS_MAX);
        Self {
            format: FORMAT,
            clean: findings.is_empty(),
            findings,
            command: command.to_owned(),
            policy: None,
            scenario: config.scenario.clone(),
            began_unix_s: config.began_unix_s,
            events,
            attempts,
            conditions: Conditions::default(),
            attachments: Attachments::default(),
        }
    }
}

/// Returns when the nodes were found deadlocked.
pub(crate) fn deadlock_us(events: &[Event]) -> Option<u64> {
    events
        .iter()
        .find(|event| event.kind == EventKind::Deadlock)
        .map(|event| event.at_us)
}

/// Returns the finding about an attempt, if there is one. `next` is its successor on the same node.
fn check_attempt(
    attempt: &Attempt,
    next: Option<&Attempt>,
    config: &Config,
    excuses: &Excuses<'_>,
) -> Option<String> {
    let (node, when) = (&attempt.node, at(attempt.to_us));
    if !attempt.session_lost {
        let excused = !attempt.stopped && excuses.has_store_failure(node, attempt.to_us);
        return (attempt.status != Some(0) && !excused)
            .then(|| format!("{node}: the program {} at {when}.", attempt.ending()));
    }
    if !excuses.explains_session_loss(node, attempt.to_us) {
        return Some(format!(
            "{node}: the program failed at {when} and the session ended; no injected fault explains that."
        ));
    }
    let Some(next) = next else {
        return (!excuses.prevents_rejoin(node)).then(|| {
            format!("{node} was lost at {when}, and the program did not start there again.")
        });
    };
    let most = config.bounds.recovery_us_max?;
    let undone_us = excuses.last_undone_us(next.from_us)?.max(attempt.to_us);
    let took_us = next.from_us.saturating_sub(undone_us);
    (took_us > most).then(|| {
        format!(
            "{node}: the program took {} to start again; the limit is {}.",
            span(took_us),
            span(most)
        )
    })
}
