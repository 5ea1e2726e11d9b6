//! Tests `sync` and `syncfs` in an emulated machine with an old kernel. There, a `sync` that hangs harms no other test.

use crate::old_kernel::run_script;

/// `stop NAME POINT` holds the threads of a daemon at a stop point. `returns` fails if a command takes longer than the
/// lease of 15 s. `waits` starts a command, and fails if the command ends within 5 s.
const SCRIPT: &str = r#"
await() { for _ in $(seq 200); do if eval "$1"; then return; fi; sleep 1; done; cat ./*.log; exit 1; }
refuse() { if "$@"; then exit 1; fi; }
returns() { rm -f returned; ("$@" || true; touch returned) & sleep 15; [ -e returned ]; }
waits() { rm -f returned; ("$@" || true; touch returned) & sleep 5; [ ! -e returned ]; }
start() {
    fs-node mount --wait 100 --name $1 --foreground $2 volume $1 2>$1.log &
    daemon=$!
    await "grep -q 'is mounted' $1.log"
    refuse grep 'flushes each change' $1.log
}
stop() { touch $daemon.$1; await "[ -s $daemon.$1 ]"; }
cd /tmp; mkdir other plain block gone paused
export GLOCKWORK_STOPS=/tmp
dlm-server --allow-faults --server-lease-ms 3000 --session-lease-ms 15000 &
fs-node mkfs -q -j 5 -J 8 volume 128m
fs-node mount --wait 100 --name other --lease 100 volume other

start plain --nosyncfs
stop before-commit
seq 9999 >plain/by-sync
sync
kill -KILL $daemon
returns sync
await 'seq 9999 | cmp - other/by-sync'

start block
grep '/tmp/volume /tmp/block fuseblk.glockwork' /proc/mounts
stop before-commit
seq 9999 >block/by-syncfs
sync -f block
kill -STOP $daemon
returns sync
kill -CONT $daemon
echo >block/unflushed
kill -STOP $daemon
waits sync
kill -KILL $daemon
await '[ -e returned ]'
await 'seq 9999 | cmp - other/by-syncfs'

start gone
stop before-commit
seq 9999 >gone/by-umount
umount gone
kill -KILL $daemon
await 'seq 9999 | cmp - other/by-umount'

start paused
echo flushed >paused/file
dlm fault partition 1,paused
await 'grep -q ": paused: " paused.log'
returns sync
dlm fault heal
await 'sync -f paused'
fs-node umount paused
fs-node umount other
umount plain block
await '[ -z "$(ls -d /sys/block/loop*/loop 2>/dev/null)" ]'"#;

#[test]
fn sync_flushes_and_waits_only_for_unflushed_changes_on_an_old_kernel() {
    run_script(&["fuse", "loop"], &[], &[], SCRIPT);
}
