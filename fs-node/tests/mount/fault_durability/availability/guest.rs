//! Tests a virtual machine whose disk is an image file on a mount. The guest must see no I/O error and lose no data
//! while a network partition separates all three hosts of the cluster from each other.

use std::fs::File;
use std::path::PathBuf;
use std::thread::{self, sleep};
use std::time::Duration;

use glockwork_testing::effort::is_long;
use glockwork_testing::emulator::Emulator;
use glockwork_testing::needs::{has, has_netns};
use glockwork_testing::wait::until;

use super::hosts::{Cluster, Fence, Host, Unit};
use super::network::{Cut, HOSTS};
use crate::site::together;
use crate::stage::{Plan, Stage};

const LEASE: Duration = Duration::from_secs(5);

/// The guest's kernel modules for its disk, in loading order.
const MODULES: [&str; 6] = [
    "virtio_ring",
    "virtio",
    "virtio_pci_legacy_dev",
    "virtio_pci_modern_dev",
    "virtio_pci",
    "virtio_blk",
];

/// Writes, syncs, and reads the whole disk back with direct I/O, until ten rounds after the outage's end. The guest can
/// detect the outage only as a stall.
const SCRIPT: &str = r#"
set +x
for module in $modules; do insmod $module; done
dd if=/dev/zero of=/tmp/expected bs=64k count=16 status=none
round=0 last=1000
seconds() { cut -d. -f1 /proc/uptime; }
while [ $((round += 1)) -le $last ]; do
    began=$(seconds) place="bs=64k seek=$((round * 7 % 16)) status=none"
    dd if=/dev/urandom of=/tmp/block bs=64k count=1 iflag=fullblock status=none
    dd if=/tmp/block of=/tmp/expected $place conv=notrunc
    dd if=/tmp/block of=/dev/vda $place conv=notrunc,fsync
    dd if=/dev/vda of=/tmp/found bs=1M iflag=direct status=none
    cmp /tmp/found /tmp/expected
    took=$(($(seconds) - began))
    echo "round $round is verified after $took s"
    [ $round -le 5 ] || [ $took -lt $stall ] || last=$((round + 10))
done
[ $last != 1000 ]
if dmesg | grep -iE 'I/O error|vda.*(error|timeout)'; then false; fi
echo "the disk has $(md5sum </tmp/expected)"
"#;

#[test]
fn a_virtual_machine_sees_no_error_in_an_outage() {
    let Some(mut emulator) = Emulator::find() else {
        return;
    };
    let directory = PathBuf::from(format!("{}.modules", emulator.kernel.display()));
    let modules = MODULES.map(|name| directory.join(format!("{name}.ko")));
    if !has("old-modules", modules[0].metadata()) || !has_netns() {
        return;
    }
    let Some(stage) = Stage::with(Plan {
        servers: 0,
        watchdog_seconds: 900,
        ..Plan::default()
    }) else {
        return;
    };
    let Some(cluster) = Cluster::new(&stage, Fence::None, LEASE, true) else {
        return;
    };
    // Unlike SCSI and NVMe, virtio-blk has no timeout in the guest.
    let image = cluster.hosts[0].dir.join("image");
    let drive = "format=raw,if=virtio,cache=none,aio=native,werror=report,rerror=report";
    emulator
        .drives
        .push(format!("file={},{drive}", image.display()));
    together::<4, _>(|thread, goes_on| match thread {
        0..3 => cluster.run(thread, || goes_on(true)),
        _ => {
            until("all hosts have mounted", || {
                cluster.hosts.iter().all(Host::is_mounted)
            });
            File::create(&image).unwrap().set_len(1 << 20).unwrap();
            let sum = run_guest(&cluster, &emulator, &modules);
            assert_eq!(stage.sh(&cluster.hosts[1].dir, "md5sum <image").trim(), sum);
            for host in &cluster.hosts {
                assert!(host.stop(Unit::Mount, || ()), "a journal was not closed");
            }
        }
    });
    stage.fsck();
}

/// Cuts the network under the guest, and returns the checksum of what the guest has written.
fn run_guest(cluster: &Cluster<'_>, emulator: &Emulator, modules: &[PathBuf]) -> String {
    let outage = Duration::from_secs(if is_long() { 60 } else { 12 });
    let paths: Vec<_> = modules.iter().map(|path| path.to_string_lossy()).collect();
    let (paths, stall) = (paths.join(" "), (outage - LEASE).as_secs());
    let mut sum = None;
    thread::scope(|scope| {
        let script = format!("modules='{paths}' stall={stall}{SCRIPT}");
        emulator.run(modules, &script, |line, _| {
            if line.starts_with("round 5 is verified") {
                scope.spawn(|| {
                    cluster.note("the outage begins");
                    cluster.network.cut(&HOSTS, Some(Cut::Silent));
                    sleep(outage);
                    cluster.network.cut(&HOSTS, None);
                    cluster.note("the outage ends");
                });
            } else if let Some(said) = line.strip_prefix("the disk has ") {
                sum = Some(said.trim().to_owned());
            }
        });
    });
    sum.expect("a checksum")
}
