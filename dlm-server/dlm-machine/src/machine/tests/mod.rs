//! Tests that run the lock servers' state machines and scripted clients in a simulated cluster, with random network and
//! disk delays. This file has the shared helpers.
//!
//! Every test runs for a few seeds and prints the one that fails. `GLOCKWORK_SEED=7` runs only that seed.

mod backups;
mod client;
mod crowd;
mod failover;
mod leases;
mod membership;
mod operator;
mod outages;
mod sessions;
mod settings;
mod unresponsive;
mod volumes;
mod world;

use dlm_core::cluster::{
    ClusterState, Command, Death, Endpoint, Join, Name, Role, ServerStarted, Timing, Versions,
};
use dlm_core::{LogIndex, ServerId, SessionId};

const VERSIONS: Versions = Versions { min: 1, max: 1 };

pub(super) fn apply(state: &mut ClusterState, command: Command) {
    let at = LogIndex(state.applied().0 + 1);
    let lease_us = Some(Timing::DEFAULT.session_lease_us);
    state.apply_entry(at, command, lease_us, &mut Vec::new());
}

/// Returns a state with one running server, whose incarnation is 2, and with session 1, whose nonce is 2.
pub(super) fn state() -> ClusterState {
    let (server, endpoint) = (ServerId(1), Endpoint::lossy("here"));
    let added = Command::ServerAdded {
        server,
        peer_endpoint: endpoint.clone(),
        role: Role::Voter,
    };
    let started = ServerStarted {
        server,
        nonce: 1,
        endpoint: endpoint.clone(),
        peer_endpoint: endpoint,
        versions: VERSIONS,
    };
    let mut state = ClusterState::new();
    apply(&mut state, added);
    apply(&mut state, Command::ServerStarted(started));
    join(&mut state, 2);
    state
}

pub(super) fn join(state: &mut ClusterState, nonce: u128) {
    let join = Join {
        nonce,
        name: Name::lossy("client"),
        versions: VERSIONS,
        attests: None,
    };
    apply(state, Command::Join(join));
}

/// Opens a lockspace for a session, so that it needs a fence, and declares it dead.
pub(super) fn expire(state: &mut ClusterState, session: SessionId, why: Death) {
    let open = Command::OpenLockspace {
        session,
        name: Name::lossy("locks"),
        options: None,
    };
    apply(state, open);
    apply(state, Command::Expire { session, why });
}

/// Runs a test for six seeds, or only for `GLOCKWORK_SEED`.
fn seeds(script: impl Fn(u64)) {
    for seed in glockwork_testing::seeds::given().unwrap_or(1..7) {
        println!("seed {seed}; replay it alone with GLOCKWORK_SEED={seed}");
        script(seed);
    }
}
