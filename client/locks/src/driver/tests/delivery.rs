//! Tests of how the driver, a client session's event loop, delivers answers and callbacks to each lock's listener, such
//! as the `RawLock` behind a guard. The tests play the lock master by feeding the driver its messages.

use dlm_core::cluster::ClusterOptions;
use dlm_core::link::{
    BulkOperation, Done, MasterPlace, OperationKind, PlaceOrigin, SlotMap, SlotPlace, Welcome,
};
use dlm_core::{
    Epoch, Incarnation, LockspaceId, Owner, RequestFlags, ResourceName, ServerId, SlotId, Status,
    Token,
};

use super::*;
use crate::asts::Ticket;
use crate::limits::ASTS_QUEUED_MAX;
use crate::raw::{Busy, RawLock};

const SPACE: LockspaceId = LockspaceId(1);
const OWNER: Owner = Owner(5);
const LOCK: LockId = LockId(1);
const TASK_ENDS: Request = Request::Bulk(BulkOperation::OwnerEnded { owner: OWNER });

/// A driver with an open lockspace and a stream to the master of all slots (shards). Its clock stands still.
struct TestDriver {
    driver: Driver,
    session: Session,
    sequence: u64,
}

impl TestDriver {
    fn new() -> Self {
        let (mut driver, _, session) = driver();
        let (index, incarnation) = (LogIndex(10), Incarnation(1));
        let master = MasterPlace {
            server: ServerId(1),
            incarnation,
            endpoint: Endpoint::lossy("127.0.0.1:1"),
        };
        let place = |slot| SlotPlace {
            slot,
            epoch: Epoch(1),
            since: index,
            origin: PlaceOrigin::Lost,
            serving: true,
            master: Some(master.clone()),
        };
        let slots = SlotId::all().map(place).collect();
        let map = SlotMap { index, slots };
        // The call for the map is the one after the join.
        let (call, answer) = (CallId(2), CallAnswer::Map(map.clone()));
        driver.step(Incoming::Answered { call, answer });
        let message = FromServer::Welcome(Welcome {
            version: 1,
            incarnation,
            last_number: 0,
            map,
        });
        let stream = StreamId(1);
        driver.step(Incoming::Received { stream, message });
        let (name, options, mut out) = (Name::new("x").unwrap(), None, Vec::new());
        let (now, machine) = (driver.now, &mut driver.machine);
        let open = Request::Open { name, options };
        machine.submit(now, open, ReplyTo::Ignore, &mut out);
        let call = find_call(&out, |call| matches!(call, Call::OpenLockspace { .. }));
        let answer = CallAnswer::Opened {
            lockspace: SPACE,
            options: ClusterOptions::default(),
            replays: Vec::new(),
        };
        machine.handle(now, Incoming::Answered { call, answer }, &mut out);
        driver.joining = None;
        Self {
            driver,
            session,
            sequence: 0,
        }
    }

    fn submit(&mut self, request: Request, reply_to: ReplyTo) -> OpId {
        let op = self.driver.machine.next_op();
        self.session.shared.submitted(1);
        self.driver.submit(request, reply_to);
        op
    }

    fn operate(&mut self, kind: OperationKind) -> OpId {
        self.submit(Request::Lock(kind), ReplyTo::Ignore)
    }

    fn event(&mut self, event: Event) {
        self.sequence += 1;
        let message = FromServer::Event {
            sequence: self.sequence,
            slot: None,
            event,
        };
        let stream = StreamId(1);
        self.driver.step(Incoming::Received { stream, message });
        self.driver.run_commands();
    }

    fn done(&mut self, op: OpId, lock: LockId, status: Status) {
        let held = Some((Mode::Ex, Token(1)));
        self.event(Event::Done(Done::plain(op, lock, status, held)));
    }

    fn request(&mut self, lock: LockId, flags: RequestFlags) -> (OpId, Arc<RawLock>) {
        let raw = Arc::new(RawLock::new(lock));
        drop(raw.begin(Busy::Waits));
        let reply_to = ReplyTo::Lock(Listener::Raw(Arc::clone(&raw)));
        (self.submit(request(lock, flags), reply_to), raw)
    }

    fn hold(&mut self, lock: LockId, flags: RequestFlags) -> Arc<RawLock> {
        let (op, raw) = self.request(lock, flags);
        self.done(op, lock, Status::Granted);
        assert_eq!((raw.mode(), Arc::strong_count(&raw)), (Some(Mode::Ex), 2));
        raw
    }
}

fn request(lock: LockId, flags: RequestFlags) -> Request {
    Request::Lock(OperationKind::Request {
        lockspace: SPACE,
        lock,
        name: ResourceName::new(b"x").unwrap(),
        mode: Mode::Ex,
        flags,
        owner: OWNER,
    })
}

fn convert() -> OperationKind {
    OperationKind::Convert {
        lock: LOCK,
        mode: Mode::Pr,
        flags: RequestFlags::empty(),
        owner: OWNER,
        value: None,
    }
}

/// Returns whether the lock is marked lost and the driver has dropped its reference.
fn is_forgotten(raw: &Arc<RawLock>) -> bool {
    raw.is_lost() && Arc::strong_count(raw) == 1
}

#[tokio::test]
async fn events_that_nobody_reads_end_the_session() {
    let mut test = TestDriver::new();
    let listener = Listener::Asts(Arc::default(), Ticket(1));
    let reply_to = ReplyTo::Lock(listener.clone());
    let op = test.submit(request(LOCK, RequestFlags::empty()), reply_to);
    test.done(op, LOCK, Status::Granted);
    let (lock, mode) = (LOCK, Mode::Pr);
    for _ in 1..ASTS_QUEUED_MAX {
        listener
            .clone()
            .notify(lock, LockNotice::Blocking(mode))
            .unwrap();
    }
    test.event(Event::Blocking { lock, mode });
    assert!(test.session.shared.lost_error().why.contains("not read"));
}

#[tokio::test]
async fn bulk_operations_drop_the_state_of_removed_locks() {
    let leave = Request::Bulk(BulkOperation::LeaveLockspace { lockspace: SPACE });
    for end in [TASK_ENDS, leave] {
        let mut test = TestDriver::new();
        let raw = test.hold(LOCK, RequestFlags::empty());
        let op = test.submit(end, ReplyTo::Ignore);
        test.event(Event::Purged { op, locks: 1 });
        assert!(is_forgotten(&raw));
        // An answer to an unknown operation changes nothing.
        test.done(OpId(99), LOCK, Status::Granted);
        assert_eq!(test.driver.machine.counts(), (0, 0));
    }
}

#[tokio::test]
async fn lock_requested_after_its_task_ended_is_kept() {
    let mut test = TestDriver::new();
    let before = test.hold(LOCK, RequestFlags::empty());
    let op = test.submit(TASK_ENDS, ReplyTo::Ignore);
    // A pending operation keeps the lock in the session's table, but its guard must still lose it.
    test.operate(convert());
    let after = test.hold(LockId(2), RequestFlags::empty());
    test.event(Event::Purged { op, locks: 1 });
    assert!(is_forgotten(&before) && !after.is_lost());
}

#[tokio::test]
async fn operation_on_a_lock_waits_for_its_pending_cancel() {
    let mut test = TestDriver::new();
    test.hold(LOCK, RequestFlags::empty());
    let converts = test.operate(convert());
    let cancels = test.operate(OperationKind::Cancel { lock: LOCK });
    let next = test.operate(convert());
    test.done(converts, LOCK, Status::Cancelled);
    assert_eq!(test.driver.machine.next_op(), next);
    test.done(cancels, LOCK, Status::CancelDone);
    assert_eq!(test.driver.machine.next_op(), OpId(next.0 + 1));
    assert!(test.driver.behind_cancel.is_empty() && test.driver.follow_ups.is_empty());
}

#[tokio::test]
async fn a_grant_that_crosses_the_drop_of_its_guard_is_unlocked_after_the_cancel() {
    let mut test = TestDriver::new();
    let (op, raw) = test.request(LOCK, RequestFlags::empty());
    let cancels = test.operate(raw.abandon().unwrap());
    test.done(op, LOCK, Status::Granted);
    assert_eq!(test.driver.machine.unlocks(), 0);
    test.done(cancels, LOCK, Status::NothingToCancel);
    assert_eq!(test.driver.machine.unlocks(), 1);
    test.done(OpId(cancels.0 + 1), LOCK, Status::Unlocked);
    assert_eq!(Arc::strong_count(&raw), 1);
}

#[tokio::test]
async fn an_adopted_orphan_has_a_new_listener() {
    let mut test = TestDriver::new();
    let (lock, owner) = (LOCK, OWNER);
    let first = test.hold(lock, RequestFlags::PERSISTENT);
    test.event(Event::Orphaned { lock, owner });
    let (op, second) = test.request(LockId(2), RequestFlags::ORPHAN);
    test.done(op, lock, Status::Adopted);
    assert!(is_forgotten(&first) && !second.is_lost());
    test.event(Event::Orphaned { lock, owner });
    assert!(is_forgotten(&second));
}

#[tokio::test]
async fn every_end_of_the_session_reaches_holders_and_waiters() {
    let ends: [fn(&mut Driver); 3] = [
        |driver| driver.fail(String::new()),
        |driver| {
            driver.now = driver.machine.lease_ends().unwrap();
            driver.step(Incoming::Clock);
        },
        |driver| {
            driver.close();
            driver.check_deadlines();
        },
    ];
    for end in ends {
        let mut test = TestDriver::new();
        let held = test.hold(LOCK, RequestFlags::empty());
        let (_, waiting) = test.request(LockId(2), RequestFlags::empty());
        test.operate(OperationKind::Cancel { lock: LockId(2) });
        let (_, behind_cancel) = test.request(LockId(2), RequestFlags::empty());
        end(&mut test.driver);
        assert!([held, waiting, behind_cancel].iter().all(is_forgotten));
    }
}
