"""Uses the Python package as its users do. With "holds", it works under a lock until that is lost."""

import sys
import threading
import time

from glockwork import locks

if sys.argv[1:] == ["holds"]:
    with locks.hold("nightly", on_lost=lambda: print("told", flush=True)) as lock:
        while True:
            checked = time.clock_gettime(time.CLOCK_BOOTTIME)
            if not lock.remaining():
                time.sleep(0.5)
                break
            print("working at", checked, "with token", lock.token, flush=True)
            time.sleep(0.05)
    sys.exit("the end of the block did not raise")


def refused(kind, words, name="a", **arguments):
    try:
        with locks.hold(name, **arguments):
            pass
    except kind as error:
        assert words in str(error), error
    else:
        sys.exit(f"{name!r} with {arguments} was granted")


def next_holder():
    with locks.hold("a", mode="pr") as lock:
        seen.extend([lock.token, lock.value])


seen = []
with locks.hold("a", mode="NL"):
    with locks.hold("a") as first:
        assert first.value == b"" and first.wanted is None and first.remaining() > 0
        refused(locks.LockBusy, "held by others", timeout=0)
        waiter = threading.Thread(target=next_holder)
        waiter.start()
        while first.wanted != "PR":
            time.sleep(0.01)
        refused(locks.LockBusy, "held by others", timeout=0.05)
        first.store(b"done")
    waiter.join()
    assert seen[0] > first.token and seen[1].rstrip(b"\0") == b"done", seen
    assert first.remaining() == 0
    with locks.hold("a", timeout=0):
        pass
    with locks.hold("a", timeout=0) as lock:
        assert lock.value.rstrip(b"\0") == b"done", "a holder that stores nothing leaves the value"

try:
    with locks.hold("a") as lock:
        lock.store(bytes(33))
    sys.exit("a value that is too long was accepted")
except ValueError:
    pass
refused(ValueError, "1 to 64 bytes", name="")
refused(ValueError, "1 to 64 bytes", name="x" * 65)
refused(ValueError, "1 to 64 bytes", lockspace="x" * 65)
refused(ValueError, "choose one of", mode="exclusive")
refused(locks.AgentUnavailable, "start dlm agent", directory="nowhere")
# More than a session can have open at once.
for number in range(70):
    with locks.hold("a", lockspace=f"space {number}"):
        pass
