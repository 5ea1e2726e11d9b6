//! The TOML structure of a *scenario* file (a workload's settings and a schedule of faults to inject): as it is read,
//! before its values are validated, and as it is written to repeat a run.

use glockwork_proto::text_file;
use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::error::Mistakes;
use super::verb::SPLIT;
use super::{Action, Direction, Expect, Scenario, Target, Verb, units};
use crate::config::Config;
use crate::settings::Settings;

/// The whole file.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    #[serde(default)]
    pub(super) workload: Workload,
    #[serde(default)]
    pub(super) expect: Expected,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) at: Vec<Timed>,
    pub(super) random: Option<Spanned<RandomFaults>>,
}

/// The `[random]` section.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RandomFaults {
    pub(super) faults: Option<Vec<Spanned<String>>>,
    pub(super) longest: Text,
}

type Text = Option<Spanned<String>>;
type Number = Option<Spanned<u64>>;

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Workload {
    pub(super) policy: Text,
    pub(super) group: Text,
    pub(super) seconds: Number,
    pub(super) tasks: Number,
    pub(super) files: Number,
    pub(super) file_size: Text,
    pub(super) io: Text,
    pub(super) reads_percent: Number,
    pub(super) seed: Number,
    pub(super) mappings: Number,
    pub(super) hold_rule: Text,
    pub(super) delay: Text,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Expected {
    pub(super) verdict: Text,
    pub(super) stall: Text,
    pub(super) recovery: Text,
}

/// One `[[at]]` entry: an action and its time.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Timed {
    pub(super) time: Spanned<String>,
    #[serde(rename = "do")]
    pub(super) verb: Spanned<String>,
    pub(super) target: Text,
    pub(super) groups: Option<Spanned<Vec<Vec<Spanned<String>>>>>,
    pub(super) peer: Text,
    pub(super) one_way: Text,
    #[serde(rename = "for")]
    pub(super) lasts: Text,
    pub(super) on: Text,
    pub(super) of: Text,
    pub(super) delay: Text,
}

/// Parses the file. Adds a mistake and returns `None` if it is not valid TOML or has unknown keys.
pub(super) fn parse(mistakes: &mut Mistakes<'_>) -> Option<File> {
    match toml::from_str(mistakes.text) {
        Ok(file) => Some(file),
        Err(error) => {
            let span = error.span().unwrap_or(0..0);
            let why = text_file::pasted(mistakes.text, span.start);
            mistakes.add(
                &span,
                why.unwrap_or_else(|| {
                    error
                        .message()
                        .trim()
                        .replace("expected u64", "expected a whole number without quotes")
                        .replace("expected a sequence", "expected a list in square brackets")
                }),
            );
            None
        }
    }
}

impl Scenario {
    /// Builds the scenario that repeats a run with this configuration and these actions.
    #[must_use]
    pub(crate) fn of_run(config: &Config, actions: &[Action]) -> Self {
        Self {
            name: config.scenario.clone().unwrap_or_default(),
            settings: config.settings(),
            expect: config.expect,
            bounds: config.bounds,
            actions: actions.to_vec(),
            random: None,
            text: String::new(),
            shown: String::new(),
        }
    }

    /// Formats the scenario as TOML that parses to the same scenario. An action with `for` is written as two actions.
    #[must_use]
    pub(crate) fn to_toml(&self) -> String {
        let Settings {
            policy,
            group,
            seconds,
            tasks,
            files,
            file_bytes,
            io_bytes,
            reads_percent,
            seed,
            mappings,
            hold_rule,
            delay_us,
        } = self.settings;
        let count = |count: Option<usize>| count.map(|count| unplaced(count as u64));
        let written = File {
            workload: Workload {
                policy: policy.map(|policy| text(policy.name())),
                group: group.map(|group| text(group.name())),
                seconds: seconds.map(unplaced),
                tasks: count(tasks),
                files: count(files),
                file_size: file_bytes.map(units::format_bytes).map(unplaced),
                io: io_bytes.map(units::format_bytes).map(unplaced),
                reads_percent: reads_percent.map(u64::from).map(unplaced),
                // TOML has no larger integer, and a checked configuration has no larger seed.
                seed: seed.map(|seed| unplaced(seed.min(i64::MAX as u64))),
                mappings: count(mappings),
                hold_rule: hold_rule.map(|rule| text(rule.name())),
                delay: delay_us.map(time),
            },
            expect: Expected {
                verdict: Some(text(match self.expect {
                    Expect::Clean => "clean",
                    Expect::Deadlock => "deadlock",
                })),
                stall: self.bounds.stall_us_max.map(time),
                recovery: self.bounds.recovery_us_max.map(time),
            },
            at: self.actions.iter().map(timed).collect(),
            random: None,
        };
        toml::to_string(&written).expect("plain data always serializes")
    }
}

fn timed(action: &Action) -> Timed {
    let groups = Some(&action.groups).filter(|groups| !groups.is_empty());
    let names = |group: &Vec<Target>| group.iter().map(text).collect();
    let (direction, delay_us) = match action.verb {
        Verb::Cut(direction) => (direction, None),
        Verb::Slow {
            direction,
            delay_us,
        } => (direction, Some(delay_us)),
        Verb::SlowStore { delay_us } => (Direction::Both, Some(delay_us)),
        _ => (Direction::Both, None),
    };
    Timed {
        time: time(action.at_us),
        verb: text(groups.map_or_else(|| action.verb.name(), |_| SPLIT)),
        target: groups.is_none().then(|| text(&action.target)),
        groups: groups.map(|groups| unplaced(groups.iter().map(names).collect())),
        peer: action.peer.as_ref().map(text),
        one_way: direction.name().map(text),
        lasts: None,
        on: action.on.as_ref().map(|on| text(on.event.name())),
        of: action.on.as_ref().map(|on| text(&on.node)),
        delay: delay_us.map(time),
    }
}

/// Wraps a value that has no place in a file yet. Only the value is serialized.
fn unplaced<T>(value: T) -> Spanned<T> {
    Spanned::new(0..0, value)
}

fn text(value: impl ToString) -> Spanned<String> {
    unplaced(value.to_string())
}

fn time(us: u64) -> Spanned<String> {
    unplaced(units::format_time(us))
}
