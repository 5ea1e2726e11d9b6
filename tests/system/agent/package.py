"""Works under a lock of the Python package until that is lost."""

import sys
import time

from glockwork import locks

with locks.hold("nightly", on_lost=lambda: print("told", flush=True)) as lock:
    while True:
        checked = time.clock_gettime(time.CLOCK_BOOTTIME)
        if not lock.remaining():
            time.sleep(0.5)
            break
        print("working at", checked, "with token", lock.token, flush=True)
        time.sleep(0.05)
sys.exit("the end of the block did not raise")
