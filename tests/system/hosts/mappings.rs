//! Tests the parts of a filesystem node's memory mappings that work differently on old kernels. The tests run on the
//! host, and `guest.rs` runs them again in qemu under Linux 6.1, selected by the first two words of their names.

use std::os::unix::fs::FileExt;
use std::sync::Barrier;
use std::thread;

use fs_node::Policy::Ordered;
use fs_node::{BusError, Node, Share};
use tests::cluster::{map, stop};

use super::new_cluster;

const PAGE: usize = 4096;

fn file(node: &Node, pages: usize) -> u64 {
    let task = node.task("maker");
    let file = task.create_file(task.root(), "file").expect("a file");
    task.allocate(file, 0..(pages * PAGE) as u64, false)
        .expect("room");
    file
}

/// Tells whether the page table has the page at `addr`, without touching it.
fn is_mapped(pagemap: &std::fs::File, addr: usize) -> bool {
    let mut entry = [0; 8];
    pagemap
        .read_exact_at(&mut entry, (addr / PAGE * 8) as u64)
        .expect("an entry");
    u64::from_ne_bytes(entry) >> 63 == 1
}

#[test]
fn a_store_is_not_lost_if_a_load_has_just_mapped_its_page() {
    const PAGES: usize = 64;
    let Some(cluster) = new_cluster() else { return };
    let nodes = ["one", "other"].map(|name| cluster.node(name, Ordered));
    let file = file(&nodes[0], PAGES);
    let [one, other] = nodes
        .each_ref()
        .map(|node| map(node, file, PAGES * PAGE, Share::Shared));
    let offsets = || (1..PAGES).map(|page| page * PAGE);
    assert_eq!(one.try_load_u64(0), Ok(0));
    let pagemap = std::fs::File::open("/proc/self/pagemap").expect("the page table");
    let together = Barrier::new(2);
    thread::scope(|threads| {
        threads.spawn(|| {
            for offset in offsets() {
                together.wait();
                assert_eq!(one.load_u64(offset + 8), 0);
            }
        });
        for offset in offsets() {
            together.wait();
            let _ = (0..1000).any(|_| is_mapped(&pagemap, one.addr() + offset));
            one.store_u64(offset, 7);
        }
    });
    assert_eq!(
        offsets().filter(|&at| other.load_u64(at) != 7).count(),
        0,
        "lost stores"
    );
    // A process has a limited number of mappings, so the kernel must have merged the pages into one again.
    let maps = std::fs::read_to_string("/proc/self/maps").expect("the mappings");
    assert!(maps.contains(&format!(
        "{:x}-{:x}",
        other.addr(),
        other.addr() + other.len()
    )));
    other.store_u64(PAGE, 8);
    assert_eq!(one.load_u64(PAGE), 8);
    drop((one, other));
    stop(nodes);
}

#[test]
fn a_page_past_the_end_is_the_only_one_to_fail_and_only_until_the_file_grows() {
    let Some(cluster) = new_cluster() else { return };
    let nodes = ["one", "other"].map(|name| cluster.node(name, Ordered));
    let file = file(&nodes[0], 1);
    let [one, other] = nodes
        .each_ref()
        .map(|node| map(node, file, 2 * PAGE, Share::Shared));
    let private = map(&nodes[0], file, 2 * PAGE, Share::Private);
    private.store_u64(0, 5);
    for mapping in [&one, &private] {
        assert_eq!(mapping.try_load_u64(PAGE), Err(BusError));
    }
    // The kernel would log an access to a page that userfaultfd has poisoned as a hardware fault.
    let maps = std::fs::read_to_string("/proc/self/maps").expect("the process's mappings");
    assert!(maps.matches("glockwork-no-page").count() >= 2, "{maps}");
    one.store_u64(0, 1);
    assert_eq!(other.load_u64(0), 1);
    nodes[1]
        .task("grower")
        .truncate(file, 2 * PAGE as u64)
        .expect("grown");
    assert_eq!(one.try_load_u64(PAGE), Ok(0));
    one.store_u64(PAGE, 2);
    assert_eq!(other.load_u64(PAGE), 2);
    assert_eq!([0, PAGE].map(|at| private.load_u64(at)), [5, 2]);
    drop((one, other, private));
    stop(nodes);
}
