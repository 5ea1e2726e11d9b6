//! Guards for a filesystem node's essential background threads. If such a thread panics, the node *withdraws*: it stops
//! using the volume and abandons its session, so that the other nodes can recover.

use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;

use super::Filesystem;
use crate::locked;

/// A guard that withdraws the node if its thread panics. Otherwise the node would keep running without doing work that
/// other nodes depend on.
pub(crate) struct Vital(pub(crate) Weak<Filesystem>);

impl Drop for Vital {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(filesystem) = self.0.upgrade()
        {
            let thread = std::thread::current();
            let why = format!("its thread {} has panicked", thread.name().unwrap_or("?"));
            filesystem.retirement.withdraw(&filesystem.volume, &why);
        }
    }
}

/// A thread with a `Vital` guard, and the sender of its channel. The thread ends when the sender is dropped.
pub(crate) struct VitalThread<Sender> {
    running: Mutex<Option<(Sender, JoinHandle<()>)>>,
}

impl<Sender> VitalThread<Sender> {
    /// Starts the thread. `run` owns the channel's receiver.
    pub(crate) fn start(
        name: &str,
        filesystem: &Arc<Filesystem>,
        sender: Sender,
        run: impl FnOnce(&Filesystem) + Send + 'static,
    ) -> std::io::Result<Self> {
        let filesystem = Arc::clone(filesystem);
        let thread = std::thread::Builder::new().name(name.into());
        let thread = thread.spawn(move || {
            let _vital = Vital(Arc::downgrade(&filesystem));
            run(&filesystem);
        })?;
        Ok(Self {
            running: Mutex::new(Some((sender, thread))),
        })
    }

    /// Calls `send` with the sender, unless the thread was stopped.
    pub(crate) fn with_sender(&self, send: impl FnOnce(&Sender)) {
        if let Some((sender, _)) = &*locked(&self.running) {
            send(sender);
        }
    }

    /// Drops the sender and joins the thread.
    pub(crate) fn stop(&self) {
        let running = locked(&self.running).take();
        if let Some((sender, thread)) = running {
            drop(sender);
            let _ = thread.join();
        }
    }
}
