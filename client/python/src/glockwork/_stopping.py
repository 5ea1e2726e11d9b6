"""Stops a block whose lock is lost, before the cluster can grant the lock to another client.

The lease of a client ends 0.5 s before the cluster's. Like `dlm lock`, which sends SIGTERM and then SIGKILL, this
module first interrupts the block, and ends the process if the block still runs shortly before that margin is used up.
"""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import contextvars
import itertools
import os
import select
import signal
import sys
import threading
from collections.abc import Callable
from typing import Any, NoReturn

# The time from the loss of a lock until the end of the process.
STOP_SECONDS = 0.3

_task_numbers = itertools.count(1)
_known_task: contextvars.ContextVar[tuple[tuple[int, int], int]] = contextvars.ContextVar("glockwork")
# The real-time signal that interrupts the main thread: None until it is needed, and 0 if there is none.
_signal: int | None = None
_signalled: list[Block] = []
# The block that each thread or task is being driven out of. A second exception would interrupt its cleanup.
_unwinding: dict[tuple[int, int], Block] = {}

os.register_at_fork(after_in_child=_signalled.clear)
os.register_at_fork(after_in_child=_unwinding.clear)


def _install_handler() -> None:
    global _signal
    numbers = range(signal.SIGRTMAX - 1, signal.SIGRTMIN, -1)
    number = next((it for it in numbers if signal.getsignal(it) in (signal.SIG_DFL, _raise_in_main_thread)), 0)
    try:
        signal.signal(number, _raise_in_main_thread)
    except ValueError:  # no signal is free, or this is a subinterpreter
        number = 0
    _signal = number


def _raise_in_main_thread(*_: object) -> None:
    while _signalled:
        block = _signalled.pop()
        # A task that is suspended gets cancelled instead.
        if block.is_running() and block.claim():
            _signalled.clear()
            raise block.error


def _place() -> tuple[int, asyncio.AbstractEventLoop | None, asyncio.Task[Any] | None]:
    loop = asyncio._get_running_loop()
    return threading.get_ident(), loop, asyncio.current_task(loop) if loop else None


class Block:
    """The thread, green thread or asyncio task that has entered a `with` block."""

    error: Exception
    was_cancelled = False
    _has_ended: Callable[[], bool]
    _is_told = False
    _greenlet: Any = None

    def __init__(self, is_stoppable: bool) -> None:
        self.thread, self.loop, self.task = _place()
        self._key = key = (self.thread, id(self.task))
        # A pool's thread gets a new number for each request that brings its own context.
        known = _known_task.get(None)
        if known is None or known[0] != key:
            known = (key, next(_task_numbers))
            _known_task.set(known)
        self.number = known[1]
        # gevent and eventlet identify a green thread by the address of its greenlet.
        if (module := sys.modules.get("greenlet")) and id(current := module.getcurrent()) == self.thread:
            self._greenlet = current
        elif is_stoppable and _signal is None and self.thread == threading.main_thread().ident:
            _install_handler()

    def is_running(self) -> bool:
        """Returns whether the caller is the block's own thread or task."""
        thread, _, task = _place()
        return thread == self.thread and (self.task is None or task is self.task)

    def note_loss(self, error: Exception, has_ended: Callable[[], bool]) -> None:
        self.error, self._has_ended = error, has_ended

    def claim(self) -> bool:
        """Returns whether the block still needs an exception, which the caller must then raise in it."""
        other = _unwinding.get(self._key)
        if self._is_told or self._has_ended() or (other and not other._has_ended()):
            return False
        self._is_told, _unwinding[self._key] = True, self
        return True

    def forget(self) -> None:
        if _unwinding.get(self._key) is self:
            _unwinding.pop(self._key, None)

    def interrupt(self) -> None:
        """Asks the block to stop. Python offers no way to interrupt a thread other than the main thread."""
        if self._is_told:
            return
        if self.loop and self.task:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(self._cancel, self.task)
        elif self._greenlet:
            # Throwing switches away from the caller for good, so it gets a green thread of its own.
            _thread.start_new_thread(self._throw, ())
        is_main = self.thread == threading.main_thread().ident and not self._greenlet
        if is_main and _signal and signal.getsignal(_signal) is _raise_in_main_thread:
            _signalled.insert(0, self)
            signal.pthread_kill(self.thread, _signal)

    def _cancel(self, task: asyncio.Task[Any]) -> None:
        if self.claim():
            self.was_cancelled = task.cancel()

    def _throw(self) -> None:
        if not self._greenlet.dead and self.claim():
            self._greenlet.throw(self.error)

    def withdraw_cancellation(self) -> bool:
        """Undoes the cancellation of the task. Returns whether nobody else has cancelled it too."""
        self.was_cancelled = False
        # Python counts cancellations since 3.11.
        return not getattr(self.task, "uncancel", int)()


def end_process(error: Exception) -> NoReturn:
    try:
        line = f"glockwork: {error}; ending the process, because the block is still running (see on_lost)\n"
        if select.select([], [2], [], 0)[1]:
            os.write(2, line.encode())
    finally:
        os._exit(1)
