//! One test for each claim that docs/locks.md makes about the lock manager. tests/PROMISES.md names them, and
//! `document.rs` checks that they exist.
//!
//! The scenarios are played on the real lock table, in the language of the recordings (`script.rs`).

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
