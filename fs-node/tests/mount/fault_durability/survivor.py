"""A program that lives through a rejoin of its mount, and checks what it reaches afterwards. See rejoins.rs."""

import contextlib
import ctypes
import fcntl
import mmap
import os
import struct
import threading
import time
from collections.abc import Callable
from functools import partial

LIBC = ctypes.CDLL(None, use_errno=True)
BLOCK = 4096
TABLES = 24
# Each step keeps two descriptors, of 1,024.
STEPS_MAX = 400
MINE, THEIRS = b"one  ", b"other"


def works(call: Callable[[], object]) -> bool:
    try:
        call()
    except OSError:
        return False
    return True


def put(path: str, data: bytes) -> None:
    with open(os.open(path, os.O_WRONLY | os.O_CREAT), "wb", buffering=0) as file:
        file.write(data)


def get(path: str) -> bytes:
    with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
        return file.read()
    return b""


def sync(path: str, flags: int = 0) -> None:
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def version(number: int) -> bytes:
    """Returns a block that names its owner, and that compares as its number does."""
    return (MINE + b"%08d" % number).ljust(BLOCK)


def in_child(access: Callable[[], None]) -> int:
    """Starts an access to a mapping in a process that SIGBUS may kill."""
    child = os.fork()
    if child == 0:
        access()
        os._exit(0)
    return child


class Survivor:
    """Works in the new directory `here`, which another node sees as `there`."""

    def __init__(self, here: str, there: str, locks: bool, stores: bool) -> None:
        self.here, self.there, self.locks = here, there, locks
        self.files: list[int] = []
        self.directories: list[int] = []
        self.handles: list[bytes] = []
        os.mkdir(here)
        os.chdir(here)
        self.acknowledged = {name: version(0) for name in ["mapped", *(f"table{n}" for n in range(TABLES))]}
        for name, data in self.acknowledged.items():
            put(name, data)
        self.root, self.mapped = os.open("..", os.O_RDONLY), os.open("mapped", os.O_RDWR)
        self.mapping, self.stored = mmap.mmap(self.mapped, BLOCK), mmap.mmap(-1, BLOCK)
        os.fsync(self.mapped)
        if locks:
            fcntl.flock(self.mapped, fcntl.LOCK_EX)
        self.storer = in_child(self.store) if stores else None
        self.must_stop = threading.Event()
        self.pace = 0.001
        self.workers = [threading.Thread(target=works, args=[work]) for work in (self.create, self.overwrite)]
        for worker in self.workers:
            worker.start()

    def store(self) -> None:
        for number in range(10**8):
            self.mapping[:] = self.stored[:] = version(number)
            time.sleep(0.002)

    def create(self) -> None:
        for step in range(1, STEPS_MAX):
            self.files.append(os.open(f"log{step}", os.O_RDWR | os.O_CREAT))
            os.write(self.files[-1], MINE)
            self.acknowledged[f"log{step}"] = MINE
            handle = ctypes.create_string_buffer(struct.pack("I", 128), 8 + 128)
            empty_path = 0x1000
            assert LIBC.name_to_handle_at(self.files[-1], b"", handle, ctypes.byref(ctypes.c_int()), empty_path) == 0
            self.handles.append(handle.raw)
            os.mkdir(f"work{step}")
            # Like a working directory, this tells the daemon nothing.
            self.directories.append(os.open(f"work{step}", os.O_PATH))
            if self.must_stop.wait(self.pace):
                return

    def overwrite(self) -> None:
        for step in range(10**8):
            put(f"table{step % TABLES}", version(step))
            self.acknowledged[f"table{step % TABLES}"] = version(step)
            if self.must_stop.wait(0.01):
                return

    def create_elsewhere(self) -> None:
        """Lets the other node create as this one has, so that it gets the blocks of any lost files."""
        self.theirs = []
        for number in range(20):
            put(f"{self.there}/doc{number}", THEIRS)
            os.mkdir(f"{self.there}/dir{number}")
            self.theirs += [f"{self.there}/doc{number}", f"{self.there}/dir{number}/file"]
        for path in self.theirs:
            put(path, THEIRS)
        sync(self.theirs[-1])

    def stop(self) -> None:
        """Waits for the errors of the failed mount, and releases the lost lock."""
        self.must_stop.set()
        for worker in self.workers:
            worker.join()
        if self.storer:
            os.waitpid(self.storer, 0)
            self.acknowledged["mapped"] = self.stored[:]
        works(partial(fcntl.flock, self.mapped, fcntl.LOCK_UN))
        self.lost = [name for name, data in self.acknowledged.items() if get(f"{self.there}/{name}") < data]

    def go_on(self, has_rejoined: bool) -> str:
        """Uses all that it has kept, and returns the findings."""
        findings = {"a file handle reaches another file": sum(map(self.is_foreign, self.handles))}
        self.uses = [works(partial(os.listdir, ".")), works(partial(os.listdir, self.root))]
        # Nobody can take the cached attributes of a killed daemon's mount away.
        self.uses.append(has_rejoined and works(partial(os.fstat, self.root)))
        self.uses += [works(partial(os.pwrite, file, MINE, 0)) for file in self.files]
        for directory in self.directories:
            self.uses.append(works(partial(os.stat, ".", dir_fd=directory)))
            works(partial(os.unlink, "file", dir_fd=directory))
        findings["the other node's file has changed"] = sum(get(path) != THEIRS for path in self.theirs)
        findings["something works on after a loss"] = sum(self.uses) if self.lost else 0
        with open(f"{self.here}/mapped", "r+b") as again:
            again.read()
            is_mapped = os.waitpid(in_child(partial(self.mapping.write_byte, ord("!"))), 0)[1] == 0
            is_readable = works(partial(os.pread, self.mapped, 1, 0))
        if self.lost or self.locks:
            findings["a stale mapping writes"] = get(f"{self.there}/mapped").startswith(b"!")
            # Nobody can take the cached pages of a killed daemon's mount away.
            findings["a stale mapping or descriptor works"] = has_rejoined and is_mapped + is_readable
        synced = [works(partial(sync, f"{self.here}/{name}", os.O_CREAT)) for name in self.lost]
        findings["fsync hides a loss"] = sum(synced)
        synced = [works(partial(sync, f"{self.here}/{name}")) for name in self.lost]
        findings["fsync never works again"] = synced.count(False)
        return "; ".join(f"{what} ({count:d} times)" for what, count in findings.items() if count)

    def is_foreign(self, handle: bytes) -> bool:
        top = os.open(self.here, os.O_RDONLY)
        found = LIBC.open_by_handle_at(top, handle, os.O_RDONLY)
        os.close(top)
        if found < 0:
            return False
        try:
            return os.read(found, BLOCK) not in (MINE, b"")
        except IsADirectoryError:
            return True
        finally:
            os.close(found)
