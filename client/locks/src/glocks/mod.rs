//! Glocks: cluster locks that this node caches after use, and grants to its own tasks.
//!
//! A round trip to a lock server for every operation would be slow, and a node could not cache data between operations.
//! So, as in gfs2, a node keeps each lock until another node wants it. The node then calls the program's hooks to write
//! back and invalidate the cached data, and gives up the lock.
//!
//! [`Glocks`] is the table of one lockspace's glocks. Each glock is a state machine from [`glock_core`]. Every event,
//! such as a request, a release, a message from the server, a completed hook or a timer, runs one step of that state
//! machine under a mutex (`table.rs`). No code blocks while it holds that mutex.
//!
//! # Example
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let server = dlm_server::embedded::Server::start(([127, 0, 0, 1], 0).into()).await?;
//! # let servers = dlm_locks::Servers::parse(&server.addr().to_string())?;
//! # let name = "example".to_owned();
//! # let client = dlm_locks::Client::connect(dlm_locks::ConnectOptions { servers, name }).await?;
//! # let lockspace = client.lockspace("volume").await?;
//! use std::sync::Arc;
//!
//! use dlm_locks::glocks::{GlockConfig, Glocks, HolderRequest, Objects};
//! use dlm_locks::{GlockName, HolderFlags, Role, State};
//!
//! struct Cache;
//! impl Objects for Cache {
//!     fn sync(&self, name: GlockName) {
//!         println!("write back {name}");
//!     }
//!     fn invalidate(&self, name: GlockName, to: State) {
//!         println!("drop what {to} does not allow of {name}");
//!     }
//! }
//!
//! let glocks = Glocks::new(&lockspace, Arc::new(Cache), GlockConfig::default());
//! let request = HolderRequest {
//!     name: GlockName::inode(0x102ab),
//!     state: State::Ex,
//!     flags: HolderFlags::empty(),
//!     owner: glocks.task("writer"),
//!     role: Role::Operation,
//! };
//! let holder = glocks.lock_async(request).await?;
//! // … change the object …
//! drop(holder); // the lock stays cached until another node wants it
//! assert_eq!(glocks.cached(GlockName::inode(0x102ab)), State::Ex);
//! # tokio::task::spawn_blocking(move || glocks.release_all()).await?;
//! # Ok(())
//! # }
//! ```

mod config;
mod error;
mod holder;
mod hooks;
mod keeping;
mod kept;
mod recording;
mod report;
mod shard;
mod sweep;
mod table;
mod time_slice;
mod timer;
mod trace;
mod users;
mod waiting;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use dlm_core::{LockspaceId, Owner, Token, ValueLength};
use glock_core::{HolderId, Input};
use glockwork_proto::wire::TraceKind;
use parking_lot::{Condvar, Mutex};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::coop::consume_budget;
use tracing::{Instrument, Span, debug_span};

pub use config::{GlockConfig, Objects};
pub use dlm_core::deadlock::Role;
pub use error::GlockError;
pub use glock_core::glock::HoldTime;
pub use glock_core::{GlockName, GlockType, GlockValue, HolderFlags, Release, State, VALUE_BYTES};
pub use holder::Holder;
use holder::{TableRef, Traced};
#[doc(hidden)]
pub use recording::Recording;
pub(crate) use report::{Dump, answer_query};
use shard::GrantResult;
pub use shard::{GlockCounters, HolderRequest};
pub(crate) use table::GlockTable;
use table::{Enqueued, SHARDS};
pub use users::{Description, User};

use crate::limits::TASK_NAMES_MAX;
use crate::session::Session;

/// A table of glocks over one lockspace. Clones are the same table.
///
/// Call [`Glocks::release_all`] before dropping the last clone. Otherwise cached glocks stay locked until the session
/// ends, and their hooks never run.
pub struct Glocks {
    inner: TableRef,
}

impl Clone for Glocks {
    fn clone(&self) -> Self {
        Self::of(Arc::<GlockTable>::clone(&self.inner))
    }
}

impl Glocks {
    pub(crate) fn with_session(
        session: Arc<Session>,
        lockspace: LockspaceId,
        value_length: ValueLength,
        objects: Arc<dyn Objects>,
        config: GlockConfig,
    ) -> Self {
        let runtime = Handle::current();
        let (timers, times) = mpsc::unbounded_channel();
        let inner = Arc::new(GlockTable {
            session,
            lockspace,
            has_values: value_length.bytes() >= VALUE_BYTES,
            objects,
            config,
            shards: std::array::from_fn(|_| Mutex::default()),
            runtime: runtime.clone(),
            timers,
            tasks: Mutex::default(),
            kept: kept::KeptGlocks::new(config.hold),
            deferred: Mutex::default(),
            recorder: trace::Recorder::default(),
            interrupted: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            kept_per_shard: AtomicUsize::new(usize::MAX),
            emptied: (Mutex::new(()), Condvar::new()),
        });
        runtime.spawn(timer::run(timer::TimerGuard(Arc::downgrade(&inner)), times));
        inner
            .session
            .shared
            .register(Arc::<GlockTable>::clone(&inner));
        Self::of(inner)
    }

    fn of(inner: Arc<GlockTable>) -> Self {
        let inner = Arc::new(inner);
        Self { inner }
    }

    /// Returns a task for work that can be put off. Its requests count as [`HolderFlags::OPTIONAL`].
    #[doc(hidden)]
    #[must_use]
    pub fn housekeeper(&self) -> Owner {
        let owner = Owner::HOUSEKEEPING;
        self.inner
            .tasks()
            .entry(owner)
            .or_insert_with(|| "housekeeping".into());
        owner
    }

    /// Returns whether some slot may be waiting for an absent session's claims. Any request that waits for such a slot
    /// gets that session declared dead.
    #[doc(hidden)]
    #[must_use]
    pub fn may_be_recovering(&self) -> bool {
        self.inner
            .session
            .shared
            .has_unserved_slots
            .load(Ordering::Relaxed)
    }

    /// Creates a task with a name for reports.
    #[must_use]
    pub fn task(&self, name: &str) -> Owner {
        let owner = self.inner.session.new_owner();
        let mut tasks = self.inner.tasks();
        if tasks.len() < TASK_NAMES_MAX {
            tasks.insert(owner, name.to_owned());
        }
        owner
    }

    /// Forgets a task's name. Its remaining holders are reported under its number.
    pub fn end_task(&self, owner: Owner) {
        self.inner.tasks().remove(&owner);
    }

    /// Waits for a glock. Blocks the calling thread, which must not be a runtime thread.
    ///
    /// # Errors
    /// [`GlockError`].
    ///
    /// # Panics
    /// On a thread of the runtime, if it would have to wait.
    pub fn lock(&self, request: HolderRequest) -> Result<Holder, GlockError> {
        let _span = span(&request).entered();
        let (holder, enqueued) = self.enqueue(request, false);
        let answer = match enqueued {
            Enqueued::Answered(answer) => Ok(answer),
            Enqueued::Waits(answer) => {
                self.wait_in_lock_order(request.name, || answer.blocking_recv())
            }
        };
        self.granted(holder, answer)
    }

    /// Waits for a glock. Dropping the future dequeues the holder and cancels a request that was sent for it.
    ///
    /// # Errors
    /// [`GlockError`].
    pub async fn lock_async(&self, request: HolderRequest) -> Result<Holder, GlockError> {
        let span = span(&request);
        let (holder, enqueued) = span.in_scope(|| self.enqueue(request, false));
        let answer = match enqueued {
            Enqueued::Answered(answer) => {
                // A task that only takes cached locks never waits. It would starve other tasks, including the driver
                // that renews the lease.
                consume_budget().await;
                Ok(answer)
            }
            Enqueued::Waits(answer) => answer.instrument(span).await,
        };
        self.granted(holder, answer)
    }

    /// Queues a holder. Dropping the holder dequeues it.
    fn enqueue(&self, request: HolderRequest, is_timed: bool) -> (Holder, Enqueued) {
        let since = self.inner.recorder.now();
        let (id, enqueued) = self.inner.enqueue(request, is_timed, 1);
        let waits = matches!(enqueued, Enqueued::Waits(_));
        let holder = Holder {
            traced: since.map(|since| Traced {
                kind: if waits {
                    TraceKind::Wait
                } else {
                    TraceKind::Hold
                },
                owner: request.owner,
                since,
            }),
            inner: Arc::clone(&self.inner),
            label: OnceLock::new(),
            role: request.role,
            name: request.name,
            id,
            state: request.state,
            token: Token(0),
            release: Some(Release::Normal),
        };
        (holder, enqueued)
    }

    fn granted(
        &self,
        mut holder: Holder,
        answer: Result<GrantResult, oneshot::error::RecvError>,
    ) -> Result<Holder, GlockError> {
        // While the table lives, the sender is never dropped without a result.
        let answer = answer.unwrap_or_else(|_| Err(self.inner.session.shared.lost_error().into()));
        match answer {
            Ok(token) => {
                holder.token = token;
                holder.trace_grant();
                Ok(holder)
            }
            Err(error) => {
                // The state machine has already dequeued the holder.
                holder.release = None;
                holder.trace_refusal(&error);
                Err(error)
            }
        }
    }

    /// While on, ends all current and new waits with [`GlockError::Interrupted`] and cancels their requests. Holders
    /// that need not wait are still granted.
    ///
    /// Waits with [`HolderFlags::FAULT`] continue, because a load or store cannot return an error. The fault handler
    /// holds nothing, so its wait ends once the tasks ahead of it are interrupted.
    pub fn interrupt_all(&self, on: bool) {
        // Set the flag first: a new waiter then either sees it or is found by `cancel_waits`.
        self.inner.interrupted.store(on, Ordering::SeqCst);
        if on {
            self.inner.cancel_waits(false);
        }
    }

    /// Ends the current waits for one glock with [`GlockError::Interrupted`], except those with [`HolderFlags::FAULT`].
    /// Use it if they have become pointless, for example in [`Objects::wanted`].
    pub fn interrupt(&self, name: GlockName) {
        self.inner.cancel_waits_for(name);
    }

    /// Returns a glock's cached state, or UN if it is not cached.
    #[must_use]
    pub fn cached(&self, name: GlockName) -> State {
        self.inner.cached(name)
    }

    /// Returns whether a glock waits for neither a hook nor the lock manager's reply.
    #[doc(hidden)]
    #[must_use]
    pub fn is_idle(&self, name: GlockName) -> bool {
        self.inner.is_idle(name)
    }

    /// Returns the value of a glock that the caller holds, like [`Holder::value`].
    #[doc(hidden)]
    #[must_use]
    pub fn held_value(&self, name: GlockName) -> GlockValue {
        self.inner.value(name)
    }

    /// Returns the counts since the table was created.
    #[must_use]
    pub fn counters(&self) -> GlockCounters {
        self.inner.counters().0
    }

    /// Returns how many times a task has waited for a state that was not cached. A [`Glocks::fetch`] counts once.
    #[must_use]
    pub fn round_trips(&self) -> u64 {
        self.inner.shards().map(|shard| shard.round_trips).sum()
    }

    /// Lends a glock in SH or EX to an outside cache, such as the kernel's page cache, which needs new holders in order
    /// to empty itself. The state UN ends the loan. To begin a loan or raise its state, the caller must hold the glock
    /// in that state.
    ///
    /// A lent glock keeps its state and continues to grant holders. If the state has to change, the table calls
    /// [`Objects::recall`].
    pub fn lend(&self, name: GlockName, state: State) {
        self.inner.adjust(name, &|glock| glock.lend(state));
    }

    /// Lends a glock in SH to a cache that this node's own writes keep current, so that a promotion needs no recall.
    /// [`Glocks::lend`] with UN ends the loan.
    pub fn lend_to_reader(&self, name: GlockName) {
        self.inner.adjust(name, &|glock| glock.lend_to_reader());
    }

    /// Demotes a glock to UN, with its hooks, as soon as it has no holder.
    pub fn demote(&self, name: GlockName) {
        self.inner.step(name, Input::Demote);
    }

    /// Demotes a glock like [`Glocks::demote`], then unlocks it. A new request in the meantime cancels the unlock.
    ///
    /// As long as nobody waits for the glock, its hooks queue for a few threads that all such glocks share.
    pub fn free(&self, name: GlockName) {
        self.inner.step(name, Input::Free);
    }

    /// Makes new glocks evict the least recently used glocks once the table has about `count`. They are freed as by
    /// [`Glocks::free`]; a glock with a holder stays. Without this call the table grows until
    /// [`GlockConfig::glocks_max`] refuses more.
    pub fn shrink_above(&self, count: usize) {
        let share = count.div_ceil(SHARDS);
        self.inner.kept_per_shard.store(share, Ordering::Relaxed);
    }

    /// Adds one to the age of each glock without a holder, and returns those for which `is_old` accepts the cached
    /// state and the age. A holder resets the age. Call it at a steady pace, and [`Glocks::free`] what is no longer
    /// worth caching. `is_old` runs under a mutex of the table, so it must not lock anything.
    #[must_use]
    pub fn age_unused(&self, is_old: impl Fn(State, u32) -> bool) -> Vec<GlockName> {
        self.inner.age_unused(is_old)
    }

    /// Like [`Glocks::lock_async`], for a caller that keeps the table alive. Holding a cached glock is then 20%
    /// cheaper.
    pub(crate) async fn hold(&self, request: HolderRequest) -> Result<BareHold, GlockError> {
        // Yield before taking the hold: if the future were dropped afterwards, nothing would release it.
        consume_budget().await;
        let at_once = span(&request).in_scope(|| self.inner.hold_at_once(&request));
        if let Some((id, token)) = at_once {
            return Ok(BareHold { id, token });
        }
        let mut holder = self.lock_async(request).await?;
        (holder.release, holder.traced) = (None, None);
        Ok(BareHold {
            id: holder.id,
            token: holder.token,
        })
    }

    pub(crate) fn release_hold(&self, name: GlockName, held: &BareHold) {
        self.inner.dequeue(name, held.id, Release::Normal);
    }

    /// Returns whether the session is lost.
    pub(crate) fn is_session_lost(&self) -> bool {
        self.inner.session.shared.lost().is_some()
    }

    /// Returns whether the table has this glock in any state.
    pub(crate) fn has(&self, name: GlockName) -> bool {
        self.inner.shard(name).glocks.contains_key(&name)
    }

    /// Closes the table: waits for all holders, demotes every glock to UN with its hooks, and unlocks it. Blocks the
    /// calling thread, which must not be a runtime thread.
    ///
    /// Current waits are interrupted, and later requests fail with [`GlockError::Closed`].
    pub fn release_all(&self) {
        self.inner.closed.store(true, Ordering::SeqCst);
        self.inner.cancel_waits(true);
        self.inner.step_all(Input::Free);
        self.inner.wait_until_empty();
    }
}

/// Creates the tracing span of a request, whether or not the glock is cached.
fn span(request: &HolderRequest) -> Span {
    let (name, state) = (request.name, request.state);
    debug_span!(target: "dlm_client::glocks", "glock", %name, %state)
}

/// A hold without a reference to its table. Its owner must call [`Glocks::release_hold`].
pub(crate) struct BareHold {
    id: HolderId,
    pub(crate) token: Token,
}
