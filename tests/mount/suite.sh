# shellcheck shell=bash
# What `fsx` and `xfstests` share. Takes PROGRAMS off their arguments, and starts a lock server. All else
# happens in the directory $work, which stays only after a failure.
set -euo pipefail

if [[ $# = 0 || ! -x $1/fs-node || ! -x $1/dlm-server || $EUID != 0 ]]; then
    sed -n '2,/^$/s/^# \?//p' "$0" >&2
    exit 2
fi
# A namespace keeps our mounts from the rest of the machine.
[ -n "${GLOCKWORK_APART:-}" ] || GLOCKWORK_APART=1 exec unshare -m "$0" "$@"
# Its copies of other volumes' mounts would keep their daemons from ending.
umount -acil -t fuse.glockwork,fuseblk.glockwork || true

programs=$(realpath "$1")
shift
PATH=$programs:$PATH

work=$(mktemp -d "${TMPDIR:-/var/tmp}/glockwork.XXXXXX")
# Some tests act as other users.
chmod 755 "$work"
cd "$work"
work=$(pwd -P)
export LIBMOUNT_UTAB=$work/utab

# Prints the mount points of our volumes.
mounts() { findmnt -rn -t fuse.glockwork,fuseblk.glockwork -o TARGET | grep -F "$work/" || true; }

clean_up() {
    local status=$?
    mounts | xargs -rn 1 fs-node umount -f -l || true
    jobs -p | xargs -r kill 2>/dev/null || true
    wait
    if [ "$status" = 0 ]; then rm -rf "$work"; else echo "FAILED: see $work" >&2; fi
}
trap clean_up EXIT
trap 'exit 1' INT TERM

# No other run has this loopback address.
export GLOCKWORK_ENDPOINTS=127.$((1 + ($$ >> 16))).$(($$ >> 8 & 255)).$(($$ & 255)):7170
STATE_DIRECTORY=$work dlm-server --listen "$GLOCKWORK_ENDPOINTS" >server.log 2>&1 &

# Makes the volume $1.volume of the size $2.
make_volume() { fs-node mkfs -q -j 2 -t "suite:$1" "$1.volume" "$2"; }

# Unmounts, and checks every volume.
finish() {
    mounts | xargs -rn 1 fs-node umount
    for volume in *.volume; do
        fsck.gfs2 -n "$volume" >"$volume.fsck" 2>&1
    done
    echo "passed, and fsck.gfs2 finds nothing"
}
