//! The lockspace operations of [`AgentState`]: create, open, close and release, as on the kernel's DLM device.
//!
//! Opening a lockspace gives a program a *handle*, which owns the program's locks. Programs do this through libdlm, or
//! through a `Hold` stream, which is a gRPC stream that holds one lock. A lockspace's `creations` counts the create
//! calls from libdlm that no release has undone yet. It is 0 if only `Hold` streams use the lockspace.
//!
//! All users of the host share one session, so one user must not be able to exhaust the agent's resources. Root and the
//! agent's own user are trusted, unless they call from a container. The lockspaces and handles of any other caller
//! count against limits, and their field `account` names the user who is charged.

use dlm_core::cluster::limits::LOCKSPACES_OF_SESSION_MAX;
use dlm_core::cluster::{ClusterOptions, CommandRefusal, Name};
use dlm_core::link::BulkOperation;
use dlm_core::{LockspaceId, LockspaceOptions, Owner, ValueLength};
use dlm_socket::{ALL, Call, Description, Event, FORCE, NEW_EXCLUSIVE, Reply, VALUE_BYTES};
use glock_core::session::{self, Failure, Request};
use rustix::io::Errno;

use super::state::{Action, AgentState, Awaited, Caller, NO_RIGHT, OWNER_STEP, Outcome, Progress};
use crate::records::{Handle, Space, SpaceKey};

/// The maximum number of handles of all programs. Untrusted users get no new handle once half of these are in use.
pub(crate) const HANDLES_MAX: usize = 16_384;

/// The size of the value blocks in a lockspace for elections.
const ELECTION_VALUE_BYTES: u32 = dlm_locks::election::VALUE_BYTES_MAX as u32;

/// How many of the session's lockspaces are reserved for trusted users, so that lvmlockd can always join a lockspace.
const SPACES_RESERVED: usize = 8;

/// The maximum number of lockspaces that one untrusted user can make this host join.
const USER_SPACES_MAX: usize = 16;

/// How long the host stays in a lockspace after its last `Hold` stream. Joining costs an entry in the cluster's log.
const IDLE_US_MAX: u64 = 10_000_000;

fn name_of(call: &Call) -> Result<Name, Errno> {
    let text = str::from_utf8(&call.name).map_err(|_| Errno::INVAL)?;
    Name::new(text).map_err(|_| Errno::INVAL)
}

fn done() -> Progress {
    Progress::Replied(Reply::default())
}

impl AgentState {
    fn named(&self, name: &Name) -> Option<&Space> {
        let mut spaces = self.machine.spaces.iter();
        spaces.find(|space| space.name == name.as_str())
    }

    fn may_manage(&self, caller: &Caller, name: &Name) -> bool {
        caller.is_trusted() || self.policy.allows(caller.user, name.as_str())
    }

    /// Applies the permissions of the kernel's device, which a program opens for reading and writing.
    fn may_open(&self, caller: &Caller, name: &Name) -> bool {
        let by_permissions = |space: &Space| {
            let shift = match caller {
                _ if caller.is_contained => 0,
                Caller { user, .. } if *user == space.user => 6,
                Caller { group, .. } if *group == space.group => 3,
                _ => 0,
            };
            space.creations > 0 && (space.permissions >> shift) & 0o6 == 0o6
        };
        self.may_manage(caller, name) || self.named(name).is_some_and(by_permissions)
    }

    /// Returns whether libdlm's programs use a lockspace, or are going to. A container's root must not block their
    /// locks, write their value blocks, or create the lockspace without fencing.
    fn is_used_by_libdlm(&self, name: &Name) -> bool {
        let is_known = |space: &Space| space.creations > 0 || space.is_fenced;
        name.as_str().starts_with("lvm_") || self.named(name).is_some_and(is_known)
    }

    /// Returns the lockspace's key if the session has it open. Otherwise starts to open it.
    fn join(
        &mut self,
        name: &Name,
        fenced: bool,
        caller: &Caller,
    ) -> Result<Option<SpaceKey>, Errno> {
        if let Some((errno, why)) = self.refused.get(name.as_str()).cloned() {
            return Err(self.explain(errno, why));
        }
        if let Some(space) = self.named(name) {
            if space.is_lost {
                return Err(Errno::NOTCONN);
            }
            let is_open = self.is_joined && space.id.is_some() && !space.is_leaving;
            return Ok(is_open.then_some(space.key()));
        }
        let account = (!caller.is_trusted()).then_some(caller.user);
        let own = self
            .machine
            .spaces
            .iter()
            .filter(|it| it.account == account);
        let max = LOCKSPACES_OF_SESSION_MAX - account.map_or(0, |_| SPACES_RESERVED);
        let full = match account {
            Some(user) if own.count() >= USER_SPACES_MAX => Some((
                account,
                format!("user {user} uses {USER_SPACES_MAX} lockspaces"),
            )),
            _ if self.machine.spaces.len() >= max => {
                Some((None, format!("this host uses {max} lockspaces")))
            }
            _ => None,
        };
        match full {
            Some((of, _)) if self.make_room(of) => return Ok(None),
            Some((_, what)) => return Err(self.at_limit(Errno::NOSPC, &what)),
            None => {}
        }
        if self.is_joined {
            let key = SpaceKey(self.next_serial());
            self.machine.spaces.push(Space {
                key: key.0,
                name: name.as_str().to_owned(),
                is_fenced: fenced,
                value_bytes: if caller.is_candidate {
                    ELECTION_VALUE_BYTES
                } else {
                    0
                },
                account,
                ..Space::default()
            });
            self.start_opening(key, None);
        }
        Ok(None)
    }

    /// Leaves an unused lockspace of the user `of`, or of any user if that is `None`. Returns whether a lockspace is
    /// being left. A lockspace that a trusted user has created stays until it is released, as in the kernel.
    fn make_room(&mut self, of: Option<u32>) -> bool {
        let spaces = self.machine.spaces.iter();
        let spaces = spaces.filter(|space| of.is_none() || space.account == of);
        if spaces.clone().any(|space| space.is_leaving) {
            return true;
        }
        let unused =
            spaces.filter(|it| (it.creations == 0 || it.account.is_some()) && self.is_vacant(it));
        let oldest = unused.min_by_key(|space| (space.creations > 0, self.used.get(&space.key())));
        let Some(key) = oldest.map(|space| space.key()) else {
            return false;
        };
        self.space_mut(key)
            .into_iter()
            .for_each(|space| space.creations = 0);
        self.leave(key);
        true
    }

    /// Returns whether a lockspace is open, and has neither handles nor locks.
    fn is_vacant(&self, space: &Space) -> bool {
        self.is_joined
            && space.id.is_some()
            && !space.is_leaving
            && self.handles.values().all(|it| it.space() != space.key())
            && self.table.in_space(space.key()).next().is_none()
    }

    /// Opens a lockspace in the cluster. Always passes options, so that the agent never joins a volume's lockspace,
    /// which has journals.
    pub(super) fn start_opening(&mut self, key: SpaceKey, options: Option<ClusterOptions>) {
        let Some(space) = self.space(key) else { return };
        let options = options.unwrap_or_else(|| ClusterOptions {
            locks: LockspaceOptions {
                value_length: ValueLength::new(space.value_bytes as usize).unwrap_or_default(),
                ..LockspaceOptions::default()
            },
            fenced: space.is_fenced,
            ..ClusterOptions::default()
        });
        let request = Request::Open {
            name: Name::lossy(&space.name),
            options: Some(options),
        };
        self.opening.insert(key, options);
        self.submit(Awaited::Open(key), request);
    }

    /// Handles the cluster's reply to `start_opening`. Records a refusal for the parked calls that wait for it.
    pub(super) fn opened(&mut self, key: SpaceKey, outcome: session::Outcome) {
        let (Some(asked), now) = (self.opening.remove(&key), self.now) else {
            return;
        };
        let Some(space) = self.space_mut(key) else {
            return;
        };
        let (errno, why) = match outcome {
            session::Outcome::Opened {
                lockspace, options, ..
            } => {
                space.id = Some(lockspace.0);
                space.is_fenced = options.fenced;
                space.value_bytes = options.locks.value_length.bytes() as u32;
                self.used.insert(key, now);
                return;
            }
            session::Outcome::Failed(Failure::Refused(why)) => match why {
                CommandRefusal::Options(actual) if actual.replayed => (
                    Errno::INVAL,
                    "it belongs to a volume; choose another name".to_owned(),
                ),
                CommandRefusal::Options(actual) if asked.fenced && !actual.fenced => {
                    (Errno::INVAL, NOT_FENCED.to_owned())
                }
                CommandRefusal::Options(actual) => return self.start_opening(key, Some(actual)),
                // The session reports a denial this way.
                CommandRefusal::LockspaceNotOpen => (Errno::ACCESS, NO_RIGHT.to_owned()),
                why => (Errno::NOSPC, why.to_string()),
            },
            _ => (Errno::NOTCONN, "the session has ended".to_owned()),
        };
        let name = space.name.clone();
        if space.creations > 0 {
            space.is_lost = true;
        } else {
            self.forget_space(key);
        }
        let why = format!("cannot join the lockspace {name}: {why}");
        self.log(why.clone());
        self.actions
            .extend((errno == Errno::ACCESS).then_some(Action::LogDenial));
        self.refused.insert(name, (errno, why));
    }

    /// Serves libdlm's create call: joins the lockspace if necessary, counts the creation, and returns a new handle.
    pub(super) fn create(&mut self, call: &Call, caller: &Caller) -> Outcome {
        let name = name_of(call)?;
        if !self.may_manage(caller, &name) {
            return Err(Errno::PERM);
        }
        let is_joined = self.named(&name).is_some_and(|space| space.creations > 0);
        if is_joined && call.flags & NEW_EXCLUSIVE != 0 {
            return Err(Errno::EXIST);
        }
        let fenced = self.policy.fences(name.as_str());
        let Some(key) = self.join(&name, fenced, caller)? else {
            return Ok(Progress::Parked);
        };
        let space = self.space(key).ok_or(Errno::NOENT)?;
        let mismatch = match space {
            Space {
                is_fenced: false, ..
            } if fenced => Some(NOT_FENCED),
            _ if space.value_bytes as usize != VALUE_BYTES => {
                Some("its value blocks are not 32 bytes long, as libdlm requires")
            }
            _ => None,
        };
        if let Some(why) = mismatch {
            self.log(format!("cannot join the lockspace {name}: {why}"));
            return Err(Errno::INVAL);
        }
        let opened = self.new_handle(key, caller)?;
        let space = self.space_mut(key).ok_or(Errno::NOENT)?;
        if space.creations == 0 {
            (space.user, space.group) = (caller.user, caller.group);
        }
        space.creations = space.creations.saturating_add(1);
        space.permissions = call.mode;
        space.account = space.account.filter(|_| !caller.is_trusted());
        Ok(opened)
    }

    pub(super) fn open(&mut self, call: &Call, caller: &Caller) -> Outcome {
        let name = name_of(call)?;
        let space = self.named(&name).filter(|space| space.creations > 0);
        let key = space.ok_or(Errno::NOENT)?.key();
        if !self.may_open(caller, &name) {
            return Err(Errno::ACCESS);
        }
        self.new_handle(key, caller)
    }

    /// Opens a lockspace for a `Hold` stream, or gives it the handle of a stream that broke with an earlier agent.
    pub(super) fn open_for_hold(&mut self, call: &Call, caller: &Caller) -> Outcome {
        if call.handle != 0 {
            return self.reattach(call);
        }
        let name = name_of(call)?;
        // The agent state retries a parked call, so this check runs again once it is known whether the lockspace is
        // fenced.
        self.check_hold_access(&name, caller)?;
        let Some(key) = self.join(&name, false, caller)? else {
            return Ok(Progress::Parked);
        };
        let value_bytes = self.space(key).ok_or(Errno::NOENT)?.value_bytes;
        if caller.is_candidate && value_bytes != ELECTION_VALUE_BYTES {
            let why = format!(
                "the lockspace {name} is in use with value blocks of {value_bytes} bytes; choose another for elections"
            );
            return Err(self.explain(Errno::INVAL, why));
        }
        self.new_handle(key, caller)
    }

    /// Serves a `Hold` stream's call that changes nothing. The event loop adds the handle's lock to the reply, for which
    /// it needs a session. Without a handle, the call asks whether the caller may use the lockspace.
    pub(super) fn inquire(&mut self, call: &Call, caller: &Caller) -> Outcome {
        if call.handle == 0 && !call.name.is_empty() {
            self.check_hold_access(&name_of(call)?, caller)?;
        } else if self.handle_of(call).is_some() && !self.is_joined {
            return Ok(Progress::Parked);
        }
        Ok(done())
    }

    fn check_hold_access(&mut self, name: &Name, caller: &Caller) -> Result<(), Errno> {
        let root_may_use = caller.is_privileged && !self.is_used_by_libdlm(name);
        if root_may_use || self.may_open(caller, name) {
            return Ok(());
        }
        let user = caller.user;
        let who = match caller.is_privileged {
            true => "is used through libdlm, so a container".to_owned(),
            false => format!("is not open to all users, so user {user}"),
        };
        let why = format!(
            "the lockspace {name} {who} may not use it; start the agent with --allow {user}={name}"
        );
        Err(self.explain(Errno::ACCESS, why))
    }

    /// Returns a `Hold` stream's handle and lock to its client, which has reconnected after the agent's restart.
    fn reattach(&mut self, call: &Call) -> Outcome {
        if self.handle_of(call).is_none() || !self.detached.contains_key(&Owner(call.handle)) {
            return Err(Errno::STALE);
        }
        if !self.is_joined {
            return Ok(Progress::Parked);
        }
        let id = self.table.owned_by(Owner(call.handle)).next();
        let lock = id.and_then(|id| self.table.get(id)).ok_or(Errno::STALE)?;
        let grant = Event {
            lock: lock.number,
            token: lock.grant.as_ref().map_or(0, |grant| grant.token),
            ..Event::default()
        };
        self.detached.remove(&Owner(call.handle));
        Ok(Progress::Replied(Reply {
            handle: call.handle,
            secret: call.secret,
            completion: Some(grant),
            ..Reply::default()
        }))
    }

    fn new_handle(&mut self, space: SpaceKey, caller: &Caller) -> Outcome {
        let max = HANDLES_MAX >> u8::from(!caller.is_trusted());
        if self.handles.len() >= max {
            let what = format!("programs have {max} open lockspaces and Hold streams");
            return Err(self.at_limit(Errno::NFILE, &what));
        }
        let mut owner = Owner(caller.process.into());
        // A process can have thousands of `Hold` streams, so try their numbers in random steps.
        let steps = if caller.is_hold {
            1 + caller.secret % (self.handles.len() as u64 + 1)
        } else {
            1
        };
        while owner.0 == 0
            || self.handles.contains_key(&owner)
            || self.changed_handles.contains(&owner)
        {
            owner.0 += steps * OWNER_STEP;
        }
        let mut program = format!("{}[{}]", caller.program, caller.process);
        // The lock graph merges owners with the same task name. Process id 0 means unknown, so such owners must stay
        // apart.
        if caller.task != 0 && caller.process != 0 {
            program = format!("{program} task {}", caller.task);
        }
        let handle = Handle {
            owner: owner.0,
            secret: caller.secret,
            space: space.0,
            program,
            is_hold: caller.is_hold,
            is_closing: false,
            account: (!caller.is_trusted()).then_some(caller.user),
        };
        self.handles.insert(owner, handle);
        self.changed_handles.insert(owner);
        Ok(Progress::Replied(Reply {
            handle: owner.0,
            secret: caller.secret,
            ..Reply::default()
        }))
    }

    pub(super) fn await_close(&self, call: &Call) -> Progress {
        match self.handle_of(call) {
            Some(handle) if handle.is_closing => Progress::Parked,
            _ => done(),
        }
    }

    /// Ends a handle's owner: the servers release its locks, and keep the persistent ones as orphans.
    pub(super) fn close(&mut self, owner: Owner) {
        self.detached.remove(&owner);
        let Some(handle) = self.handles.get_mut(&owner).filter(|it| !it.is_closing) else {
            return;
        };
        handle.is_closing = true;
        self.changed_handles.insert(owner);
        if self.is_joined {
            self.end_owner(owner);
        }
    }

    pub(super) fn end_owner(&mut self, owner: Owner) {
        let adopts = |awaited: &Awaited| matches!(awaited, Awaited::Adoption(call) if Owner(call.handle) == owner);
        if self.table.owned_by(owner).next().is_none() && !self.awaited.values().any(adopts) {
            return self.owner_ended(owner);
        }
        let kind = BulkOperation::OwnerEnded { owner };
        self.submit(Awaited::OwnerEnd(owner), Request::Bulk(kind));
    }

    pub(super) fn owner_ended(&mut self, owner: Owner) {
        for id in Vec::from_iter(self.table.owned_by(owner)) {
            let Some(mut lock) = self.table.take(id) else {
                continue;
            };
            if !lock.persists() {
                lock.grant = None;
            }
            lock.is_orphan = true;
            self.put_back(lock);
        }
        if let Some(handle) = self.handles.remove(&owner) {
            self.changed_handles.insert(owner);
            if self.space(handle.space()).is_some() {
                self.used.insert(handle.space(), self.now);
            }
        }
    }

    /// Serves libdlm's release call: undoes one creation, or all with `ALL`, and leaves the lockspace after the last.
    pub(super) fn release(&mut self, call: &Call, caller: &Caller) -> Outcome {
        let name = name_of(call)?;
        if !self.may_manage(caller, &name) {
            return Err(Errno::PERM);
        }
        let Some(space) = self.named(&name) else {
            return Ok(done());
        };
        let max = if call.flags & ALL == 0 { u32::MAX } else { 1 };
        let (key, creations) = (space.key(), space.creations.min(max));
        if space.is_leaving || (!space.is_lost && (!self.is_joined || space.id.is_none())) {
            return Ok(Progress::Parked);
        }
        let is_busy = self.table.in_space(key).next().is_some();
        if creations == 1 && is_busy && call.flags & FORCE == 0 {
            return Err(Errno::BUSY);
        }
        // A `Hold` stream's client relies on its lock until the lease ends, so the agent state cannot take the lock
        // away.
        let is_held = self
            .handles
            .values()
            .any(|it| it.space() == key && it.is_hold);
        if creations == 1 && is_held {
            return Err(Errno::BUSY);
        }
        let space = self.space_mut(key).ok_or(Errno::NOENT)?;
        space.creations = creations.saturating_sub(1);
        if creations == 1 || space.is_lost {
            self.leave(key);
            if self.space(key).is_some() {
                return Ok(Progress::Parked);
            }
        }
        Ok(done())
    }

    /// Describes one of the lockspaces that the caller may open.
    pub(super) fn describe(&self, index: usize, caller: &Caller) -> Progress {
        let is_visible = |space: &&Space| self.may_open(caller, &Name::lossy(&space.name));
        let space = self.machine.spaces.iter().filter(is_visible).nth(index);
        let lockspace = space.map(|space| {
            let locks = || self.table.in_space(space.key());
            Description {
                name: space.name.clone(),
                is_fenced: space.is_fenced,
                is_lost: space.is_lost,
                handles: self
                    .handles
                    .values()
                    .filter(|it| it.space() == space.key())
                    .count() as u64,
                locks: locks().count() as u64,
                orphans: locks().filter(|lock| lock.is_orphan).count() as u64,
            }
        });
        let session = self.machine.session.filter(|_| self.is_joined);
        Progress::Replied(Reply {
            handle: session.map_or(0, |session| session.id),
            lockspace,
            ..Reply::default()
        })
    }

    /// Leaves the lockspaces that only `Hold` streams used, and that have been idle for [`IDLE_US_MAX`].
    pub(super) fn leave_idle(&mut self) {
        let is_idle = |space: &&Space| {
            let is_stale = self
                .used
                .get(&space.key())
                .is_none_or(|&at| self.now.since(at) > IDLE_US_MAX);
            space.creations == 0 && is_stale && self.is_vacant(space)
        };
        let idle = self.machine.spaces.iter().filter(is_idle);
        for key in Vec::from_iter(idle.map(|space| space.key())) {
            self.leave(key);
        }
    }

    /// Leaves a lockspace, which releases all its locks and orphans.
    pub(super) fn leave(&mut self, key: SpaceKey) {
        self.drop_locks(key, Errno::NOENT);
        let Some(space) = self.space_mut(key) else {
            return;
        };
        space.is_leaving = true;
        match space.id.map(LockspaceId) {
            Some(lockspace) => {
                let kind = BulkOperation::LeaveLockspace { lockspace };
                self.submit(Awaited::Leave(key), Request::Bulk(kind));
            }
            None => self.forget_space(key),
        }
    }

    pub(super) fn forget_space(&mut self, key: SpaceKey) {
        self.machine.spaces.retain(|space| space.key() != key);
        self.used.remove(&key);
    }
}

const NOT_FENCED: &str = "it is in use without fencing; stop its users or, if no storage depends on it, allow that with --unfenced";

#[cfg(test)]
mod tests {
    use dlm_core::Tick;
    use dlm_socket::Kind;

    use super::super::{Input, PARKED_US_MAX};
    use super::*;

    fn caller(process: usize, is_privileged: bool) -> Caller {
        Caller {
            process: u32::try_from(process).expect("a process id"),
            is_privileged,
            ..Caller::default()
        }
    }

    #[test]
    fn handles_are_limited_and_ordinary_users_get_half() {
        let mut agent_state = AgentState::default();
        for (is_privileged, limit) in [(false, HANDLES_MAX / 2), (true, HANDLES_MAX)] {
            for process in agent_state.handles.len() + 1..=limit {
                assert!(
                    agent_state
                        .new_handle(SpaceKey(1), &caller(process, is_privileged))
                        .is_ok()
                );
            }
            let refused = agent_state.new_handle(SpaceKey(1), &caller(limit + 1, is_privileged));
            assert_eq!(refused.err(), Some(Errno::NFILE));
        }
    }

    #[test]
    fn lockspaces_are_limited_per_user_and_an_unused_one_is_left_at_the_limit() {
        let mut agent_state = AgentState {
            is_joined: true,
            ..AgentState::default()
        };
        let (user, root) = (caller(1, false), caller(2, true));
        let join = |agent_state: &mut AgentState, name: usize, caller| {
            let joined = agent_state.join(&Name::lossy(&name.to_string()), false, caller);
            for space in agent_state
                .machine
                .spaces
                .iter_mut()
                .filter(|it| it.id.is_none())
            {
                (space.id, space.creations) = (Some(1), 1);
            }
            joined
        };
        let leaving = |agent_state: &AgentState| {
            let leaving = agent_state.spaces().iter().filter(|space| space.is_leaving);
            Vec::from_iter(leaving.map(|space| space.name.clone()))
        };
        for name in 0..USER_SPACES_MAX {
            join(&mut agent_state, name, &user).unwrap();
            let key = join(&mut agent_state, name, &user).unwrap().unwrap();
            agent_state.new_handle(key, &user).unwrap();
        }
        assert_eq!(join(&mut agent_state, 99, &user), Err(Errno::NOSPC));
        let logged = |action: &Action| matches!(action, Action::Log(line) if line.contains("user 0 uses 16"));
        assert!(agent_state.finish().1.iter().any(logged));
        for name in USER_SPACES_MAX..LOCKSPACES_OF_SESSION_MAX {
            join(&mut agent_state, name, &root).unwrap();
        }
        assert_eq!(join(&mut agent_state, 99, &root), Err(Errno::NOSPC));
        agent_state.step(Tick(0), Input::Closed(Owner(1)));
        assert_eq!(join(&mut agent_state, 99, &root), Ok(None));
        assert_eq!(leaving(&agent_state), ["0"]);
    }

    #[test]
    fn the_last_free_lockspaces_are_reserved_for_root() {
        let mut agent_state = AgentState {
            is_joined: true,
            ..AgentState::default()
        };
        let mut joined = |is_privileged| {
            let tries = (0..100).map(|user| {
                let caller = Caller {
                    user,
                    ..caller(1, is_privileged)
                };
                agent_state.join(
                    &Name::lossy(&format!("{user} {is_privileged}")),
                    false,
                    &caller,
                )
            });
            tries.filter(Result::is_ok).count()
        };
        let ordinary = LOCKSPACES_OF_SESSION_MAX - SPACES_RESERVED;
        assert_eq!([joined(false), joined(true)], [ordinary, SPACES_RESERVED]);
    }

    #[test]
    fn a_call_that_waits_for_a_session_times_out() {
        let mut agent_state = AgentState::default();
        let call = Call {
            kind: Kind::Create.into(),
            name: b"disk".to_vec(),
            ..Call::default()
        };
        agent_state.step(Tick(0), Input::Call(Box::new(call), caller(1, true)));
        agent_state.step(Tick(PARKED_US_MAX - 1), Input::Clock);
        assert!(agent_state.finish().0.replies.is_empty());
        agent_state.step(Tick(PARKED_US_MAX), Input::Clock);
        let replies = agent_state.finish().0.replies;
        let errors = Vec::from_iter(replies.iter().map(|to| to.reply.errno));
        assert_eq!(errors, [Errno::TIMEDOUT.raw_os_error()]);
    }
}
