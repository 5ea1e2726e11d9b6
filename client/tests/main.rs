//! System tests of the client library and the `dlm` command, against servers with real leases.

mod cluster;
mod dlm;
mod server;
