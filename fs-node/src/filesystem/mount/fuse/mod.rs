//! Speaks the kernel's FUSE protocol. No other module uses the crate `fuser`.

mod answers; // Encodes replies.
mod dispatch; // Passes each request to the thread that serves it.
pub(super) mod notify; // Sends notifications that change the kernel's caches.
pub(super) mod readers; // Coordinates the threads that read `/dev/fuse`.
mod replacement; // Puts a new mount in the place of a failed one.
mod requests; // Decodes requests.
pub(super) mod session; // Mounts and unmounts.
pub(super) mod waiters; // Tracks the requests that are not answered yet.
