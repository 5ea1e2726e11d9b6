//! System tests of ordinary programs on mounts of one volume, with real daemons and lock servers.
//!
//! Start with `stage.rs`, which sets a cluster up, and `site.rs`, which runs threads on two mounts. `checker.rs` tests
//! coherence with random programs, and `fault_durability.rs` durability under random faults.
//!
//! The less obvious names: `caller`, `deep` and `page` are helpers for system calls, AIO and mapped pages. `alone`
//! tests mounts without a lock server, `layers` nested mounts and overlays, `node_commands` who may send a node commands,
//! `unseen` daemons that get no thread IDs for their callers, and `views` how status commands and metrics show a mount
//! in trouble.

mod allocation;
mod alone;
mod appending;
mod caller;
mod capabilities;
mod checker;
mod command;
mod contents;
mod copies;
mod costs;
mod damage;
mod deep;
mod devices;
mod direct;
mod durability;
mod ends;
mod failover;
mod far;
mod fault_durability;
mod fence_agents;
mod file_leases;
mod files;
mod freeze;
mod graph;
mod growth;
mod handles;
mod host_sync;
mod identity;
mod injection;
mod last_page;
mod layers;
mod lease;
mod locks;
mod loss;
mod mail;
mod memory;
mod names;
mod node_commands;
mod old_kernel;
mod page;
mod paths;
mod pause;
mod polling;
mod posix;
mod programs;
mod python;
mod rejoin;
mod requests;
mod reservations;
mod resource_agent;
mod restarts;
mod rollbacks;
mod scale;
mod sentinel;
mod shared;
mod site;
mod sizes;
mod space;
mod stage;
mod stops;
mod survivors;
mod two_machines;
mod unseen;
mod unsynced;
mod views;
mod waiters;
mod waits;
