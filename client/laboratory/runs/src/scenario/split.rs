//! The action `split`, which divides the cluster into groups that cannot reach each other, as a failed switch does.
//!
//! ```toml
//! [[at]]
//! time = "5s"
//! do = "split"
//! groups = [["server1", "node1"]]    # the members that no group names form one more group
//! for = "10s"
//! ```

use super::error::{Mistake, Mistakes};
use super::file::Timed;
use super::verb::SPLIT;
use super::{Action, Target, Verb};

/// Checks that an action has either a target or groups, as its verb requires. Returns the groups of a split.
pub(super) fn groups(timed: &Timed, mistakes: &mut Mistakes<'_>) -> Option<Vec<Vec<Target>>> {
    let verb = timed.verb.span();
    if timed.verb.get_ref() != SPLIT {
        if let Some(given) = &timed.groups {
            mistakes.add(
                &given.span(),
                "only `split` has groups: leave `groups` out".into(),
            );
        }
        if timed.target.is_none() {
            mistakes.add(&verb, "missing field `target`".into());
        }
        return None;
    }
    let is_filled =
        |groups: &&Vec<Vec<_>>| !groups.is_empty() && groups.iter().all(|it| !it.is_empty());
    let given = timed
        .groups
        .as_ref()
        .map(|it| it.get_ref())
        .filter(is_filled);
    let others = [&timed.target, &timed.peer, &timed.one_way];
    let Some(given) = given.filter(|_| others.iter().all(|it| it.is_none())) else {
        let text =
            "`split` takes only `groups` and `for`, such as groups = [[\"server1\", \"node1\"]]";
        mistakes.add(&verb, text.into());
        return None;
    };
    let mut groups: Vec<Vec<Target>> = Vec::new();
    for names in given {
        let mut group = Vec::new();
        for name in names {
            let Some(target) = mistakes.read(Some(name), str::parse::<Target>) else {
                continue;
            };
            // Each `a-follower` selects another server.
            let overlaps = |other: &Target| {
                (target.covers(other) || other.covers(&target))
                    && [&target, other] != [&Target::Follower; 2]
            };
            if target == Target::Everything {
                mistakes.add(
                    &name.span(),
                    "a group cannot contain everything; name some members".into(),
                );
            } else if let Some(other) = groups.iter().flatten().find(|it| overlaps(it)) {
                let text = format!(
                    "{target} overlaps with {other} in another group; name each member once"
                );
                mistakes.add(&name.span(), text);
            }
            group.push(target);
        }
        groups.push(group);
    }
    Some(groups)
}

/// Reports each `slow` that is active during a split. Healing either one would heal links of the other.
pub(super) fn delays_during_splits(actions: &[Action]) -> Vec<Mistake> {
    let all = || 0..actions.len();
    let end = |fault: usize| all().find(|&at| actions[at].undoes.contains(&fault));
    let is_active_at =
        |fault: usize, at: usize| fault < at && end(fault).is_none_or(|end| at < end);
    let mut mistakes = Vec::new();
    for split in all().filter(|&at| !actions[at].groups.is_empty()) {
        let is_slow = |&at: &usize| matches!(actions[at].verb, Verb::Slow { .. });
        let overlaps = |&slow: &usize| is_active_at(slow, split) || is_active_at(split, slow);
        mistakes.extend(all().filter(is_slow).filter(overlaps).map(|slow| {
            let line = actions[split].line;
            let text = format!(
                "`slow` cannot be active during the split of line {line}; give it another time"
            );
            Mistake::at(actions[slow].line, text)
        }));
    }
    mistakes
}
