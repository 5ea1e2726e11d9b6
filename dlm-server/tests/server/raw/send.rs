//! The methods with which `Raw`, a minimal client for tests of the lock server, sends lock operations. Each operation
//! names its slot (the hash partition of its resource) and the slot's epoch, which grows with each new master.

use dlm_core::link::{EverywhereKind, OperationKind, ToServer};
use dlm_core::{LockId, Mode, OpId, Owner, RequestFlags, SlotId, Status};

use super::{Raw, Received, frame, resource};

impl Raw {
    /// Returns the slot of a resource in the session's lockspace.
    pub(crate) fn slot_of(&self, name: &str) -> SlotId {
        SlotId::of(self.lockspace, &resource(name))
    }

    /// Wraps an operation in a message with the next number, and with its lock's slot and epoch.
    pub(crate) fn numbered(&mut self, kind: OperationKind) -> ToServer {
        let lock = kind.lock().0;
        if let OperationKind::Request {
            lockspace, name, ..
        } = &kind
        {
            self.slots.insert(lock, SlotId::of(*lockspace, name));
        }
        let nowhere = SlotId::new(0).unwrap();
        let slot = self.slots.get(&lock).copied().unwrap_or(nowhere);
        self.number += 1;
        self.op += 1;
        ToServer::Operation {
            number: self.number,
            op: OpId(self.op),
            slot,
            epoch: self.epochs[&slot],
            kind,
        }
    }

    /// Sends one operation in a frame of its own, with an acknowledgement if `acknowledges` is set.
    pub(crate) async fn send(&mut self, kind: OperationKind) {
        let message = self.numbered(kind);
        self.send_all(vec![message]).await;
    }

    /// Sends an operation that applies to all slots, such as leaving a lockspace.
    pub(crate) async fn send_everywhere(&mut self, kind: EverywhereKind) {
        self.number += 1;
        self.op += 1;
        let (number, op) = (self.number, OpId(self.op));
        self.send_all(vec![ToServer::Everywhere { number, op, kind }])
            .await;
    }

    /// Sends the messages in one frame.
    pub(crate) async fn send_all(&mut self, mut messages: Vec<ToServer>) {
        let sequence = self.seen;
        if self.acknowledges {
            messages.push(ToServer::Acknowledge { sequence });
        }
        let frame = frame(messages);
        self.link.send(frame).await;
    }

    /// Builds a request for lock `lock` on resource `name`.
    pub(crate) fn request_for(&self, lock: u64, name: &str, mode: Mode) -> OperationKind {
        self.request_with(lock, name, mode, (RequestFlags::empty(), 0))
    }

    /// Builds a request with flags. `owner` is the id of the task that owns the lock.
    pub(crate) fn request_with(
        &self,
        lock: u64,
        name: &str,
        mode: Mode,
        (flags, owner): (RequestFlags, u64),
    ) -> OperationKind {
        OperationKind::Request {
            lockspace: self.lockspace,
            lock: LockId(lock),
            name: resource(name),
            mode,
            flags,
            owner: Owner(owner),
        }
    }

    pub(crate) async fn request(&mut self, lock: u64, name: &str, mode: Mode) {
        let request = self.request_for(lock, name, mode);
        self.send(request).await;
    }

    /// Returns whether the lock would be granted at once. Does not keep the lock.
    pub(crate) async fn could_get(&mut self, name: &str, mode: Mode) -> bool {
        const LOCK: u64 = u64::MAX;
        let request = self.request_with(LOCK, name, mode, (RequestFlags::NOQUEUE, 0));
        self.send(request).await;
        let Received::Done(LOCK, status, _) = self.received().await else {
            panic!("expected the answer to the try");
        };
        match status {
            Status::TryFailed => false,
            Status::Granted => {
                self.release(LOCK).await;
                true
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn unlock_of(lock: u64) -> OperationKind {
        OperationKind::Unlock {
            lock: LockId(lock),
            flags: RequestFlags::empty(),
            value: None,
            quiet: false,
        }
    }

    pub(crate) async fn unlock(&mut self, lock: u64) {
        self.send(Self::unlock_of(lock)).await;
    }

    pub(crate) async fn convert(&mut self, lock: u64, mode: Mode, flags: RequestFlags) {
        let convert = OperationKind::Convert {
            lock: LockId(lock),
            mode,
            flags,
            owner: Owner(0),
            value: None,
        };
        self.send(convert).await;
    }

    pub(crate) async fn cancel(&mut self, lock: u64) {
        let lock = LockId(lock);
        self.send(OperationKind::Cancel { lock }).await;
    }
}
