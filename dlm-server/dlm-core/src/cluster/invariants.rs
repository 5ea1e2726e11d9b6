//! The invariants of the lock servers' replicated state, which hold between any two Raft log entries. A slot is a shard
//! of the lock table, with one master server and an epoch that grows when the master changes. A replay is the recovery
//! of a dead session's journal. A lockspace's id consists of a base, which stays with its name, and a generation, which
//! grows each time the lockspace is created again.
//!
//! | name | statement | who relies on it |
//! |---|---|---|
//! | one-master-that-runs | masters and senders of tables are running; a served slot has a master | routing |
//! | no-slot-without-master | if a server runs, every slot with epochs left has a master | requests, which would hang |
//! | even-when-settled | with no move or recovery active or due, slot counts differ by at most one, and leaving servers have none | load balance |
//! | few-moves | at most `MOVES_MAX` tables are in transit | requests, which wait meanwhile |
//! | numbers-are-fresh | session, lockspace, incarnation and log ids are below the next one | tokens, claims and messages, which outlive them |
//! | one-of-each | incarnations, session nonces, and the names and bases of open or remembered lockspaces are unique | repeated joins and opens; tokens, which follow the name |
//! | lockspaces-have-sessions | every lockspace has sessions, and all of them exist | purges: a lockspace ends with its last session |
//! | replays-in-shape | a fenced session is in exactly the lockspaces with its pending replays, and these use journals; a replayer has the lockspace open and is not fenced; a replay is unassigned only if no live session has it open | the replayer and all waiters |
//! | versions-in-common | every server that ever started supports the cluster's protocol version | commands |
//! | within-limits | no count is above its limit | the servers' memory |
//!
//! [`check_step`] checks two successive states: epochs, ids and phases only grow, and a slot whose master changed is in
//! a later epoch.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::limits::{
    ENDED_LOCKSPACES_MAX, EPOCH_MAX, LOCKSPACES_MAX, LOCKSPACES_OF_SESSION_MAX, MOVES_MAX,
    SERVERS_MAX, SESSIONS_MAX,
};
use super::records::{Master, Origin, SessionPhase};
use super::{ClusterState, EndedLockspace, Replay, Session};
use crate::ids::{GENERATION_MAX, LockspaceBase, LockspaceId, SessionId};
use crate::slot::{SLOTS, SlotId};
use crate::violation::{Checked, violated};

/// Checks all invariants and returns the first violation. Scans the whole state a few times.
pub fn check(state: &ClusterState) -> Checked {
    within_limits(state)?;
    one_master_that_runs(state)?;
    no_slot_without_master(state)?;
    even_when_settled(state)?;
    numbers_are_fresh(state)?;
    one_of_each(state)?;
    lockspaces_have_sessions(state)?;
    replays_in_shape(state)?;
    versions_in_common(state)
}

fn within_limits(state: &ClusterState) -> Checked {
    if state.slots.len() != usize::from(SLOTS) {
        return violated("within-limits", format!("{} slots", state.slots.len()));
    }
    let moves = state.moves_under_way();
    if moves > MOVES_MAX {
        return violated("few-moves", format!("{moves} of at most {MOVES_MAX}"));
    }
    let counts = [
        ("servers", state.servers.len(), SERVERS_MAX),
        ("sessions", state.sessions.len(), SESSIONS_MAX),
        ("lockspaces", state.lockspaces.len(), LOCKSPACES_MAX),
        (
            "ended lockspaces",
            state.numbers.ended.len(),
            ENDED_LOCKSPACES_MAX,
        ),
    ];
    if let Some((what, count, max)) = counts.iter().find(|(_, count, max)| count > max) {
        return violated("within-limits", format!("{count} {what}, of at most {max}"));
    }
    for &session in state.sessions.keys() {
        let open = state.lockspaces_of(session).count();
        if open > LOCKSPACES_OF_SESSION_MAX {
            let detail = format!("{session:?} has {open} lockspaces open");
            return violated("within-limits", detail);
        }
    }
    Ok(())
}

fn one_master_that_runs(state: &ClusterState) -> Checked {
    let running: BTreeSet<Master> = state.running().collect();
    for (id, slot) in state.slots() {
        let master_runs = slot.master.is_none_or(|master| running.contains(&master));
        let served = slot.serving && slot.master.is_none();
        let from_runs = match slot.origin {
            Origin::Planned { from } => slot.serving || running.contains(&from),
            Origin::Lost => true,
        };
        // A planned move needs a destination.
        let nowhere = slot.master.is_none() && slot.origin != Origin::Lost;
        if !master_runs || served || !from_runs || nowhere {
            return violated("one-master-that-runs", format!("slot {id}: {slot:?}"));
        }
    }
    Ok(())
}

fn no_slot_without_master(state: &ClusterState) -> Checked {
    if state.running().next().is_none() {
        return Ok(());
    }
    let mut slots = state.slots();
    match slots.find(|(_, slot)| slot.master.is_none() && slot.epoch < EPOCH_MAX) {
        None => Ok(()),
        Some((id, slot)) => violated("no-slot-without-master", format!("slot {id}: {slot:?}")),
    }
}

fn even_when_settled(state: &ClusterState) -> Checked {
    let usable = |slot: &super::Slot| slot.serving && slot.epoch < EPOCH_MAX;
    if !state.slots.iter().all(usable) || !state.moves_due().is_empty() {
        return Ok(());
    }
    let count = |master: Master| {
        let has = state
            .slots
            .iter()
            .filter(|slot| slot.master == Some(master));
        has.count()
    };
    let (takers, others): (Vec<Master>, Vec<Master>) = state
        .running()
        .partition(|master| state.takes_slots(master.server));
    let counts: Vec<usize> = takers.iter().copied().map(count).collect();
    let (least, most) = (counts.iter().min(), counts.iter().max());
    let even = least
        .zip(most)
        .is_none_or(|(least, most)| most - least <= 1);
    if even && others.iter().all(|&master| count(master) == 0) {
        return Ok(());
    }
    let detail = format!("{counts:?}, leaving {others:?}");
    violated("even-when-settled", detail)
}

fn numbers_are_fresh(state: &ClusterState) -> Checked {
    let property = "numbers-are-fresh";
    for (id, session) in &state.sessions {
        let died = match session.phase {
            SessionPhase::Live => session.joined,
            SessionPhase::Dead { at, .. } | SessionPhase::Fenced { at, .. } => at,
        };
        let in_order = session.joined <= died && died <= state.applied;
        if *id >= state.session_next || !in_order {
            return violated(property, format!("{id:?}: {session:?}"));
        }
    }
    lockspace_numbers_are_fresh(state)?;
    if let Some(late) = state
        .running()
        .find(|one| one.incarnation.0 > state.applied.0)
    {
        return violated(property, format!("{late:?}"));
    }
    let late = |slot: &super::Slot| slot.since > state.applied || slot.epoch > EPOCH_MAX;
    match state.slots().find(|(_, slot)| late(slot)) {
        None => Ok(()),
        Some((id, slot)) => violated(property, format!("slot {id}: {slot:?}")),
    }
}

fn lockspace_numbers_are_fresh(state: &ClusterState) -> Checked {
    let property = "numbers-are-fresh";
    let numbers = &state.numbers;
    let given_out = |id: &LockspaceId| {
        let next = numbers.generations.get(&id.base());
        next.is_some_and(|&next| id.generation() < next)
    };
    if let Some(id) = state.lockspaces.keys().find(|id| !given_out(id)) {
        return violated(property, format!("{id:?}"));
    }
    let fresh = |(base, one): &(&LockspaceBase, &EndedLockspace)| {
        numbers.generations.contains_key(base) && one.at <= state.applied
    };
    if let Some((base, one)) = numbers.ended.iter().find(|ended| !fresh(ended)) {
        return violated(property, format!("{base:?}: {one:?}"));
    }
    let nexts = numbers.generations.values();
    let mut nexts = nexts.chain([&numbers.generation_first]);
    match nexts.find(|&&next| next > GENERATION_MAX + 1) {
        None => Ok(()),
        Some(next) => violated(property, format!("generation {next} of a lockspace")),
    }
}

/// Returns the first duplicate.
fn twice<T: Ord>(all: impl Iterator<Item = T>) -> Option<T> {
    let mut seen = BTreeSet::new();
    for each in all {
        if seen.contains(&each) {
            return Some(each);
        }
        seen.insert(each);
    }
    None
}

fn one_of_each(state: &ClusterState) -> Checked {
    let property = "one-of-each";
    if let Some(incarnation) = twice(state.running().map(|one| one.incarnation)) {
        return violated(property, format!("{incarnation:?} runs on two servers"));
    }
    if let Some(nonce) = twice(state.sessions.values().map(|session| session.nonce)) {
        return violated(property, format!("two sessions of nonce {nonce:x}"));
    }
    let open = state.lockspaces.values().map(|lockspace| &lockspace.name);
    let ended = state.numbers.ended.values().map(|ended| &ended.name);
    if let Some(name) = twice(open.chain(ended)) {
        return violated(property, format!("two lockspaces {name}"));
    }
    let open = state.lockspaces.keys().map(|id| id.base());
    match twice(open.chain(state.numbers.ended.keys().copied())) {
        None => Ok(()),
        Some(base) => violated(property, format!("two lockspaces of {base:?}")),
    }
}

fn lockspaces_have_sessions(state: &ClusterState) -> Checked {
    for (id, lockspace) in &state.lockspaces {
        let known = |session| state.sessions.contains_key(session);
        if lockspace.sessions.is_empty() || !lockspace.sessions.iter().all(known) {
            let detail = format!("{id:?}: {:?}", lockspace.sessions);
            return violated("lockspaces-have-sessions", detail);
        }
    }
    Ok(())
}

fn replays_in_shape(state: &ClusterState) -> Checked {
    let property = "replays-in-shape";
    for (&id, session) in &state.sessions {
        let SessionPhase::Fenced { replays, .. } = &session.phase else {
            continue;
        };
        let open: BTreeSet<_> = state.lockspaces_of(id).collect();
        if replays.is_empty() || !open.iter().eq(replays.keys()) {
            return violated(property, format!("{id:?} is in {open:?}: {session:?}"));
        }
    }
    match state
        .replays_wanted()
        .find(|replay| !replay_in_shape(state, replay))
    {
        None => Ok(()),
        Some(replay) => violated(property, format!("{replay:?}")),
    }
}

fn replay_in_shape(state: &ClusterState, replay: &Replay) -> bool {
    let Some(lockspace) = state.lockspaces.get(&replay.lockspace) else {
        return false;
    };
    let session = |id: &SessionId| state.sessions.get(id);
    let named = match replay.by {
        Some(by) => {
            let fenced = |one: &Session| matches!(one.phase, SessionPhase::Fenced { .. });
            by != replay.dead
                && lockspace.sessions.contains(&by)
                && session(&by).is_some_and(|one| !fenced(one))
        }
        None => {
            let mut members = lockspace.sessions.iter().filter_map(session);
            !members.any(Session::is_live)
        }
    };
    named && lockspace.options.replayed
}

fn versions_in_common(state: &ClusterState) -> Checked {
    let version = state.version();
    let speaks = |server: &super::Server| {
        let all = |versions: super::Versions| (versions.min..=versions.max).contains(&version);
        server
            .versions
            .map_or_else(|| server.process().is_none(), all)
    };
    match state.servers.iter().find(|(_, server)| !speaks(server)) {
        None => Ok(()),
        Some((id, server)) => {
            let detail = format!("{version}: {id:?} speaks {:?}", server.versions);
            violated("versions-in-common", detail)
        }
    }
}

/// Checks that no epoch, id or phase went backwards between two states.
pub fn check_step(before: &ClusterState, after: &ClusterState) -> Checked {
    let property = "only-grows";
    let numbers = |state: &ClusterState| {
        let generation_first = state.numbers.generation_first;
        (state.applied, state.session_next, generation_first)
    };
    let (a, b) = (numbers(before), numbers(after));
    if a.0 > b.0 || a.1 > b.1 || a.2 > b.2 {
        return violated(property, format!("{a:?}, then {b:?}"));
    }
    for (base, was) in &before.numbers.generations {
        let is = after.numbers.generations.get(base);
        if is.is_none_or(|is| is < was) {
            let detail = format!("{base:?}: next generation {was}, then {is:?}");
            return violated(property, detail);
        }
    }
    for id in SlotId::all() {
        let (was, is) = (before.slot(id), after.slot(id));
        let same = was.epoch == is.epoch;
        let moved = was.master != is.master || (was.serving && !is.serving);
        // In its last epoch, a slot loses its master without getting a new epoch.
        let allowed = !moved || is.epoch == EPOCH_MAX;
        if is.epoch < was.epoch || (same && !allowed) {
            return violated(property, format!("slot {id}: {was:?}, then {is:?}"));
        }
    }
    let phase = |session: &Session| match session.phase {
        SessionPhase::Live => 0,
        SessionPhase::Dead { .. } => 1,
        SessionPhase::Fenced { .. } => 2,
    };
    for (id, is) in &after.sessions {
        let back = match before.sessions.get(id) {
            Some(was) => phase(was) > phase(is),
            None => *id < before.session_next,
        };
        if back {
            return violated(property, format!("{id:?} came back as {:?}", is.phase));
        }
    }
    let given_out = |id: &LockspaceId| id.generation() < before.numbers.generation_next(id.base());
    let mut lockspaces = after.lockspaces.keys();
    let reused = lockspaces.find(|id| given_out(id) && !before.lockspaces.contains_key(id));
    match reused {
        None => Ok(()),
        Some(id) => violated(property, format!("{id:?} came back")),
    }
}
