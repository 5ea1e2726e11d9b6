//! The parts of a lock server that only some servers need, and whose libraries take long to compile: the Raft log on
//! disk, and the export of traces. The package `dlm-server` implements them.

use std::path::Path;

use dlm_core::ServerId;
use opentelemetry::global::BoxedTracer;

use crate::members::ServerIdentity;
use crate::storage::{Founding, Identity, Storage, StorageError, Stored};

pub trait Backends: Sync {
    /// Returns the identity under which a new server introduces itself. The first call makes it from `random` and
    /// stores it durably in `dir`, and later calls return the same identity.
    fn draw_identity(
        &self,
        dir: &Path,
        server: ServerId,
        random: u128,
    ) -> Result<ServerIdentity, StorageError>;

    /// Creates a new server's storage.
    fn create(
        &self,
        dir: &Path,
        identity: Identity,
        founding: Founding,
    ) -> Result<(), StorageError>;

    /// Opens a server's storage, and returns everything that the server has acknowledged.
    fn open(&self, dir: &Path) -> Result<(Box<dyn Storage + Send>, Stored), StorageError>;

    /// Starts to export spans to a collector, which need not be running yet.
    fn export(&self, endpoint: &str, server: ServerId) -> Result<Export, String>;
}

/// A running export of spans.
pub struct Export {
    pub tracer: BoxedTracer,
    /// Blocks until the remaining spans are exported.
    pub flush: Box<dyn FnOnce() + Send>,
}
