//! `Guard`, the RAII handle of an ordinary lock. It gives access to the lock's conversions, value block and blocking
//! callbacks. Unlike a glock, the lock does not stay cached: dropping the guard releases it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use dlm_core::link::OperationKind;
use dlm_core::value::Transfer;
use dlm_core::{
    LockspaceId, Mode, Owner, RequestFlags, ResourceName, Status, StatusFlags, Token, ValueBlock,
};
use tokio::sync::oneshot;
use tokio_stream::Stream;
use tracing::{Instrument, debug_span};

use crate::command::Command;
use crate::error::{LockError, TryLockError};
use crate::raw::{Busy, RawLock, Value};
use crate::session::Session;

/// A lock that is held. Dropping it unlocks, without waiting for the reply. A busy session may delay that unlock by a
/// millisecond if no other session has asked for the lock; [`Guard::unlock`] is never delayed.
pub struct Guard {
    session: Arc<Session>,
    raw: Arc<RawLock>,
    owner: Owner,
    /// Whether the lock has used `VALBLK`. Otherwise an unlock cannot store a value.
    with_value: bool,
}

impl Guard {
    pub(crate) async fn request(
        session: Arc<Session>,
        lockspace: LockspaceId,
        lockspace_name: &str,
        name: ResourceName,
        mode: Mode,
        flags: RequestFlags,
        owner: Owner,
    ) -> Result<Self, TryLockError> {
        session.check_room().map_err(LockError::from)?;
        let lock = session.new_lock();
        let raw = Arc::new(RawLock::new(lock));
        let answer = raw.begin(Busy::Waits);
        let span = debug_span!(target: "dlm_client::guard", "lock", lockspace = lockspace_name, resource = name.to_string(), %mode);
        let kind = OperationKind::Request {
            lockspace,
            lock,
            name,
            mode,
            flags,
            owner,
        };
        // From here on a drop of this future drops the guard, and with it the lock.
        let guard = Self {
            session,
            raw,
            owner,
            with_value: flags.contains(RequestFlags::VALBLK),
        };
        span.in_scope(|| guard.send(kind));
        match guard.granted(answer).instrument(span).await {
            Ok(()) => Ok(guard),
            Err(LockError::TryFailed) if guard.flags().contains(StatusFlags::RECOVERING) => {
                Err(TryLockError::Recovering)
            }
            Err(LockError::TryFailed) => Err(TryLockError::Busy),
            Err(error) => Err(error.into()),
        }
    }

    fn send(&self, kind: OperationKind) {
        self.session
            .send(Command::for_raw(Arc::clone(&self.raw), kind));
    }

    /// Waits for the reply to a request or conversion.
    async fn granted(&self, answer: oneshot::Receiver<Status>) -> Result<(), LockError> {
        match answer.await {
            Ok(Status::Granted | Status::Adopted) => Ok(()),
            Ok(Status::TryFailed) => Err(LockError::TryFailed),
            Ok(Status::Deadlock) => Err(LockError::Deadlock),
            Ok(Status::Refused(refusal)) => Err(LockError::Refused(refusal)),
            // A caller cancels only when it stops waiting. This caller is still waiting, so the session, the task or
            // the lockspace must have ended.
            Ok(
                Status::Cancelled | Status::Unlocked | Status::NothingToCancel | Status::CancelDone,
            )
            | Err(_) => Err(self.session.shared.gone()),
        }
    }

    fn alive(&self) -> Result<(), LockError> {
        if self.is_lost() {
            return Err(self.session.shared.gone());
        }
        Ok(())
    }

    /// Returns the granted mode: the requested one, unless [`Guard::flags`] has ALTMODE. Returns NL if the lock is
    /// lost.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.raw.mode().unwrap_or(Mode::Nl)
    }

    /// Returns the fencing token, which is larger than that of every earlier conflicting grant.
    #[must_use]
    pub fn token(&self) -> Token {
        self.raw.token()
    }

    /// Returns the flags of the last reply:
    ///
    /// - ALTMODE: the lock was granted in the mode of [`RequestFlags::ALTPR`] or [`RequestFlags::ALTCW`].
    /// - DEMOTED: the lock gave up its mode while it waited ([`RequestFlags::CONVDEADLK`]).
    /// - VALNOTVALID: [`Guard::value`] is not valid.
    /// - RECOVERING: a conversion with [`RequestFlags::NOQUEUE`] failed because the servers were recovering the lock.
    #[must_use]
    pub fn flags(&self) -> StatusFlags {
        self.raw.flags()
    }

    /// Returns the resource's value as the last grant read it. Returns `None` if the request lacked
    /// [`RequestFlags::VALBLK`], the conversion does not read values, or no value was ever stored.
    ///
    /// # Example
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = dlm_server::embedded::Server::start(([127, 0, 0, 1], 0).into()).await?;
    /// # let servers = dlm_locks::Servers::parse(&server.addr().to_string())?;
    /// # let name = "example".to_owned();
    /// # let client = dlm_locks::Client::connect(dlm_locks::ConnectOptions { servers, name }).await?;
    /// # let lockspace = client.lockspace("jobs").await?;
    /// use dlm_locks::{Mode, Value};
    ///
    /// // A resource and its value last while any lock on it exists.
    /// let _keeps = lockspace.lock("counter", Mode::Nl).await?;
    /// let guard = lockspace.lock_with_value("counter", Mode::Ex).await?;
    /// let before = match guard.value() {
    ///     None => 0,
    ///     Some(Value::Valid(bytes)) => u64::from_le_bytes(bytes.as_bytes()[..8].try_into()?),
    ///     Some(Value::NotValid(_)) => panic!("the last writer died"),
    /// };
    /// guard.unlock_storing((before + 1).to_le_bytes()).await?;
    ///
    /// let guard = lockspace.lock_with_value("counter", Mode::Cr).await?;
    /// assert_eq!(guard.value().unwrap().valid().unwrap()[..2], [1, 0]);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn value(&self) -> Option<Value> {
        self.raw.value()
    }

    /// Returns whether the lock was lost with its session, lockspace or task. It reads the clock, so it detects an
    /// expired lease at once.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.raw.is_lost() || self.session.shared.lost().is_some()
    }

    /// Converts the lock to `mode` and waits for the grant. On an error the lock keeps its mode.
    ///
    /// Dropping the future cancels the conversion. The lock then has the old mode, or the new one if the grant came
    /// first; [`Guard::mode`] is accurate after the next operation.
    ///
    /// # Errors
    /// [`LockError::Deadlock`], [`LockError::Refused`], [`LockError::QueueFull`], [`LockError::InFlight`],
    /// [`LockError::Gone`] or [`LockError::SessionLost`].
    pub async fn convert(&mut self, mode: Mode) -> Result<(), LockError> {
        self.convert_with(mode, RequestFlags::empty()).await
    }

    /// Converts with flags. With [`RequestFlags::VALBLK`], a conversion to a mode that is not weaker reads the value.
    ///
    /// # Errors
    /// [`LockError::TryFailed`], and as [`Guard::convert`].
    pub async fn convert_with(&mut self, mode: Mode, flags: RequestFlags) -> Result<(), LockError> {
        self.send_conversion(mode, flags, None).await
    }

    /// Converts from PW or EX to the same or a weaker mode, and stores a value. The value is padded with zeros to the
    /// lockspace's value length and becomes valid. It lasts while any lock exists on the resource, even in NL.
    ///
    /// # Errors
    /// [`LockError::StoresNothing`], and as [`Guard::convert`]; a value that is too long is
    /// [`LockError::Refused`].
    pub async fn convert_storing(
        &mut self,
        mode: Mode,
        value: impl AsRef<[u8]>,
    ) -> Result<(), LockError> {
        let value = ValueBlock::new(value.as_ref())?;
        self.alive()?;
        self.wait_until_idle().await;
        let from = self.mode();
        if Transfer::of(Some(from), mode) != Transfer::Write {
            return Err(LockError::StoresNothing { from, to: mode });
        }
        self.send_conversion(mode, RequestFlags::VALBLK, Some(value))
            .await
    }

    async fn send_conversion(
        &mut self,
        mode: Mode,
        flags: RequestFlags,
        value: Option<ValueBlock>,
    ) -> Result<(), LockError> {
        self.session.check_room()?;
        self.alive()?;
        self.wait_until_idle().await;
        let answer = self.raw.begin(Busy::Waits);
        self.with_value |= flags.contains(RequestFlags::VALBLK);
        let span = debug_span!(target: "dlm_client::guard", "convert", %mode);
        let kind = OperationKind::Convert {
            lock: self.raw.lock(),
            mode,
            flags,
            owner: self.owner,
            value,
        };
        span.in_scope(|| self.send(kind));
        let waiting = CancelOnDrop(self);
        waiting.0.granted(answer).instrument(span).await
    }

    /// Unlocks, and waits until the server has done it.
    ///
    /// # Errors
    /// [`LockError::Gone`] or [`LockError::SessionLost`].
    pub async fn unlock(self) -> Result<(), LockError> {
        self.unlock_with(RequestFlags::empty(), None).await
    }

    /// Unlocks, from PW or EX, and stores a value, as [`Guard::convert_storing`] does.
    ///
    /// # Errors
    /// [`LockError::StoresNothing`], [`LockError::Refused`], and as [`Guard::unlock`]. The lock is released in any
    /// case.
    pub async fn unlock_storing(mut self, value: impl AsRef<[u8]>) -> Result<(), LockError> {
        if !self.with_value {
            // As in fs/dlm, an unlock stores no value if the lock has never used `VALBLK`.
            self.convert_storing(Mode::Nl, value).await?;
            return self.unlock().await;
        }
        let value = ValueBlock::new(value.as_ref())?;
        self.alive()?;
        self.wait_until_idle().await;
        let from = self.mode();
        if from < Mode::Pw {
            return Err(LockError::StoresNothing { from, to: Mode::Nl });
        }
        self.unlock_with(RequestFlags::VALBLK, Some(value)).await
    }

    /// Unlocks, and marks the value as not valid if the lock is held in PW or EX. Use it if the value is out of date.
    ///
    /// # Errors
    /// As [`Guard::unlock`].
    pub async fn unlock_invalidating(self) -> Result<(), LockError> {
        self.unlock_with(RequestFlags::IVVALBLK, None).await
    }

    async fn unlock_with(
        self,
        flags: RequestFlags,
        value: Option<ValueBlock>,
    ) -> Result<(), LockError> {
        self.session.shared.alive()?;
        self.alive()?;
        self.wait_until_idle().await;
        let answer = self.raw.begin(Busy::Unlocks);
        let lock = self.raw.lock();
        self.send(OperationKind::Unlock {
            lock,
            flags,
            value,
            quiet: false,
        });
        match answer.await {
            Ok(Status::Unlocked) => Ok(()),
            Ok(Status::Refused(refusal)) => Err(LockError::Refused(refusal)),
            Ok(_) | Err(_) => Err(self.session.shared.gone()),
        }
    }

    /// Waits for the reply to a conversion whose future was dropped.
    async fn wait_until_idle(&self) {
        let Some(answer) = self.raw.watch_pending() else {
            return;
        };
        // Any result, even an error, means that no operation is in progress.
        let _ = answer.await;
    }

    /// Waits until this lock blocks another request, and returns that request's mode. Returns `None` if the lock is
    /// gone.
    ///
    /// Unread callbacks for the same mode are merged.
    pub async fn blocked(&mut self) -> Option<Mode> {
        poll_fn(|context| self.raw.poll_blocked(context)).await
    }

    /// Returns [`Guard::blocked`] as a stream.
    pub fn callbacks(&mut self) -> Callbacks<'_> {
        Callbacks { guard: self }
    }
}

/// Converts a lock as [`Guard::convert`] does, and makes it the lock of another task.
pub async fn hand_over(guard: &mut Guard, mode: Mode, owner: Owner) -> Result<(), LockError> {
    guard.owner = owner;
    guard.convert(mode).await
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(kind) = self.raw.abandon() {
            self.send(kind);
        }
    }
}

/// Cancels a conversion if its future is dropped.
struct CancelOnDrop<'a>(&'a Guard);

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let Guard { session, raw, .. } = self.0;
        if raw.waits() {
            session.send(Command::cancel(raw.lock()));
        }
    }
}

/// A stream of the modes of the requests that a lock blocks.
pub struct Callbacks<'a> {
    guard: &'a mut Guard,
}

impl Stream for Callbacks<'_> {
    type Item = Mode;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Mode>> {
        self.guard.raw.poll_blocked(context)
    }
}
