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
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    #[serde(default)]
    pub(super) workload: Workload,
    #[serde(default)]
    pub(super) expect: Expected,
    #[serde(default)]
    pub(super) at: Vec<Timed>,
    pub(super) random: Option<Spanned<RandomFaults>>,
}

/// The `[random]` section.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RandomFaults {
    pub(super) faults: Option<Vec<Spanned<String>>>,
    pub(super) longest: Text,
}

type Text = Option<Spanned<String>>;
type Number = Option<Spanned<u64>>;

#[derive(Debug, Default, Deserialize)]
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

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Expected {
    pub(super) verdict: Text,
    pub(super) stall: Text,
    pub(super) recovery: Text,
}

/// One `[[at]]` entry: an action and its time.
#[derive(Debug, Deserialize)]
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

/// The counterpart of `File` for serializing.
#[derive(Debug, Serialize)]
pub(super) struct Written<'s> {
    pub(super) workload: WrittenWorkload,
    pub(super) expect: WrittenExpected,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) at: Vec<WrittenTimed<'s>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct WrittenWorkload {
    pub(super) policy: Option<&'static str>,
    pub(super) group: Option<&'static str>,
    pub(super) seconds: Option<u64>,
    pub(super) tasks: Option<usize>,
    pub(super) files: Option<usize>,
    pub(super) file_size: Option<String>,
    pub(super) io: Option<String>,
    pub(super) reads_percent: Option<u8>,
    pub(super) seed: Option<u64>,
    pub(super) mappings: Option<usize>,
    pub(super) hold_rule: Option<&'static str>,
    pub(super) delay: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct WrittenExpected {
    pub(super) verdict: &'static str,
    pub(super) stall: Option<String>,
    pub(super) recovery: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct WrittenTimed<'s> {
    pub(super) time: String,
    #[serde(rename = "do")]
    pub(super) verb: &'static str,
    pub(super) target: Option<String>,
    pub(super) groups: Option<Vec<Vec<String>>>,
    pub(super) peer: Option<String>,
    pub(super) one_way: Option<&'s str>,
    pub(super) on: Option<&'static str>,
    pub(super) of: Option<String>,
    pub(super) delay: Option<String>,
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
        let written = Written {
            workload: WrittenWorkload {
                policy: policy.map(|policy| policy.name()),
                group: group.map(|group| group.name()),
                seconds,
                tasks,
                files,
                file_size: file_bytes.map(units::format_bytes),
                io: io_bytes.map(units::format_bytes),
                reads_percent,
                // TOML has no larger integer, and a checked configuration has no larger seed.
                seed: seed.map(|seed| seed.min(i64::MAX as u64)),
                mappings,
                hold_rule: hold_rule.map(|rule| rule.name()),
                delay: delay_us.map(units::format_time),
            },
            expect: WrittenExpected {
                verdict: match self.expect {
                    Expect::Clean => "clean",
                    Expect::Deadlock => "deadlock",
                },
                stall: self.bounds.stall_us_max.map(units::format_time),
                recovery: self.bounds.recovery_us_max.map(units::format_time),
            },
            at: self.actions.iter().map(timed).collect(),
        };
        toml::to_string(&written).expect("plain data always serializes")
    }
}

fn timed(action: &Action) -> WrittenTimed<'static> {
    let groups = Some(&action.groups).filter(|groups| !groups.is_empty());
    let names = |group: &Vec<Target>| group.iter().map(Target::to_string).collect();
    let (direction, delay_us) = match action.verb {
        Verb::Cut(direction) => (direction, None),
        Verb::Slow {
            direction,
            delay_us,
        } => (direction, Some(delay_us)),
        Verb::SlowStore { delay_us } => (Direction::Both, Some(delay_us)),
        _ => (Direction::Both, None),
    };
    WrittenTimed {
        time: units::format_time(action.at_us),
        verb: if groups.is_some() {
            SPLIT
        } else {
            action.verb.name()
        },
        target: groups.is_none().then(|| action.target.to_string()),
        groups: groups.map(|groups| groups.iter().map(names).collect()),
        peer: action.peer.as_ref().map(Target::to_string),
        one_way: direction.name(),
        on: action.on.as_ref().map(|on| on.event.name()),
        of: action.on.as_ref().map(|on| on.node.clone()),
        delay: delay_us.map(units::format_time),
    }
}
