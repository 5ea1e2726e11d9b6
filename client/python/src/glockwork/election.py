"""Elects one leader among the copies of a service, and tells other programs who leads.

    from glockwork import election

    with election.campaign("db", "10.0.0.1:5432") as leadership:  # or: async with
        serve(token=leadership.token)

    for leader in election.observe("db"):  # or: async for
        print(leader.value if leader else "no leader")

Candidates in Python, Rust and the shell can take part in the same election.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from dataclasses import dataclass

from glockwork._client import Stream, client_of, to_bytes
from glockwork._errors import AgentUnavailable
from glockwork._link import Link, Reply
from glockwork.locks import _Grant, _Holder

__all__ = ["Leader", "Leadership", "campaign", "leader", "leader_async", "observe"]

_LOCKSPACE = "elections"
_VALUE_BYTES_MAX = 256
# An observer reports that there is no leader if nobody has confirmed the leader for this long.
_UNCONFIRMED_SECONDS = 3.0


@dataclass(frozen=True)
class Leader:
    """The candidate that leads an election."""

    value: bytes
    """The value with which the leader has campaigned, such as its address."""
    token: int
    """The leader's fencing token. Each new leader has a larger one."""
    session_name: str
    """The name of the leader's session, which is usually its host's name."""


class Leadership(_Grant):
    """The leadership that `campaign` has won. It is a lock, and is lost like one."""

    _action = "campaign in the election"

    def __init__(self, asked: campaign) -> None:
        super().__init__(asked)
        self._fields = f',"candidate":{list(asked._value)}'

    def resign(self) -> None:
        """Gives up the leadership before the block ends. It does not wait, so a task may call it too."""
        self._end()


class campaign(_Holder[Leadership]):
    """Waits until this candidate leads, and resigns when the block ends. Use it like `locks.hold`.

    Args:
        name: The election's name, 1 to 64 bytes.
        value: What observers see while this candidate leads: 1 to 256 bytes that do not end in a zero byte.
        timeout, on_lost, directory: As for `locks.hold`.
    """

    _kind = Leadership

    def __init__(
        self,
        name: str | bytes,
        value: str | bytes,
        *,
        lockspace: str = _LOCKSPACE,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
        directory: str | os.PathLike[str] | None = None,
    ) -> None:
        self._value = to_bytes(value)
        if not 0 < len(self._value) <= _VALUE_BYTES_MAX or self._value.endswith(b"\0"):
            raise ValueError(f"a candidate needs a value of 1 to {_VALUE_BYTES_MAX} bytes that does not end in a zero")
        self._name, self._lockspace, self._mode = name, lockspace or _LOCKSPACE, "EX"
        self._timeout, self._on_lost, self._directory = timeout, on_lost, directory
        self._unused = [True]


class _Query(Stream):
    """Asks for an election's leader. The agent replies when the leader's token (0 for none) differs from `known`."""

    _action = "observe the election"
    _leader: Leader | None = None

    def __init__(
        self,
        name: str | bytes,
        lockspace: str,
        directory: str | os.PathLike[str] | None,
        timeout: float | None,
        known: int | None = None,
    ) -> None:
        super().__init__(client_of(directory), lockspace or _LOCKSPACE, name, timeout)
        self._known = known

    def _request(self, at: float) -> str:
        return f'{self._head},"observes":true,"known":{"null" if self._known is None else self._known}}}\n'

    def _handle(self, link: Link, reply: Reply) -> None:
        self._is_queued = True
        found = reply["leader"]
        self._leader = found and Leader(bytes(found["value"]), found["token"], found["session_name"])

    def _watch(self, at: float) -> float:
        if not self._is_queued or self._timeout is None:
            return super()._watch(at)
        # While the agent waits for a change, the timeout counts only the time without its confirmation.
        if self._client.is_silent_for(self._timeout, at):
            self._fail(AgentUnavailable, self._why_unserved)
        self._began = at
        return math.inf

    def run(self) -> Leader | None:
        try:
            self._client.start(self)
            self._client.wait(self)
        finally:
            self._client.end(self)
        return self._result()

    async def run_async(self) -> Leader | None:
        try:
            self._client.start(self)
            await self._client.wait_async(self)
        finally:
            self._client.end(self)
        return self._result()

    def _result(self) -> Leader | None:
        is_unconfirmed = self._known and isinstance(self._error, AgentUnavailable)
        if self._error and not is_unconfirmed:
            raise self._error
        return None if self._error else self._leader


def leader(
    name: str | bytes,
    *,
    lockspace: str = _LOCKSPACE,
    timeout: float | None = 10,
    directory: str | os.PathLike[str] | None = None,
) -> Leader | None:
    """Returns the current leader, or None if there is none.

    Raises:
        AgentUnavailable: No lock server could tell within `timeout` seconds.
    """
    return _Query(name, lockspace, directory, timeout).run()


async def leader_async(
    name: str | bytes,
    *,
    lockspace: str = _LOCKSPACE,
    timeout: float | None = 10,
    directory: str | os.PathLike[str] | None = None,
) -> Leader | None:
    """Works like `leader`, without blocking the event loop."""
    return await _Query(name, lockspace, directory, timeout).run_async()


class observe:
    """Yields the current leader or None, and then waits for each change. Use it in `for` or `async for`.

    It waits through any outage, and yields None if nobody has confirmed the leader for 3 s. A slow program skips to
    the newest leader. An observer holds no lock, so it can stop or die at any time.
    """

    def __init__(
        self, name: str | bytes, *, lockspace: str = _LOCKSPACE, directory: str | os.PathLike[str] | None = None
    ) -> None:
        self._name, self._lockspace, self._directory = name, lockspace, directory
        self._known: int | None = None

    def _query(self) -> _Query:
        timeout = _UNCONFIRMED_SECONDS if self._known else None
        return _Query(self._name, self._lockspace, self._directory, timeout, self._known)

    def _note(self, found: Leader | None) -> Leader | None:
        self._known = found.token if found else 0
        return found

    def __iter__(self) -> observe:
        return self

    def __next__(self) -> Leader | None:
        return self._note(self._query().run())

    def __aiter__(self) -> observe:
        return self

    async def __anext__(self) -> Leader | None:
        return self._note(await self._query().run_async())
