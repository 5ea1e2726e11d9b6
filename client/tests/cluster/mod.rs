//! Tests a session against a scripted cluster: the messages that it sends, and the errors that it reports.

mod scripted;
mod session;
mod terms;
mod tls;
