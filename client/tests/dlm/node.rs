//! A fixture for the tests of `dlm`: a minimal filesystem node in the test's own process. It has glocks (gfs2's cached
//! cluster locks) and one task that takes them.

use std::sync::Arc;

use dlm_locks::glocks::{GlockConfig, GlockError, Glocks, Holder, HolderRequest};
use dlm_locks::{Client, GlockName, HolderFlags, Role, State};

use crate::join;
use crate::server::fixture::Hooks;

/// A node with one task.
#[derive(Clone)]
pub(crate) struct Node {
    glocks: Glocks,
    task: dlm_locks::Owner,
    pub(crate) client: Client,
}

impl Node {
    pub(crate) async fn join(endpoint: &str, name: &str) -> Self {
        Self::with_task(endpoint, name, "dio 0").await
    }

    pub(crate) async fn with_task(endpoint: &str, name: &str, task: &str) -> Self {
        let client = join(endpoint, name).await;
        let lockspace = client.lockspace("volume").await.unwrap();
        let glocks = Glocks::new(
            &lockspace,
            Arc::new(Hooks::default()),
            GlockConfig::default(),
        );
        Self {
            task: glocks.task(task),
            glocks,
            client,
        }
    }

    /// Releases everything and ends the session.
    pub(crate) async fn leave(self) {
        let glocks = self.glocks.clone();
        let released = tokio::task::spawn_blocking(move || glocks.release_all());
        released.await.expect("the task does not panic");
        drop(self.glocks);
        self.client.close().await;
    }

    /// Takes an inode's glock for an operation.
    pub(crate) async fn hold(&self, inode: u64, state: State) -> Holder {
        self.lock(inode, state, Role::Operation).await.unwrap()
    }

    pub(crate) async fn lock(
        &self,
        inode: u64,
        state: State,
        role: Role,
    ) -> Result<Holder, GlockError> {
        let request = HolderRequest {
            name: GlockName::inode(inode),
            state,
            flags: HolderFlags::empty(),
            owner: self.task,
            role,
        };
        self.glocks.lock_async(request).await
    }
}

/// Runs `observe` while two nodes are deadlocked, then interrupts their waits. Node `a` must hold inode 1, and node `b`
/// inode 2: each has a page fault on the other's inode.
pub(crate) async fn during_deadlock<T>(a: &Node, b: &Node, observe: impl Future<Output = T>) -> T {
    let observe_and_interrupt = async {
        let observed = observe.await;
        a.glocks.interrupt_all(true);
        b.glocks.interrupt_all(true);
        observed
    };
    let (a_fault, b_fault, observed) = tokio::join!(
        a.lock(2, State::Sh, Role::Fault),
        b.lock(1, State::Ex, Role::Fault),
        observe_and_interrupt
    );
    assert!(matches!(a_fault, Err(GlockError::Interrupted)));
    assert!(matches!(b_fault, Err(GlockError::Interrupted)));
    observed
}
