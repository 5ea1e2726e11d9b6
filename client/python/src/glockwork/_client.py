"""A process's one connection to an agent, and the requests on it.

A caller sends its own request and reads its own reply, because handing either to another thread would cost more than
the lock itself. One background thread does everything else: it connects, renews the lease, repeats requests after a
restart of the agent, and reads for callers that wait long.

An exception from a signal handler can stop a caller at any point. So a caller first records in its `Stream` what it
wants, and only then acts. The background thread completes whatever is missing, and every step is safe to repeat.

A caller also waits for the reply to its release. Not waiting would be faster, but a trylock on another host could then
fail after the block has ended.
"""

from __future__ import annotations

import _thread
import asyncio
import contextlib
import functools
import itertools
import json
import logging
import math
import os
import sys
import threading
import time
from collections.abc import Callable

from glockwork import _link
from glockwork._errors import AgentUnavailable, LockBusy, LockError
from glockwork._link import Link, Reply

# How long a caller waits for its reply before it leaves the reading to the background thread.
_OWN_WAIT_MS = 5
# The longest sleep of the background thread. It is short because a sleep's clock stops during suspend.
_TICK_SECONDS = 0.1
# The sleep of the background thread if the socket is full, or if a caller is reading.
_RETRY_SECONDS = 0.005
# A longer gap between two iterations of the background thread means that this process was stalled.
_STALL_SECONDS = 0.3
# How long a process that was stalled past its lease waits for a reply from the agent.
CATCH_UP_SECONDS = 1.0
# The minimum time that the agent gets to reply, however short the timeout is.
_ANSWER_SECONDS = 1.5
# A request without a timeout logs a warning when it has waited this long for the agent or its servers.
_WARNING_SECONDS = 20.0
# After this many ticks without progress, a caller counts as stuck in the middle of a read.
_STUCK_TICKS = 8
_IDLE_TICKS = 10
_READS_AT_ONCE_MAX = 256

# Unlike time.monotonic, this clock counts while the host is suspended.
now: Callable[[], float] = functools.partial(time.clock_gettime, time.CLOCK_BOOTTIME)

_log = logging.getLogger("glockwork")
_numbers = itertools.count(1)
_clients: dict[object, Client] = {}


def _forget_parent() -> None:
    _clients.clear()
    _link.close_inherited()


os.register_at_fork(after_in_child=_forget_parent)


def client_of(directory: str | os.PathLike[str] | None) -> Client:
    """Returns this process's client of the agent in `directory`."""
    directory = directory or os.environ.get("GLOCKWORK_AGENT") or "/run/glockwork"
    client = _clients.get(directory)
    if client is None:
        directory = os.path.abspath(directory)
        client = _clients.get(directory) or _clients.setdefault(directory, Client(directory))
    if client.process != os.getpid():  # C code has forked without running Python's hooks
        _forget_parent()
        return client_of(directory)
    return client


@functools.lru_cache(maxsize=256)
def _quote(lockspace: str) -> str:
    if len(lockspace.encode()) > 64:
        raise ValueError("the lockspace needs a name of 1 to 64 bytes")
    return json.dumps(lockspace)


def to_bytes(text: str | bytes) -> bytes:
    return text.encode() if isinstance(text, str) else bytes(memoryview(text))


def _open(gate: threading.Lock) -> None:
    with contextlib.suppress(RuntimeError):  # it is open already
        gate.release()


def _resolve(future: asyncio.Future[None]) -> None:
    loop = future.get_loop()
    if asyncio._get_running_loop() is not loop:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(_resolve, future)
    elif not future.done():
        future.set_result(None)


class Stream:
    """One request to the agent, from its first line to the agent's last."""

    _action: str
    """The request in words, for messages."""
    # The links on which the request and its release were sent.
    _link: Link | None = None
    _released_on: Link | None = None
    _must_repeat = False
    # Whether the agent has confirmed that the request waits, and when that was last true.
    _is_queued = False
    _queued_until = 0.0
    _is_granted = _is_ending = _has_ended = _has_warned = False
    _why_unserved = "the agent or its servers do not respond, or are recovering; see dlm status"
    _error: Exception | None = None
    _wake: Callable[[], object] | None = None

    def __init__(self, client: Client, lockspace: str, name: str | bytes, timeout: float | None) -> None:
        if timeout is not None and not timeout >= 0:
            raise ValueError("the timeout must be 0 or more seconds, or None")
        self._name = name = to_bytes(name)
        if not 0 < len(name) <= 64:
            raise ValueError("the lock needs a name of 1 to 64 bytes")
        self._client, self._lockspace, self._timeout = client, lockspace, timeout
        self._number, self._began = next(_numbers), now()
        self._head = f'{{"stream":{self._number},"lockspace":{_quote(lockspace)},"name":{list(name)}'

    def _request(self, at: float) -> str:
        """Returns the request's line, which is sent at the time `at` or later."""
        raise NotImplementedError

    def _release(self) -> str:
        return f'{{"stream":{self._number}}}\n'

    def _handle(self, link: Link, reply: Reply) -> None:
        """Applies a reply other than the last. It may see a reply twice."""
        raise NotImplementedError

    def _watch(self, at: float) -> float:
        """Checks the stream's deadlines on the background thread. Returns when they need the next check."""
        if self._error or self._is_ending:
            return math.inf
        if self._is_queued:
            self._queued_until = at
        if self._timeout is None:
            if at > max(self._began, self._queued_until) + _WARNING_SECONDS and not self._has_warned:
                self._has_warned = True
                _log.warning("still waiting for the lock %r: %s", self._title(), self._why_unserved)
        elif self._client.has_read and at > self._began + self._timeout + 2 * _TICK_SECONDS:
            if self._is_queued:
                self._fail(LockBusy, "the lock is held by others; try again later, or wait longer")
            elif at > self._began + _ANSWER_SECONDS:
                self._fail(AgentUnavailable, self._why_unserved)
        return math.inf

    def _is_ready(self) -> bool:
        """Returns whether the caller's wait for the grant, or later for the release, is over."""
        return self._has_ended or self._error is not None or (self._is_granted and not self._is_ending)

    def _title(self) -> str:
        return self._name.decode(errors="backslashreplace")

    def _notify(self) -> None:
        if wake := self._wake:
            wake()

    def _fail(self, kind: type[Exception], why: str) -> None:
        self._error = self._error or kind(f'cannot {self._action} "{self._title()}": {why}')
        self._notify()

    def _handle_outage(self, why: str, is_hopeless: bool = False) -> None:
        """Notes that no agent can serve the request for now, and fails the request if its time is up."""
        self._is_queued, self._why_unserved = False, why
        is_over = is_hopeless if self._timeout is None else now() >= self._began + self._timeout
        if is_over and not self._is_granted:
            self._fail(AgentUnavailable, why)

    def _handle_end(self, end: str, why: str) -> None:
        if end == "unavailable" or (end == "lost" and not self._is_granted):
            self._must_repeat, self._released_on = True, None
            return self._handle_outage(why)
        if end != "released":
            self._fail({"busy": LockBusy, "invalid": ValueError}.get(end, LockError), why)
        self._finish()

    def _finish(self) -> None:
        """Notes that the agent no longer has the stream."""
        self._has_ended = True
        self._notify()
        # A lost lock stays until its block has been stopped.
        if not (self._is_granted and self._error):
            self._forget()

    def _forget(self) -> None:
        self._client.streams.pop(self._number, None)
        self._client._sleepers.discard(self)
        self._link = self._released_on = None


class Client:
    """The streams of this process at one agent, and their background thread."""

    def __init__(self, directory: str) -> None:
        self.process = os.getpid()
        self.streams: dict[int, Stream] = {}
        # Whether the background thread has handled all replies that had arrived when its current iteration began.
        self.has_read = False
        self._directory = directory
        self._link: Link | None = None
        # The background thread sleeps on this gate, and reads for the streams whose callers sleep.
        self._gate = threading.Lock()
        self._sleepers: set[Stream] = set()
        # The streams that tasks wait for.
        self._awaited: set[Stream] = set()
        self._threads: dict[int, int] = {}
        self._has_thread = self._has_work = False
        self._is_idle = True
        self._idle_ticks = self._stuck_ticks = self._reads = 0
        self._catch_up_until = 0.0
        # The last ping's clock, and the time after it was sent. Also the newest clock in a reply to a ping.
        self._pinged_ms = self._answered_ms = 0
        self._pinged_at = 0.0
        self._unreachable_since = math.inf

    # The callers' side.

    def start(self, stream: Stream) -> None:
        stream._link = link = self._link
        self.streams[stream._number] = stream
        self._idle_ticks = 0
        if self._is_idle or link is None:
            self.ask_for_help()
        if link and not link.send(stream._request(stream._began)):
            stream._link = None
            self.ask_for_help()

    def end(self, stream: Stream) -> None:
        """Starts to release a lock, or to withdraw a request."""
        stream._is_ending = True
        if stream._has_ended or self.process != os.getpid():
            return
        link = stream._link
        if link and not stream._must_repeat and link.send(stream._release()):
            stream._released_on = link
        elif not sys.is_finalizing():
            self.ask_for_help()

    def ask_for_help(self) -> None:
        """Has the background thread check all streams now."""
        self._has_work = True
        if not self._has_thread:
            # Unlike threading.Thread.start, this takes no mutex. If it runs twice, the second thread exits.
            _thread.start_new_thread(self._run, ())
            self._has_thread = True
        _open(self._gate)

    def wait(self, stream: Stream) -> None:
        """Blocks until the stream is ready."""
        is_ready = stream._is_ready
        while not is_ready() and (link := stream._link) and link.read(_OWN_WAIT_MS, is_ready):
            pass
        if self._sleepers:
            _open(self._gate)
        if is_ready():
            return
        if self._threads.get(0) == threading.get_ident():
            # The garbage collector has run a finalizer on the background thread, which cannot wait for itself.
            if not stream._is_granted:
                stream._fail(LockError, "a finalizer cannot wait for a lock")
            return
        gate = threading.Lock()
        stream._wake = functools.partial(_open, gate)
        try:
            self._sleepers.add(stream)
            _open(self._gate)
            while not is_ready():
                gate.acquire()
        finally:
            self._sleepers.discard(stream)

    async def wait_async(self, stream: Stream) -> None:
        loop = asyncio.get_running_loop()
        try:
            self._awaited.add(stream)
            while True:
                future = loop.create_future()
                stream._wake = functools.partial(_resolve, future)
                if stream._is_ready():
                    return
                if (link := stream._link) and not self._sleepers:
                    link.read_in(loop)
                else:
                    self._sleepers.add(stream)
                    _open(self._gate)
                await future
        finally:
            stream._wake = None
            self._awaited.discard(stream)
            self._sleepers.discard(stream)

    # The side of whichever thread reads.

    def _handle(self, link: Link, reply: Reply) -> None:
        if stream := self.streams.get(reply.get("stream", 0)):
            if "end" in reply:
                stream._handle_end(reply["end"], reply["why"])
            else:
                stream._handle(link, reply)
        elif "ping" in reply:
            if lease := link.leases.get(reply["session"]):
                lease.ends = max(lease.ends, reply["believe_ms"] / 1000)
            self._answered_ms = max(self._answered_ms, reply["ping"])
        elif "stream" not in reply:
            why = reply["why"] if "end" in reply else "the agent is older than this package; upgrade it"
            for stream in list(self.streams.values()):
                if not stream._is_granted:
                    stream._fail(LockError if reply.get("end") == "refused" else AgentUnavailable, why)
            link.shut_down()
        elif "end" not in reply:
            link.strays.add(reply["stream"])

    def allow_catching_up(self) -> None:
        """Gives the agent time to renew a lease that has run out only because this process was stalled."""
        self._catch_up_until = now() + CATCH_UP_SECONDS

    # The background thread's side.

    def is_silent_for(self, seconds: float, at: float) -> bool:
        """Returns whether the agent has been unreachable, or has left a ping without a reply, for that long."""
        is_pending = self._answered_ms < self._pinged_ms
        since = min(self._unreachable_since, self._pinged_at if is_pending else math.inf)
        return self.has_read and at >= since + seconds

    def has_caught_up(self, at: float) -> bool:
        """Returns whether the leases are as recent as the agent could have made them."""
        return at >= self._catch_up_until or self.is_silent_for(CATCH_UP_SECONDS, at)

    def _run(self) -> None:
        if self._threads.setdefault(0, threading.get_ident()) != threading.get_ident():
            return
        try:
            self._serve()
        finally:
            # With green threads, a signal handler can raise its exception here.
            if self.process == os.getpid() and not sys.is_finalizing():
                self._threads.clear()
                _thread.start_new_thread(self._run, ())

    def _serve(self) -> None:
        last = tick_at = due_at = -math.inf
        self._is_idle = False
        # A green thread also runs in a forked child, which must leave its parent's locks alone.
        while self.process == os.getpid():
            at = now()
            if at - last > _STALL_SECONDS:
                self.allow_catching_up()
            last = at
            if at >= tick_at:
                tick_at = due_at = at + _TICK_SECONDS
                self._has_work = True
                self._tick()
            if self._has_work or at >= due_at:
                self._has_work = False
                due_at = min(tick_at, self._maintain(at))
            self._sleep(max(due_at - now(), 0))

    def _tick(self) -> None:
        self._idle_ticks = 0 if self.streams or self._awaited else self._idle_ticks + 1
        for stream in list(self._awaited):
            # An exception from a signal handler may have ended the callback that was to wake the task.
            if stream._is_ready():
                stream._notify()
                if stream._wake is None:
                    self._awaited.discard(stream)
        if link := self._link:
            self._stuck_ticks = 0 if link.reads != self._reads else self._stuck_ticks + 1
            self._reads = link.reads
            # A signal handler or a debugger can stop a caller in the middle of a read. Tickets keep the locks.
            if self._stuck_ticks >= _STUCK_TICKS:
                link.shut_down()

    def _sleep(self, seconds: float) -> None:
        if self._idle_ticks >= _IDLE_TICKS and not (self._link and self._link.strays):
            self._is_idle = True
            if not self.streams:
                self._gate.acquire()
            self._is_idle, self._idle_ticks = False, 0
        elif self._sleepers and not self._has_work and self._link and not self._link.is_broken:
            if self._read(self._link, seconds * 1000) is None:
                self._gate.acquire(timeout=min(seconds, _RETRY_SECONDS))
        else:
            self._gate.acquire(timeout=seconds)

    def _read(self, link: Link, wait_ms: float = 0) -> bool | None:
        try:
            link.repair()
            return link.read(wait_ms)
        except (OSError, ValueError, KeyError) as error:
            self._handle(link, {"end": "", "why": f"cannot read the agent's reply ({error!r}); upgrade the agent"})
            return False

    def _maintain(self, at: float) -> float:
        """Brings the agent up to date with all streams, and checks their deadlines. Returns when to do it again."""
        self.has_read = True
        if link := self._link:
            results = (self._read(link) for _ in range(_READS_AT_ONCE_MAX))
            self.has_read = next((it for it in results if not it), None) is False
            if link.is_broken:
                link.shut_down()
                self._link = None
        streams = list(self.streams.values())
        if streams and not self._link:
            self._connect(streams)
        link, due_at, has_room = self._link, math.inf, True
        for stream in streams:
            due_at = min(due_at, stream._watch(at))
            if stream._is_ending or stream._link is not link or stream._must_repeat:
                has_room = self._update(stream, link if has_room else None) and has_room
        if link and has_room:
            has_room = self._send_own_lines(link, at, bool(streams))
        return due_at if has_room or not link else min(due_at, at + _RETRY_SECONDS)

    def _connect(self, streams: list[Stream]) -> None:
        path = os.path.join(self._directory, "hold")
        try:
            self._link = Link(path, self._handle)
            self._unreachable_since, self._answered_ms, self._stuck_ticks = math.inf, self._pinged_ms, 0
        except OSError:
            self._unreachable_since = min(self._unreachable_since, now())
            # Without its directory, no agent has run here since the host started.
            is_hopeless = not os.path.isdir(self._directory)
            for stream in streams:
                stream._handle_outage(
                    f"no agent responds at {path}; start dlm agent, or set GLOCKWORK_AGENT", is_hopeless
                )

    def _update(self, stream: Stream, link: Link | None) -> bool:
        """Sends the lines that the agent lacks for a stream. Returns False if some are left."""
        if stream._has_ended:
            return True
        if stream._must_repeat or stream._link is None or stream._link is not self._link:
            stream._is_queued = False
            if stream._error or (stream._is_ending and not stream._is_granted):
                stream._finish()
                return True
            stream._must_repeat = False
            is_sent = link is not None and _send(link, stream._request(now()))
            stream._link = link if is_sent else None
            if not is_sent:
                return False
            # A task that waited for the previous link has to wait for this one.
            stream._notify()
        if stream._is_ending and stream._released_on is not self._link:
            if link is None or not _send(link, stream._release()):
                return False
            stream._released_on = link
        return True

    def _send_own_lines(self, link: Link, at: float, needs_ping: bool) -> bool:
        for number in list(link.strays):
            if not _send(link, f'{{"stream":{number}}}\n'):
                return False
            link.strays.discard(number)
        clock_ms = int(at * 1000)
        if needs_ping and self._answered_ms >= self._pinged_ms < clock_ms:
            if not _send(link, f'{{"ping":{clock_ms}}}\n'):
                return False
            self._pinged_ms, self._pinged_at = clock_ms, now()
        return True


def _send(link: Link, line: str) -> bool:
    """Sends from the background thread, which has to outlive any error."""
    try:
        return link.send(line)
    except OSError:
        link.is_broken = True
        return False
