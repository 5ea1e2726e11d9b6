//! Tests a session against a mock lock server: the messages that it sends, and the errors that it reports.

mod mock;
mod session;
mod terms;
mod tls;
