//! Implements the benchmark's client traits, including pipelining, for lock services that reply to a connection's
//! requests in order: Redis, PostgreSQL and ZooKeeper.

use std::collections::VecDeque;
use std::future::ready;
use std::io;
use std::ops::Range;
use std::time::Instant;

use dlm_locks::Mode;
use glockwork_bench::IN_FLIGHT;
use glockwork_bench::Tally;
use glockwork_bench::clients::LockClient;

use crate::many_locks::ManyLocks;

/// A connection to such a service.
pub(crate) trait InOrder: Send + 'static {
    /// Identifies a held lock to the service.
    type Handle: Send;

    /// Creates the locks, if the service requires that before locking.
    fn create_locks(&mut self, _names: Range<u32>) -> impl Future<Output = io::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Queues a lock request.
    fn queue_lock(&mut self, name: u32, mode: Mode);

    /// Queues an unlock request.
    fn queue_unlock(&mut self, held: Self::Handle);

    /// Sends the queued requests.
    fn send(&mut self) -> impl Future<Output = io::Result<()>> + Send;

    /// Waits for the grant of the oldest request, which must be for this lock. The lock may be contended only if no
    /// other request is in flight.
    fn read_grant(
        &mut self,
        name: u32,
        mode: Mode,
    ) -> impl Future<Output = io::Result<Self::Handle>> + Send;

    /// Waits for the reply to the oldest request, which must be an unlock.
    fn read_unlock_reply(&mut self) -> impl Future<Output = io::Result<()>> + Send;

    /// Returns whether unread replies are buffered.
    fn has_more(&self) -> bool;
}

/// A client of the benchmark on such a connection.
pub(crate) struct Pipeline<Client>(pub(crate) Client);

impl<Client: InOrder> LockClient for Pipeline<Client> {
    type Handle = Client::Handle;

    async fn prepare(&mut self, name: u32) -> io::Result<()> {
        self.0.create_locks(name..name + 1).await
    }

    async fn lock(&mut self, name: u32, mode: Mode) -> io::Result<Client::Handle> {
        self.0.queue_lock(name, mode);
        self.0.send().await?;
        self.0.read_grant(name, mode).await
    }

    async fn unlock(&mut self, held: Client::Handle) -> io::Result<()> {
        self.0.queue_unlock(held);
        self.0.send().await?;
        self.0.read_unlock_reply().await
    }

    async fn relock(
        &mut self,
        held: Client::Handle,
        name: u32,
        mode: Mode,
    ) -> io::Result<Client::Handle> {
        self.0.queue_unlock(held);
        self.0.queue_lock(name, mode);
        self.0.send().await?;
        self.0.read_unlock_reply().await?;
        self.0.read_grant(name, mode).await
    }
}

/// A request in flight.
enum Pending {
    Lock { name: u32, since: Instant },
    Unlock,
}

impl<Client: InOrder> ManyLocks for Pipeline<Client> {
    /// Sends the queued requests whenever all received replies are read, like a client that many programs share.
    async fn pipelined(&mut self, until: Instant) -> io::Result<Tally> {
        self.0.create_locks(0..IN_FLIGHT).await?;
        let since = Instant::now();
        let mut pending = VecDeque::new();
        for name in 0..IN_FLIGHT {
            self.0.queue_lock(name, Mode::Ex);
            pending.push_back(Pending::Lock { name, since });
        }
        self.0.send().await?;
        let mut tally = Tally::default();
        while let Some(oldest) = pending.pop_front() {
            match oldest {
                Pending::Unlock => self.0.read_unlock_reply().await?,
                Pending::Lock { name, since } => {
                    let held = self.0.read_grant(name, Mode::Ex).await?;
                    let now = Instant::now();
                    tally.record_until(since, now);
                    self.0.queue_unlock(held);
                    pending.push_back(Pending::Unlock);
                    if now < until {
                        self.0.queue_lock(name, Mode::Ex);
                        pending.push_back(Pending::Lock { name, since: now });
                    }
                }
            }
            if !self.0.has_more() {
                self.0.send().await?;
            }
        }
        Ok(tally)
    }

    async fn hold(&mut self, locks: u32) -> io::Result<()> {
        for first in (0..locks).step_by(IN_FLIGHT as usize) {
            let names = first..locks.min(first + IN_FLIGHT);
            self.0.create_locks(names.clone()).await?;
            for name in names.clone() {
                self.0.queue_lock(name, Mode::Ex);
            }
            self.0.send().await?;
            for name in names {
                self.0.read_grant(name, Mode::Ex).await?;
            }
        }
        Ok(())
    }
}
