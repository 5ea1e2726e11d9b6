//! `Lockspace`, a namespace of locks that a session has opened: opening and leaving it, taking locks in it, and the
//! cluster's requests to replay the journals of its dead sessions.

use std::sync::Arc;

use dlm_core::cluster::{ClusterOptions, CommandRefusal, Name};
use dlm_core::link::BulkOperation;
use dlm_core::{LockspaceId, LockspaceOptions, Mode, Owner, RequestFlags, ResourceName, SessionId};
use glock_core::session::Request;

use crate::cached::{CacheHooks, Cached, CachedLock};
use crate::client::Client;
use crate::command::{Opened, ReplyTo};
use crate::driver::OPENING_DENIED;
use crate::error::{LockError, SessionLost, TryLockError};
use crate::glocks::{GlockConfig, GlockTable, Glocks, Objects};
use crate::guard::Guard;
use crate::session::ReplayOrder;

/// A namespace of locks that this session has opened. Clones refer to the same lockspace.
///
/// Requests wait without a time limit. Wrap them in [`tokio::time::timeout`] to set one: a dropped future leaves no
/// lock behind.
///
/// # Example
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = dlm_server::embedded::Server::start(([127, 0, 0, 1], 0).into()).await?;
/// # let servers = dlm_locks::Servers::parse(&server.addr().to_string())?;
/// # let name = "example".to_owned();
/// # let client = dlm_locks::Client::connect(dlm_locks::ConnectOptions { servers, name }).await?;
/// use std::time::Duration;
///
/// use dlm_locks::{LockError, LockspaceOptions, Mode, ValueLength};
/// use tokio::time::timeout;
///
/// let value_length = ValueLength::new(64)?;
/// let options = LockspaceOptions { value_length, ..LockspaceOptions::default() };
/// let lockspace = client.lockspace_with("jobs", options).await?;
///
/// let held = lockspace.lock("nightly", Mode::Ex).await?;
/// assert_eq!(lockspace.try_lock("nightly", Mode::Pr).await.err(), Some(LockError::TryFailed));
/// let waits = lockspace.lock("nightly", Mode::Pr);
/// assert!(timeout(Duration::from_millis(10), waits).await.is_err());
///
/// assert_eq!(lockspace.leave().await?, 1);
/// assert!(held.is_lost());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Lockspace {
    client: Client,
    pub(crate) id: LockspaceId,
    name: String,
    options: LockspaceOptions,
    replays: Arc<[SessionId]>,
    cached: Arc<Cached>,
}

impl Client {
    /// Opens a lockspace, whatever its options. Creates it with the default options if it does not exist.
    ///
    /// # Errors
    /// [`LockError::LockspaceName`], [`LockError::LockspaceRefused`], [`LockError::QueueFull`],
    /// [`LockError::InFlight`] or [`LockError::SessionLost`].
    pub async fn lockspace(&self, name: &str) -> Result<Lockspace, LockError> {
        self.open(name, None).await
    }

    /// Opens a lockspace with these options, and creates it if it does not exist.
    ///
    /// Pass [`LockspaceOptions`], or [`ClusterOptions`] to also choose what must happen before a dead session's locks
    /// are released. A filesystem with journals sets `fenced` and `replayed`, and serves [`Lockspace::replay_wanted`].
    ///
    /// # Errors
    /// [`LockError::LockspaceRefused`] if the lockspace exists with other options, and as [`Client::lockspace`].
    pub async fn lockspace_with(
        &self,
        name: &str,
        options: impl Into<ClusterOptions>,
    ) -> Result<Lockspace, LockError> {
        self.open(name, Some(options.into())).await
    }

    async fn open(
        &self,
        name: &str,
        options: Option<ClusterOptions>,
    ) -> Result<Lockspace, LockError> {
        let name = Name::new(name).map_err(LockError::LockspaceName)?;
        let text = String::from(name.clone());
        let request = Request::Open { name, options };
        match self.session.call(request, ReplyTo::Opened).await {
            Err(LockError::LockspaceRefused(OPENING_DENIED)) => {
                Err(LockError::LockspaceRefused(CommandRefusal::NotYours))
            }
            opened => Ok(Lockspace::new(self.clone(), opened?, text)),
        }
    }
}

impl Lockspace {
    fn new(client: Client, opened: Opened, name: String) -> Self {
        Self {
            client,
            id: opened.id,
            name,
            options: opened.options.locks,
            replays: opened.replays.into(),
            cached: Arc::default(),
        }
    }

    /// Returns the lockspace's id in the cluster.
    #[must_use]
    pub fn id(&self) -> LockspaceId {
        self.id
    }

    /// Returns the name that the lockspace was opened with.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the options that the lockspace was created with.
    #[must_use]
    pub const fn options(&self) -> LockspaceOptions {
        self.options
    }

    /// Returns the dead sessions whose journals this session must replay before it takes a lock here. It is empty for a
    /// lockspace without journals.
    #[must_use]
    pub fn replays(&self) -> &[SessionId] {
        &self.replays
    }

    /// Returns the session that opened the lockspace.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Waits for a lock on `name` (1 to 64 arbitrary bytes).
    ///
    /// Dropping the future leaves no lock behind: the request is cancelled, or unlocked if the grant came first.
    ///
    /// # Errors
    /// [`LockError::Refused`], [`LockError::Deadlock`], [`LockError::QueueFull`], [`LockError::InFlight`],
    /// [`LockError::Gone`] or [`LockError::SessionLost`].
    pub async fn lock(&self, name: impl AsRef<[u8]>, mode: Mode) -> Result<Guard, LockError> {
        self.request(name, mode, RequestFlags::empty(), Owner(0))
            .await
    }

    /// Locks `name` if that is possible without waiting for other locks.
    ///
    /// # Errors
    /// [`LockError::TryFailed`], and as [`Lockspace::lock`].
    pub async fn try_lock(&self, name: impl AsRef<[u8]>, mode: Mode) -> Result<Guard, LockError> {
        self.request(name, mode, RequestFlags::NOQUEUE, Owner(0))
            .await
    }

    /// Waits for a lock and reads the resource's value: see [`Guard::value`].
    ///
    /// # Errors
    /// As [`Lockspace::lock`].
    pub async fn lock_with_value(
        &self,
        name: impl AsRef<[u8]>,
        mode: Mode,
    ) -> Result<Guard, LockError> {
        self.request(name, mode, RequestFlags::VALBLK, Owner(0))
            .await
    }

    /// Requests a lock with flags for a task of this session ([`crate::Task::owner`], or 0 for no task).
    ///
    /// Some flags allow a grant in another mode: see [`Guard::mode`].
    ///
    /// # Errors
    /// As [`Lockspace::try_lock`].
    pub async fn request(
        &self,
        name: impl AsRef<[u8]>,
        mode: Mode,
        flags: RequestFlags,
        owner: Owner,
    ) -> Result<Guard, LockError> {
        let name = ResourceName::new(name.as_ref())?;
        let session = Arc::clone(&self.client.session);
        let requested = Guard::request(session, self.id, &self.name, name, mode, flags, owner);
        requested.await.map_err(TryLockError::into_lock_error)
    }

    /// Makes a trylock with additional flags, and reports whether a failure means that the lock is in use. Use it if
    /// your program skips its work when another program has the lock.
    ///
    /// # Errors
    /// [`TryLockError`].
    pub async fn try_request(
        &self,
        name: impl AsRef<[u8]>,
        mode: Mode,
        flags: RequestFlags,
    ) -> Result<Guard, TryLockError> {
        let name = ResourceName::new(name.as_ref()).map_err(LockError::from)?;
        let (session, flags) = (
            Arc::clone(&self.client.session),
            flags | RequestFlags::NOQUEUE,
        );
        Guard::request(session, self.id, &self.name, name, mode, flags, Owner(0)).await
    }

    /// Adopts an orphan of this session that is held in `mode`. An orphan is a lock with [`RequestFlags::PERSISTENT`]
    /// whose task has ended.
    ///
    /// It never waits for other locks. Dropping the future unlocks the orphan if it was found.
    ///
    /// # Errors
    /// [`LockError::Refused`] if there is no such orphan or it has another mode, and as [`Lockspace::lock`].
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
    /// use dlm_locks::{Mode, RequestFlags};
    ///
    /// let task = client.task("mount");
    /// let persistent = RequestFlags::PERSISTENT;
    /// let guard = lockspace.request("volume", Mode::Ex, persistent, task.owner()).await?;
    /// task.end().await?;
    /// assert!(guard.is_lost());
    ///
    /// let adopted = lockspace.adopt("volume", Mode::Ex).await?;
    /// assert_eq!(adopted.mode(), Mode::Ex);
    /// adopted.unlock().await?;
    /// assert_eq!(lockspace.purge_orphans(None).await?, 0);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn adopt(&self, name: impl AsRef<[u8]>, mode: Mode) -> Result<Guard, LockError> {
        self.request(name, mode, RequestFlags::ORPHAN, Owner(0))
            .await
    }

    /// Releases this session's orphans in the lockspace: all, or those of `owner`. Returns their number.
    ///
    /// # Errors
    /// [`LockError::QueueFull`], [`LockError::InFlight`] or [`LockError::SessionLost`].
    pub async fn purge_orphans(&self, owner: Option<Owner>) -> Result<u32, LockError> {
        let lockspace = self.id;
        let kind = BulkOperation::PurgeOrphans { lockspace, owner };
        self.client.session.purge(kind).await
    }

    /// Leaves the lockspace for the whole session. Writes back and drops its [cached locks](Lockspace::cached), then
    /// releases all other locks and orphans and returns their number. Their guards become [lost](Guard::is_lost).
    ///
    /// # Errors
    /// [`LockError::GlocksInUse`] if a [`Glocks`] table of the lockspace was not released; [`LockError::QueueFull`],
    /// [`LockError::InFlight`] or [`LockError::SessionLost`].
    pub async fn leave(self) -> Result<u32, LockError> {
        self.cached.release().await;
        let lockspace = self.id;
        let session = &self.client.session;
        let uses = |glocks: &Arc<GlockTable>| glocks.uses(lockspace);
        if GlockTable::all(&session.shared).iter().any(uses) {
            return Err(LockError::GlocksInUse);
        }
        let kind = BulkOperation::LeaveLockspace { lockspace };
        session.purge(kind).await
    }

    /// Creates a lock on `name` (up to 64 arbitrary bytes) that this session keeps until another session requests it.
    /// No message is sent before its first use.
    ///
    /// # Errors
    /// [`LockError::Refused`] if the name is too long.
    ///
    /// # Panics
    /// Outside of a tokio runtime, on which the closures are called.
    pub fn cached(&self, name: impl AsRef<[u8]>) -> Result<CachedLock, LockError> {
        self.cached_with(name, CacheHooks::new())
    }

    /// Creates a cached lock with closures that run before it is given up.
    ///
    /// # Errors
    /// As [`Lockspace::cached`].
    ///
    /// # Panics
    /// As [`Lockspace::cached`].
    pub fn cached_with(
        &self,
        name: impl AsRef<[u8]>,
        hooks: CacheHooks,
    ) -> Result<CachedLock, LockError> {
        let resource = ResourceName::new(name.as_ref())?;
        let new_glocks = |objects, config| Glocks::new(self, objects, config);
        Ok(self.cached.add(resource, hooks, new_glocks))
    }

    /// Waits until the cluster asks this session to replay a dead session's journal. This happens in lockspaces with
    /// [`ClusterOptions::replayed`]. The dead session's locks stay held until [`Lockspace::replayed`] is called, so the
    /// replay needs no locks of its own.
    ///
    /// Each replay request is returned once, to one caller, including those in [`Lockspace::replays`]. The session
    /// cannot leave until it has reported the replay. After ten minutes without a report, the cluster declares this
    /// session dead too, fences it and picks another session. Dropping the future loses no request.
    ///
    /// # Errors
    /// [`SessionLost`], which also cancels the session's replay requests.
    pub async fn replay_wanted(&self) -> Result<ReplayOrder, SessionLost> {
        let shared = &self.client.session.shared;
        shared.replays.next(self.id, shared).await
    }

    /// Reports that the journal of `dead` is replayed and the result is visible to other nodes. The cluster then
    /// releases the dead session's locks. Repeating the call or dropping the future is harmless.
    ///
    /// # Errors
    /// [`LockError::ReplayRefused`] if this session was not asked for that replay or has already reported it;
    /// [`LockError::QueueFull`], [`LockError::InFlight`] or [`LockError::SessionLost`].
    pub async fn replayed(&self, dead: SessionId) -> Result<(), LockError> {
        let lockspace = self.id;
        let request = Request::Replayed { lockspace, dead };
        self.client.session.call(request, ReplyTo::Replayed).await
    }
}

impl Glocks {
    /// Creates a table for `lockspace` with the hooks of `objects`.
    ///
    /// The table reports its holders to the servers for the lock graph.
    ///
    /// # Panics
    /// Outside of a tokio runtime; the table's hooks and timers run on the runtime of this call.
    #[must_use]
    pub fn new(lockspace: &Lockspace, objects: Arc<dyn Objects>, config: GlockConfig) -> Self {
        let session = Arc::clone(&lockspace.client.session);
        let value_length = lockspace.options.value_length;
        Self::with_session(session, lockspace.id, value_length, objects, config)
    }
}
