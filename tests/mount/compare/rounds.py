"""Lets the systems take turns at the works, and collects the results."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import time
from collections import defaultdict
from pathlib import Path

from options import Options
from peers import BEST, BEST_STRICT, Native, Peer
from processes import Failed, now, run, say, together
from report import Problem, Report, System, summary
from timing import Counts
from works import ROWS, Works, make_archive

SETTINGS = ["rounds", "files", "mib", "seconds", "hosts", "mount_options"]


def settle(work: Path) -> None:
    """Waits up to 3 s for the daemons to finish what the last work left, so that it is not charged to the next."""
    def ticks() -> int:
        total = 0
        for path in Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                total += sum(map(int, path.read_text().rpartition(")")[2].split()[11:13]))
        return total

    run("sync", "-f", work)
    for _ in range(20):
        before = ticks()
        time.sleep(0.15)
        if ticks() - before <= 2:
            break


def measure(peer: Peer, group: str, number: int) -> tuple[dict[str, float], dict[str, Counts], str | None]:
    def work() -> tuple[dict[str, float], dict[str, Counts], str | None]:
        works, problem = Works(peer, f"{group}-{number}"), None
        try:
            getattr(works, group)()
        except (Failed, OSError) as error:
            problem = str(error)
        if isinstance(peer, Native):
            # It makes the most files, and removing them takes far longer once they are on the disk.
            shutil.rmtree(works.a)
        return works.values, works.counts, problem

    signal.signal(signal.SIGALRM, lambda *_: peer.abort())
    signal.alarm(peer.options.timeout)
    try:
        values, counts, problem = together(work)[0]
    except Failed as error:
        values, counts, problem = {}, {}, str(error)
    signal.alarm(0)
    return values, counts, f"not done in {peer.options.timeout} s" if peer.is_hung else problem


def compare(options: Options, peers: list[Peer]) -> Report:
    began = now()
    systems: dict[str, System] = {}
    problems: list[Problem] = []
    values: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    counts: dict[str, dict[str, list[Counts]]] = defaultdict(lambda: defaultdict(list))
    make_archive(options)
    for peer in peers:
        systems[peer.name] = {"version": peer.start(), "promise": peer.promise}
    for number in range(options.rounds):
        for group in options.works:
            turn = number % len(peers)
            for peer in (peer for peer in peers[turn:] + peers[:turn] if not peer.is_hung):
                settle(options.work)
                start = now()
                found, counted, problem = measure(peer, group, number)
                say(f"round {number + 1}: {group} on {peer.name}, {now() - start:.1f} s"
                    + (f": {problem}" if problem else ""))
                for row, value in found.items():
                    values[row][peer.name].append(value)
                for row, each in counted.items():
                    counts[row][peer.name].append(each)
                if problem:
                    problems.append({"system": peer.name, "work": group, "round": number + 1, "problem": problem})
    rivals = {title: [peer.name for peer in peers if peer.rivalry == title] for title in (BEST, BEST_STRICT)}
    return {
        "settings": {key: getattr(options, key) for key in SETTINGS},
        "machine": {"kernel": os.uname().release, "cores": os.cpu_count(), "load": round(os.getloadavg()[1], 1)},
        "systems": systems,
        "rows": {row: summary(row, values[row], counts[row], rivals) for row in ROWS if values[row]},
        "problems": problems,
        "seconds": round(now() - began),
    }
