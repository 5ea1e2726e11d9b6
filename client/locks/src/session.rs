//! The state that the program's handles to a lock session share with the session's *driver*, the task that talks to the
//! servers: the command queue, limits, ids, counters and the lease.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dlm_core::cluster;
use dlm_core::link::BulkOperation;
use dlm_core::{LockId, LockspaceId, Owner, SessionId, Tick};
use glock_core::session::{Loss, Request};
use glockwork_proto::Name;
use glockwork_proto::trace::TraceContext;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::sleep;

use crate::asts::{AstQueue, Ticket};
use crate::clock;
use crate::command::{Command, GlockListener, ReplyTo};
use crate::error::{LockError, SessionLost};
use crate::limits::{CLOSE_MAX, OPERATIONS_IN_FLIGHT_MAX, OPERATIONS_QUEUED_MAX};
use crate::mailbox::{CommandSender, Mailbox};
use crate::traces::{self, Traces};

/// Why a new request is refused.
pub(crate) enum NoRoom {
    Lost(SessionLost),
    QueueFull,
    InFlight,
}

impl From<NoRoom> for LockError {
    fn from(why: NoRoom) -> Self {
        match why {
            NoRoom::Lost(lost) => Self::SessionLost(lost),
            NoRoom::QueueFull => Self::QueueFull,
            NoRoom::InFlight => Self::InFlight,
        }
    }
}

/// The handles' side of a session. When the last handle is dropped, the driver closes the session.
pub(crate) struct Session {
    pub(crate) shared: Arc<Shared>,
    commands: CommandSender,
}

/// How long a session lives if it is not renewed. It ends a safety margin before the cluster gives its locks away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The end in this host's boot time (`CLOCK_BOOTTIME`), which keeps counting during suspend.
    pub ends: Duration,
    /// The length of a freshly renewed lease.
    pub whole: Duration,
}

impl Lease {
    /// Returns the time until the lease ends.
    #[must_use]
    pub fn left(&self) -> Duration {
        let now = clock::boot_time(clock::now());
        self.ends.saturating_sub(now)
    }
}

/// Why a session ends.
pub(crate) struct Ending {
    pub(crate) why: String,
    /// Whether its lease has run out or the cluster has declared it dead. In these cases, a new session may succeed.
    is_expired: bool,
}

impl From<Loss> for Ending {
    fn from(loss: Loss) -> Self {
        let is_expired = match loss {
            Loss::Lease | Loss::Dead => true,
            Loss::Join(_) | Loss::Numbers => false,
        };
        let why = loss.to_string();
        Self { why, is_expired }
    }
}

/// A reason that originates in this process never counts as an expiry, whatever its text says.
impl From<String> for Ending {
    fn from(why: String) -> Self {
        let is_expired = false;
        Self { why, is_expired }
    }
}

/// State shared by the driver, its streams and the session's handles.
pub(crate) struct Shared {
    /// The endpoints that the client was given.
    pub(crate) servers: String,
    pub(crate) counters: AtomicCounters,
    /// Commands that the driver has not run yet.
    queued: AtomicUsize,
    /// Operations that were sent and await a reply.
    in_flight: AtomicUsize,
    next_lock: AtomicU64,
    next_holder: AtomicU64,
    next_owner: AtomicU64,
    next_ticket: AtomicU64,
    /// The lease's end by the session's clock, in microseconds.
    lease_ends: AtomicU64,
    /// The session's end. It is later than `lease_ends` only for a session that may *pause*: outlive its lease for a
    /// while, in case a server renews it.
    ends_at: AtomicU64,
    /// The usable length of a lease, in microseconds.
    lease_held: AtomicU64,
    pub(crate) has_unserved_slots: AtomicBool,
    lost: OnceLock<SessionLost>,
    ended: watch::Sender<bool>,
    glocks: Mutex<Vec<Weak<dyn GlockListener>>>,
    /// The queues of completion and blocking events (ASTs).
    asts: Mutex<Vec<Weak<AstQueue>>>,
    tasks: Mutex<BTreeMap<Owner, Name>>,
    /// Why a server last denied a lockspace.
    pub(crate) denial: watch::Sender<Option<String>>,
    pub(crate) replays: Replays,
    pub(crate) traces: Traces,
}

impl Session {
    pub(crate) fn new(servers: String) -> (Self, Mailbox) {
        let (commands, mailbox) = Mailbox::new();
        let shared = Arc::new(Shared {
            servers,
            counters: AtomicCounters::default(),
            queued: AtomicUsize::new(0),
            in_flight: AtomicUsize::new(0),
            next_lock: AtomicU64::new(1),
            next_holder: AtomicU64::new(1),
            next_owner: AtomicU64::new(1),
            next_ticket: AtomicU64::new(1),
            lease_ends: AtomicU64::new(u64::MAX),
            ends_at: AtomicU64::new(u64::MAX),
            lease_held: AtomicU64::new(u64::MAX),
            has_unserved_slots: AtomicBool::new(false),
            lost: OnceLock::new(),
            ended: watch::channel(false).0,
            glocks: Mutex::default(),
            asts: Mutex::default(),
            tasks: Mutex::default(),
            denial: watch::Sender::default(),
            replays: Replays::default(),
            traces: Traces::default(),
        });
        (Self { shared, commands }, mailbox)
    }

    /// Queues a command regardless of the limits. Callers check [`Self::check_room`] first, unless the command releases
    /// something. If the session is lost, the command fails.
    pub(crate) fn send(&self, command: Command) {
        self.send_for(command, traces::current());
    }

    /// Like [`Self::send`], with an explicit trace context.
    pub(crate) fn send_for(&self, command: Command, trace: Option<TraceContext>) {
        self.shared.queued.fetch_add(1, Ordering::Relaxed);
        if let Command::Submit { request, .. } = &command {
            self.shared.submitted(1);
            if let Request::Lock(kind) = request
                && let Some(trace) = trace
            {
                self.shared.traces.record(kind, trace);
            }
        }
        // If the driver has stopped, fail the command here: the driver never saw it.
        if let Err(command) = self.commands.send(command) {
            command.lost();
        }
    }

    /// Checks that the session lives and has room for a new request.
    pub(crate) fn check_room(&self) -> Result<(), NoRoom> {
        self.check_room_at(clock::now())
    }

    /// Like [`Self::check_room`], for a caller that has just read the clock.
    pub(crate) fn check_room_at(&self, now: Tick) -> Result<(), NoRoom> {
        self.check_room_unless(self.shared.lost_at(now))
    }

    /// Skips the clock, for a caller that is notified of the session's end anyway. This is safe because the driver
    /// checks the lease before it sends.
    pub(crate) fn check_room_without_clock(&self) -> Result<(), NoRoom> {
        self.check_room_unless(self.shared.lost.get())
    }

    fn check_room_unless(&self, lost: Option<&SessionLost>) -> Result<(), NoRoom> {
        if let Some(lost) = lost {
            return Err(NoRoom::Lost(lost.clone()));
        }
        if self.shared.queued.load(Ordering::Relaxed) >= OPERATIONS_QUEUED_MAX {
            return Err(NoRoom::QueueFull);
        }
        if self.shared.in_flight.load(Ordering::Relaxed) >= OPERATIONS_IN_FLIGHT_MAX {
            return Err(NoRoom::InFlight);
        }
        Ok(())
    }

    pub(crate) fn new_lock(&self) -> LockId {
        LockId(self.shared.next_lock.fetch_add(1, Ordering::Relaxed))
    }

    /// Reserves `count` holder ids and returns the first.
    pub(crate) fn new_holders(&self, count: u64) -> u64 {
        self.shared.next_holder.fetch_add(count, Ordering::Relaxed)
    }

    pub(crate) fn new_owner(&self) -> Owner {
        Owner(self.shared.next_owner.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn new_ticket(&self) -> Ticket {
        Ticket(self.shared.next_ticket.fetch_add(1, Ordering::Relaxed))
    }

    /// Runs a bulk operation and returns how many locks it removed.
    pub(crate) async fn purge(&self, kind: BulkOperation) -> Result<u32, LockError> {
        self.call(Request::Bulk(kind), ReplyTo::Purged).await
    }

    /// Submits a request and waits for its outcome.
    pub(crate) async fn call<T>(
        &self,
        request: Request,
        reply_to: fn(oneshot::Sender<Result<T, LockError>>) -> ReplyTo,
    ) -> Result<T, LockError> {
        self.check_room()?;
        let (sender, outcome) = oneshot::channel();
        let reply_to = reply_to(sender);
        self.send(Command::Submit { request, reply_to });
        outcome.await.map_err(|_| self.shared.lost_error())?
    }

    /// Waits for the driver's end.
    pub(crate) async fn ended(&self) {
        // This cannot fail: `shared` owns the sender.
        let _ = self.shared.ended.subscribe().wait_for(|&ended| ended).await;
    }
}

impl Shared {
    pub(crate) fn usable_lease(&self) -> Duration {
        Duration::from_micros(self.lease_held.load(Ordering::Relaxed))
    }

    /// Records that the driver has taken this many commands from the queue.
    pub(crate) fn taken(&self, commands: usize) {
        self.queued.fetch_sub(commands, Ordering::Relaxed);
    }

    pub(crate) fn submitted(&self, operations: usize) {
        self.in_flight.fetch_add(operations, Ordering::Relaxed);
    }

    pub(crate) fn answered(&self, operations: usize) {
        self.in_flight.fetch_sub(operations, Ordering::Relaxed);
    }

    /// Publishes a renewal. The driver must then check whether another task has already seen the session end.
    pub(crate) fn publish_lease(&self, ends: Tick, held_us: u64, session_ends: Tick) {
        self.lease_held.store(held_us, Ordering::Relaxed);
        self.lease_ends.store(ends.0, Ordering::Release);
        self.ends_at.store(session_ends.0, Ordering::Release);
    }

    /// Returns the lease, or why the session has ended.
    pub(crate) fn lease(&self) -> Result<Lease, SessionLost> {
        self.alive()?;
        // Reading the end first ensures that the length belongs to that lease or a later one.
        let ends = clock::boot_time(Tick(self.lease_ends.load(Ordering::Acquire)));
        let whole = self.usable_lease();
        Ok(Lease { ends, whole })
    }

    /// Fails if the session has ended.
    pub(crate) fn alive(&self) -> Result<(), SessionLost> {
        self.lost().map_or(Ok(()), |lost| Err(lost.clone()))
    }

    /// Returns why the session has ended, if it has. Reads the clock: after the process was stopped, the caller may run
    /// before the driver does, while other sessions already hold the locks.
    pub(crate) fn lost(&self) -> Option<&SessionLost> {
        self.lost_at(clock::now())
    }

    #[inline]
    pub(crate) fn lost_at(&self, now: Tick) -> Option<&SessionLost> {
        if self.lost.get().is_none() && now.0 >= self.ends_at.load(Ordering::Acquire) {
            self.mark_lease_lost();
        }
        self.lost.get()
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.lost().is_some_and(|lost| lost.is_expired)
    }

    #[cold]
    fn mark_lease_lost(&self) {
        self.mark_lost(Loss::Lease.into());
    }

    fn mark_lost(&self, Ending { why, is_expired }: Ending) {
        let servers = self.servers.clone();
        // Keep the first reason, which is the real cause.
        let _ = self.lost.set(SessionLost {
            servers,
            why,
            is_expired,
        });
    }

    /// Returns the error for a request that will never get a reply.
    pub(crate) fn lost_error(&self) -> SessionLost {
        let unknown = || SessionLost {
            servers: self.servers.clone(),
            why: "its event loop has stopped".to_owned(),
            is_expired: false,
        };
        self.lost().cloned().unwrap_or_else(unknown)
    }

    /// Returns the error for a lock that is gone, whether or not its session has ended too.
    pub(crate) fn gone(&self) -> LockError {
        let lost = self.lost().cloned();
        lost.map_or(LockError::Gone, LockError::SessionLost)
    }

    /// Marks the session as lost, then notifies glock tables and event queues. Those that register later see the mark.
    pub(crate) fn lose(&self, ending: impl Into<Ending>) {
        self.mark_lost(ending.into());
        for glocks in self.glocks() {
            glocks.session_lost();
        }
        self.replays.end();
        for queue in self.asts.lock().drain(..) {
            queue.upgrade().inspect(|queue| queue.end());
        }
    }

    pub(crate) fn end(&self) {
        self.ended.send_replace(true);
    }

    /// Announces the session's end if the driver hangs, for example in a hook that blocks.
    pub(crate) async fn watch_driver(self: Arc<Self>) {
        let overdue = async {
            while let Ok(lease) = self.lease() {
                let left_us = Tick(self.ends_at.load(Ordering::Acquire)).since(clock::now());
                sleep(lease.whole.min(Duration::from_micros(left_us))).await;
            }
            // A healthy driver may still be closing the session.
            sleep(CLOSE_MAX).await;
        };
        let mut ended = self.ended.subscribe();
        tokio::select! {
            biased;
            _ = ended.wait_for(|&ended| ended) => {}
            () = overdue => {
                self.end();
                self.lose(Loss::Lease);
            }
        }
    }

    /// Returns the session's glock tables.
    pub(crate) fn glocks(&self) -> Vec<Arc<dyn GlockListener>> {
        let mut registered = self.glocks.lock();
        registered.retain(|glocks| glocks.strong_count() > 0);
        registered.iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn register(&self, glocks: Arc<dyn GlockListener>) {
        let mut registered = self.glocks.lock();
        registered.retain(|glocks| glocks.strong_count() > 0);
        registered.push(Arc::downgrade(&glocks));
        drop(registered);
        if self.lost.get().is_some() {
            glocks.session_lost();
        }
    }

    pub(crate) fn register_asts(&self, queue: &Arc<AstQueue>) {
        let mut registered = self.asts.lock();
        registered.retain(|queue| queue.strong_count() > 0);
        registered.push(Arc::downgrade(queue));
        drop(registered);
        if self.lost.get().is_some() {
            queue.end();
        }
    }

    /// Locks the names of the tasks that belong to no glock table.
    pub(crate) fn tasks(&self) -> MutexGuard<'_, BTreeMap<Owner, Name>> {
        self.tasks.lock()
    }
}

/// Message counts since the session began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Lock operations sent: requests, conversions, unlocks, cancels.
    pub operations_sent: u64,
    /// Blocking callbacks received.
    pub callbacks_received: u64,
    /// Frames sent, each with any number of operations.
    pub frames_sent: u64,
    /// Frames received.
    pub frames_received: u64,
}

#[derive(Debug, Default)]
pub(crate) struct AtomicCounters {
    pub(crate) operations_sent: AtomicU64,
    pub(crate) callbacks_received: AtomicU64,
    pub(crate) frames_sent: AtomicU64,
    pub(crate) frames_received: AtomicU64,
}

impl AtomicCounters {
    pub(crate) fn add(counter: &AtomicU64, count: usize) {
        counter.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Counters {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counters {
            operations_sent: read(&self.operations_sent),
            callbacks_received: read(&self.callbacks_received),
            frames_sent: read(&self.frames_sent),
            frames_received: read(&self.frames_received),
        }
    }
}

/// The cluster's request to replay the journal of a dead, fenced session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayOrder {
    /// The dead session's id.
    pub dead: SessionId,
    /// The dead session's name.
    pub name: String,
}

/// Replay requests that the program has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct Replays {
    /// Holds at most one request for each dead session.
    waiting: Mutex<BTreeMap<LockspaceId, VecDeque<ReplayOrder>>>,
    changed: Notify,
}

impl Replays {
    pub(crate) fn put(&self, order: cluster::ReplayOrder) {
        let (dead, name) = (order.dead, order.name.into());
        let mut waiting = self.waiting.lock();
        let of_lockspace = waiting.entry(order.lockspace).or_default();
        of_lockspace.push_back(ReplayOrder { dead, name });
        drop(waiting);
        self.changed.notify_waiters();
    }

    fn take(&self, lockspace: LockspaceId) -> Option<ReplayOrder> {
        let mut waiting = self.waiting.lock();
        waiting.get_mut(&lockspace)?.pop_front()
    }

    /// Wakes all waiters so that they see the session's end.
    pub(crate) fn end(&self) {
        self.changed.notify_waiters();
    }

    pub(crate) async fn next(
        &self,
        lockspace: LockspaceId,
        shared: &Shared,
    ) -> Result<ReplayOrder, SessionLost> {
        loop {
            // Register before checking, so that no wakeup is missed.
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            shared.alive()?;
            if let Some(order) = self.take(lockspace) {
                return Ok(order);
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send_cancel(session: &Session) {
        session.send(Command::cancel(LockId(1)));
    }

    #[test]
    fn any_caller_detects_an_expired_lease() {
        let (session, _commands) = Session::new("a:1,b:2".into());
        let now = clock::now();
        let publish_lease = |ends| session.shared.publish_lease(ends, 5_000_000, ends);
        publish_lease(now.plus(1_000_000_000));
        assert!(session.check_room().is_ok());
        let lease = session.shared.lease().unwrap();
        assert_eq!(lease.whole, Duration::from_secs(5));
        assert!(lease.left() <= Duration::from_secs(1000));
        publish_lease(now);
        assert!(session.shared.lease().is_err());
        let error = session.check_room().map_err(LockError::from).unwrap_err();
        assert!(error.to_string().contains("a:1,b:2"), "{error}");
        assert!(error.to_string().contains("lease"), "{error}");
        // A late renewal does not revive the session.
        publish_lease(now.plus(1_000_000_000));
        assert!(session.check_room().is_err());
    }

    #[test]
    fn the_first_cause_of_a_loss_says_whether_it_is_an_expiry_and_its_words_do_not() {
        let like_an_expiry = Loss::Lease.to_string();
        for (first, is_expired) in [
            (Ending::from(Loss::Lease), true),
            (Loss::Dead.into(), true),
            (Loss::Numbers.into(), false),
            (like_an_expiry.into(), false),
        ] {
            let (session, _commands) = Session::new("a:1".into());
            let shared = &session.shared;
            shared.publish_lease(clock::now(), 5_000_000, Tick(u64::MAX));
            assert!(!shared.is_expired());
            shared.lose(first);
            shared.lose(Loss::Dead);
            shared.lose("it was closed".to_owned());
            assert_eq!(shared.is_expired(), is_expired);
        }
    }

    #[test]
    fn a_paused_session_lives_without_a_lease() {
        let (session, _commands) = Session::new("a:1".into());
        let shared = &session.shared;
        shared.publish_lease(clock::now(), 5_000_000, Tick(u64::MAX));
        assert!(session.check_room().is_ok());
        assert_eq!(shared.lease().unwrap().left(), Duration::ZERO);
    }

    #[test]
    fn queued_and_in_flight_operations_are_limited() {
        let (session, _commands) = Session::new("nowhere".into());
        for _ in 0..OPERATIONS_QUEUED_MAX {
            assert!(session.check_room().is_ok());
            send_cancel(&session);
        }
        assert!(matches!(session.check_room(), Err(NoRoom::QueueFull)));
        session.shared.taken(OPERATIONS_QUEUED_MAX);
        for _ in OPERATIONS_QUEUED_MAX..OPERATIONS_IN_FLIGHT_MAX {
            assert!(session.check_room().is_ok());
            send_cancel(&session);
            session.shared.taken(1);
        }
        let error = session.check_room().map_err(LockError::from).unwrap_err();
        assert_eq!(error, LockError::InFlight);
        assert!(error.to_string().contains("65536"), "{error}");
        session.shared.answered(1);
        assert!(session.check_room().is_ok());
    }
}
