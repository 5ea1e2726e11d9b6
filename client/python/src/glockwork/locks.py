"""Holds a cluster-wide lock for a block of code.

    from glockwork import locks

    with locks.hold("nightly") as lock:
        for item in work:
            lock.check()
            storage.write(item, token=lock.token)
"""

from __future__ import annotations

import contextlib
import math
import os
import queue
import threading
import time
from collections.abc import Callable, Iterator

import grpc

from .hold_pb2 import HoldReply, HoldRequest

__all__ = ["AgentUnavailable", "Lock", "LockBusy", "LockError", "LockLost", "hold"]

_MODES = ("NL", "CR", "CW", "PR", "PW", "EX")
_RETRY_SECONDS = 0.05
# How long a waiting request waits for an agent that has gone to come back.
_RESTART_SECONDS = 20.0


class LockError(Exception):
    """The lock could not be taken or kept."""


class LockBusy(LockError, TimeoutError):
    """Others held the lock for the whole timeout."""


class LockLost(LockError):
    """The lock was lost while it was held. Another holder may have it now."""


class AgentUnavailable(LockError):
    """No agent runs, or it reaches no lock server."""


def _now() -> float:
    # Unlike time.monotonic, this clock counts while the machine is suspended.
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Lock:
    """A lock that `hold` has taken. Any thread may use it."""

    token: int
    """The fencing token. Storage that rejects smaller tokens than it has seen is safe from late writers."""
    value: bytes | None
    """The value block as of the grant, padded with zeros; None if its last writer was lost."""

    def __init__(self, request: HoldRequest, socket: str) -> None:
        self._request, self._socket = request, socket
        self._name = request.name.decode(errors="backslashreplace")
        self._changed = threading.Condition()
        self._messages: queue.SimpleQueue[HoldRequest | None] = queue.SimpleQueue()
        self._until = 0.0
        self._wanted = 0
        self._was_queued = self._is_granted = self._is_ending = self._has_ended = False
        self._error: Exception | None = None

    @property
    def wanted(self) -> str | None:
        """The strongest mode that others wait for, if any."""
        return _MODES[self._wanted - 1] if self._wanted else None

    def remaining(self) -> float:
        """Returns for how many seconds the lock is certain to be held. Once that is 0, it stays 0."""
        with self._changed:
            left = self._until - _now()
            if left <= 0 and self._is_granted and not self._is_ending:
                self._fail(self._lost("its lease was not renewed in time"))
            return 0.0 if self._error or self._is_ending else max(left, 0.0)

    def check(self) -> None:
        """Raises LockLost unless the lock is still held. Call it before each write that the lock protects."""
        if not self.remaining():
            raise self._error or self._lost("its block has ended")

    def store(self, value: bytes) -> None:
        """Leaves a value for the next holder. It needs the mode PW or EX, and is stored when the block ends."""
        if self._request.mode not in (HoldRequest.PW, HoldRequest.EX):
            raise ValueError("only a lock in PW or EX can store a value")
        with self._changed:
            self._request.value = value
            self._messages.put(HoldRequest(value=value))

    def _lost(self, why: str) -> LockLost:
        return LockLost(f'the lock "{self._name}" is lost: {why}')

    def _fail(self, error: Exception) -> None:
        with self._changed:
            self._error = self._error or error
            self._changed.notify_all()

    def _stream(self) -> None:
        """Makes one call, and follows its replies."""
        with self._changed:
            messages = self._messages = queue.SimpleQueue()
            messages.put(HoldRequest.FromString(self._request.SerializeToString()))
            if self._is_ending:
                messages.put(None)
        started = _now()
        try:
            # The default authority of a Unix socket is its path, which is not valid HTTP/2.
            with grpc.insecure_channel(f"unix:{self._socket}", [
                ("grpc.default_authority", "localhost"),
                ("grpc.use_local_subchannel_pool", 1),
            ]) as channel:
                call = channel.stream_stream(
                    "/glockwork.v1.Agent/Hold", HoldRequest.SerializeToString, HoldReply.FromString
                )
                for reply in call(iter(messages.get, None)):
                    self._hear(reply, started)
        finally:
            messages.put(None)

    def _hear(self, reply: HoldReply, started: float) -> None:
        with self._changed:
            self._was_queued = True
            if not reply.granted:
                return
            if self._is_granted:
                # A lock that has lapsed stays lost, even if a renewal comes late.
                self.remaining()
            else:
                self.token, self.value = reply.token, reply.value if reply.value_valid else None
                self._request.ticket, self._is_granted = reply.ticket, True
            self._until = max(self._until, started + reply.believe_ms / 1000)
            self._wanted = reply.wanted
            self._changed.notify_all()

    def _run(self) -> None:
        """Repeats the call while the agent restarts."""
        limit = _now() + self._request.limit_ms / 1000
        give_up = 0.0
        try:
            while True:
                try:
                    return self._stream()
                except grpc.RpcError as error:
                    if self._was_queued:
                        self._was_queued, give_up = False, _now() + _RESTART_SECONDS
                    goes_on = _now() < (self._until if self._is_granted else give_up)
                    if error.code() != grpc.StatusCode.UNAVAILABLE or not goes_on:
                        return self._fail(self._explain(error))
                if self._request.HasField("limit_ms"):
                    self._request.limit_ms = max(0, math.ceil((limit - _now()) * 1000))
                time.sleep(_RETRY_SECONDS)
        finally:
            with self._changed:
                self._has_ended = True
                if not self._is_ending:
                    self._fail(self._lost("the agent has ended its stream"))
                self._changed.notify_all()

    def _explain(self, error: grpc.RpcError) -> Exception:
        code, why = error.code(), error.details() or ""
        if code == grpc.StatusCode.INVALID_ARGUMENT:
            return ValueError(why)
        if code == grpc.StatusCode.UNAVAILABLE and "dlm status" not in why:
            why = f"no agent answers at {self._socket}; start dlm agent, or set GLOCKWORK_AGENT"
        if self._is_granted:
            return self._lost(why)
        kinds = {grpc.StatusCode.ALREADY_EXISTS: LockBusy, grpc.StatusCode.UNAVAILABLE: AgentUnavailable}
        return kinds.get(code, LockError)(f'cannot take the lock "{self._name}": {why}')

    def _watch(self, on_lost: Callable[[], object]) -> None:
        with self._changed:
            while left := self.remaining():
                # The wait's own clock stops during suspend.
                self._changed.wait(min(left, 0.1))
            if self._is_ending:
                return
        on_lost()

    def _end(self) -> None:
        """Gives the lock back, and waits for that as long as the lease lasts."""
        with self._changed:
            left, self._is_ending = self.remaining(), True
            self._messages.put(None)
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._has_ended, left)


@contextlib.contextmanager
def hold(
    name: str | bytes,
    *,
    lockspace: str = "default",
    mode: str = "EX",
    timeout: float | None = None,
    on_lost: Callable[[], object] | None = None,
    directory: str | os.PathLike[str] | None = None,
) -> Iterator[Lock]:
    """Waits for a lock, and holds it until the block ends.

    Args:
        name: The lock's name, 1 to 64 bytes.
        mode: "EX" excludes all others and "PR" only writers. NL, CR, CW and PW are as in fs/dlm.
        timeout: Seconds to wait in the lock's queue. 0 only tries; None has no limit.
        on_lost: Is called on another thread as soon as the lock is lost.
        directory: The agent's directory. The default is $GLOCKWORK_AGENT, or /run/glockwork.

    Raises:
        LockBusy, AgentUnavailable, LockError: The lock was not granted.
        LockLost: The lock was lost before the block ended.
    """
    if mode.upper() not in _MODES:
        raise ValueError(f"there is no mode {mode!r}; choose one of {', '.join(_MODES)}")
    if timeout is not None and not timeout >= 0:
        raise ValueError("the timeout must be 0 or more seconds, or None")
    request = HoldRequest(
        lockspace=lockspace,
        name=name.encode() if isinstance(name, str) else name,
        mode=mode.upper(),
        limit_ms=None if timeout is None else math.ceil(min(timeout * 1000, 2.0**53)),
    )
    directory = directory or os.environ.get("GLOCKWORK_AGENT") or "/run/glockwork"
    lock = Lock(request, os.path.abspath(os.path.join(directory, "hold")))
    threading.Thread(target=lock._run, name="glockwork", daemon=True).start()
    try:
        with lock._changed:
            lock._changed.wait_for(lambda: lock._is_granted or lock._error)
        lock.check()
        if on_lost:
            threading.Thread(target=lock._watch, args=[on_lost], name="glockwork", daemon=True).start()
        yield lock
        lock.check()
    finally:
        lock._end()
    # The agent refuses a value that is too long only when it is to store it.
    if isinstance(lock._error, ValueError):
        raise lock._error
