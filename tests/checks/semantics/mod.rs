//! One test for each claim that docs/locks.md makes about the lock manager. tests/PROMISES.md lists the tests, and
//! `document.rs` checks that list.
//!
//! Most tests run a short script of lock operations on the real lock table. `script.rs` describes the syntax.

mod accidents;
mod callbacks;
mod conversions;
mod document;
mod giving_up;
mod not_matched;
mod order;
mod orphans;
mod refusals;
mod requests;
mod script;
mod tables;
mod values;
