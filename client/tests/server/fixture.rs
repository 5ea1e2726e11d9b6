//! Test helpers that start a lock server, sessions and nodes. A node is a session with a cache of glocks (gfs2's
//! cluster locks). Its hooks, by which a filesystem would write back and invalidate data, only record their calls.

use std::sync::{Arc, Mutex};

use dlm_admin::inspect;
use dlm_locks::glocks::{GlockConfig, GlockError, Glocks, Holder, HolderRequest, Objects};
use dlm_locks::{
    Client, ClusterOptions, GlockName, HolderFlags, Lockspace, Owner, Role, Servers, SessionId,
    State,
};
use dlm_server::embedded::Server;
use tokio::runtime::Runtime;

use crate::{connect, eventually, join, open, serve, within};

pub(crate) const FILE: GlockName = GlockName::inode(0x102ab);
pub(crate) const PLAIN: HolderFlags = HolderFlags::empty();

pub(crate) async fn server() -> Server {
    serve().await.0
}

pub(crate) fn servers(server: &Server) -> Servers {
    Servers::parse(&server.addr().to_string()).unwrap()
}

pub(crate) async fn client(server: &Server, name: &str) -> Client {
    join(&server.addr().to_string(), name).await
}

pub(crate) async fn lockspace(server: &Server, name: &str) -> Lockspace {
    open(&server.addr().to_string(), name, "volume").await
}

/// Starts a server, and opens one lockspace in the sessions `a` and `b`.
pub(crate) async fn two_sessions() -> (Server, Lockspace, Lockspace) {
    let server = server().await;
    let (a, b) = (lockspace(&server, "a").await, lockspace(&server, "b").await);
    (server, a, b)
}

/// Starts a server and the nodes `a` and `b`.
pub(crate) async fn two_nodes() -> (Server, Node, Node) {
    let server = server().await;
    let a = Node::start(&server, "a").await;
    let b = Node::start(&server, "b").await;
    (server, a, b)
}

/// Opens a lockspace in a session on `runtime`. Shutting that down kills the session without a goodbye.
pub(crate) async fn lockspace_of(
    runtime: &Runtime,
    server: &Server,
    name: &'static str,
    options: ClusterOptions,
) -> Lockspace {
    let servers = servers(server);
    let connects = runtime.spawn(async move {
        let client = connect(servers, name).await.unwrap();
        client.lockspace_with("volume", options).await.unwrap()
    });
    connects.await.unwrap()
}

/// Evicts a session and confirms its fence.
pub(crate) async fn fence(server: &Server, dead: SessionId) {
    let servers = servers(server);
    inspect::evict(&servers, dead.0).await.unwrap();
    inspect::confirm_fence(&servers, dead.0).await.unwrap();
}

/// A glock table with its own session.
pub(crate) struct Node {
    pub(crate) client: Client,
    pub(crate) glocks: Glocks,
    pub(crate) hooks: Arc<Hooks>,
}

impl Node {
    pub(crate) async fn start(server: &Server, name: &str) -> Self {
        Self::with(server, name, GlockConfig::default(), Hooks::default()).await
    }

    pub(crate) async fn with(
        server: &Server,
        name: &str,
        config: GlockConfig,
        hooks: Hooks,
    ) -> Self {
        Self::over(&lockspace(server, name).await, config, hooks)
    }

    pub(crate) fn over(lockspace: &Lockspace, config: GlockConfig, hooks: Hooks) -> Self {
        let hooks = Arc::new(hooks);
        let glocks = Glocks::new(lockspace, Arc::<Hooks>::clone(&hooks), config);
        Self {
            client: lockspace.client().clone(),
            glocks,
            hooks,
        }
    }

    pub(crate) async fn lock(&self, state: State) -> Result<Holder, GlockError> {
        self.lock_with(state, PLAIN).await
    }

    pub(crate) async fn lock_with(
        &self,
        state: State,
        flags: HolderFlags,
    ) -> Result<Holder, GlockError> {
        self.glocks.lock_async(request(state, flags)).await
    }

    pub(crate) async fn release_all(&self) {
        let glocks = self.glocks.clone();
        let releasing = tokio::task::spawn_blocking(move || glocks.release_all());
        within(releasing).await.unwrap();
    }

    /// Waits until the node's glock dump contains `text`.
    pub(crate) async fn wait_for_dump(&self, text: &str) {
        eventually(text, || self.glocks.dump().contains(text)).await;
    }
}

pub(crate) const fn request(state: State, flags: HolderFlags) -> HolderRequest {
    HolderRequest {
        name: FILE,
        state,
        flags,
        owner: Owner(0),
        role: Role::Operation,
    }
}

/// Builds a plain request for another inode than [`FILE`].
pub(crate) const fn inode(number: u64, state: State) -> HolderRequest {
    HolderRequest {
        name: GlockName::inode(number),
        ..request(state, PLAIN)
    }
}

/// Hooks that record their calls.
#[derive(Default)]
pub(crate) struct Hooks {
    pub(crate) calls: Mutex<Vec<String>>,
    /// The arguments of each call of `wanted`.
    pub(crate) wanted: Mutex<Vec<(GlockName, State)>>,
    pub(crate) instantiate_fails: bool,
    pub(crate) sync_panics: bool,
}

impl Hooks {
    /// Returns and clears the recorded calls.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.calls.lock().unwrap())
    }

    /// Waits until `wanted` was called with these arguments, and removes that record.
    pub(crate) async fn wait_until_wanted(&self, name: GlockName, to: State) {
        let wanted = |wanted: &mut Vec<_>| {
            let at = wanted.iter().position(|one| *one == (name, to));
            at.map(|at| wanted.swap_remove(at))
        };
        let is_there = || wanted(&mut self.wanted.lock().unwrap()).is_some();
        eventually("another node wants it", is_there).await;
    }

    fn call(&self, what: String) {
        self.calls.lock().unwrap().push(what);
    }
}

impl Objects for Hooks {
    fn sync(&self, _: GlockName) {
        assert!(!self.sync_panics, "a deliberate panic");
        self.call("sync".into());
    }

    fn invalidate(&self, _: GlockName, to: State) {
        self.call(format!("invalidate {to}"));
    }

    fn instantiate(&self, _: GlockName) -> Result<(), String> {
        self.call("instantiate".into());
        if self.instantiate_fails {
            Err("bad block".into())
        } else {
            Ok(())
        }
    }

    fn wanted(&self, name: GlockName, to: State) {
        self.wanted.lock().unwrap().push((name, to));
    }

    fn dump(&self, name: GlockName) -> Option<String> {
        Some(format!(
            "I: n:1/{} t:8 f:0x00 d:0x00000000 s:4096 p:1",
            name.number
        ))
    }
}
