//! The client against a real server in the same process: everything but the process boundary.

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
