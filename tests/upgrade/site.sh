# shellcheck shell=bash
# What `run` and `record` share: a directory, an address, and processes that end with the script. The directory $work
# stays only after a failure.

work=$(mktemp -d)
cd "$work" || exit 1
# No other run has this loopback address.
host=127.$((1 + ($$ >> 16))).$(($$ >> 8 & 255)).$(($$ & 255))
export GLOCKWORK_CONFIG=/dev/null GLOCKWORK_ENDPOINTS=$host:7171 GLOCKWORK_SESSIONS=$work/sessions
declare -A pids

clean_up() {
    local status=$? name
    # A second Ctrl-C would leave dead mounts behind.
    trap '' INT TERM HUP
    for name in "${!pids[@]}"; do kill -KILL -- "-${pids[$name]}" 2>/dev/null || true; done
    { findmnt -rn -t fuse.glockwork,fuseblk.glockwork -o TARGET | grep -F "$work/" | xargs -r umount -cfl; wait; } 2>/dev/null || true
    if ((status == 0)); then rm -rf "$work"; else tail -n 5 "$work"/*.log; echo "FAILED: see $work" >&2; fi
}
trap clean_up EXIT
trap 'exit 130' INT TERM HUP
trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR

# Starts a command in a process group of its own, under the name $1.
start() {
    setsid "${@:2}" >>"$1.log" 2>&1 </dev/null &
    pids[$1]=$!
}

# Waits for the command of the name $1, and returns its status.
finish() {
    local pid=${pids[$1]}
    unset "pids[$1]"
    wait "$pid"
}

stop() { kill "${pids[$1]}" && finish "$1"; }
crash() { kill -KILL -- "-${pids[$1]}" && ! finish "$1" 2>/dev/null; }

# Repeats a command until it succeeds, for two minutes at most.
await() {
    local deadline=$((SECONDS + 120))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < deadline)) || { echo "waited in vain for: $*" >&2; return 1; }
        sleep 0.1
    done
}

# Prints a Python program that takes the lock $1 through the agent, with the libdlm in the directory $2. It runs the
# shell command $3 under the lock, again and again while that succeeds.
with_libdlm() {
    cat <<END
import ctypes, os
dlm, lock, status = ctypes.CDLL("$2/libdlm.so"), ctypes.c_int(), 0
while status == 0:
    lock.value = 0
    assert dlm.lock_resource(b"$1", 5, 0, ctypes.byref(lock)) == 0
    status = os.system("$3")
    assert dlm.unlock_resource(lock) == 0
END
}
