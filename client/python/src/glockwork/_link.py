"""A socket to the agent, which all threads of a process share. client/dlm-agent/src/hold_lines.rs has the protocol.

A signal handler can raise an exception between any two bytecodes of the main thread, and a mutex that was held at that
moment could stay locked. This module therefore has no mutex:

- A line is sent with one non-blocking system call. On a Unix socket, Linux sends so short a line whole or not at all.
- One thread reads at a time, by running a generator. The interpreter refuses to enter a generator twice, and any
  exception ends the generator.
- A line stays in the buffer until it has been handled. After an exception, the next reader handles the line again.
"""

from __future__ import annotations

import _socket
import asyncio
import contextlib
import json
import os
import select
import weakref
from collections.abc import Callable, Generator
from typing import Any

Reply = dict[str, Any]

_RECEIVE_ONCE = (16384,)
_LOOP_PAUSE_SECONDS = 0.002
_decode = json.JSONDecoder().raw_decode

_links: weakref.WeakSet[Link] = weakref.WeakSet()
_forks = 0


def _count_fork() -> None:
    global _forks
    _forks += 1


def close_inherited() -> None:
    """Closes a forked child's copies of the sockets, which would keep the locks after the parent's death.

    An unconnected socket takes over each descriptor, because gevent aborts if a descriptor that it polls is closed.
    """
    for link in list(_links):
        link.is_broken = True
        with contextlib.suppress(AttributeError, OSError), contextlib.closing(_socket.socket(_socket.AF_UNIX)) as new:
            os.dup2(new.fileno(), link._socket.fileno(), inheritable=False)


os.register_at_fork(after_in_parent=_count_fork)


class Lease:
    """The lease of one of the agent's sessions. All locks that a link got from the session share it."""

    ends = 0.0


class Link:
    """One connection. It is closed only with its last reference, so that no thread uses a reassigned descriptor."""

    def __init__(self, path: str, handle: Callable[[Link, Reply], None]) -> None:
        _links.add(self)
        forks = None
        while forks != _forks:
            # A child that is forked meanwhile may have an untracked copy of the socket.
            self.__del__()
            forks = _forks
            # gevent and eventlet leave this type alone. Their own sockets run Python code around each system call.
            self._socket = _socket.socket(_socket.AF_UNIX)
        self._socket.setblocking(False)
        self._socket.connect(path)
        self._poll = _poller(self._socket.fileno())
        self._handle = handle
        # The incomplete last line of the previous read, and then the data that has not been handled.
        self._chunks = [b""]
        self._loop: asyncio.AbstractEventLoop | None = None
        self._reader = self._new_reader()
        self.is_broken = False
        self.reads = 0
        self.leases: dict[int, Lease] = {}
        # Streams that the agent has reported, but that this process has forgotten.
        self.strays: set[int] = set()

    def __del__(self) -> None:
        if socket := vars(self).get("_socket"):
            with contextlib.suppress(OSError):
                socket.close()

    def send(self, line: str) -> bool:
        """Returns False if the socket is full or broken."""
        try:
            self._socket.send(line.encode(), _socket.MSG_NOSIGNAL)
        except (BlockingIOError, ConnectionError):
            return False
        return True

    def read(self, wait_ms: float = 0, is_ready: Callable[[], bool] = bool) -> bool | None:
        """Handles the agent's next replies, and waits up to `wait_ms` for them unless `is_ready()`.

        Returns whether there were replies, or None if another thread is reading or the reader needs `repair`.
        """
        try:
            return self._reader.send((wait_ms, is_ready))
        except (ValueError, StopIteration) as error:
            if error.__traceback__ and error.__traceback__.tb_next:
                raise  # from a signal handler
            return None

    def repair(self) -> None:
        """Replaces the reader if an exception has ended it. Only the background thread calls this."""
        if self._reader.gi_frame is None:  # type: ignore[attr-defined]
            self._reader = self._new_reader()

    def read_in(self, loop: asyncio.AbstractEventLoop) -> None:
        """Has an event loop read replies as they arrive, so that its tasks need no help from another thread."""
        if self._loop is not loop and not self.is_broken:
            loop.add_reader(self._socket.fileno(), self._read_for, loop)
            self._loop = loop

    def shut_down(self) -> None:
        self.is_broken = True
        with contextlib.suppress(OSError):
            self._socket.shutdown(_socket.SHUT_RDWR)
        self._loop = None

    def _read_for(self, loop: asyncio.AbstractEventLoop) -> None:
        if self.read() is None or self.is_broken:
            self._loop = None
            if not self.is_broken:
                # Another thread is reading, and the loop would spin until that thread has run.
                loop.call_later(_LOOP_PAUSE_SECONDS, self.read_in, loop)
            loop.remove_reader(self._socket.fileno())

    def _new_reader(self) -> Generator[bool, tuple[float, Callable[[], bool]], None]:
        reader = Link._read_on_request(weakref.proxy(self))
        next(reader)
        return reader

    def _read_on_request(self) -> Generator[bool, tuple[float, Callable[[], bool]], None]:
        has_read = False
        while True:
            wait_ms, is_ready = yield has_read
            # Until now, another reader could have handled the reply that the caller is waiting for.
            if self.is_broken or is_ready():
                has_read = False
            elif wait_ms and len(self._chunks) == 1 and not self._poll(wait_ms):
                has_read = False
            else:
                has_read = self._receive()

    def _receive(self) -> bool:
        chunks = self._chunks
        self.reads += 1
        try:
            # No bytecode runs between the system call and the storing of its result.
            chunks.extend(map(self._socket.recv, _RECEIVE_ONCE))
        except BlockingIOError:
            if len(chunks) == 1:
                return False
        except ConnectionError:
            chunks.append(b"")
        *lines, rest = b"".join(chunks).split(b"\n")
        for line in lines:
            if not self.is_broken:
                self._handle(self, _decode(line.decode())[0])
        if not chunks[-1]:
            self.is_broken = True
        chunks[:] = [rest]
        return True


def _poller(descriptor: int) -> Callable[[float], object]:
    """Returns a function that waits some milliseconds for input. With gevent or eventlet, it lets other threads run."""
    if not hasattr(select, "poll"):  # eventlet removes it
        return lambda wait_ms: select.select([descriptor], [], [], wait_ms / 1000)[0]
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return poll.poll
