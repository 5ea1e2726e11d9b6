//! Acts on the whole mount when its lease is overdue, when it fails or rejoins the cluster, and when a program calls
//! `sync`.

mod host_sync;
mod pause;
mod rejoin;
mod revocation;
