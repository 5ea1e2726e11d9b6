//! One test for each claim that docs/locks.md makes about the lock manager. tests/PROMISES.md lists the tests, and
//! `document.rs` checks that list.
//!
//! Most tests run a short script of lock operations on the real lock table. `script.rs` describes the syntax.
//!
//! `accidents` covers behaviour of Linux's fs/dlm that looks accidental and that we match anyway, and `not_matched` the
//! cases in which we differ on purpose. `giving_up` covers unlocks and cancels, `order` the order of grants, and
//! `tables` fs/dlm's tables of modes, flags and value block transfers.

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
