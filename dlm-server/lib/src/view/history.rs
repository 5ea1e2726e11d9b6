//! Reads a server's recent lock events (grants, waits, releases) for display, with session and lockspace names.

use std::collections::BTreeMap;

use dlm_core::{LockspaceId, ResourceName, ServerId, SessionId, SlotId, Tick};
use glockwork_proto::events::{Event, History};

use crate::error::LookError;
use crate::history::Entry;
use crate::machine::ServerMachine;

/// Entries of the history, with the names that they refer to.
#[derive(Clone, Debug)]
pub struct Found {
    entries: Vec<Entry>,
    sessions: BTreeMap<SessionId, String>,
    lockspaces: BTreeMap<LockspaceId, String>,
    server: ServerId,
    started: Tick,
    now: Tick,
    /// The sequence number to resume at.
    pub next: u64,
    /// How many events were dropped before they were read.
    pub missed: u64,
    /// Whether more events follow.
    pub more: bool,
}

impl Found {
    fn new(machine: &ServerMachine, now: Tick, entries: Vec<Entry>) -> Self {
        let mut found = Self {
            entries: Vec::new(),
            sessions: BTreeMap::new(),
            lockspaces: BTreeMap::new(),
            server: machine.server(),
            started: machine.started(),
            now,
            next: 0,
            missed: 0,
            more: false,
        };
        for entry in &entries {
            for session in [Some(entry.session), entry.by].into_iter().flatten() {
                let name = || session_name(machine, session);
                found.sessions.entry(session).or_insert_with(name);
            }
            let name = || lockspace_name(machine, entry.lockspace);
            found.lockspaces.entry(entry.lockspace).or_insert_with(name);
        }
        found.entries = entries;
        found
    }

    /// Builds the events. If there are many, call this outside the server's event loop.
    #[must_use]
    pub fn into_events(self) -> Vec<Event> {
        let session = |session| self.sessions.get(&session).cloned().unwrap_or_default();
        let events = self.entries.into_iter().map(|entry| {
            let of_slot = entry.kind.is_of_slot();
            let lockspace = self.lockspaces.get(&entry.lockspace).filter(|_| !of_slot);
            Event {
                server: self.server,
                sequence: entry.sequence,
                at_us: entry.at.since(self.started),
                age_us: self.now.since(entry.at),
                kind: entry.kind,
                lockspace: lockspace.cloned().unwrap_or_default(),
                name: entry.name,
                session: entry.session,
                session_name: match of_slot {
                    true => String::new(),
                    false => session(entry.session),
                },
                lock: entry.lock,
                owner: entry.owner,
                had: entry.had,
                mode: entry.mode,
                token: entry.token,
                waited_us: entry.waited_us,
                held_us: entry.held_us,
                status: entry.status,
                by: entry.by.map(|by| (by, session(by))),
                ended: entry.ended,
                slot: entry.slot,
                epoch: entry.epoch,
            }
        });
        events.collect()
    }
}

/// Returns the name of a session, even if it has ended.
pub(crate) fn session_name(machine: &ServerMachine, session: SessionId) -> String {
    let known = machine.state().sessions().get(&session);
    let name = known.map(|known| &known.name);
    let name = name.or_else(|| machine.history().names().session(session));
    name.map_or_else(
        || format!("session {}", session.0),
        |name| name.as_str().to_owned(),
    )
}

/// Returns the name of a lockspace, even if it has ended.
pub(crate) fn lockspace_name(machine: &ServerMachine, lockspace: LockspaceId) -> String {
    let known = machine.state().lockspaces().get(&lockspace);
    let name = known.map(|known| &known.name);
    let ended = &machine.state().lockspace_numbers().ended;
    let name = name.or_else(|| machine.history().names().lockspace(lockspace));
    let name = name.or_else(|| ended.get(&lockspace.base()).map(|ended| &ended.name));
    name.map_or_else(
        || format!("lockspace {}", lockspace.0),
        |name| name.as_str().to_owned(),
    )
}

/// Reads up to `max` events, starting at the sequence number `from`.
#[must_use]
pub fn read(machine: &ServerMachine, now: Tick, from: u64, max: usize) -> Found {
    let read = machine.history().read(from, max);
    let more = read.next < machine.history().next();
    Found {
        next: read.next,
        missed: read.missed,
        more,
        ..Found::new(machine, now, read.entries)
    }
}

/// A resource's slot (shard of the lock table) and the server that keeps it, as far as this server knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourceLocation {
    /// For a lockspace that has ended, the id that it had when its name was first opened (generation 0).
    pub lockspace: LockspaceId,
    pub slot: SlotId,
    /// The slot's master, if it has one.
    pub master: Option<ServerId>,
}

/// Locates a resource, whose lockspace need not be open any more.
pub fn place(
    machine: &ServerMachine,
    lockspace: &str,
    name: &ResourceName,
) -> Result<ResourceLocation, LookError> {
    let state = machine.state();
    let mut open = state.lockspaces().iter();
    let open = open.find(|(_, one)| one.name.as_str() == lockspace);
    let found = open.map(|(&id, _)| id).or_else(|| {
        let mut ended = state.lockspace_numbers().ended.iter();
        let (&base, _) = ended.find(|(_, one)| one.name.as_str() == lockspace)?;
        LockspaceId::new(base, 0)
    });
    let lockspace = found.ok_or_else(|| LookError::NoSuchLockspace(lockspace.to_owned()))?;
    let slot = SlotId::of(lockspace, name);
    let master = state.slot(slot).master.map(|master| master.server);
    Ok(ResourceLocation {
        lockspace,
        slot,
        master,
    })
}

/// Returns this server's history of a resource.
#[must_use]
pub fn history(
    machine: &ServerMachine,
    now: Tick,
    place: ResourceLocation,
    name: &ResourceName,
) -> History {
    let known = machine.history().of_resource(place.lockspace, name);
    let remembered = machine.history().remembered();
    History {
        // There are few enough events to build them inside the event loop.
        events: Found::new(machine, now, known.entries).into_events(),
        server: machine.server(),
        slot: place.slot,
        epoch: machine.state().slot(place.slot).epoch,
        dropped: known.dropped,
        resources: remembered.resources as u64,
        forgotten: remembered.forgotten,
    }
}
