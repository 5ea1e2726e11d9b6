//! A scenario of the durability test. While threads write through the mounts, one node adds space and journals to the
//! volume, and is killed during that work. The `Injector` injects the faults, and a node's *life* is one run of its
//! daemon.

use std::io;
use std::process::Stdio;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::Duration;

use glockwork_testing::effort::is_long;
use glockwork_testing::wait::within;
use rand::Rng;
use rand::rngs::StdRng;
use rustix::process::Signal;

use super::faults::{Injector, PATIENCE};
use crate::growth::{enlarge, try_size_mib};
use crate::stage::{run, succeeds};

/// The volume's size at the start, and what it gains in each round.
pub(super) const STEP_MIB: u64 = 48;

pub(super) fn rounds() -> u64 {
    if is_long() { 20 } else { 2 }
}

/// Grows the volume and adds a journal in each round, and kills a node during one of the two.
pub(super) fn inject_fault(injector: &Injector<'_>, random: &mut StdRng) {
    let Injector { stage, nodes, .. } = injector;
    for round in 1..=rounds() {
        let mib = STEP_MIB * (round + 1);
        enlarge(&stage.volume, mib);
        for node in *nodes {
            run(stage.command("losetup").arg("-c").arg(node.device()));
        }
        for (nth, (command, most_ms)) in (0..).zip([("grow", 150), ("add-journals", 600)]) {
            injector.await_progress();
            if (round + nth) % 2 == 1 {
                // The third node may not have a journal yet.
                let worker = random.random_range(0..2);
                let delay = Duration::from_millis(random.random_range(0..most_ms));
                println!("round {round}: killing node {worker} after {delay:?} of {command}");
                kill_during(injector, command, worker, delay);
            }
            injector.on_any(&[0, 1], |root| {
                let is_done = succeeds(stage.fs_node(&[command]).arg(root));
                is_done
                    .then_some(())
                    .ok_or_else(|| io::Error::other("not yet"))
            });
        }
        // The third node begins in the new journal, and the writers go on in the new groups.
        nodes[2].is_wanted.store(true, SeqCst);
        injector.on_any(&[2], |root| {
            let is_seen = try_size_mib(root)? == mib - 1;
            is_seen
                .then_some(())
                .ok_or_else(|| io::Error::other("not yet"))
        });
    }
    injector.await_progress();
    if let Some(life) = nodes[2].life().as_ref() {
        life.mount.signal(Signal::KILL);
    }
    injector.await_progress();
}

fn kill_during(injector: &Injector<'_>, command: &str, node: usize, delay: Duration) {
    within(PATIENCE, "the node is mounted", || {
        let life = injector.nodes[node].life();
        let Some(life) = life.as_ref().filter(|life| life.answers()) else {
            return false;
        };
        let mut command = injector.stage.fs_node(&[command]);
        let command = command.arg(&life.mount.dir).stdout(Stdio::null());
        let mut child = command.stderr(Stdio::null()).spawn().unwrap();
        sleep(delay);
        life.mount.signal(Signal::KILL);
        child.wait().unwrap();
        true
    });
}
