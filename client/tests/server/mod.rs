//! Tests of the client library against a real lock server that runs in the test's own process.

mod asked_together;
mod asts;
mod cached;
mod caching;
mod glock_values;
mod pages;
mod raw;
mod replays;
mod session;
mod sharing;
mod stage;
mod tasks;
mod values;
mod wanted;
