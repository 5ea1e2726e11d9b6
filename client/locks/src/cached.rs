//! Cached locks: the session keeps an unused lock until another session requests it.
//!
//! Taking a cached lock costs no message. Data read or computed under it may stay in memory between uses. Two closures
//! run before the lock is given up: one writes changes back, the other drops the cached data.
//!
//! Each cached lock is a glock whose number [`Objects::resource`] maps to the lock's name.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use dlm_core::{Owner, ResourceName, Token};
use parking_lot::Mutex;

use crate::error::LockError;
use crate::glocks::{BareHold, GlockConfig, GlockError, GlockName, GlockType, Glocks};
use crate::glocks::{HolderFlags, HolderRequest, Objects, Role, State};

/// How a cached lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Access {
    /// For reading, together with other shared holders in any session.
    Shared,
    /// For writing, with no other holder.
    Exclusive,
}

impl Access {
    const fn state(self) -> State {
        match self {
            Self::Shared => State::Sh,
            Self::Exclusive => State::Ex,
        }
    }
}

type Hook = Box<dyn Fn() + Send + Sync>;

/// Closures that deal with cached data before another session gets the lock.
///
/// They run one at a time on threads that may block, while the lock has no local holder. They must not wait for a lock
/// of this session. A panic ends the session, because the state of the cache is then unknown.
#[derive(Default)]
pub struct CacheHooks {
    write_back: Option<Hook>,
    forget: Option<Hook>,
}

impl CacheHooks {
    /// Creates hooks that do nothing.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the closure that runs before the lock stops being exclusive. It must store local changes where others can
    /// read them. It does not run if the session is lost, because writing is then unsafe.
    #[must_use]
    pub fn on_write_back(mut self, call: impl Fn() + Send + Sync + 'static) -> Self {
        self.write_back = Some(Box::new(call));
        self
    }

    /// Sets the closure that runs before others may write, after the write-back. It must drop the cached data. It also
    /// runs if the session is lost.
    #[must_use]
    pub fn on_forget(mut self, call: impl Fn() + Send + Sync + 'static) -> Self {
        self.forget = Some(Box::new(call));
        self
    }
}

/// A lock that the session keeps between uses. Clones share it. Each call of
/// [`Lockspace::cached`](crate::Lockspace::cached) creates a separate lock; two with the same name exclude each other
/// like those of two programs.
///
/// Dropping the last clone and the last guard runs the closures and releases the lock.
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
/// use std::sync::{Arc, Mutex};
///
/// use dlm_locks::{Access, CacheHooks};
///
/// let settings: Arc<Mutex<Option<String>>> = Arc::default();
/// let forgets = Arc::clone(&settings);
/// let hooks = CacheHooks::new().on_forget(move || *forgets.lock().unwrap() = None);
/// let cached = lockspace.cached_with("settings", hooks)?;
///
/// for _ in 0..1000 {
///     let _held = cached.lock(Access::Shared).await?; // the first asks the server, the others do not
///     let mut settings = settings.lock().unwrap();
///     settings.get_or_insert_with(|| "read from where they are stored".to_owned());
/// }
///
/// // Before a writer gets the lock, the cached settings are dropped.
/// let other = lockspace.cached("settings")?;
/// let _changes = other.lock(Access::Exclusive).await?;
/// assert_eq!(*settings.lock().unwrap(), None);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct CachedLock {
    lock: Arc<Lock>,
}

struct Lock {
    glocks: Glocks,
    names: Arc<Names>,
    name: GlockName,
}

impl CachedLock {
    /// Waits for the lock. Sends no message if the cached access is sufficient.
    ///
    /// There is no upgrade: a task that requests exclusive access while it holds a shared guard waits for ever.
    /// Dropping the future withdraws the request.
    ///
    /// # Errors
    /// [`LockError::Refused`], [`LockError::Limit`], [`LockError::SessionLost`]; [`LockError::Gone`] when
    /// the lockspace was left.
    pub async fn lock(&self, access: Access) -> Result<CachedGuard, LockError> {
        self.hold(access, HolderFlags::empty()).await
    }

    /// Takes the lock if that is possible without waiting. It also fails if another session only caches the lock; that
    /// session is asked to release it, so a later trylock may succeed.
    ///
    /// # Errors
    /// [`LockError::TryFailed`], and as [`CachedLock::lock`].
    pub async fn try_lock(&self, access: Access) -> Result<CachedGuard, LockError> {
        self.hold(access, HolderFlags::TRY | HolderFlags::TRY_1CB)
            .await
    }

    async fn hold(&self, access: Access, flags: HolderFlags) -> Result<CachedGuard, LockError> {
        let request = HolderRequest {
            name: self.lock.name,
            state: access.state(),
            flags,
            owner: Owner(0),
            role: Role::Operation,
        };
        let held = self.lock.glocks.hold(request).await?;
        Ok(CachedGuard {
            held,
            access,
            lock: self.clone(),
        })
    }

    /// Returns the cached access, which can be granted without a message.
    #[must_use]
    pub fn cached(&self) -> Option<Access> {
        match self.lock.glocks.cached(self.lock.name) {
            State::Ex => Some(Access::Exclusive),
            State::Sh => Some(Access::Shared),
            State::Un | State::Df => None,
        }
    }

    /// Gives up the cached access as soon as the lock has no local holder. Does not wait for that.
    pub fn give_back(&self) {
        self.lock.glocks.demote(self.lock.name);
    }
}

impl fmt::Debug for CachedLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let resource = self.lock.names.resource(self.lock.name);
        write!(f, "CachedLock(\"{}\")", resource.as_bytes().escape_ascii())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.names.unused(self.name, self.glocks.clone());
        self.glocks.free(self.name);
        if !self.glocks.has(self.name) {
            self.names.freed(self.name);
        }
    }
}

/// A hold on a cached lock. Dropping it ends the hold; the lock stays cached.
pub struct CachedGuard {
    held: BareHold,
    access: Access,
    /// Keeps the lock alive while it is held.
    lock: CachedLock,
}

impl CachedGuard {
    /// Returns the fencing token, which is larger than that of every earlier conflicting grant. It does not change
    /// while the lock stays cached.
    #[must_use]
    pub fn token(&self) -> Token {
        self.held.token
    }

    /// Returns whether the session is lost. If so, the lock protects nothing any more.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lock.lock.glocks.is_session_lost()
    }
}

impl Drop for CachedGuard {
    fn drop(&mut self) {
        let Lock { glocks, name, .. } = &*self.lock.lock;
        glocks.release_hold(*name, &self.held);
    }
}

impl fmt::Debug for CachedGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CachedGuard({})", self.access.state())
    }
}

/// The cached locks of a lockspace.
#[derive(Default)]
pub(crate) struct Cached {
    table: OnceLock<Table>,
}

struct Table {
    glocks: Glocks,
    names: Arc<Names>,
}

impl Cached {
    /// Creates a cached lock. The first call creates the glock table with `new_glocks`.
    pub(crate) fn add(
        &self,
        resource: ResourceName,
        hooks: CacheHooks,
        new_glocks: impl FnOnce(Arc<dyn Objects>, GlockConfig) -> Glocks,
    ) -> CachedLock {
        let Table { glocks, names } = self.table.get_or_init(|| {
            let names = Arc::new(Names::default());
            let config = GlockConfig {
                instantiate: false,
                ..GlockConfig::default()
            };
            let glocks = new_glocks(Arc::<Names>::clone(&names), config);
            Table { glocks, names }
        });
        let lock = Arc::new(Lock {
            glocks: glocks.clone(),
            names: Arc::clone(names),
            name: names.add(resource, hooks),
        });
        CachedLock { lock }
    }

    /// Releases all cached locks and closes their table.
    pub(crate) async fn release(&self) {
        if let Some(table) = self.table.get() {
            let glocks = table.glocks.clone();
            let released = tokio::task::spawn_blocking(move || glocks.release_all());
            // The blocking task is cancelled only if the runtime stops, which cancels this task too.
            let _ = released.await;
        }
    }
}

/// Maps glock numbers to resource names and hooks.
#[derive(Default)]
struct Names {
    last: AtomicU64,
    entries: Mutex<HashMap<u64, Entry>>,
}

struct Entry {
    resource: ResourceName,
    hooks: Arc<CacheHooks>,
    /// Set when the last handle is dropped. Keeps the table alive for the server's replies until the glock is freed.
    unused: Option<Glocks>,
}

impl Names {
    fn add(&self, resource: ResourceName, hooks: CacheHooks) -> GlockName {
        let number = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let entry = Entry {
            resource,
            hooks: Arc::new(hooks),
            unused: None,
        };
        self.entries.lock().insert(number, entry);
        GlockName {
            kind: GlockType::Nondisk,
            number,
        }
    }

    fn unused(&self, name: GlockName, glocks: Glocks) {
        if let Some(entry) = self.entries.lock().get_mut(&name.number) {
            entry.unused = Some(glocks);
        }
    }

    fn hooks(&self, name: GlockName) -> Option<Arc<CacheHooks>> {
        let entries = self.entries.lock();
        let entry = entries.get(&name.number)?;
        Some(Arc::clone(&entry.hooks))
    }
}

impl Objects for Names {
    fn sync(&self, name: GlockName) {
        if let Some(hooks) = self.hooks(name)
            && let Some(call) = &hooks.write_back
        {
            call();
        }
    }

    fn invalidate(&self, name: GlockName, _: State) {
        if let Some(hooks) = self.hooks(name)
            && let Some(call) = &hooks.forget
        {
            call();
        }
    }

    fn resource(&self, name: GlockName) -> ResourceName {
        let entries = self.entries.lock();
        let entry = entries.get(&name.number);
        entry.map_or_else(|| name.resource(), |entry| entry.resource.clone())
    }

    fn freed(&self, name: GlockName) {
        let mut entries = self.entries.lock();
        let gone = match entries.get(&name.number) {
            Some(entry) if entry.unused.is_some() => entries.remove(&name.number),
            _ => None,
        };
        drop(entries);
        // The closures may own anything, even cached locks, so drop them outside the mutex.
        drop(gone);
    }
}

impl From<GlockError> for LockError {
    fn from(error: GlockError) -> Self {
        match error {
            GlockError::TryFailed | GlockError::Interrupted => Self::TryFailed,
            GlockError::SessionLost(lost) => Self::SessionLost(lost),
            GlockError::Refused(refusal) => Self::Refused(refusal),
            GlockError::Limit { what, max } => Self::Limit { what, max },
            // `Closed` means that the lockspace was left. The others cannot occur: cached locks use no tasks, timeouts,
            // values, UN requests or instantiation.
            GlockError::Closed
            | GlockError::Recursion { .. }
            | GlockError::Unlocked
            | GlockError::TimedOut
            | GlockError::NoValue { .. }
            | GlockError::Io(_) => Self::Gone,
        }
    }
}
