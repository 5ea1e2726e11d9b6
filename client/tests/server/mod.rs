//! Tests of the client library against a real lock server that runs in the test's own process.
//!
//! - Plain locks: `raw`, `asts` (callbacks as a stream of events), `values` (value blocks, orphans) and `cached`.
//! - Glocks, gfs2's cached locks: `caching`, `sharing` (contention), `lock_together` (several at once),
//!   `glock_values`, `freeing`, `wanted` (notice of another node's request) and `pages` (a listing, page by page).
//! - Failures: `session` (how one ends), `tasks` (a tokio task dies or hangs) and `replays` (a dead node's journal).

mod asts;
mod cached;
mod caching;
pub(crate) mod fixture;
mod freeing;
mod glock_values;
mod lock_together;
mod pages;
mod raw;
mod replays;
mod session;
mod sharing;
mod tasks;
mod values;
mod wanted;
