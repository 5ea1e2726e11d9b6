//! Replaces a mount twice in an emulated machine with an old kernel, which cannot put one mount beneath another.

use crate::old_kernel::run_script;

const SCRIPT: &str = r#"
await() { for _ in $(seq 200); do if eval "$1"; then return; fi; sleep 1; done; cat log; exit 1; }
refuse() { if "$@"; then exit 1; fi; }
cd /tmp; mkdir one other
dlm-server --allow-faults --server-lease-ms 3000 --session-lease-ms 15000 &
fs-node mkfs -q -j 2 -J 8 volume 64m
fs-node mount --wait 100 --name other --lease 60 volume other
fs-node mount --wait 100 --name one --foreground --rejoin volume one 2>log &
await 'grep -q "is mounted" log'
programs() { grep -c _glockwork_ /proc/kallsyms; }
first=$(programs)
for round in 1 2; do
    exec 3>one/lock
    flock 3
    dlm fault partition 1,one
    flock other/lock dlm fault heal
    refuse flock -u 3
    await '[ $(grep -c "on a new mount" log) = $round ]'
    refuse sh -c 'echo old >&3'
    echo $round >one/lock
    [ $(cat other/lock) = $round ]
    refuse flock one true
    await '[ $(programs) = $first ]'
    [ $(grep -c /tmp/one /proc/mounts) -le 2 ]
done
fs-node umount one
refuse grep /tmp/one /proc/mounts"#;

#[test]
fn a_new_mount_replaces_a_failed_one_on_an_old_kernel() {
    run_script(&["fuse"], &["flock"], &[], SCRIPT);
}
