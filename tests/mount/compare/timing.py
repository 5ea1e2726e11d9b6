"""The ways to time a work: as a command, as a repeated step, or with fio."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from peers import Peer
from processes import now, run, together

# One operation, which gets the number of those before it.
Step = Callable[[int], None]
# How often each kind of event happened for one operation.
Counts = dict[str, float]


class Timing:
    """A group of works runs in a new directory, which the two mounts see as `a` and `b`."""

    operations: int

    def __init__(self, peer: Peer, name: str) -> None:
        self.peer, self.options = peer, peer.options
        self.a, self.b = peer.a / name, peer.b / name
        self.values: dict[str, float] = {}
        self.counts: dict[str, Counts] = {}
        self.a.mkdir()

    @contextlib.contextmanager
    def counted(self, row: str) -> Iterator[None]:
        """Notes the mounts' counters for each operation. The block sets `operations`."""
        before = self.peer.counters()
        yield
        change = {name: value - before.get(name, 0) for name, value in self.peer.counters().items()}
        self.counts[row] = {name: value / max(self.operations, 1) for name, value in change.items() if value > 0}

    @contextlib.contextmanager
    def timed(self, row: str) -> Iterator[None]:
        """Notes the rate of the block's `operations`."""
        with self.counted(row):
            start = now()
            yield
            self.values[row] = self.operations / (now() - start)

    def command(self, row: str, directory: Path, *command: str | Path) -> bytes:
        self.operations = self.options.files
        with self.timed(row):
            return run(*command, cwd=directory)

    def repeat(self, row: str, *steps: Step, most: int = 10**9) -> None:
        """Calls each step with 0, 1, 2 and so on, in a process of its own, for --seconds or `most` times."""
        def loop(step: Step) -> tuple[int, float]:
            time.sleep(max(0, start - now()))
            count = 0
            while not count or count < most and now() < start + self.options.seconds:
                step(count)
                count += 1
            return count, now()

        with self.counted(row):
            start = now() + 0.05
            counts, ends = zip(*together(*(partial(loop, step) for step in steps)))
            self.operations = sum(counts)
            self.values[row] = self.operations / (max(ends) - start)

    def fio(self, row: str, options: str, *paths: tuple[Path, str]) -> list[dict[str, Any]]:
        jobs = [word for path, extra in paths for word in ["--name=job", f"--filename={path}", *extra.split()]]
        with self.counted(row):
            report = run("fio", "--output-format=json", "--invalidate=0", "--fallocate=none", "--fadvise_hint=0",
                         "--clocksource=clock_gettime", "--randrepeat=0", "--disk_util=0", "--thread",
                         *options.split(), *jobs)
            results = json.loads(report[report.index(b"{"):])["jobs"]
            sides = [job[side] for job in results for side in ("read", "write")]
            self.operations = sum(side["total_ios"] for side in sides)
            self.values[row] = sum(side["iops"] for side in sides)
        return sides
