"""Holds a cluster-wide lock for a block of code.

    from glockwork import locks

    with locks.hold("nightly") as lock:  # or: async with
        for item in work:
            storage.write(item, token=lock.token)

If the lock is lost, the block is stopped before another client can get the lock: its task is cancelled, or `LockLost`
is raised in the main thread. If the block runs in another thread, or does not end at once, the process is ended.

All locks of a process share one connection to the agent, and one background thread.
"""

from __future__ import annotations

import asyncio
import copy
import functools
import math
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from glockwork._client import CATCH_UP_SECONDS, Stream, client_of
from glockwork._client import now as _now
from glockwork._decorator import decorate
from glockwork._errors import AgentUnavailable, LockBusy, LockError, LockLost, OwnLock
from glockwork._link import Lease, Link, Reply
from glockwork._stopping import STOP_SECONDS, Block, end_process

__all__ = ["AgentUnavailable", "Lock", "LockBusy", "LockError", "LockLost", "OwnLock", "hold"]

_MODES = ("NL", "CR", "CW", "PR", "PW", "EX")
_EXCLUDES = {"NL": "", "CR": "EX", "CW": "PR PW EX", "PR": "CW PW EX", "PW": "CW PR PW EX", "EX": "CR CW PR PW EX"}
_NOT_RENEWED = "its lease was not renewed in time"
_RENEWAL_POLL_SECONDS = 0.005

_Function = TypeVar("_Function", bound=Callable[..., Any])
_Held = TypeVar("_Held", bound="_Grant")


class _Grant(Stream):
    """What a lock and a leadership have in common."""

    token: int
    """The fencing token. Storage that rejects smaller tokens than it has seen is safe from late writers."""

    _action = "take the lock"
    # Further fields of the request's line.
    _fields = ""
    _lease = Lease()
    _state: Reply
    _stored: bytes | None = None
    # The `with` statement's reference to its exit method. See _Exit.
    _statement: Callable[[], object] | None = None
    _blocks_loop = False
    _ended_at = math.inf
    _stop_at: float | None = None

    def __init__(self, asked: _Holder[Any]) -> None:
        Stream.__init__(self, client_of(asked._directory), asked._lockspace or "default", asked._name, asked._timeout)
        self._mode, self._on_lost = asked._mode.upper(), asked._on_lost
        if self._mode not in _MODES:
            raise ValueError(f"there is no mode {asked._mode!r}; choose one of {', '.join(_MODES)}")
        self._block = Block(is_stoppable=self._on_lost is None)

    def remaining(self) -> float:
        """Returns for how many seconds the lock is certain to be held. Once that is 0, it stays 0."""
        give_up_at = None
        while not self._error and not self._is_ending and os.getpid() == self._client.process:
            at = _now()
            if (left := self._lease.ends - at) > 0:
                return 0.0 if self._error else left
            # If the process was stalled, the background thread has yet to ask the agent for the lease.
            if give_up_at is None:
                give_up_at = at + 2 * CATCH_UP_SECONDS
                self._client.ask_for_help()
            elif at >= give_up_at and self._client.has_caught_up(at):
                self._fail(LockLost, _NOT_RENEWED)
            time.sleep(_RENEWAL_POLL_SECONDS)
        return 0.0

    def check(self) -> None:
        """Raises LockLost unless this process still holds the lock.

        A process that was stopped for longer than a lease keeps its lock. This call then waits up to 2 s for the agent
        to confirm that.
        """
        if self.remaining():
            return
        if os.getpid() != self._client.process:
            raise self._lost(f"it belongs to process {self._client.process}, and a forked child must take its own")
        if self._error and self._is_granted and self._block.is_running():
            self._block.note_loss(self._error, self._has_left_block)
            self._block.claim()
        raise self._error or self._lost("its block has ended")

    def _lost(self, why: str) -> LockLost:
        return LockLost(f'the lock "{self._title()}" is lost: {why}')

    def _has_left_block(self) -> bool:
        return self._is_ending or (self._statement is not None and self._statement() is None)

    def _request(self, at: float) -> str:
        line = f'{self._head},"mode":{_MODES.index(self._mode) + 1},"task":{self._block.number}{self._fields}'
        if self._is_granted:
            line += f',"ticket":{self._state["ticket"]}'
        elif self._timeout is not None:
            left = max(self._timeout - (at - self._began), 0)
            line += f',"limit_ms":{math.ceil(min(left * 1000, 2.0**53))}'
        return f'{line},"clock_ms":{int(at * 1000)}}}\n'

    def _release(self) -> str:
        if self._stored is None or self._error:
            return f'{{"stream":{self._number}}}\n'
        return f'{{"stream":{self._number},"value":{list(self._stored)}}}\n'

    def _handle(self, link: Link, reply: Reply) -> None:
        if not reply["granted"]:
            self._is_queued = True
            return self._refuse_own_lock()
        if not self._is_granted:
            self.token, self._state = reply["token"], reply
        elif self.token != reply["token"]:
            return self._fail(LockLost, "the agent has granted it anew")
        lease = link.leases.get(reply["session"]) or link.leases.setdefault(reply["session"], Lease())
        lease.ends = max(lease.ends, self._lease.ends, reply["believe_ms"] / 1000)
        if lease.ends < _now() + CATCH_UP_SECONDS / 4:
            # The request or this reply was delayed, so the lease may be much longer.
            self._client.allow_catching_up()
        self._lease, self._state["wanted"] = lease, reply["wanted"]
        # A request that has timed out stays failed.
        self._is_granted = self._is_granted or not self._error
        self._notify()

    def _refuse_own_lock(self) -> None:
        """Fails a queued request if its own thread or task would have to release the lock."""
        block = self._block
        for other in list(self._client.streams.values()):
            if other._name != self._name or other._lockspace != self._lockspace or not isinstance(other, _Grant):
                continue
            if other is self or other._mode not in _EXCLUDES[self._mode] or other._has_left_block():
                continue
            if other._block.number == block.number:
                return self._fail(OwnLock, "this thread or task holds it already; pass that lock on instead")
            if self._blocks_loop and block.loop and other._block.loop is block.loop:
                return self._fail(OwnLock, "`with` would stop the task that has it; use `async with`")

    def _fail(self, kind: type[Exception], why: str) -> None:
        if not self._is_granted:
            return Stream._fail(self, kind, why)
        if self._ended_at < self._lease.ends:
            # The lock has covered the whole block, and only its release is unconfirmed.
            return self._finish()
        self._error = self._error or self._lost(why)
        self._notify()
        self._client.ask_for_help()

    def _watch(self, at: float) -> float:
        if not self._is_ending and self._has_left_block():
            self._ended_at, self._is_ending = at, True
        if not self._is_granted:
            return Stream._watch(self, at)
        if not self._error:
            if at < self._lease.ends:
                return self._lease.ends
            if self._has_ended or not self._client.has_caught_up(at):
                return math.inf
            self._fail(LockLost, _NOT_RENEWED)
        return self._stop_block(self._error, at) if self._error else math.inf

    def _stop_block(self, error: Exception, at: float) -> float:
        """Reacts to the loss of the lock, until its block has ended. Returns when to continue."""
        if self._stop_at is None:
            self._stop_at = at + STOP_SECONDS
            self._block.note_loss(error, self._has_left_block)
            if self._on_lost:
                threading.Thread(target=self._on_lost, name="glockwork", daemon=True).start()
        if self._is_ending:
            self._block.forget()
            if self._has_ended:
                self._forget()
        elif not self._on_lost:
            if at >= self._stop_at:
                end_process(error)
            self._block.interrupt()
            return self._stop_at
        return math.inf

    def _end(self) -> bool:
        """Starts to release the lock, or to leave its queue. Returns whether to wait for the agent's reply."""
        if not self._is_ending:
            self._ended_at = _now()
        self._client.end(self)
        return self._is_granted and os.getpid() == self._client.process and not sys.is_finalizing()

    def _report_loss(self, kind: type[BaseException] | None) -> None:
        """Raises LockLost at the end of a block that its lock has not covered."""
        if self._block.was_cancelled and self._block.withdraw_cancellation() and kind is asyncio.CancelledError:
            kind = None
        if kind is None:
            if os.getpid() != self._client.process:
                self.check()
            if self._error:
                raise self._error


class Lock(_Grant):
    """A lock that `hold` has taken. Any thread of the process may use it."""

    @property
    def value(self) -> bytes | None:
        """The value block as of the grant, padded with zeros; None if its last writer was lost."""
        return None if self._state["value"] is None else bytes(self._state["value"])

    @property
    def wanted(self) -> str | None:
        """The strongest mode that others wait for, if any. A waiter that has left counts for about a second more."""
        wanted: int = self._state["wanted"]
        return _MODES[wanted - 1] if wanted else None

    def store(self, value: bytes) -> None:
        """Leaves a value for the next holder. It needs the mode PW or EX, and is stored when the block ends.

        Raises:
            ValueError: The value does not fit the lockspace's value blocks. An earlier value is kept.
        """
        if self._mode not in ("PW", "EX"):
            raise ValueError("only a lock in PW or EX can store a value")
        if os.getpid() != self._client.process:
            self.check()
        value, limit = bytes(memoryview(value)), self._state["value_bytes"]
        if len(value) > limit:
            raise ValueError(f"the value has {len(value)} bytes, but this lockspace's value blocks hold only {limit}")
        self._stored = value


class _Exit:
    """Binds an exit method so that the background thread can tell when its `with` statement is over.

    A signal handler can raise an exception after the last `try` of `__enter__`, or before the first line of `__exit__`.
    No Python code can catch such an exception. But the statement looks its exit method up before it enters, and holds
    the only reference to the result until it is left, in whichever way. A weak reference shows that.
    """

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, holder: _Holder[Any] | None, _: object = None) -> Callable[..., Any]:
        if holder is None:
            return self._method
        bound = functools.partial(self._method, holder)
        holder._statement = weakref.ref(bound)
        return bound


class _Holder(Generic[_Held]):
    """The context manager and decorator behind `hold` and `campaign`."""

    _kind: Callable[[Any], _Held]
    _name: str | bytes
    _lockspace: str
    _mode: str
    _timeout: float | None
    _on_lost: Callable[[], object] | None
    _directory: str | os.PathLike[str] | None
    _unused: list[bool]
    _statement: Callable[[], object] | None = None

    def _new_lock(self) -> _Held:
        if not self._unused:
            raise RuntimeError(f"this {type(self).__name__} has been used; call {type(self).__name__}() for each block")
        self._unused.pop()
        self._lock = lock = self._kind(self)
        if (statement := self._statement) and statement():
            lock._statement = statement
        return lock

    def __enter__(self) -> _Held:
        lock = self._new_lock()
        try:
            lock._blocks_loop = True
            lock._client.start(lock)
            lock._client.wait(lock)
            lock.check()
        except BaseException:
            lock._end()
            raise
        return lock

    async def __aenter__(self) -> _Held:
        lock = self._new_lock()
        try:
            lock._client.start(lock)
            await lock._client.wait_async(lock)
            lock.check()
        except BaseException:
            lock._end()
            raise
        return lock

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        lock = self._lock
        try:
            waits = lock._end()
        finally:
            lock._is_ending = True
        if waits:
            lock._client.wait(lock)
        lock._report_loss(kind)

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        lock = self._lock
        try:
            waits = lock._end()
        finally:
            lock._is_ending = True
        # A coroutine that is being closed may not wait.
        if waits and kind is not GeneratorExit:
            await lock._client.wait_async(lock)
        lock._report_loss(kind)

    if not TYPE_CHECKING:
        __exit__, __aexit__ = _Exit(__exit__), _Exit(__aexit__)

    def _another(self) -> _Holder[_Held]:
        another = copy.copy(self)
        another._unused = [True]
        return another

    def __call__(self, function: _Function) -> _Function:
        """Returns a function that holds the lock during each call of `function`.

        A coroutine or generator holds it from its first step to its end, and a context manager for its whole block.
        """
        return cast(_Function, decorate(self._another, function))


class hold(_Holder[Lock]):
    """Waits for a lock, and holds it until the block ends. Use it in `with`, in `async with`, or as a decorator.

    However short the timeout is, the agent has at least 1.5 s to reply, and a request is repeated for at least a second
    while the servers recover. Without a timeout, `hold` logs a warning after 20 s, and fails at once only if the
    agent's directory does not exist.

    If a decorated function returns a coroutine, a generator or a context manager without public attributes, the lock is
    released after the call, and is taken again while that object is in use.

    Args:
        name: The lock's name, 1 to 64 bytes.
        mode: "EX" excludes all others and "PR" only writers. NL, CR, CW and PW are as in fs/dlm.
        timeout: Seconds to wait for the agent, its servers and the lock. 0 only tries; None has no limit.
        on_lost: Called on another thread as soon as the lock is lost. The block is then not stopped.
        directory: The agent's directory. The default is $GLOCKWORK_AGENT, or /run/glockwork.

    Raises:
        LockBusy, OwnLock, AgentUnavailable, LockError: The lock was not granted.
        LockLost: The lock was lost before the block ended.
    """

    _kind = Lock

    def __init__(
        self,
        name: str | bytes,
        *,
        lockspace: str = "default",
        mode: str = "EX",
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
        directory: str | os.PathLike[str] | None = None,
    ) -> None:
        self._name, self._lockspace, self._mode = name, lockspace, mode
        self._timeout, self._on_lost, self._directory = timeout, on_lost, directory
        self._unused = [True]
