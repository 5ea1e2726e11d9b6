"""Uses locks as programs do, against a real lock server and two agents."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import json
import os
import signal
import socket
import threading
import time
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from stage import LEASE_SECONDS, PATIENCE_SECONDS, Cluster, agent, go_on, line, take, until

from glockwork import _client, locks


def test_a_lock_excludes_others_and_passes_its_value_on(cluster: Cluster) -> None:
    with locks.hold("a", mode="NL"), ThreadPoolExecutor() as pool:
        with locks.hold("a") as first:
            assert first.value == b"" and first.wanted is None and first.remaining() > 0
            for timeout in (0, 0.05):
                with pytest.raises(locks.LockBusy, match="held by others"):
                    pool.submit(take, timeout=timeout).result()
            waiter = pool.submit(take, mode="pr")
            until(lambda: first.wanted == "PR")
            # The agent asks meanwhile whether the waiter is still there.
            time.sleep(1)
            first.store(b"done")
        assert waiter.result().token > first.token and first.remaining() == 0
        # A holder that stores nothing leaves the value.
        for lock in (waiter.result(), take(timeout=0), take(timeout=0)):
            assert lock.value and lock.value.rstrip(b"\0") == b"done"


def test_a_killed_writer_leaves_no_valid_value(cluster: Cluster) -> None:
    with locks.hold("a", mode="NL"):
        with locks.hold("a") as lock:
            lock.store(b"whole")
        holder = cluster.python("with locks.hold('a') as lock: lock.store(b'half'); print('held'); input()")
        assert line(holder) == "held"
        holder.kill()
        assert take().value is None


def test_mistakes_are_named(cluster: Cluster) -> None:
    with locks.hold("a", mode="NL"):
        with locks.hold("a") as lock:
            lock.store(b"k" * 32)
            for size in (33, 5000):
                with pytest.raises(ValueError, match="hold only 32"):
                    lock.store(bytes(size))
        assert take().value == b"k" * 32
    for name, lockspace in [("", "default"), ("x" * 65, "default"), ("a", "x" * 65)]:
        with pytest.raises(ValueError, match="1 to 64 bytes"):
            take(name, lockspace=lockspace)
    with pytest.raises(ValueError, match="choose one of"):
        take(mode="exclusive")
    with pytest.raises(locks.AgentUnavailable, match="start dlm agent"):
        take(directory="nowhere")


def test_a_limit_or_a_right_that_refuses_is_named(cluster: Cluster) -> None:
    containers = cluster.directory / "one/containers"
    with pytest.raises(locks.LockError, match="is used through libdlm"):
        take(lockspace="lvm_data", directory=containers)
    with contextlib.ExitStack() as stack, pytest.raises(locks.LockError, match="uses 16 lockspaces"):
        for number in range(17):
            stack.enter_context(locks.hold("a", lockspace=f"space {number}", directory=containers))
    # The agent leaves unused lockspaces to make room.
    for number in range(70):
        take(lockspace=f"other {number}")


def test_hold_is_a_decorator_too(cluster: Cluster) -> None:
    @locks.hold("a")
    def blocking() -> bool:
        return cluster.is_free("a")

    @locks.hold("a")
    async def awaiting() -> bool:
        return cluster.is_free("a")

    assert [blocking(), blocking(), asyncio.run(awaiting()), cluster.is_free("a")] == [False, False, False, True]


def test_a_decorated_generator_or_context_manager_runs_under_the_lock(cluster: Cluster) -> None:
    seen: list[bool] = []

    def look() -> None:
        seen.append(cluster.is_free("a"))

    def rows() -> Iterator[None]:
        look()
        yield
        look()

    async def stream() -> AsyncIterator[None]:
        look()
        yield
        look()

    async def job() -> None:
        look()

    class Manager:
        def __enter__(self) -> None:
            look()

        def __exit__(self, *_: object) -> None:
            look()

    def enter(made: Any) -> None:
        with made():
            look()

    async def enter_async(made: Any) -> None:
        async with made():
            look()

    async def drain(made: Any) -> None:
        async for _ in made():
            pass

    async def twice(use: Any, made: Any) -> None:
        await asyncio.gather(use(made), use(made))

    hold = locks.hold("a")
    disguises: list[Callable[[Any], Any]] = [
        hold,
        lambda function: hold(functools.partial(function)),
        lambda function: hold(lambda: function()),
        lambda function: hold(functools.wraps(function)(lambda: function())),
        lambda function: hold(type("Callable", (), {"__call__": staticmethod(function)})()),
        lambda function: type("Class", (), {"it": hold(staticmethod(function))})().it,
        lambda function: type("Class", (), {"it": hold(classmethod(lambda _: function()))}).it,  # type: ignore
    ]
    for held in disguises:
        list(held(rows)())
        enter(contextlib.contextmanager(held(rows)))
        enter(held(contextlib.contextmanager(rows)))
        enter(held(functools.partial(Manager)))
        asyncio.run(held(job)())
        asyncio.run(drain(held(stream)))
        asyncio.run(enter_async(contextlib.asynccontextmanager(held(stream))))
        asyncio.run(enter_async(held(contextlib.asynccontextmanager(stream))))
    asyncio.run(twice(enter_async, hold(contextlib.asynccontextmanager(stream))))
    asyncio.run(twice(drain, hold(stream)))
    assert seen == [False] * (20 * len(disguises) + 10) and cluster.is_free("a")
    with open(os.devnull) as file:
        assert hold(lambda: file)() is file
    for refused in (Manager, property(lambda _: 0)):
        with pytest.raises(TypeError):
            hold(refused)  # type: ignore


def test_a_decorated_generator_gets_what_is_sent_and_cleans_up_under_the_lock(cluster: Cluster) -> None:
    seen: list[object] = []

    @locks.hold("a")
    def rows() -> Generator[None, int, None]:
        try:
            seen.append((yield))
            yield
        finally:
            seen.append(cluster.is_free("a"))

    @locks.hold("a")
    async def stream() -> Any:
        try:
            seen.append((yield))
            yield
        except KeyError:
            yield
        finally:
            await asyncio.sleep(0.05)
            seen.append(cluster.is_free("a"))

    async def abandon(generator: Any) -> None:
        await generator.asend(None)
        await generator.asend(2)
        await generator.athrow(KeyError())

    generator, unfinished = rows(), stream()
    next(generator)
    generator.send(1)
    generator.close()
    asyncio.run(abandon(unfinished))
    assert seen == [1, False, 2, False]
    until(lambda: cluster.is_free("a"))


def test_a_forked_child_neither_has_nor_releases_nor_keeps_the_lock(cluster: Cluster) -> None:
    parent = cluster.python("""
        with locks.hold("a") as lock:
            if not os.fork():
                try:
                    lock.check()
                except locks.LockLost:
                    with locks.hold("b"):
                        print("refused", lock.remaining())
                sys.exit()
            os.wait()
            lock.check()
            if not os.fork():
                print("forked")
            input()
    """)
    assert [line(parent), line(parent)] == ["refused 0.0", "forked"]
    assert not cluster.is_free("a")
    parent.kill()
    until(lambda: cluster.is_free("a"))
    go_on(parent)


def test_tasks_take_turns_and_a_cancelled_one_leaves_the_queue(cluster: Cluster) -> None:
    tokens = []

    async def turn() -> None:
        async with locks.hold("a") as lock:
            tokens.append(lock.token)
            await asyncio.sleep(0.01)
            assert tokens[-1] == lock.token

    async def main() -> None:
        await asyncio.gather(*(turn() for _ in range(10)))
        async with locks.hold("a"):
            waiter = asyncio.create_task(turn())
            await asyncio.to_thread(until, cluster.waiters)
            waiter.cancel()
            await asyncio.to_thread(until, lambda: not cluster.waiters())

    asyncio.run(main())
    assert len(tokens) == 10 and tokens == sorted(tokens)


def test_a_task_that_would_stop_the_holders_loop_is_refused(cluster: Cluster) -> None:
    async def turn() -> None:
        with locks.hold("a"):
            await asyncio.sleep(0)

    async def main() -> None:
        await asyncio.gather(turn(), turn())

    with pytest.raises(locks.LockBusy, match="async with"):
        asyncio.run(main())


@pytest.mark.parametrize(
    "patch", ["import gevent.monkey; gevent.monkey.patch_all()", "import eventlet; eventlet.monkey_patch()"]
)
def test_green_threads_take_turns(cluster: Cluster, patch: str) -> None:
    code = """
        import threading
        count = 0
        def turn():
            global count
            with locks.hold("a", timeout=60):
                seen = count
                time.sleep(0.05)
                count = seen + 1
        threads = [threading.Thread(target=turn) for _ in range(10)]
        [thread.start() for thread in threads]
        [thread.join() for thread in threads]
        print(count)
    """
    assert line(cluster.python(code, first=patch)) == "10"


def test_a_stalled_program_keeps_a_lock_that_the_agent_has_kept(cluster: Cluster) -> None:
    code = """
        import ctypes
        with locks.hold("{}") as lock:
            print("held")
            {}
            lock.check()
            time.sleep(0.5)
        print("kept")
    """
    keeps_gil = cluster.python(code.format("a", f"ctypes.PyDLL(None).sleep({LEASE_SECONDS + 1})"))
    stopped = cluster.python(code.format("b", "input()"))
    spin = f"for _ in range({LEASE_SECONDS + 1}): ctypes.PyDLL(None).sleep(1)"
    crowd = "import threading\nthreading.Thread(target=lambda: [0 for _ in iter(int, 1) if 0], daemon=True).start()"
    busy = cluster.python(code.format("c", spin), first=crowd)
    assert line(stopped) == "held"
    stopped.send_signal(signal.SIGSTOP)
    go_on(stopped)
    assert [line(keeps_gil), line(keeps_gil)] == ["held", "kept"]
    time.sleep(1)
    stopped.send_signal(signal.SIGCONT)
    assert [line(stopped), line(busy), line(busy)] == ["kept", "held", "kept"]


def test_a_hanging_agent_costs_the_lock(cluster: Cluster) -> None:
    told = threading.Event()
    with pytest.raises(locks.LockLost), locks.hold("a", on_lost=told.set) as lock:
        agent(cluster).send_signal(signal.SIGSTOP)
        take(directory=cluster.directory / "two")
        assert lock.remaining() == 0 and told.wait(PATIENCE_SECONDS)


@pytest.mark.parametrize("stopped", [0, 1], ids=["server", "agent"])
def test_the_timeout_covers_the_whole_call(cluster: Cluster, stopped: int) -> None:
    cluster.processes[stopped].send_signal(signal.SIGSTOP)
    for timeout in (0, 1):
        began = time.monotonic()
        with pytest.raises(locks.AgentUnavailable):
            take(timeout=timeout)
        # The agent itself gives up after 10 s.
        assert timeout <= time.monotonic() - began < 9


def test_a_call_with_a_timeout_waits_for_the_agent_and_for_its_server(cluster: Cluster) -> None:
    for process in (agent(cluster), cluster.server):
        process.terminate()
        process.wait()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(take, timeout=PATIENCE_SECONDS)
        time.sleep(0.5)
        cluster.start_server()
        cluster.start_agent("one")
        assert waiter.result().token


def test_the_graph_shows_a_deadlock_of_two_programs_and_none_of_two_threads(cluster: Cluster) -> None:
    with ThreadPoolExecutor() as pool, locks.hold("c"):
        pool.submit(take, "c")
        until(cluster.waiters)
        assert "no deadlock" in cluster.dlm("graph")
    code = "with locks.hold('{}'):\n print('held'); input()\n with locks.hold('{}'): pass"
    programs = [cluster.python(code.format("a", "b")), cluster.python(code.format("b", "a"), "two")]
    assert [line(one) for one in programs] == ["held"] * 2
    for one in programs:
        go_on(one)
    until(lambda: "deadlock" in (graph := cluster.dlm("graph").lower()) and "no deadlock" not in graph)


def test_taking_ones_own_lock_again_is_an_error(cluster: Cluster) -> None:
    with locks.hold("a", mode="PR"):
        take(mode="PR")
        with pytest.raises(locks.LockBusy, match="holds it already"):
            take()


def test_a_pools_thread_may_take_a_lock_for_two_requests(cluster: Cluster) -> None:
    first = locks.hold("a")
    with ThreadPoolExecutor(1) as pool:
        pool.submit(contextvars.copy_context().run, first.__enter__).result()
        second = pool.submit(contextvars.copy_context().run, take)
        until(cluster.waiters)
        first.__exit__(None, None, None)
        assert second.result().token


def test_wanted_follows_the_waiters(cluster: Cluster) -> None:
    with locks.hold("a") as lock:
        for _ in range(2):
            waiter = cluster.python("with locks.hold('a'): pass", "two")
            until(lambda: lock.wanted == "EX")
            waiter.kill()
            until(lambda: lock.wanted is None)


def test_a_waiter_changes_neither_the_holders_age_nor_its_history(cluster: Cluster) -> None:
    with locks.hold("a") as lock:
        granted = time.monotonic()
        waiter = cluster.python("with locks.hold('a'): pass", "two")
        until(lambda: lock.wanted)
        agent(cluster).kill()
        agent(cluster).wait()
        cluster.start_agent("one")
        waiter.kill()
        until(lambda: not lock.wanted)
        cluster.python("with locks.hold('a', mode='PR'): pass", "two")
        until(lambda: lock.wanted == "PR")
        age = time.monotonic() - granted
        [resource] = json.loads(cluster.dlm("graph", "--json"))["resources"]
        assert resource["locks"][0]["age_us"] >= age * 1e6
        history = cluster.dlm("history", "default", "a")
        assert "granted" in history and "converted" not in history


def test_a_program_that_ends_inside_the_block_does_not_wait_for_its_lease(cluster: Cluster) -> None:
    code = """
        def holder():
            with locks.hold("a") as lock:
                yield lock
        unfinished = holder()
        print(time.monotonic() + next(unfinished).remaining() - 0.5)
    """
    process = cluster.python(code)
    lease_ends = float(line(process))
    assert process.wait() == 0 and time.monotonic() < lease_ends
    until(lambda: cluster.is_free("a"))


def test_a_call_without_a_timeout_outlasts_any_outage(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for process in (agent(cluster), cluster.server):
        process.terminate()
        process.wait()
    monkeypatch.setattr(_client, "_WARNING_SECONDS", 0.2)
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(take)
        until(lambda: waiter.done() or "still waiting" in caplog.text)
        # An hour has passed.
        for stream in _client.client_of(None).streams.values():
            stream._began -= 3600
        time.sleep(0.5)
        cluster.start_server()
        cluster.start_agent("one")
        assert waiter.result().token


def test_many_locks_share_one_thread_and_one_socket_and_survive_a_restart(cluster: Cluster) -> None:
    count = 10_000 if os.environ.get("GLOCKWORK_LONG") else 600
    holder = cluster.python(f"""
        import contextlib
        usage = lambda: [len(os.listdir(f"/proc/self/{{kind}}")) for kind in ("task", "fd")]
        with contextlib.ExitStack() as stack:
            stack.enter_context(locks.hold("first"))
            before = usage()
            [stack.enter_context(locks.hold(str(number))) for number in range(300)]
            # A debug build of the agent could not take all of these back within a lease.
            with contextlib.ExitStack() as more:
                [more.enter_context(locks.hold(str(number))) for number in range(300, {count})]
                after = usage()
            print(after == before)
            input()
        print("released")
    """)
    assert line(holder) == "True"
    agent(cluster).kill()
    agent(cluster).wait()
    cluster.start_agent("one")
    assert not cluster.is_free("7")
    go_on(holder)
    assert line(holder) == "released" and not cluster.locked_names()


def test_a_ticket_takes_over_only_the_lock_that_it_was_issued_for(cluster: Cluster) -> None:
    request = {"lockspace": "", "name": list(b"a"), "mode": 4, "ticket": [], "task": 0}

    def call(**changes: object) -> Any:
        """Sends a request as version 0.1.4 does, and breaks the stream after the first reply."""
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile() as replies:
            connection.connect(str(cluster.directory / "one/hold"))
            connection.sendall(json.dumps({**request, **changes}).encode() + b"\n")
            return json.loads(replies.readline())

    grant = call()
    request["ticket"] = grant["ticket"]
    for restarts in (False, True):
        if restarts:
            agent(cluster).kill()
            agent(cluster).wait()
            cluster.start_agent("one")
        others: list[dict[str, object]] = [{"name": list(b"b")}, {"lockspace": "other"}, {"mode": 6}, {"mode": 3}]
        for other in others:
            assert call(**other).get("end") == "invalid", other
        assert call(ticket=[*grant["ticket"][:15], grant["ticket"][15] ^ 1]).get("end") == "lost"
        for reply in [call(), call(lockspace="default", mode=2), call(name=[], mode=0)]:
            assert reply.get("token") == grant["token"]
