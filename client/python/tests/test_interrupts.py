"""Interrupts a program at random points of taking and releasing a lock. GLOCKWORK_SEED repeats a run."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any

import pytest
from stage import Cluster, line, take, until

from glockwork import _client, locks

SEED = int(os.environ.get("GLOCKWORK_SEED", 1))
ROUNDS = 5000 if os.environ.get("GLOCKWORK_LONG") else 300
PACKAGE = os.path.dirname(locks.__file__)


class Interrupt(KeyboardInterrupt):
    pass


# The package catches these types for reasons of its own.
ERRORS: list[type[BaseException]] = [Interrupt, TimeoutError, ValueError]


def is_interruptible(frame: FrameType | None) -> bool:
    """Excludes the test's own bookkeeping, and the event loop, which does not survive every interruption."""
    return frame is not None and (frame.f_code.co_filename.startswith(PACKAGE) or frame.f_code.co_name == "block")


class Tracer:
    """Raises an exception before a random bytecode, which includes all points at which a signal handler can run."""

    def __init__(self, chance: random.Random) -> None:
        self.chance, self.steps, self.steps_max, self.stop_at = chance, 0, 1, 0

    def trace(self, frame: FrameType, event: str, _: object) -> Any:
        if not is_interruptible(frame):
            return None
        frame.f_trace_opcodes = True
        self.steps += 1
        if self.steps >= self.stop_at and event in ("call", "opcode"):
            raise self.chance.choice(ERRORS)("interrupted")
        return self.trace

    @contextlib.contextmanager
    def armed(self) -> Iterator[None]:
        self.steps, self.stop_at = 0, self.chance.randint(1, min(self.steps_max, 3000) * 5 // 4 + 20)
        sys.settrace(self.trace)
        try:
            yield
        finally:
            sys.settrace(None)
            self.steps_max = max(self.steps_max, self.steps * 2 if self.steps_max < 1000 else 0)


class Signaller:
    """Sends real signals in quick succession, so that some also hit the handling of an earlier exception."""

    def __init__(self, chance: random.Random) -> None:
        self.chance, self.is_armed, self.seconds = chance, False, 0.001

    def handle(self, _: int, frame: FrameType | None) -> None:
        if self.is_armed and is_interruptible(frame):
            raise self.chance.choice(ERRORS)("interrupted")

    @contextlib.contextmanager
    def armed(self) -> Iterator[None]:
        handler, began = signal.signal(signal.SIGALRM, self.handle), time.monotonic()
        self.is_armed = True
        alarm = signal.setitimer(signal.ITIMER_REAL, self.chance.uniform(1e-6, 1.2 * self.seconds), 1e-4)
        try:
            yield
            self.seconds = min(time.monotonic() - began, 0.01)
        finally:
            self.is_armed = False
            self.seconds = min(self.seconds * 1.05, 0.01)
            signal.setitimer(signal.ITIMER_REAL, *alarm)
            signal.signal(signal.SIGALRM, handler)


@pytest.mark.filterwarnings("ignore::RuntimeWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("uses_asyncio", [False, True], ids=["with", "async with"])
@pytest.mark.parametrize("kind", [Tracer, Signaller])
def test_no_interruption_leaks_a_lock_or_gives_it_two_holders(
    cluster: Cluster, kind: Callable[[random.Random], Any], uses_asyncio: bool
) -> None:
    chance, loop, is_over = random.Random(SEED), asyncio.new_event_loop(), threading.Event()
    interrupter = kind(chance)
    # The tokens of the lock "shared", at the start and the end of each block.
    tokens: list[int] = []
    # Exceptions keep their frames alive, and the locks with them.
    errors: list[BaseException] = []

    def block(name: str, seen: list[int]) -> None:
        with locks.hold(name) as lock:
            seen.append(lock.token)
            lock.store(b"value")
            seen.append(lock.token)

    async def async_block(name: str, seen: list[int]) -> None:
        async with locks.hold(name) as lock:
            seen.append(lock.token)
            await asyncio.sleep(0)
            seen.append(lock.token)

    async_block.__code__ = async_block.__code__.replace(co_name="block")

    def compete(host: str) -> None:
        while not is_over.wait(0.01):
            with locks.hold("shared", directory=cluster.directory / host) as lock:
                tokens.append(lock.token)
                time.sleep(0.001)
                tokens.append(lock.token)

    with locks.hold("bystander") as bystander, ThreadPoolExecutor() as pool, contextlib.closing(loop):
        competitors = [pool.submit(compete, host) for host in ("one", "two")]
        try:
            for number in range(ROUNDS):
                name, seen = ("shared", tokens) if chance.random() < 0.2 else (f"own {number}", [])
                task = loop.create_task(async_block(name, seen)) if uses_asyncio else None
                try:
                    with interrupter.armed():
                        loop.run_until_complete(task) if task else block(name, seen)
                except (Interrupt, TimeoutError, ValueError) as error:
                    assert error.args == ("interrupted",), f"seed {SEED}"
                    errors.append(error)
                    # The exception may have come from one of the loop's callbacks, and not from the task.
                    if task:
                        task.cancel()
                        # If the task had just ended, the callback that stops the loop is still queued. Let it run now.
                        loop.stop()
                        loop.run_forever()
                        loop.run_until_complete(asyncio.wait([task]))
        finally:
            is_over.set()
        [competitor.result() for competitor in competitors]
        until(lambda: cluster.locked_names() == ["bystander"])
        bystander.check()
    assert tokens == sorted(tokens) and len(errors) > ROUNDS // 20, f"seed {SEED}"
    until(lambda: not _client.client_of(None).streams)
    errors.clear()
    gc.collect()


def test_a_signal_handler_may_take_a_lock_while_the_main_thread_reads(cluster: Cluster) -> None:
    program = cluster.python("""
        import signal
        from glockwork import _link
        def handle(*_):
            with locks.hold("handler's"):
                print("handled")
        def receive(link, real=_link.Link._receive):
            if sys._getframe(2).f_back.f_code.co_name == "wait" and signal.getsignal(signal.SIGUSR1) is handle:
                signal.raise_signal(signal.SIGUSR1)
                signal.signal(signal.SIGUSR1, signal.SIG_IGN)
            return real(link)
        with locks.hold("bystander") as bystander:
            _link.Link._receive = receive
            signal.signal(signal.SIGUSR1, handle)
            while signal.getsignal(signal.SIGUSR1) is handle:
                with locks.hold("a", mode="PR"):
                    pass
            bystander.check()
        print("done")
    """)
    assert [line(program), line(program)] == ["handled", "done"]


def test_a_lock_that_is_entered_by_hand_stays_held(cluster: Cluster) -> None:
    holder = locks.hold("a")
    assert hasattr(holder, "__exit__")
    lock = holder.__enter__()
    del holder
    time.sleep(0.3)
    with ThreadPoolExecutor() as pool, pytest.raises(locks.LockBusy):
        pool.submit(take, timeout=0).result()
    lock._end()
