//! Draws a schedule of faults from a seed, like Jepsen's nemesis. Handwritten scenarios test only the failures that
//! their authors have thought of.
//!
//! The schedule is written as the text of an ordinary scenario, which is then parsed, run and saved like any other.
//! One fault is active at a time, but the next fault may begin while the cluster is still recovering.

use std::collections::BTreeMap;
use std::fmt::Write;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::{Random, Scenario, ScenarioError, Target};
use crate::limits::ACTIONS_MAX;

/// The kinds that need a control command.
const OF_PROCESSES: [&str; 2] = ["kill", "pause"];

/// The range of the time from the end of one fault to the start of the next.
const REST_MS: std::ops::RangeInclusive<u64> = 1_000..=5_000;
/// The time without faults at the end of the run, in which the last fault's targets return.
const CALM_MS: u64 = 5_000;
/// How long a node is left alone after a fault. Its process may be restarting meanwhile, and could then be neither
/// paused nor told to stall its storage.
const SPARED_MS: u64 = 20_000;

impl Scenario {
    /// Returns whether the scenario's faults have yet to be drawn by [`Self::draw`].
    #[must_use]
    pub const fn is_random(&self) -> bool {
        self.random.is_some()
    }

    /// Returns an ordinary scenario with random faults, for a run of `seconds` on these members. `has_control` tells
    /// whether processes can be killed and paused.
    ///
    /// # Errors
    /// [`ScenarioError`] if no fault fits into the run or the cluster.
    pub fn draw(
        &self,
        seed: u64,
        seconds: u64,
        (nodes, servers): (&[String], &[u64]),
        has_control: bool,
    ) -> Result<Self, ScenarioError> {
        let mut plain = self.clone();
        let Some(random) = plain.random.take() else {
            return Ok(plain);
        };
        (plain.settings.seed, plain.settings.seconds) = (Some(seed), Some(seconds));
        let mut kinds = random.kinds;
        if kinds.is_empty() {
            kinds.extend(
                Random::KINDS
                    .iter()
                    .filter(|it| has_control || !OF_PROCESSES.contains(it)),
            );
        }
        let mut drawing = Drawing {
            generator: StdRng::seed_from_u64(seed),
            nodes: nodes.iter().cloned().map(Target::Node).collect(),
            servers: servers.iter().copied().map(Target::Server).collect(),
            spared_until_ms: BTreeMap::new(),
            period_ms: (0, 0),
        };
        let faults = drawing.schedule(&kinds, random.longest_ms, seconds * 1000);
        if faults.is_empty() {
            let text =
                "no random fault fits into this run; increase --seconds, or allow more faults";
            return Err(ScenarioError::one(&self.shown, None, text.into()));
        }
        let text = format!(
            "# These faults were drawn from the seed {seed}.\n\n{}{faults}",
            plain.to_toml()
        );
        Self::parse(&self.shown, &text)
    }
}

struct Drawing {
    generator: StdRng,
    nodes: Vec<Target>,
    servers: Vec<Target>,
    spared_until_ms: BTreeMap<Target, u64>,
    /// The start and the end of the fault that is being drawn.
    period_ms: (u64, u64),
}

impl Drawing {
    /// Returns the `[[at]]` sections of a run.
    fn schedule(&mut self, kinds: &[&'static str], longest_ms: u64, run_ms: u64) -> String {
        let (mut text, mut faults) = (String::new(), 0);
        // Each fault takes two actions.
        while faults < ACTIONS_MAX / 2 {
            let from_ms = self.period_ms.1 + self.generator.random_range(REST_MS);
            let room_ms = run_ms.saturating_sub(from_ms + CALM_MS);
            if room_ms < Random::SHORTEST_MS {
                break;
            }
            let length_ms = self
                .generator
                .random_range(Random::SHORTEST_MS..=longest_ms.min(room_ms));
            self.period_ms = (from_ms, from_ms + length_ms);
            let kind = *kinds.choose(&mut self.generator).expect("there is a kind");
            match self.fault(kind) {
                Some(fault) => {
                    let _ = write!(
                        text,
                        "\n[[at]]\ntime = \"{from_ms}ms\"\n{fault}\nfor = \"{length_ms}ms\"\n"
                    );
                    faults += 1;
                }
                None => self.period_ms.1 = from_ms,
            }
        }
        text
    }

    /// Returns the keys of a fault without its times, or `None` if it has no possible target now.
    fn fault(&mut self, kind: &str) -> Option<String> {
        let (nodes, servers) = (self.nodes.clone(), self.servers.clone());
        let all = [&nodes[..], &servers].concat();
        Some(match kind {
            "split" => {
                // The group has at most half of the servers, so it is no majority.
                let count = self.generator.random_range(1..=(servers.len() / 2).max(1));
                let mut group = Vec::from_iter((0..count).filter_map(|_| self.take(&servers)));
                let count = self.generator.random_range(0..=nodes.len() / 2);
                group.extend((0..count).filter_map(|_| self.take(&nodes)));
                (!group.is_empty())
                    .then(|| format!("do = \"split\"\ngroups = [[{}]]", group.join(", ")))?
            }
            "cut-link" => {
                // A node would lose its session with its only link, but no fault on a single link excuses that.
                let candidates = if servers.len() < 3 { &[][..] } else { &servers };
                format!(
                    "do = \"cut\"\npeer = {}\ntarget = {}",
                    self.take(candidates)?,
                    self.take(&all)?
                )
            }
            "stall-store" => format!("do = \"{kind}\"\ntarget = {}", self.take(&nodes)?),
            "slow" | "slow-store" => {
                let target = self.take(if kind == "slow" { &all } else { &nodes })?;
                let delay_ms = [5, 20, 100].choose(&mut self.generator)?;
                format!("do = \"{kind}\"\ntarget = {target}\ndelay = \"{delay_ms}ms\"")
            }
            _ => format!("do = \"{kind}\"\ntarget = {}", self.take(&all)?),
        })
    }

    /// Chooses a member that is not being spared, and returns its name as a TOML string.
    fn take(&mut self, members: &[Target]) -> Option<String> {
        let (from_ms, to_ms) = self.period_ms;
        let is_free = |member: &&Target| {
            self.spared_until_ms
                .get(member)
                .is_none_or(|&ms| ms <= from_ms)
        };
        let member = *Vec::from_iter(members.iter().filter(is_free)).choose(&mut self.generator)?;
        // A server is back within seconds, but a node may first have to be fenced.
        let spared_ms = if member.is_of_nodes() { SPARED_MS } else { 0 };
        self.spared_until_ms
            .insert(member.clone(), to_ms + spared_ms);
        Some(toml::Value::from(member.to_string()).to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_seed_gives_a_valid_schedule_that_its_text_replays() {
        let random = Scenario::parse("random.toml", "[random]\n").unwrap();
        let names = ["a", "b\"c", "d", "e"].map(String::from);
        let mut verbs = BTreeSet::new();
        for seed in 0..300 {
            let (nodes, servers) = (
                &names[..=seed as usize % 4],
                &[1, 2, 3, 4, 5][..=seed as usize % 5],
            );
            let has_control = seed % 7 > 0;
            let draw = || {
                random
                    .draw(seed, 90, (nodes, servers), has_control)
                    .unwrap()
            };
            let drawn = draw();
            assert_eq!(drawn, draw(), "seed {seed}");
            assert_eq!(
                Scenario::parse("random.toml", &drawn.text).as_ref(),
                Ok(&drawn)
            );
            assert!(!drawn.is_random() && drawn.check_names(nodes, servers).is_ok());
            assert!(
                has_control || !drawn.text.contains("kill"),
                "{}",
                drawn.text
            );
            verbs.extend(
                drawn
                    .text
                    .lines()
                    .filter(|it| it.starts_with("do"))
                    .map(String::from),
            );
        }
        assert_eq!(verbs.len(), Random::KINDS.len() - 1, "{verbs:?}");
        assert!(random.draw(1, 5, (&names, &[1]), true).is_err());
    }
}
