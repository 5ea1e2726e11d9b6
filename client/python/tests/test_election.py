"""Campaigns and observes as programs do."""

from __future__ import annotations

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from stage import Cluster, agent, line, until

from glockwork import election, locks


def test_observers_see_each_leader_only_while_it_leads(cluster: Cluster) -> None:
    observer = election.observe("db", directory=cluster.directory / "two")
    assert next(observer) is None
    with election.campaign("db", "x" * 256) as first:
        assert next(observer) == election.leader("db") == election.Leader(b"x" * 256, first.token, "one")
        with ThreadPoolExecutor() as pool, pytest.raises(locks.LockBusy):
            pool.submit(election.campaign("db", "other", timeout=0).__enter__).result()
        code = "with election.campaign('db', b'[::1]:80') as it: print(it.token); input()"
        second = cluster.python(code, first="from glockwork import election")
        until(cluster.waiters)
        first.resign()
        token = int(line(second))
        assert token > first.token and first.remaining() == 0
    assert next(it for it in observer if it) == election.Leader(b"[::1]:80", token, "one")
    # The leader and its token outlast a restart of its agent.
    agent(cluster).kill()
    agent(cluster).wait()
    cluster.start_agent("one")
    assert election.leader("db") == election.Leader(b"[::1]:80", token, "one")
    second.communicate("\n")
    assert second.returncode == 0 and next(observer) is None


def test_tasks_campaign_and_observe(cluster: Cluster) -> None:
    async def main() -> None:
        observer = election.observe("db")
        assert await observer.__anext__() is None
        change = asyncio.ensure_future(observer.__anext__())
        async with election.campaign("db", "a") as leadership:
            assert await change == await election.leader_async("db") == election.Leader(b"a", leadership.token, "one")
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(observer.__anext__(), 0.1)
        assert await observer.__anext__() is None

    asyncio.run(main())


def test_an_observer_whose_agent_hangs_forgets_the_leader(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with election.campaign("db", "a", directory=cluster.directory / "two"):
        observer = election.observe("db")
        assert next(observer)
        monkeypatch.setattr(election, "_UNCONFIRMED_SECONDS", 0.5)
        agent(cluster).send_signal(signal.SIGSTOP)
        assert next(observer) is None
        agent(cluster).send_signal(signal.SIGCONT)
        assert next(observer)


def test_mistakes_are_named(cluster: Cluster) -> None:
    for value in (b"", b"x" * 257, b"x\0"):
        with pytest.raises(ValueError, match="1 to 256 bytes"):
            election.campaign("db", value)
    with locks.hold("a"), pytest.raises(ValueError, match="choose another"):
        election.campaign("db", "a", lockspace="default").__enter__()
    with pytest.raises(locks.LockError, match="is used through libdlm"):
        election.leader("db", lockspace="lvm_data", directory=cluster.directory / "one/containers")
