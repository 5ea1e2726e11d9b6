//! The driver (event loop) of a session without servers, for a filesystem that only one host mounts. It serves requests
//! from a lock table in this process. No other session can get the locks, so there is no lease.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;

use dlm_core::cluster::limits::LOCKSPACES_OF_SESSION_MAX;
use dlm_core::cluster::{ClusterOptions, CommandRefusal, Name};
use dlm_core::link::{Done, Event};
use dlm_core::operation::{Action, Operation};
use dlm_core::outputs::Outputs;
use dlm_core::{Limits, LockId, LockTable, LockspaceId, Mode, OpId, ResourceName, SessionId};
use glock_core::numbered::IdMap;
use glock_core::session::{Completion, Failure, LockNotice, Outcome, Request, Tag};
use parking_lot::Mutex;
use tokio::task::coop::consume_budget;

use crate::clock;
use crate::command::{Command, Listener, ReplyTo};
use crate::mailbox::{Batch, Mailbox, Wants};
use crate::session::Shared;

/// A lock of a session without servers, with the fields of a server's listing.
#[derive(Clone, Debug)]
pub struct LocalLock {
    /// The resource.
    pub name: ResourceName,
    /// The task.
    pub owner: u64,
    /// The lock's id.
    pub lock: u64,
    /// The token of its last grant.
    pub token: u64,
    /// The mode that it holds.
    pub granted: Option<Mode>,
    /// The mode that it waits for.
    pub requested: Option<Mode>,
    /// The time since it was granted or began to wait.
    pub age_us: u64,
}

/// The locks, shared by the driver and by callers that list them.
#[derive(Clone)]
pub(crate) struct LocalTable(Arc<Mutex<State>>);

struct State {
    locks: LockTable,
    lockspaces: BTreeMap<String, (LockspaceId, ClusterOptions)>,
}

impl LocalTable {
    /// Starts the driver of `session` on the current runtime.
    pub(crate) fn start(
        session: SessionId,
        seed: u64,
        shared: Arc<Shared>,
        mailbox: Mailbox,
    ) -> Self {
        let mut locks = LockTable::new(Limits::DEFAULT, seed);
        locks.add_session(session);
        let lockspaces = BTreeMap::new();
        let table = Self(Arc::new(Mutex::new(State { locks, lockspaces })));
        let driver = LocalDriver {
            session,
            shared,
            table: table.clone(),
            mailbox,
            taken: Batch::default(),
            last_op: OpId(0),
            callers: IdMap::default(),
            listeners: IdMap::default(),
            unlocks: Vec::new(),
        };
        tokio::spawn(driver.run());
        table
    }

    /// Lists a lockspace's locks by resource, each in queue order.
    pub(crate) fn list(&self, lockspace: &str) -> Vec<LocalLock> {
        let (state, now) = (self.0.lock(), clock::now());
        let opened = state.lockspaces.get(lockspace).into_iter();
        let resources = opened.flat_map(|&(id, _)| state.locks.detail(Some(id)));
        let locks = resources.flat_map(|resource| {
            resource.locks.into_iter().map(move |lock| LocalLock {
                name: resource.name.clone(),
                owner: lock.owner.0,
                lock: lock.lock.0,
                token: lock.token.0,
                granted: lock.granted,
                requested: lock.requested,
                age_us: now.since(lock.since),
            })
        });
        locks.collect()
    }

    fn open(&self, session: SessionId, name: Name, wanted: Option<ClusterOptions>) -> Outcome {
        let State { locks, lockspaces } = &mut *self.0.lock();
        let (name, count) = (String::from(name), lockspaces.len());
        if count >= LOCKSPACES_OF_SESSION_MAX && !lockspaces.contains_key(&name) {
            return refusal(CommandRefusal::LockspacesOfSession);
        }
        let new = (LockspaceId(count as u32 + 1), wanted.unwrap_or_default());
        let (lockspace, options) = *lockspaces.entry(name).or_insert(new);
        if wanted.is_some_and(|wanted| wanted != options) {
            return refusal(CommandRefusal::Options(options));
        }
        locks.configure_lockspace(lockspace, options.locks);
        locks.open_lockspace(session, lockspace);
        let replays = Vec::new();
        Outcome::Opened {
            lockspace,
            options,
            replays,
        }
    }

    fn operate(&self, operation: &Operation) -> Outputs {
        let (locks, now) = (&mut self.0.lock().locks, clock::now());
        let mut outputs = Outputs::default();
        locks.operate(now, operation, &mut outputs);
        locks.finish(now, &mut outputs);
        outputs
    }
}

const fn refusal(why: CommandRefusal) -> Outcome {
    Outcome::Failed(Failure::Refused(why))
}

/// The driver's loop. If a method fails, the session ends, and the error is the reason.
struct LocalDriver {
    session: SessionId,
    shared: Arc<Shared>,
    table: LocalTable,
    mailbox: Mailbox,
    taken: Batch,
    last_op: OpId,
    callers: IdMap<OpId, ReplyTo>,
    listeners: IdMap<LockId, Listener>,
    /// The unlocks for locks that were granted after their guard was dropped.
    unlocks: Vec<Command>,
}

impl LocalDriver {
    async fn run(mut self) {
        loop {
            let done = match self.next().await {
                Command::Submit { request, reply_to } => self.submit(request, reply_to),
                Command::Close => Err("it was closed by this client".to_owned()),
                Command::Abort { why } => Err(why),
            };
            if let Err(why) = done {
                return self.shared.lose(why);
            }
            consume_budget().await;
        }
    }

    async fn next(&mut self) -> Command {
        if let Some(unlock) = self.unlocks.pop() {
            return unlock;
        }
        let wants = Wants {
            event: false,
            commands: true,
        };
        if self.taken.commands.is_empty() {
            poll_fn(|context| self.mailbox.poll_take(context, wants, &mut self.taken)).await;
        }
        let command = self.taken.commands.pop_front();
        self.shared.taken(command.iter().len());
        // The wait ends without a command only if the last handle was dropped.
        command.unwrap_or(Command::Close)
    }

    fn submit(&mut self, request: Request, reply_to: ReplyTo) -> Result<(), String> {
        self.last_op.0 += 1;
        let (session, op) = (self.session, self.last_op);
        self.callers.insert(op, reply_to);
        let action = match request {
            Request::Lock(kind) => Action::Single(kind),
            Request::Bulk(kind) => Action::Bulk(kind),
            Request::Open { name, options } => {
                return self.answer(op, self.table.open(session, name, options));
            }
            Request::Replayed { .. } => {
                return self.answer(op, refusal(CommandRefusal::NoSuchReplay));
            }
        };
        let outputs = self.table.operate(&Operation {
            session,
            op,
            action,
        });
        let mut events = outputs.events.into_iter();
        events.try_for_each(|(_, event)| self.deliver(event))
    }

    fn deliver(&mut self, event: Event) -> Result<(), String> {
        let (listener, lock, notice) = match event {
            Event::Done(done) => return self.done(done),
            Event::Purged { op, locks } => return self.purged(op, locks.into()),
            Event::Blocking { lock, mode } => (
                self.listeners.get(&lock).cloned(),
                lock,
                LockNotice::Blocking(mode),
            ),
            Event::Orphaned { lock, owner } => (
                self.listeners.remove(&lock),
                lock,
                LockNotice::Orphaned(owner),
            ),
            // The other events only matter if a master can be lost.
            _ => return Ok(()),
        };
        listener.map_or(Ok(()), |listener| listener.notify(lock, notice))
    }

    fn done(&mut self, done: Done) -> Result<(), String> {
        if done.mode.is_none() {
            self.listeners.remove(&done.lock);
        } else if let Some(listener) = self.callers.get(&done.op).and_then(Tag::listener) {
            self.listeners.entry(done.lock).or_insert(listener);
        }
        let completion = Completion {
            lock: done.lock,
            status: done.status,
            mode: done.mode,
            token: done.token,
            flags: done.flags,
            value: done.value.map(|(_, value)| value),
        };
        self.answer(done.op, Outcome::Lock(completion))
    }

    /// Finds the locks that a bulk operation has removed, because no event names them.
    fn purged(&mut self, op: OpId, locks: u64) -> Result<(), String> {
        let is_gone = |lock| self.table.0.lock().locks.lock(self.session, lock).is_none();
        self.listeners
            .extract_if(|&lock, _| is_gone(lock))
            .try_for_each(|(_, listener)| listener.gone())?;
        self.answer(op, Outcome::Purged { locks })
    }

    fn answer(&mut self, op: OpId, outcome: Outcome) -> Result<(), String> {
        let caller = self.callers.remove(&op).expect("an operation ends once");
        self.shared.answered(1);
        caller.deliver(outcome, |unlock| {
            self.shared.submitted(1);
            self.unlocks.push(unlock);
        })
    }
}

/// Wakes all waiters, also after a panic or when the runtime stops.
impl Drop for LocalDriver {
    fn drop(&mut self) {
        if self.shared.lost().is_none() {
            self.shared.lose("its event loop has stopped".to_owned());
        }
        let taken = self.unlocks.drain(..).chain(self.taken.commands.drain(..));
        taken.chain(self.mailbox.close()).for_each(Command::lost);
        self.callers.drain().for_each(|(_, caller)| caller.lost());
        self.listeners.values().for_each(Listener::lost);
        self.shared.end();
    }
}
