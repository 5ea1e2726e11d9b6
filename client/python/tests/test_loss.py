"""Checks how each kind of block is stopped when its lock is lost."""

from __future__ import annotations

import signal
import textwrap
import time

from stage import Cluster, agent, line

# These blocks must get the time to end, however busy the host is.
PATIENT = "from glockwork import locks; locks.STOP_SECONDS = 60"

NESTED = """
    def work():
        try:
            with locks.hold(NAME), locks.hold(NAME + " inner"):
                try:
                    print("held")
                    time.sleep(600)
                finally:
                    time.sleep(0.5)
                    print("cleaned up")
        except locks.LockLost:
            print("stopped")
"""
IN_THREAD = "import threading; thread = threading.Thread(target=work); thread.start(); thread.join()"
TASK = """
    import asyncio
    async def work():
        try:
            async with locks.hold(NAME), locks.hold(NAME + " inner"):
                try:
                    print("held")
                    {}
                finally:
                    await asyncio.sleep(0.5)
                    print("cleaned up")
        except locks.LockLost:
            await asyncio.sleep(0.2)
            print("stopped", *[1] * getattr(asyncio.current_task(), "cancelling", int)())
"""
STUBBORN = """
    with locks.hold(NAME):
        while True:
            try:
                print("held")
                time.sleep(600)
            except locks.LockLost:
                pass
"""
CHECKING = """
    def work():
        try:
            with locks.hold(NAME) as lock:
                print("held")
                while True:
                    lock.check()
                    time.sleep(0.01)
        except locks.LockLost:
            print("stopped")
"""
WITH_ON_LOST = """
    import threading
    told = threading.Event()
    try:
        with locks.hold(NAME, on_lost=told.set):
            print("held")
            told.wait()
            time.sleep(1)
            print("undisturbed")
    except locks.LockLost:
        print("stopped")
"""


def test_every_kind_of_block_is_stopped(cluster: Cluster) -> None:
    clean = ["cleaned up", "stopped"]
    in_loop = "asyncio.run(work())"
    loop_in_thread = "import threading; threading.Thread(target=lambda: asyncio.run(work())).start()"
    gevent = "import gevent.monkey; gevent.monkey.patch_all()"
    kinds = {
        "main thread": (PATIENT, NESTED, "work()", clean, 0),
        "task": (PATIENT, TASK.format("await asyncio.sleep(600)"), in_loop, clean, 0),
        "blocking task": (PATIENT, TASK.format("time.sleep(600)"), in_loop, clean, 0),
        "task in a thread": (PATIENT, TASK.format("await asyncio.sleep(600)"), loop_in_thread, clean, 0),
        "gevent": (f"{gevent}\n{PATIENT}", NESTED, IN_THREAD, clean, 0),
        "gevent's main thread": (f"{gevent}\n{PATIENT}", NESTED, "work()", clean, 0),
        "eventlet": (f"import eventlet; eventlet.monkey_patch()\n{PATIENT}", NESTED, IN_THREAD, clean, 0),
        "checking thread": (PATIENT, CHECKING, IN_THREAD, ["stopped"], 0),
        "thread": ("", NESTED, IN_THREAD, [], 1),
        "stubborn": ("", STUBBORN, "", [], 1),
        "on_lost": ("", WITH_ON_LOST, "", ["undisturbed", "stopped"], 0),
    }
    programs = {
        name: cluster.python(f"NAME = {name!r}\n{textwrap.dedent(code)}\n{start}", first=first)
        for name, (first, code, start, _, _) in kinds.items()
    }
    assert {line(program) for program in programs.values()} == {"held"}
    agent(cluster).send_signal(signal.SIGSTOP)
    for name, program in programs.items():
        said = [it for it in program.communicate()[0].splitlines() if it != "held"]
        assert (said, program.returncode) == kinds[name][3:], name


def test_a_block_whose_lock_is_kept_is_not_disturbed(cluster: Cluster) -> None:
    code = """
        with locks.hold("{}") as lock:
            print("held")
            input()
            time.sleep(0.5)
            lock.check()
        print("kept")
    """
    running, stopped = (cluster.python(code.format(name)) for name in "ab")
    assert [line(running), line(stopped)] == ["held", "held"]
    stopped.send_signal(signal.SIGSTOP)
    agent(cluster).send_signal(signal.SIGSTOP)
    time.sleep(0.5)
    agent(cluster).kill()
    agent(cluster).wait()
    cluster.start_agent("one")
    stopped.send_signal(signal.SIGCONT)
    assert [program.communicate("\n")[0] for program in (running, stopped)] == ["kept\n"] * 2


def test_a_green_threads_forked_child_is_not_stopped_for_its_parents_lock(cluster: Cluster) -> None:
    code = """
        with locks.hold("a") as lock:
            if not (child := os.fork()):
                time.sleep(2)
                with locks.hold("b"):
                    os._exit(7)
            print(os.WEXITSTATUS(os.waitpid(child, 0)[1]), lock.remaining() > 0)
    """
    assert line(cluster.python(code, first="import gevent.monkey; gevent.monkey.patch_all()")) == "7 True"
