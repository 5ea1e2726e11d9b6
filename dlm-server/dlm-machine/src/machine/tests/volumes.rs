//! Tests the replication of the volumes' records and of the distrusted fence agents, in a simulated cluster (`World`).

use dlm_core::call::CallId;
use dlm_core::cluster::{ClusterOptions, Name};
use glockwork_proto::wire::{VolumeRecord, VolumeTable};

use super::seeds;
use super::world::World;

fn table(generation: u64) -> VolumeTable {
    let (mut table, mut record) = (VolumeTable::default(), VolumeRecord::default());
    record.generation = generation;
    (table.revision, table.records) = (1, vec![record]);
    table
}

#[test]
fn the_first_change_of_a_revision_and_a_distrusted_agent_outlast_snapshots_and_restarts() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 1, ClusterOptions::default());
        world.cut(world.follower());
        for generation in [7, 8] {
            world.propose_volumes(CallId(u64::MAX - generation), table(generation));
        }
        for (host, is_distrusted) in [("h1", true), ("h2", true), ("h1", false)] {
            world.set_distrusted(host, is_distrusted);
        }
        // These push the changes out of the log.
        for number in 0..60 {
            world.clients[0].open(Name::new(format!("other{number}")).expect("a name"), None);
        }
        world.until("all lockspaces are open", |world| {
            world.clients[0].spaces.len() == 61
        });
        let all_have_it = |world: &World| {
            let mut machines = (0..3).map(|server| world.machine(server));
            machines
                .all(|it| *it.volumes() == table(7) && it.state().distrusted().iter().eq(["h2"]))
        };
        world.heal();
        world.until("the snapshot brings the records", all_have_it);
        (0..3).for_each(|server| world.kill(server));
        (0..3).for_each(|server| world.start(server));
        world.until("the disks have the records", all_have_it);
    });
}
