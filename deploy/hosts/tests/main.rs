//! Tests of whole clusters of hosts, with real lock servers and leases.

mod containers;
mod faults;
mod fences;
mod leases;
mod random;
mod systemd;
mod testbed;
mod threads;
