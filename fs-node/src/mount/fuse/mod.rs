//! Speaks the kernel's FUSE protocol.

mod detached; // Makes a mount that is not attached yet.
mod dispatch; // Passes each request to the thread that serves it.
mod negotiation; // Agrees with the kernel on the FUSE features.
mod own_requests; // Serves the requests with which the daemon's own calls open their files.
mod replacement; // Puts a new mount in the place of a failed one.
mod requests; // Decodes requests.
pub(super) mod session; // Mounts and unmounts.
mod unmounting; // Lets the unmount of a `fuseblk` mount finish.
mod writes; // Finds room for the data of writes, and passes them on.
