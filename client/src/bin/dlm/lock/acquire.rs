//! Acquires the lock for `dlm lock`, from connecting to the grant, within the user's time limit.

use std::future::pending;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use dlm_locks::internal::name_only_task;
use dlm_locks::{
    Client, CommandRefusal, ConnectError, ConnectOptions, Guard, LockError, Lockspace, Owner,
    RequestFlags, ResourceName,
};
use glock_core::session::Loss;
use rustix::process::Pid;
use tokio::time::{sleep, timeout};

use super::arguments::LockArguments;
use super::nesting;
use crate::error::CommandError;
use crate::joined;
use crate::watchdog::processes::is_stopped;
use crate::watchdog::watch::HEARTBEAT_INTERVAL;

/// How long `--try` waits for the servers' answer: enough to get past two servers that are silent.
const TRY_MAX: Duration = Duration::from_secs(2);

/// How long closing the session may take after the time limit has passed.
const GOODBYE_MAX: Duration = Duration::from_millis(500);

/// The pause before another session is tried.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

struct Wanted<'a> {
    options: ConnectOptions,
    arguments: &'a LockArguments,
    /// On a terminal, the process that represents `dlm lock` in the shell's job. It stops when the job is stopped.
    front: Option<Pid>,
    /// The task's name in the lock graph, if this `dlm lock` runs within another.
    within: Option<String>,
    /// Whether to fail instead of waiting for other locks.
    tries: bool,
    /// Whether the current session has reached the lock request.
    asked: bool,
}

/// Joins the cluster and waits for the lock. The session stays until [`joined::leave`].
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
    let tries = arguments.r#try || arguments.timeout == Some(Duration::ZERO);
    let mut wanted = Wanted {
        options,
        arguments,
        front,
        within: nesting::within(),
        tries,
        asked: false,
    };
    let Some(limit) = tries.then_some(TRY_MAX).or(arguments.timeout) else {
        return wanted.in_one_session().await;
    };
    let is_held = match timeout(limit, wanted.through_outages()).await {
        Ok(Err(CommandError::Lock(LockError::TryFailed))) => true,
        Ok(acquired) => return acquired,
        Err(_) => timeout(GOODBYE_MAX, joined::leave()).await.is_ok() && wanted.asked && !tries,
    };
    Err(match is_held {
        true => CommandError::NotAvailable { name },
        false => CommandError::NotAnswered {
            name,
            servers,
            limit,
        },
    })
}

impl Wanted<'_> {
    /// Retries with new sessions while the cluster is out of service. Fails if all servers refuse the first connection,
    /// because a wrong address or certificate must not look like a busy lock.
    async fn through_outages(&mut self) -> Result<(Client, Guard), CommandError> {
        let mut is_first = true;
        loop {
            match self.in_one_session().await {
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
            self.asked = false;
            joined::leave().await;
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn in_one_session(&mut self) -> Result<(Client, Guard), CommandError> {
        let client = joined::join(self.options.clone()).await?;
        if let Some(name) = &self.within {
            name_only_task(&client, name);
        }
        let lockspace = joined::open(&client, &self.arguments.lockspace).await?;
        self.asked = true;
        Ok((client, self.request(&lockspace).await?))
    }

    /// Waits for the lock, but stays out of the queue while the shell's job is stopped, which could not use the lock.
    async fn request(&self, lockspace: &Lockspace) -> Result<Guard, LockError> {
        let (name, mode) = (self.arguments.name.as_bytes(), self.arguments.mode);
        let mut flags = RequestFlags::VALBLK;
        flags.set(RequestFlags::NOQUEUE, self.tries);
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
