//! Tests of the lock server over real gRPC, alone and in a cluster of three. The tests share one binary, because each
//! binary that links the server takes as long to build as all tests together.

mod bad_calls;
mod bad_input;
mod cluster;
mod http;
mod local_users;
mod lockspaces;
mod program;
mod raw;
mod services;
mod sessions;
mod tls;
mod watch;
