#!/usr/bin/env python3
"""Times Glockwork's commands and client interfaces at a small and a large size. Needs root on Debian.

    cargo build --release --workspace
    PATH=$PWD/target/release:$PATH tests/mount/compare/tools.py

Takes the programs from PATH, and the libraries from the directory of fs-node. Needs a C compiler, the packages
libdlm-dev and gfs2-utils, and the Python package in this interpreter or in GLOCKWORK_PYTHON. Three network namespaces
have a lock server each, and everything else runs in the first. A cell is the median of three runs.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from statistics import median

# The imports below would otherwise leave root's __pycache__ in the source tree.
# ruff: noqa: E402
sys.dont_write_bytecode = True

from namespaces import contained
from options import Options
from peers import Glockwork, Peer
from processes import Failed, expect, now, run, wait_for
from run import parse

RUNS = 3
PAIRS = 2000
LIBDLM_PROGRAM = Path(__file__).resolve().parents[2] / "system/agent/program.c"
PYTHON = os.environ.get("GLOCKWORK_PYTHON", sys.executable)

# Prints the microseconds for each `Hold` stream.
HOLDS = f"""
import time
from glockwork import locks
for pair in range({PAIRS} + 1):
    with locks.hold("measured"):
        began = began if pair else time.monotonic()
print((time.monotonic() - began) / {PAIRS} * 1e6)
"""

Word = str | Path


class Tools:
    def __init__(self, peer: Glockwork) -> None:
        self.peer, self.home = peer, peer.home
        self.rows: dict[str, list[list[float]]] = defaultdict(lambda: [[], []])
        self.is_large = False
        libraries = Path(shutil.which("fs-node") or "").parent
        (self.home / "libdlm.so.3").symlink_to(libraries / "libdlm.so")
        run("cc", LIBDLM_PROGRAM, "-o", self.home / "libdlm", "-D_REENTRANT", "-pthread", "-ldlm")
        os.environ.update(GLOCKWORK_ENDPOINTS=peer.start_hosts(), GLOCKWORK_AGENT=str(self.home / "agent"),
                          LD_LIBRARY_PATH=str(self.home))
        self.host = peer.on_host[0]
        peer.spawn(*self.host, "dlm", "agent", "--directory", self.home / "agent", "--unfenced", "test")
        wait_for(lambda: not subprocess.run(["dlm", "agent", "status"], capture_output=True).returncode, "agent")
        self.run(self.home / "libdlm", "creates")

    def run(self, *command: Word) -> bytes:
        return run(*self.host, *command, cwd=self.home)

    def note(self, row: str, value: float) -> None:
        self.rows[row][self.is_large].append(value)

    def time(self, row: str, *command: Word) -> None:
        start = now()
        self.run(*command)
        self.note(f"{row}, ms", (now() - start) * 1000)

    def volumes(self) -> None:
        size, mib = (4 << 40, 256) if self.is_large else (2 << 30, 1)
        image, directory = self.peer.store / "image", self.peer.a
        for command in ["mkfs.gfs2", "-p", "lock_nolock"], ["fs-node", "mkfs"]:
            image.unlink(missing_ok=True)
            run("truncate", "-s", str(size), image)
            name = " ".join(command[:2]) if command[0] == "fs-node" else command[0]
            self.time(f"`{name}` of 2 GiB or 4 TiB", *command, "-qOK", "-j", "2", image)
        write = ["dd", "if=/dev/zero", "bs=64k", f"count={mib << 4}", "conv=fsync"]
        self.time("`fs-node mount` of that volume", "fs-node", "mount", image, directory)
        self.time("`dd` of 1 or 256 MiB on the mount", *write, f"of={directory}/mounted")
        os.truncate(image, 2 * size)
        self.time("`fs-node grow` to twice the size", "fs-node", "grow", directory)
        self.time("`fs-node umount`", "fs-node", "umount", directory)
        self.time("the same `dd` under `fs-node exec`", "fs-node", "exec", image, "--", *write, "of=/glockwork/own")

    def hold_locks(self, programs: int, each: int) -> None:
        holders = [subprocess.Popen([*self.host, self.home / "libdlm", "holds", f"{number}/", str(each)],
                                    stdout=subprocess.PIPE) for number in range(programs)]
        self.peer.daemons += holders
        expect(all(it.stdout and it.stdout.readline() for it in holders), "a program did not get its locks")

    def locks(self) -> None:
        self.time("`dlm status` with 0 or 100,000 locks", "dlm", "status")
        self.time("`dlm graph`", "dlm", "graph")
        self.time("`dlm lock NAME -- true`", "dlm", "lock", "measured", "--", "true")
        bench = json.loads(self.run("dlm", "bench", "seq", "--seconds", "1", "--rounds", "1", "--json"))
        self.note("a lock and its unlock from Rust, µs", 1e6 / bench["scenarios"][0]["per_second"][0])
        self.note("... through libdlm, µs", float(self.run(self.home / "libdlm", "measures", str(PAIRS))))
        self.note("... through `Hold` from Python, µs", float(self.run(PYTHON, "-c", HOLDS)))

    def at_both_sizes(self, work: Callable[[], None], enlarge: Callable[[], None] = lambda: None) -> None:
        for self.is_large in False, True:
            if self.is_large:
                enlarge()
            for _ in range(RUNS):
                work()


def job(_: Options, peers: list[Peer]) -> int:
    assert isinstance(peers[0], Glockwork)
    tools = Tools(peers[0])
    tools.at_both_sizes(tools.volumes)
    tools.at_both_sizes(tools.locks, lambda: tools.hold_locks(100, 1000))
    print("| operation | small | large |\n|---|--:|--:|")
    for row, (small, large) in tools.rows.items():
        print(f"| {row} | {median(small):,.0f} | {median(large):,.0f} |")
    return 0


def main() -> int | str:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.parse_args()
    for program in "fs-node", "dlm-server", "dlm":
        if not shutil.which(program):
            parser.error(f"{program} is not in PATH; see --help")
    try:
        return contained(parse(["--peers", "glockwork", "--hosts", "3"]), job)
    except (Failed, OSError) as error:
        return str(error)


if __name__ == "__main__":
    sys.exit(main())
