//! Model-checks the locking of direct I/O, and the kernel's caches above a FUSE mount. A *world* is one scenario of
//! nodes, tasks and locks. `GLOCKWORK_LONG=1` checks many more scenarios, which takes about an hour.
//!
//! Direct I/O: `ordered` checks our locking policy, `policies` the alternatives, and `injected_bug` that the checker
//! finds deliberate bugs. `gfs2` checks the policies on nodes that behave like the kernel. `families` generates their
//! worlds.
//!
//! The kernel's caches: `mount` checks pages, `sizes` file sizes, `names` dentries, and `places` moved directories.
//! `pause` checks pages while a node has no lease, and `simulated` while servers and sessions fail. `life` checks
//! that a rejoin hides no loss.

mod families;
mod gfs2;
mod injected_bug;
mod life;
mod mount;
mod names;
mod ordered;
mod pause;
mod places;
mod policies;
mod simulated;
mod sizes;

use fs_core::direct_io::Policy;
use glockwork_model::catalogue;
use glockwork_model::check::{Findings, check};
use glockwork_model::setup::Setup;
use glockwork_model::trace;
use glockwork_model::world::World;

fn named(name: &str, policy: Policy, nodes: u8) -> Setup {
    let entry = catalogue::entry(name).expect("the world is in the catalogue");
    (entry.make)(policy, nodes)
}

fn findings(setup: Setup) -> (World, Findings) {
    let world = World::new(setup);
    let findings = check(&world).expect("the world fits the limit on states");
    (world, findings)
}

/// Checks a world, and fails with a trace if it finds a violation or a livelock.
#[track_caller]
fn assert_clean(world: &World) -> Findings {
    let findings = check(world).expect("the world fits the limit on states");
    if let Some((name, path)) = findings.broken.first() {
        panic!(
            "violated property: {name}\n{:#?}\n{}",
            world.setup,
            trace::trace(world, path)
        );
    }
    if let Some(livelock) = &findings.livelock {
        panic!(
            "an execution never ends\n{:#?}\n{}",
            world.setup,
            trace::livelock(world, livelock)
        );
    }
    findings
}
