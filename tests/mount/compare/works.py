"""The works to measure, and the rows of the table that they fill."""

from __future__ import annotations

import contextlib
import fcntl
import io
import os
import random
import sqlite3
import tarfile
import time
from collections import Counter
from functools import cache, partial
from pathlib import Path
from statistics import median

from everyday import EVERYDAY_ROWS, Everyday
from options import Options
from peers import uncache
from processes import expect, now, run, together, wait_for
from timing import Step

ROWS = {
    "untar": "untar on A, files/s",
    "ls-cold": "`ls -lR` on B, cold, files/s",
    "read-cold": "read all on B, cold, files/s",
    "ls-warm": "`ls -lR` on B again after 3 s, files/s",
    "read-warm": "read all on B again, files/s",
    "rm": "`rm -r` on B, files/s",
    "create-4": "4 processes create in 4 directories on A, files/s",
    "create-both": "A and B create in one directory, files/s",
    "maildir": "write 4 KiB, fsync and rename, files/s",
    "write": "sequential write and fsync on A, MiB/s",
    "read": "sequential read on B, cold, MiB/s",
    "randread-1": "4 KiB direct reads, depth 1, per s",
    "randread-16": "4 KiB direct reads, depth 16, per s",
    "randwrite-1": "4 KiB direct writes, depth 1, per s",
    "randwrite-16": "4 KiB direct writes, depth 16, per s",
    "halves": "A and B write direct to halves of a file, per s",
    "halves-ms": "... the longest write, ms",
    "allocate": "preallocate an image, MiB/s",
    "thin-4k": "4 KiB direct writes into a hole, depth 16, per s",
    "thin-64k": "64 KiB direct writes into a hole, depth 16, per s",
    "qcow2": "`qemu-img bench -w` on a new qcow2, writes/s",
    "append": "A appends while B tails, records/s",
    "append-ms": "... until B has a record, median ms",
    "fcntl": "A and B pass fcntl locks on, locks/s",
    "sqlite": "A and B query one SQLite database, queries/s",
    "sqlite-wal": "... with a write-ahead log",
    "sqlite-ro": "... opened with `mode=ro`",
    **EVERYDAY_ROWS,
    "stale": "stale answers on B after a change on A, % of probes",
}


def is_cost(row: str) -> bool:
    return row.endswith("-ms") or row == "stale"


class Works(Everyday):
    """Each group of works is a method."""

    GROUPS = ["tree", "create", "maildir", "large", "image", "tail", "fcntl", "sqlite", *Everyday.GROUPS, "stale"]

    def tree(self) -> None:
        options = self.options
        self.command("untar", self.a, "tar", "-xf", options.archive)
        for state in "cold", "warm":
            if state == "cold":
                self.peer.evict(self.a.name)
            else:
                # Glockwork's kernel caches names for 2 s, and the peers' for 1 s.
                time.sleep(3)
            listing = self.command(f"ls-{state}", self.b, "ls", "-lR", "tree")
            expect(listing.count(b"\n-") == options.files, "B does not list all files")
            data = self.command(f"read-{state}", self.b, "find", "tree", "-type", "f", "-exec", "cat", "{}", "+")
            expect(len(data) == options.bytes and b"\0" not in data, "B reads other bytes than A wrote")
        self.command("rm", self.b, "rm", "-r", "tree")

    def create(self) -> None:
        def creator(directory: Path, prefix: str) -> Step:
            def step(n: int) -> None:
                if n == 0:
                    os.chdir(directory)
                write(f"{prefix}{n}", 100)
            return step

        for name in "0", "1", "2", "3", "both":
            (self.a / name).mkdir()
        self.repeat("create-4", *(creator(self.a / name, "a") for name in "0123"), most=10_000)
        self.repeat("create-both", creator(self.a / "both", "a"), creator(self.b / "both", "b"), most=10_000)

    def maildir(self) -> None:
        def deliver(n: int) -> None:
            write(f"tmp/{n}", 4096, sync=True)
            os.rename(f"tmp/{n}", f"new/{n}")

        os.chdir(self.a)
        for name in "tmp", "new":
            os.mkdir(name)
        self.repeat("maildir", deliver)

    def large(self) -> None:
        def cold() -> None:
            for path in a, b:
                uncache(path)
            self.peer.evict(self.a.name)

        a, b, mib = self.a / "large", self.b / "large", self.options.mib
        self.fio("write", f"--size={mib}m --rw=write --bs=1m --end_fsync=1", (a, ""))
        cold()
        self.fio("read", f"--size={mib}m --rw=read --bs=1m --readonly", (b, ""))
        direct = f"--bs=4k --direct=1 --ioengine=libaio --runtime={int(self.options.seconds * 1000)}ms"
        for kind in "randread", "randwrite":
            for depth in 1, 16:
                cold()
                self.fio(f"{kind}-{depth}", f"{direct} --size={mib}m --rw={kind} --iodepth={depth}", (a, ""))
        cold()
        sides = self.fio("halves", f"{direct} --size={mib // 2}m --rw=randwrite", (a, ""), (b, f"--offset={mib // 2}m"))
        self.values["halves-ms"] = max(side["lat_ns"]["max"] for side in sides) / 1e6
        a.unlink()

    def image(self) -> None:
        """Does what a virtual machine's disk needs. Each file is emptied at once, so that the next has room."""
        path, mib = self.a / "image", self.options.mib
        with open(path, "w") as file, self.timed("allocate"):
            self.operations = mib
            os.posix_fallocate(file.fileno(), 0, mib << 20)
            os.fsync(file)
        direct = f"--direct=1 --ioengine=libaio --iodepth=16 --runtime={int(self.options.seconds * 1000)}ms"
        for size in "4k", "64k":
            for length in 0, mib << 20:
                os.truncate(path, length)
            self.fio(f"thin-{size}", f"{direct} --size={mib}m --rw=randwrite --bs={size}", (path, ""))
        os.truncate(path, 0)
        run("qemu-img", "create", "-f", "qcow2", path, f"{mib}M")
        with self.timed("qcow2"):
            self.operations = min(mib << 8, 20_000)
            run("qemu-img", "bench", "-w", "-f", "qcow2", "-t", "none", "-i", "native", "-d", "16",
                "-c", str(self.operations), path)
        path.unlink()

    def tail(self) -> None:
        size, end = 128, b"end".ljust(128)

        def append() -> tuple[int, float]:
            file, count = os.open(self.a / "log", os.O_WRONLY | os.O_APPEND), 0
            time.sleep(max(0, start - now()))
            while now() < start + self.options.seconds:
                os.write(file, f"{count} {now()}".encode().ljust(size))
                count += 1
            os.write(file, end)
            os.close(file)
            return count, now() - start

        def follow() -> float:
            file, data, arrivals = os.open(self.b / "log", os.O_RDONLY), bytearray(), []
            while not data.endswith(end):
                expect(now() < start + self.options.seconds + 20, "B does not see the last record")
                if os.fstat(file).st_size > len(data) and (piece := os.read(file, 1 << 20)):
                    data += piece
                    arrivals.append((len(data) // size, now()))
                else:
                    time.sleep(0.001)
            lags: list[float] = []
            for records, at in arrivals:
                for n in range(len(lags), min(records, len(data) // size - 1)):
                    words = data[n * size:(n + 1) * size].split()
                    expect(len(words) == 2 and words[0] == b"%d" % n and b"\0" not in words[1],
                           f"record {n} is damaged on B")
                    lags.append(at - float(words[1]))
            return median(lags)

        (self.a / "log").touch()
        with self.counted("append"):
            start = now() + 0.05
            (self.operations, seconds), lag = together(append, follow)
        self.values.update({"append": self.operations / seconds, "append-ms": lag * 1000})

    def fcntl(self) -> None:
        """Each side takes the next of three bytes before it unlocks its own, so neither can run ahead of the other."""
        def side(path: Path, first: int) -> Step:
            files: list[int] = []

            def step(n: int) -> None:
                if not files:
                    files.append(os.open(path, os.O_RDWR))
                    fcntl.lockf(files[0], fcntl.LOCK_EX, 1, first)
                fcntl.lockf(files[0], fcntl.LOCK_EX, 1, (first + n + 1) % 3)
                fcntl.lockf(files[0], fcntl.LOCK_UN, 1, (first + n) % 3)
            return step

        def is_refused() -> bool:
            try:
                fcntl.lockf(os.open(self.b / "lock", os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)
            except (BlockingIOError, PermissionError):
                return True
            return False

        with open(self.a / "lock", "w") as held:
            fcntl.lockf(held, fcntl.LOCK_EX)
            expect(together(is_refused)[0], "a lock on A does not keep B out")
        self.repeat("fcntl", side(self.a / "lock", 0), side(self.b / "lock", 1))

    def sqlite(self) -> None:
        """Each side looks random rows up, each in a transaction of its own."""
        rows = 5000

        def side(uri: str) -> Step:
            connect = cache(partial(sqlite3.connect, uri, uri=True, timeout=30))

            def step(_: int) -> None:
                found = connect().execute("select length(b) from t where rowid = ?", (random.randint(1, rows),))
                expect(found.fetchall() == [(1000,)], "a row is wrong")
            return step

        ways = [("sqlite", "delete", "rw"), ("sqlite-wal", "wal", "rw"), ("sqlite-ro", "delete", "ro")]
        for row, journal, mode in ways:
            with contextlib.closing(sqlite3.connect(self.a / row)) as database, database:
                database.execute(f"pragma journal_mode = {journal}")
                database.execute("create table t(b)")
                database.executemany("insert into t values (randomblob(?))", [(1000,)] * rows)
            wait_for((self.b / row).exists, "database on B")
            self.repeat(row, *(side(f"file:{place / row}?mode={mode}") for place in (self.a, self.b)))

    def stale(self) -> None:
        """B looks, A changes, and B looks again at once."""
        wrong: Counter[str] = Counter()
        times = 5
        for n in range(times):
            a, b = self.a / str(n), self.b / str(n)
            b.exists(), os.listdir(self.b)
            a.write_bytes(b"old")
            wrong["new name"] += not b.exists()
            wrong["listing"] += b.name not in os.listdir(self.b)
            wait_for(b.exists, "file on B")
            with open(b, "rb", 0) as reader, open(a, "r+b", 0) as writer:
                reader.read(), b.stat()
                writer.write(b"new")
                wrong["data of an open file"] += os.pread(reader.fileno(), 3, 0) != b"new"
                writer.write(b"more")
                wrong["size"] += b.stat().st_size != 7
            wrong["data after close and open"] += b.read_bytes() != b"newmore"
            b.stat()
            a.chmod(0o600)
            wrong["mode"] += b.stat().st_mode & 0o777 != 0o600
            a.unlink()
            wrong["removed name"] += b.exists()
        self.values["stale"] = 100 * sum(wrong.values()) / (times * len(wrong))
        self.counts["stale"] = {kind: count / times for kind, count in wrong.items() if count}


def write(path: str, size: int, sync: bool = False) -> None:
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
    os.write(file, b"x" * size)
    if sync:
        os.fsync(file)
    os.close(file)


def make_archive(options: Options) -> None:
    """Fifty files to a directory, of 8 KiB on average."""
    options.archive, options.bytes, dice = options.work / "tree.tar", 0, random.Random(1)
    with tarfile.open(options.archive, "w") as archive:
        for number in range(options.files):
            directory = f"tree/{number // 50}"
            if number % 50 == 0:
                entry = tarfile.TarInfo(directory)
                entry.type, entry.mode, entry.mtime = tarfile.DIRTYPE, 0o755, 1_700_000_000
                archive.addfile(entry)
            data = b"line %10d\n" % number * (1 + int(dice.expovariate(1 / 512)))
            entry = tarfile.TarInfo(f"{directory}/{number}")
            entry.size, entry.mtime = len(data), 1_700_000_000
            archive.addfile(entry, io.BytesIO(data))
            options.bytes += len(data)
