//! Reads and validates a *scenario*: a TOML file with a workload's settings and a schedule of faults to inject. Reports
//! all mistakes in the file at once.

use std::path::Path;

use dlm_admin::nodes::STORE_DELAY_US_MAX;
use glockwork_proto::fault_injection::FAULT_DELAY_US_MAX;
use glockwork_proto::text_file::{self, NOT_UTF8, Unreadable};
use toml::Spanned;

use super::error::Mistakes;
use super::file::{self, Expected, File, Timed, Workload};
use super::verb::SPLIT;
use super::{
    Action, Direction, Expect, Random, Scenario, ScenarioError, Target, Trigger, Verb, split, units,
};
use crate::config::Bounds;
use crate::limits::{ACTIONS_MAX, DELAY_US_MAX, SCENARIO_BYTES_MAX};
use crate::settings::Settings;

impl Scenario {
    /// Reads a file.
    ///
    /// # Errors
    /// [`ScenarioError`] if the file is unreadable, or with all its mistakes and their lines.
    pub fn read(path: &Path) -> Result<Self, ScenarioError> {
        let shown = path.display().to_string();
        let (line, why) = match text_file::read(path, SCENARIO_BYTES_MAX) {
            // An empty scenario would inject no fault, and the run would pass as clean.
            Ok(text) if text.trim().is_empty() => {
                (None, "the scenario is empty; is it the right file?".into())
            }
            Ok(text) => return Self::parse(&shown, &text),
            Err(Unreadable::Io(error)) => (
                None,
                format!("cannot read the scenario: {error}; give the path of a TOML file"),
            ),
            Err(Unreadable::TooLong) => (
                None,
                format!("a scenario has at most {SCENARIO_BYTES_MAX} bytes; make it shorter"),
            ),
            Err(Unreadable::NotUtf8 { line }) => (Some(line), NOT_UTF8.into()),
        };
        Err(ScenarioError::one(&shown, line, why))
    }

    /// Parses a scenario. Messages name the file as `shown`.
    ///
    /// # Errors
    /// [`ScenarioError`] with all mistakes and their lines.
    pub fn parse(shown: &str, text: &str) -> Result<Self, ScenarioError> {
        let mut mistakes = Mistakes::new(shown, text);
        let Some(file) = file::parse(&mut mistakes) else {
            return Err(mistakes.into_error());
        };
        let scenario = scenario(&file, &mut mistakes);
        mistakes
            .found
            .extend(split::delays_during_splits(&scenario.actions));
        if let Some(seconds) = scenario.settings.seconds {
            mistakes.found.extend(scenario.late_actions(seconds));
        }
        mistakes.into_result(scenario)
    }
}

/// Builds the scenario, which is valid only if there are no mistakes.
fn scenario(file: &File, mistakes: &mut Mistakes<'_>) -> Scenario {
    let settings = settings(&file.workload, mistakes);
    let (expect, bounds) = expected(&file.expect, mistakes);
    let mut actions = Vec::new();
    for timed in &file.at {
        actions.extend(action(timed, mistakes).into_iter().flatten());
    }
    if actions.len() > ACTIONS_MAX {
        let line = actions[ACTIONS_MAX].line;
        let text = format!("a scenario has at most {ACTIONS_MAX} actions; leave some out");
        mistakes.add_at(line, text);
        actions.truncate(ACTIONS_MAX);
    }
    sort_and_pair_undos(&mut actions, mistakes);
    let stem = Path::new(mistakes.shown).file_stem();
    Scenario {
        name: stem.map_or_else(String::new, |stem| stem.to_string_lossy().into_owned()),
        settings,
        expect,
        bounds,
        actions,
        random: random(file, mistakes),
        text: mistakes.text.into(),
        shown: mistakes.shown.into(),
    }
}

fn random(file: &File, mistakes: &mut Mistakes<'_>) -> Option<Random> {
    let section = file.random.as_ref()?;
    if let Some(timed) = file.at.first() {
        mistakes.add(
            &timed.verb.span(),
            "a scenario with [random] cannot have [[at]] too; remove one".into(),
        );
    }
    let kind = |text: &str| {
        let found = Random::KINDS.into_iter().find(|kind| *kind == text);
        found.ok_or_else(|| {
            format!(
                "unknown fault `{text}`; use some of {}",
                Random::KINDS.join(", ")
            )
        })
    };
    let faults = section.get_ref().faults.as_ref();
    if faults.is_some_and(Vec::is_empty) {
        mistakes.add(
            &section.span(),
            "`faults` is empty; name some, or leave it out".into(),
        );
    }
    let kinds = faults
        .into_iter()
        .flatten()
        .filter_map(|it| mistakes.read(Some(it), kind))
        .collect();
    let longest_ms = mistakes.read(section.get_ref().longest.as_ref(), |text| {
        let ms = Some(units::parse_time(text)? / 1000).filter(|&ms| ms >= Random::SHORTEST_MS);
        ms.ok_or_else(|| format!("`longest` must be at least {}ms", Random::SHORTEST_MS))
    });
    let longest_ms = longest_ms.unwrap_or(Random::LONGEST_MS_DEFAULT);
    Some(Random { kinds, longest_ms })
}

fn settings(workload: &Workload, mistakes: &mut Mistakes<'_>) -> Settings {
    let mut all = Settings {
        policy: mistakes.read(workload.policy.as_ref(), str::parse),
        group: mistakes.read(workload.group.as_ref(), str::parse),
        hold_rule: mistakes.read(workload.hold_rule.as_ref(), str::parse),
        delay_us: mistakes.read(workload.delay.as_ref(), |text| {
            let us = Some(units::parse_time(text)?).filter(|&us| us <= DELAY_US_MAX);
            us.ok_or_else(|| {
                format!(
                    "give a delay of at most {}",
                    units::format_time(DELAY_US_MAX)
                )
            })
        }),
        ..Settings::default()
    };
    // Check each setting separately, so that an error gets the right line number.
    let mut number = |given: &Option<Spanned<u64>>, set: fn(&mut Settings, u64)| {
        let Some(given) = given else { return };
        let mut setting = Settings::default();
        set(&mut setting, *given.get_ref());
        match setting.check() {
            Ok(()) => all = all.or(&setting),
            Err(error) => mistakes.add(&given.span(), error.to_string()),
        }
    };
    number(&workload.seconds, |to, seconds| to.seconds = Some(seconds));
    number(&workload.tasks, |to, tasks| {
        to.tasks = Some(tasks.try_into().unwrap_or(usize::MAX));
    });
    number(&workload.files, |to, files| {
        to.files = Some(files.try_into().unwrap_or(usize::MAX));
    });
    number(&workload.reads_percent, |to, percent| {
        to.reads_percent = Some(percent.try_into().unwrap_or(u8::MAX));
    });
    number(&workload.mappings, |to, count| {
        to.mappings = Some(count.try_into().unwrap_or(usize::MAX));
    });
    all.seed = workload.seed.as_ref().map(|seed| *seed.get_ref());
    let io_bytes = mistakes.read(workload.io.as_ref(), |text| {
        let io_bytes = Some(units::parse_bytes(text)?);
        let setting = Settings {
            io_bytes,
            ..Settings::default()
        };
        setting.check().map_err(|error| error.to_string())?;
        Ok::<_, String>(io_bytes)
    });
    all.io_bytes = io_bytes.flatten();
    all.file_bytes = mistakes.read(workload.file_size.as_ref(), units::parse_bytes);
    all
}

fn expected(expected: &Expected, mistakes: &mut Mistakes<'_>) -> (Expect, Bounds) {
    let expect = mistakes.read(expected.verdict.as_ref(), |text| {
        match text.to_ascii_lowercase().as_str() {
            "clean" => Ok(Expect::Clean),
            "deadlock" => Ok(Expect::Deadlock),
            _ => Err(format!(
                "the expected verdict must be clean or deadlock, not `{text}`"
            )),
        }
    });
    let bounds = Bounds {
        stall_us_max: mistakes.read(expected.stall.as_ref(), units::parse_time),
        recovery_us_max: mistakes.read(expected.recovery.as_ref(), units::parse_time),
        ..Bounds::default()
    };
    (expect.unwrap_or_default(), bounds)
}

/// Reads an action and, if it has a duration, the action that undoes it.
fn action(timed: &Timed, mistakes: &mut Mistakes<'_>) -> Option<Vec<Action>> {
    let groups = split::groups(timed, mistakes).unwrap_or_default();
    let verb = verb(timed, mistakes);
    let at_us = mistakes.read(Some(&timed.time), units::parse_time);
    let target = match timed.verb.get_ref() == SPLIT {
        true => Some(Target::Everything),
        false => mistakes.read(timed.target.as_ref(), str::parse::<Target>),
    };
    let peer = mistakes.read(timed.peer.as_ref(), str::parse::<Target>);
    let lasts_us = mistakes.read(timed.lasts.as_ref(), units::parse_time);
    let (verb, at_us, target) = (verb?, at_us?, target?);
    let line = mistakes.line(&timed.verb.span());
    let of_link = || link_mismatch(verb, &target, peer.as_ref()?);
    if let Some(text) = target_mismatch(verb, &target).or_else(of_link) {
        mistakes.add_at(line, text);
        return None;
    }
    let undone_by = verb.undone_by();
    if let Some(span) = timed.lasts.as_ref().filter(|_| undone_by.is_none()) {
        let text = format!("`{verb}` has no duration: leave `for` out");
        mistakes.add(&span.span(), text);
    }
    if let Some(span) = timed.lasts.as_ref().filter(|_| lasts_us == Some(0)) {
        mistakes.add(&span.span(), "`for` must be more than 0".into());
        return None;
    }
    let action = Action {
        on: trigger(timed, &target, mistakes),
        at_us,
        verb,
        target,
        peer,
        groups,
        undoes: Vec::new(),
        line,
    };
    let undo = undone_by.zip(lasts_us).map(|(verb, lasts_us)| Action {
        at_us: at_us.saturating_add(lasts_us),
        verb,
        groups: Vec::new(),
        on: None,
        ..action.clone()
    });
    Some(undo.into_iter().chain([action]).collect())
}

/// Reads the event for which an action waits, if it has one.
fn trigger(timed: &Timed, target: &Target, mistakes: &mut Mistakes<'_>) -> Option<Trigger> {
    let (event, of) = (timed.on.as_ref(), timed.of.as_ref());
    if let (None, Some(of)) = (event, of) {
        let text = "`of` needs an event, such as on = \"lock-cycle\"";
        mistakes.add(&of.span(), text.into());
    }
    let (span, event) = (event?.span(), mistakes.read(event, str::parse)?);
    let named = mistakes.read(of, str::parse::<Target>);
    let Target::Node(node) = named.unwrap_or_else(|| target.clone()) else {
        let text = "an event happens on one node: name it, such as of = \"node2\"";
        mistakes.add(&span, text.into());
        return None;
    };
    Some(Trigger { event, node })
}

/// Returns an error message if `target` and `peer` have no link between them, or the verb does not apply to a single
/// link.
fn link_mismatch(verb: Verb, target: &Target, peer: &Target) -> Option<String> {
    if !matches!(verb, Verb::Cut(_) | Verb::Slow { .. } | Verb::Heal) {
        Some(format!(
            "`{verb}` does not apply to a link: leave `peer` out"
        ))
    } else if target.is_several() || peer.is_several() {
        Some("a link has one member at each end: give no group as `target` or `peer`".into())
    } else if target.is_of_nodes() && peer.is_of_nodes() {
        Some("nodes do not talk to each other: give a server as `target` or `peer`".into())
    } else if target == peer && *peer != Target::Follower {
        Some(format!(
            "{target} has no link to itself: give another `peer`"
        ))
    } else {
        None
    }
}

/// Returns an error message if the verb does not apply to the target.
fn target_mismatch(verb: Verb, target: &Target) -> Option<String> {
    if verb.is_of_nodes() && !target.is_of_nodes() {
        return Some(format!(
            "`{verb}` applies to nodes, and {target} has no volume: give a node's name or nodes"
        ));
    }
    if verb == Verb::RestartRolling && !matches!(target, Target::Nodes | Target::Servers) {
        return Some(format!(
            "`{verb}` applies to a group: give nodes or servers instead of {target}"
        ));
    }
    None
}

fn verb(timed: &Timed, mistakes: &mut Mistakes<'_>) -> Option<Verb> {
    let direction = mistakes.read(timed.one_way.as_ref(), |text| match text {
        "from" => Ok(Direction::From),
        "to" => Ok(Direction::To),
        _ => Err("one-way is `from` (what the target sends is lost) or `to` (what it is sent)"),
    });
    let delay_us = mistakes.read(timed.delay.as_ref(), units::parse_time);
    let name = timed.verb.get_ref().as_str();
    let direction = direction.unwrap_or_default();
    // The default only fills the field: `check_delay` reports a missing or needless delay.
    let delay = delay_us.unwrap_or(1);
    let verb = match name {
        "cut" | SPLIT => Verb::Cut(direction),
        "slow" => Verb::Slow {
            direction,
            delay_us: delay,
        },
        "heal" => Verb::Heal,
        "kill" => Verb::Kill,
        "restart" => Verb::Restart,
        "restart-rolling" => Verb::RestartRolling,
        "pause" => Verb::Pause,
        "resume" => Verb::Resume,
        "stall-store" => Verb::StallStore,
        "slow-store" => Verb::SlowStore { delay_us: delay },
        "fail-store" => Verb::FailStore,
        "release-store" => Verb::ReleaseStore,
        _ => {
            let known = Verb::NAMES.join(", ");
            let text = format!("unknown action `{name}`; use one of {known}, {SPLIT}");
            mistakes.add(&timed.verb.span(), text);
            return None;
        }
    };
    if let Some(given) = &timed.one_way
        && !matches!(verb, Verb::Cut(_) | Verb::Slow { .. })
    {
        let text = format!("`{verb}` has no direction: leave `one-way` out");
        mistakes.add(&given.span(), text);
    }
    check_delay(verb, timed, delay_us, mistakes);
    Some(verb)
}

fn check_delay(verb: Verb, timed: &Timed, delay_us: Option<u64>, mistakes: &mut Mistakes<'_>) {
    let most = match verb {
        Verb::Slow { .. } => FAULT_DELAY_US_MAX,
        Verb::SlowStore { .. } => STORE_DELAY_US_MAX,
        _ => {
            if let Some(given) = &timed.delay {
                let text = format!("`{verb}` has no delay: leave `delay` out");
                mistakes.add(&given.span(), text);
            }
            return;
        }
    };
    match (&timed.delay, delay_us) {
        (None, _) => {
            let text = format!("`{verb}` needs a `delay`, such as delay = \"200ms\"");
            mistakes.add(&timed.verb.span(), text);
        }
        (Some(given), Some(us)) if us == 0 || us > most => {
            let most = units::format_time(most);
            mistakes.add(
                &given.span(),
                format!("give a delay above 0 of at most {most}"),
            );
        }
        _ => {}
    }
}

/// Sorts the actions by time, and records which earlier actions each one undoes.
fn sort_and_pair_undos(actions: &mut [Action], mistakes: &mut Mistakes<'_>) {
    // At equal times, undoing comes first, so that a fault can begin at the moment when the previous one ends.
    actions.sort_by_key(|action| (action.at_us, action.verb.undone_by().is_some(), action.line));
    let mut open: Vec<usize> = Vec::new();
    for number in 0..actions.len() {
        let (before, rest) = actions.split_at_mut(number);
        let action = &mut rest[0];
        action.undoes = open
            .iter()
            .copied()
            .filter(|&one| undoes(action, &before[one]))
            .collect();
        open.retain(|one| !action.undoes.contains(one));
        if let Some(needed) = action.verb.needs().filter(|_| action.undoes.is_empty()) {
            let text = format!(
                "{} {} at {}: there is no active {needed} to undo; remove the action, or correct its target",
                action.verb,
                action.target,
                units::format_time(action.at_us)
            );
            mistakes.add_at(action.line, text);
        }
        if action.verb.undone_by().is_none() {
            continue;
        }
        if let Some(&twice) = open.iter().find(|&&one| is_same(action, &before[one])) {
            let text = format!(
                "{} {} at {}: the same fault is still active since {}; undo it first",
                action.verb,
                action.target,
                units::format_time(action.at_us),
                units::format_time(before[twice].at_us)
            );
            mistakes.add_at(action.line, text);
        }
        let overlaps = |one: &&Action| includes_link(action, one) || includes_link(one, action);
        if let Some(other) = open.iter().map(|&one| &before[one]).find(overlaps) {
            let text = format!(
                "the fault of line {} may be active on the same link, and one heal would end both; undo it first",
                other.line
            );
            mistakes.add_at(action.line, text);
        }
        open.push(number);
    }
}

fn undoes(action: &Action, before: &Action) -> bool {
    let by = before.verb.undone_by();
    let rolling = action.verb == Verb::RestartRolling && by == Some(Verb::Restart);
    let mut ends = [&before.target].into_iter().chain(&before.peer);
    let is_meant = match action.peer {
        Some(_) => link(action) == link(before),
        None => ends.any(|end| action.target.covers(end)),
    };
    (by == Some(action.verb) || rolling) && is_meant
}

/// Returns the sorted ends of the link, if the action applies to one.
fn link(action: &Action) -> Option<[&Target; 2]> {
    let (one, other) = (&action.target, action.peer.as_ref()?);
    Some([one.min(other), one.max(other)])
}

/// Returns whether the first action is a fault on all links of a member that may be an end of the second's link.
fn includes_link(whole: &Action, other: &Action) -> bool {
    let is_role = |one: &Target| matches!(one, Target::Leader | Target::Follower);
    let may_be = |end: &Target| {
        let are_servers = !end.is_of_nodes() && !whole.target.is_of_nodes();
        whole.target.covers(end) || are_servers && (is_role(end) || is_role(&whole.target))
    };
    let is_of_all_links = whole.peer.is_none() && whole.verb.undone_by() == Some(Verb::Heal);
    is_of_all_links && link(other).into_iter().flatten().any(may_be)
}

/// Returns whether both actions apply the same verb to a common node, server or link.
fn is_same(one: &Action, other: &Action) -> bool {
    let common = match (link(one), link(other)) {
        (None, None) => one.target.covers(&other.target) || other.target.covers(&one.target),
        (ours, theirs) => ours == theirs,
    };
    one.verb.name() == other.verb.name() && common
}
