# shellcheck shell=bash
# Replaces the functions of xfstests that format, crash and check the scratch volume, which it cannot do for FUSE.
# A crash kills the daemon. That loses what the daemon has not written, but not what the disk has not flushed.

_try_scratch_mkfs_sized() {
    rm -f "$SCRATCH_DEV"
    fs-node mkfs -q -j 1 -J 8 -b "${2:-4096}" -t suite:scratch "$SCRATCH_DEV" "$(($1 >> 20))m"
}
_scratch_mkfs() { _try_scratch_mkfs_sized $((8 << 30)); }

scratch_daemon() { fs-node ask-mount daemon "$SCRATCH_MNT"; }

crash_scratch() {
    scratch_daemon | xargs -r kill -s KILL
    while [ -n "$(scratch_daemon)" ]; do sleep 0.1; done
}

# The warnings about a crash go to the test's log, because the suite compares its output.
without_warnings() {
    local said status=0
    said=$("$@" 2>&1) || status=$?
    echo "$said" >>"${seqres:-$RESULT_BASE/check}.full"
    grep -v -e '^fs-node: warning' -e '^$' <<<"$said" >&2
    return $status
}
# shellcheck disable=SC2048,SC2086 # The suite passes several options as one word.
_mount() { without_warnings "$MOUNT_PROG" $*; }
_scratch_unmount() { without_warnings "$UMOUNT_PROG" --no-canonicalize "$SCRATCH_MNT"; }

_check_scratch_fs() {
    local daemon
    daemon=$(scratch_daemon)
    _scratch_unmount 2>/dev/null
    # A test may end with a crash, and a mount replays the journal.
    [ -n "$daemon" ] || { _try_scratch_mount && _scratch_unmount; }
    if ! fsck.gfs2 -n "$SCRATCH_DEV" >>"$seqres.full" 2>&1; then
        echo "fsck.gfs2 finds damage on the scratch volume"
        return 1
    fi
    [ -z "$daemon" ] || _try_scratch_mount
}

_require_scratch_shutdown() { :; }
_scratch_shutdown() {
    # With -f, the suite wants the journal committed first.
    [[ " $* " != *" -f "* ]] || sync "$SCRATCH_MNT"
    crash_scratch
}

export FLAKEY_ALLOW_WRITES=0 FLAKEY_DROP_WRITES=1
_require_dm_target() { [ "$1" = flakey ] || _notrun "the scratch volume is no block device, as dm-$1 needs"; }
_require_flakey_with_error_writes() { _notrun "the scratch volume cannot fail writes"; }
_init_flakey() { :; }
_load_flakey_table() { [ "$1" = "$FLAKEY_ALLOW_WRITES" ] || crash_scratch; }
_cleanup_flakey() { _scratch_unmount 2>/dev/null; }
_flakey_drop_and_remount() {
    crash_scratch
    _scratch_unmount
    _scratch_mount
}
