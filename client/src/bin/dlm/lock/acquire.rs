//! Acquires the lock for `dlm lock`, from connecting to the grant, within the user's time limit.

use std::future::pending;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use dlm_admin::inspect;
use dlm_core::cluster::limits::SESSIONS_MAX;
use dlm_locks::internal::name_only_task;
use dlm_locks::{
    Client, CommandRefusal, ConnectError, ConnectOptions, Guard, LockError, Lockspace, Owner,
    RequestFlags, ResourceName, TryLockError,
};
use glock_core::session::Loss;
use rustix::process::Pid;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::arguments::LockArguments;
use super::nesting;
use crate::error::CommandError;
use crate::own_sessions;
use crate::watchdog::processes::is_stopped;
use crate::watchdog::watch::HEARTBEAT_INTERVAL;

/// How long `--try` waits for the servers' reply, or for the end of their recovery. It is long enough to skip two
/// unresponsive servers.
const TRY_MAX: Duration = Duration::from_secs(2);

/// How long a last trylock and closing the session may take after the time limit has passed.
const GOODBYE_MAX: Duration = Duration::from_millis(500);

/// The pause before another session is tried.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The pause before a trylock is repeated during a recovery.
const RECOVERY_PAUSE: Duration = Duration::from_millis(50);

struct Acquisition<'a> {
    options: ConnectOptions,
    arguments: &'a LockArguments,
    /// On a terminal, the process that represents `dlm lock` in the shell's job. It stops when the job is stopped.
    front: Option<Pid>,
    /// The task's name in the lock graph, if this `dlm lock` runs within another.
    outer_task: Option<String>,
    /// Whether to fail instead of waiting for other locks.
    is_try: bool,
    /// The lockspace, once the current session has reached the lock request.
    lockspace: Option<Lockspace>,
    /// Whether the last trylock has failed because of a recovery.
    is_recovering: bool,
}

/// Joins the cluster and waits for the lock. The session stays until [`own_sessions::close_all`].
pub(super) async fn acquire(
    options: ConnectOptions,
    arguments: &LockArguments,
    front: Option<Pid>,
) -> Result<(Client, Guard), CommandError> {
    if arguments.name.is_empty() {
        return Err(CommandError::EmptyName);
    }
    let name = ResourceName::new(arguments.name.as_bytes()).map_err(LockError::from)?;
    let (name, servers) = (name.to_string(), options.servers.to_string());
    let waiting = arguments.waiting;
    let is_try = waiting.r#try || waiting.timeout == Some(Duration::ZERO);
    let mut acquisition = Acquisition {
        options,
        arguments,
        front,
        outer_task: nesting::outer_task_name(),
        is_try,
        lockspace: None,
        is_recovering: false,
    };
    let Some(limit) = is_try.then_some(TRY_MAX).or(waiting.timeout) else {
        return acquisition.attempt().await;
    };
    match timeout(limit, acquisition.retry_through_outages()).await {
        Ok(Err(CommandError::Lock(LockError::TryFailed))) => {
            return Err(CommandError::NotAvailable { name });
        }
        Ok(acquired) => return acquired,
        Err(_) => {}
    }
    let deadline = Instant::now() + GOODBYE_MAX;
    let mut is_held = false;
    if !is_try && let Some(lockspace) = &acquisition.lockspace {
        // Only a trylock shows whether the request was waiting for another lock or for a recovery.
        match timeout_at(deadline, acquisition.try_once(lockspace)).await {
            Ok(Ok(guard)) if !acquisition.is_stopped() => {
                return Ok((lockspace.client().clone(), guard));
            }
            Ok(Ok(_) | Err(TryLockError::Busy)) => is_held = true,
            Ok(Err(TryLockError::Recovering)) => acquisition.is_recovering = true,
            Ok(Err(_)) | Err(_) => {}
        }
    }
    let (_, is_full) = tokio::join!(
        timeout_at(deadline, own_sessions::close_all()),
        timeout_at(deadline, acquisition.lacks_room()),
    );
    if is_full == Ok(true) {
        return Err(CommandError::NoRoom { name });
    }
    Err(match (is_held, acquisition.is_recovering) {
        (true, _) => CommandError::NotAvailable { name },
        (false, true) => CommandError::Recovering { name },
        (false, false) => CommandError::NotAnswered {
            name,
            servers,
            limit,
        },
    })
}

impl Acquisition<'_> {
    /// Retries with new sessions while the cluster is out of service. Fails if all servers refuse the first connection,
    /// because a wrong address or certificate must not look like a busy lock.
    async fn retry_through_outages(&mut self) -> Result<(Client, Guard), CommandError> {
        let mut is_first = true;
        loop {
            match self.attempt().await {
                Err(CommandError::Connect(
                    ConnectError::Silent { .. }
                    | ConnectError::Refused {
                        why: CommandRefusal::Sessions,
                        ..
                    },
                )) => {}
                Err(CommandError::Unreachable { .. }) if !is_first => {}
                Err(CommandError::Lock(LockError::SessionLost(lost)))
                    if lost.why == Loss::Lease.to_string() => {}
                acquired => return acquired,
            }
            is_first = false;
            (self.lockspace, self.is_recovering) = (None, false);
            own_sessions::close_all().await;
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns whether the session could not join because the cluster is at its limit of sessions. The library waits
    /// for room instead of reporting that refusal.
    async fn lacks_room(&self) -> bool {
        if self.lockspace.is_some() {
            return false;
        }
        let status = inspect::status(&self.options.servers).await;
        status.is_ok_and(|it| it.leader != 0 && it.sessions.len() >= SESSIONS_MAX)
    }

    async fn attempt(&mut self) -> Result<(Client, Guard), CommandError> {
        let client = own_sessions::connect(self.options.clone()).await?;
        if let Some(name) = &self.outer_task {
            name_only_task(&client, name);
        }
        let lockspace = match &self.arguments.election {
            Some(election) => election.open(&client).await?,
            None => own_sessions::open_lockspace(&client, &self.arguments.lockspace).await?,
        };
        let bytes = self.arguments.store.as_ref().map_or(0, |text| text.len());
        let max = lockspace.options().value_length.bytes();
        if bytes > max {
            return Err(CommandError::StoredTooLong { bytes, max });
        }
        self.lockspace = Some(lockspace.clone());
        let guard = match self.is_try {
            true => self.try_after_recovery(&lockspace).await?,
            false => self.request(&lockspace).await?,
        };
        Ok((client, guard))
    }

    async fn try_once(&self, lockspace: &Lockspace) -> Result<Guard, TryLockError> {
        let (name, mode) = (self.arguments.name.as_bytes(), self.arguments.mode);
        lockspace
            .try_request(name, mode, RequestFlags::VALBLK)
            .await
    }

    /// Makes trylocks until the servers know whether the lock is free.
    async fn try_after_recovery(&mut self, lockspace: &Lockspace) -> Result<Guard, LockError> {
        loop {
            self.until_stopped_is(false).await;
            match self.try_once(lockspace).await {
                Ok(_) if self.is_stopped() => {}
                Ok(guard) => return Ok(guard),
                Err(TryLockError::Recovering) => self.is_recovering = true,
                Err(TryLockError::Failed(error)) => return Err(error),
                Err(_) => return Err(LockError::TryFailed),
            }
            sleep(RECOVERY_PAUSE).await;
        }
    }

    /// Waits for the lock, but stays out of the queue while the shell's job is stopped, which could not use the lock.
    async fn request(&self, lockspace: &Lockspace) -> Result<Guard, LockError> {
        let (name, mode) = (self.arguments.name.as_bytes(), self.arguments.mode);
        let flags = RequestFlags::VALBLK;
        loop {
            self.until_stopped_is(false).await;
            tokio::select! {
                locked = lockspace.request(name, mode, flags, Owner(0)) => {
                    if !self.is_stopped() {
                        return locked;
                    }
                }
                () = self.until_stopped_is(true) => {}
            }
        }
    }

    fn is_stopped(&self) -> bool {
        self.front.and_then(is_stopped) == Some(true)
    }

    async fn until_stopped_is(&self, stopped: bool) {
        while self.is_stopped() != stopped {
            match self.front {
                Some(_) => sleep(HEARTBEAT_INTERVAL).await,
                None => pending().await,
            }
        }
    }
}
