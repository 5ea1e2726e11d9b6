"""Everyday works: git, copies, single system calls, mappings, commits, and files that two hosts share."""

from __future__ import annotations

import contextlib
import fcntl
import mmap
import os
import random
import sqlite3
import time
from functools import cache, partial
from pathlib import Path

from processes import expect, run, wait_for
from timing import Step, Timing

EVERYDAY_ROWS = {
    "cp": "`cp -a` of a tree on A, files/s",
    "rsync": "`rsync -a` of an unchanged tree on B, files/s",
    "git-add": "`git add` and `git commit` on A, files/s",
    "git-status": "`git status` on A, files/s",
    "git-status-b": "`git status` on B, files/s",
    "git-clone": "`git clone` on B, files/s",
    "missing": "`stat` of a missing name, per s",
    "stat": "`stat` of a cached file, per s",
    "open": "open, read and close a cached file, per s",
    "list": "list 100 names, per s",
    "flock": "uncontended `flock` and unlock, per s",
    "write-100": "100-byte buffered writes at the end, per s",
    "write-4k": "4 KiB buffered writes at the end, per s",
    "overwrite-4k": "4 KiB buffered overwrites, per s",
    "map-store": "store into a mapped hole and `msync`, pages/s",
    "map-load": "load from a mapping on B, cold, pages/s",
    "commit": "SQLite commits on A, per s",
    "commit-wal": "... with a write-ahead log",
    "append-both": "A and B append to one log, records/s",
    "replace": "A replaces a file by rename and B reads it, per s",
}

GIT = ["git", "-c", "user.name=Compare", "-c", "user.email=compare@example.org", "-c", "gc.auto=0"]


class Everyday(Timing):
    GROUPS = ["git", "small", "mapped", "database", "share"]

    def git(self) -> None:
        tree_a, tree_b = self.a / "tree", self.b / "tree"
        run("tar", "-xf", self.options.archive, "--no-same-owner", cwd=self.a)
        self.command("cp", self.a, "cp", "-a", "tree", "copy")
        changes = self.command("rsync", self.b, "rsync", "-a", "--out-format=%i", "tree/", "copy/")
        expect(b">f" not in changes, "rsync on B finds that A's copy differs")
        run(*GIT, "init", "-q", cwd=tree_a)
        self.command("git-add", tree_a, "sh", "-ec", '"$@" add .; "$@" commit -qm tree', "sh", *GIT)
        # git reads every file again that is as new as its index, until it has written a later index.
        time.sleep(1)
        run(*GIT, "status", cwd=tree_a)
        for row, tree in ("git-status", tree_a), ("git-status-b", tree_b):
            expect(not self.command(row, tree, *GIT, "--no-optional-locks", "status", "-s"), "git finds changes")
        self.command("git-clone", self.b, *GIT, "clone", "-q", "--no-hardlinks", "tree", "clone")

    def small(self) -> None:
        names, block = [f"{self.a}/{number}" for number in range(100)], bytes(4096)

        def missing(n: int) -> None:
            expect(not os.path.exists(f"{names[n % 20]}.missing"), "a missing name exists")

        def stat(n: int) -> None:
            os.stat(names[n % 100])

        def read(n: int) -> None:
            file = os.open(names[n % 100], os.O_RDONLY)
            os.read(file, len(block))
            os.close(file)

        def listing(_: int) -> None:
            expect(len(os.listdir(self.a)) == len(names), "a listing is incomplete")

        def lock(_: int) -> None:
            for operation in fcntl.LOCK_EX, fcntl.LOCK_UN:
                fcntl.flock(opened(names[0], 0), operation)

        def overwrite(_: int) -> None:
            os.pwrite(opened(data, 0), block, random.randrange(blocks) * len(block))

        data = f"{self.a}/write-4k"
        for name in names:
            Path(name).write_bytes(block)
        for row, step in ("missing", missing), ("stat", stat), ("open", read), ("list", listing), ("flock", lock):
            self.repeat(row, step)
        self.repeat("write-100", writer(self.a / "write-100", 0, bytes(100)), most=300_000)
        self.repeat("write-4k", writer(Path(data), 0, block), most=16_000)
        blocks = min(self.operations, 1000)
        with open(data, "rb") as file:
            os.fsync(file)
        self.repeat("overwrite-4k", overwrite, most=300_000)

    def mapped(self) -> None:
        size = min(self.options.mib, 32) << 20
        offsets = range(0, size, mmap.PAGESIZE)
        self.operations = len(offsets)
        with open(self.a / "mapped", "w+b") as file:
            file.truncate(size)
            with self.timed("map-store"), mmap.mmap(file.fileno(), size) as memory:
                for offset in offsets:
                    memory[offset] = 1
                memory.flush()
        self.peer.evict(self.a.name)
        with open(self.b / "mapped", "rb") as source, self.timed("map-load"), \
                mmap.mmap(source.fileno(), size, access=mmap.ACCESS_READ) as memory:
            expect(all(memory[offset] for offset in offsets), "B does not see A's stores")

    def database(self) -> None:
        def inserter(path: Path, journal: str) -> Step:
            connect = cache(partial(sqlite3.connect, path, isolation_level=None))

            def step(n: int) -> None:
                if n == 0:
                    connect().executescript(f"pragma journal_mode = {journal}; create table numbers(n)")
                connect().execute("insert into numbers values (?)", (n,))
            return step

        for row, journal in ("commit", "delete"), ("commit-wal", "wal"):
            self.repeat(row, inserter(self.a / row, journal))

    def share(self) -> None:
        def replace(n: int) -> None:
            (self.a / "next").write_text(str(n))
            (self.a / "next").rename(self.a / "current")
            # A client with a stale cache may fail, or read an earlier number. The row `stale` counts such results.
            with contextlib.suppress(OSError):
                (self.b / "current").read_text()

        (self.a / "log").touch()
        wait_for((self.b / "log").exists, "log on B")
        record = b"record".ljust(99) + b"\n"
        self.repeat("append-both", *(writer(side / "log", os.O_APPEND, record) for side in (self.a, self.b)),
                    most=100_000)
        self.repeat("replace", replace)


@cache
def opened(path: str | Path, flags: int) -> int:
    """Opens a file once in each worker."""
    return os.open(path, os.O_RDWR | os.O_CREAT | flags)


def writer(path: Path, flags: int, data: bytes) -> Step:
    def step(_: int) -> None:
        os.write(opened(path, flags), data)
    return step
