"""Times a lock and its release through the agent, beside redis-py's Lock on the Redis server at the port in argv."""

import statistics
import sys
import time
from collections.abc import Callable
from typing import Any

import redis

from glockwork import locks

server = redis.Redis(port=int(sys.argv[1]))
kinds: dict[str, Callable[[], Any]] = {
    "glockwork": lambda: locks.hold("speed"),
    "redis-py": lambda: server.lock("speed", timeout=5),
}
times: dict[str, list[float]] = {name: [] for name in kinds}
for _ in range(10):
    for name, lock in kinds.items():
        for _ in range(100):
            began = time.perf_counter()
            with lock():
                pass
            times[name].append(time.perf_counter() - began)
for name, all_times in times.items():
    print(f"{name}: median {statistics.median(all_times) * 1e6:.0f} µs")
