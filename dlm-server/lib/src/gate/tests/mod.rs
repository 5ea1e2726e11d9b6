//! Tests of the lock server's network fault injection, and their shared helpers. They compare the table of faults with
//! a slow model, and send traffic through *gates*, the socket wrappers that apply the faults.

mod calls;
mod model;
mod sockets;

use glockwork_proto::fault_injection::{Fault, Injection, Member};

fn member(text: &str) -> Member {
    text.parse().unwrap()
}

fn both_ways(fault: Fault, from: &str, to: &str) -> Injection {
    Injection {
        from: member(from),
        to: member(to),
        one_way: false,
        fault,
        for_us: None,
        here_only: true,
    }
}

fn one_way(fault: Fault, from: &str, to: &str) -> Injection {
    Injection {
        one_way: true,
        ..both_ways(fault, from, to)
    }
}
