//! Threads that a node cannot do without.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;

use super::Filesystem;

/// Kept by such a thread: if that panics, the node withdraws. Otherwise it would go on, and leave undone what the others
/// count on.
pub(crate) struct Vital {
    filesystem: Weak<Filesystem>,
}

impl Vital {
    pub(crate) const fn new(filesystem: Weak<Filesystem>) -> Self {
        Self { filesystem }
    }
}

impl Drop for Vital {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(filesystem) = self.filesystem.upgrade()
        {
            let thread = std::thread::current();
            let why = format!("its thread {} has panicked", thread.name().unwrap_or("?"));
            filesystem.retirement.withdraw(&filesystem.volume, &why);
        }
    }
}

/// Such a thread, with the end of the channel that it is told by. It ends when that is gone.
pub(crate) struct VitalThread<Teller> {
    running: Mutex<Option<(Teller, JoinHandle<()>)>>,
}

impl<Teller> VitalThread<Teller> {
    /// Begins. `run` has the channel's other end.
    pub(crate) fn start(
        name: &str,
        filesystem: &Arc<Filesystem>,
        teller: Teller,
        run: impl FnOnce(&Filesystem) + Send + 'static,
    ) -> std::io::Result<Self> {
        let filesystem = Arc::clone(filesystem);
        let thread = std::thread::Builder::new().name(name.into());
        let thread = thread.spawn(move || {
            let _vital = Vital::new(Arc::downgrade(&filesystem));
            run(&filesystem);
        })?;
        Ok(Self {
            running: Mutex::new(Some((teller, thread))),
        })
    }

    /// Tells it something, unless it was ended.
    pub(crate) fn tell(&self, tell: impl FnOnce(&Teller)) {
        if let Some((teller, _)) = &*self.running() {
            tell(teller);
        }
    }

    /// Ends it, and returns when it has.
    pub(crate) fn stop(&self) {
        let running = self.running().take();
        if let Some((teller, thread)) = running {
            drop(teller);
            let _ = thread.join();
        }
    }

    fn running(&self) -> MutexGuard<'_, Option<(Teller, JoinHandle<()>)>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
