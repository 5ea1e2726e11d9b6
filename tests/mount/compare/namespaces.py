"""Keeps the daemons and mounts of a run apart from the host, and ends them with the run."""

from __future__ import annotations

import ctypes
import os
import signal
import socket
import sys
import tempfile
import traceback
from collections.abc import Callable
from pathlib import Path

from options import Options
from peers import ADDRESS, HOST, PEERS, Peer
from processes import LIBC, Failed, run, say

NEW_MOUNTS, NEW_UTS, NEW_PIDS, NEW_NET = 0x20000, 0x4000000, 0x20000000, 0x40000000

# What to do with the systems. It returns the exit status.
Job = Callable[[Options, list[Peer]], int]


def unshare(flags: int) -> None:
    if LIBC.unshare(flags):
        raise OSError(ctypes.get_errno(), "cannot make namespaces")


def isolate(work: Path) -> None:
    """Leaves the daemons no network but loopback, no name server, and none of the sockets in /run."""
    unshare(NEW_MOUNTS | NEW_UTS | NEW_NET)
    run("mount", "--make-rprivate", "/")
    run("mount", "-t", "proc", "none", "/proc")
    run("mount", "-t", "tmpfs", "none", "/run")
    socket.sethostname(HOST)
    for name, text in [("hosts", f"127.0.0.1 localhost\n{ADDRESS} {HOST}\n"),
                       ("nsswitch.conf", "passwd: files\ngroup: files\nhosts: files\n")]:
        (work / name).write_text(text)
        run("mount", "--bind", work / name, f"/etc/{name}")
    run("ip", "link", "set", "lo", "up")
    run("ip", "address", "add", f"{ADDRESS}/32", "dev", "lo")
    for name in [name for name in os.environ if name.startswith(("GLOCKWORK_", "DLM_SERVER_"))]:
        del os.environ[name]
    os.environ.update(STATE_DIRECTORY=str(work), LC_ALL="C")


def inside(options: Options, job: Job) -> int:
    """Runs as the first process of the PID namespace, whose end takes all daemons with it."""
    peers: list[Peer] = []
    try:
        isolate(options.work)
        peers += [PEERS[name](name, options) for name in options.peers]
        return job(options, peers)
    except (Failed, OSError) as error:
        say(error)
    except SystemExit:
        for peer in peers:
            peer.abort()
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        for peer in peers:
            peer.stop()
    return 1


def contained(options: Options, job: Job) -> int:
    with tempfile.TemporaryDirectory(prefix="compare-", dir=options.dir) as work:
        options.work = Path(work).resolve()
        unshare(NEW_PIDS)
        if (pid := os.fork()) == 0:
            status = 1
            try:
                os.setsid()
                LIBC.prctl(1, signal.SIGTERM, 0, 0, 0)  # PR_SET_PDEATHSIG
                signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
                status = inside(options, job)
            finally:
                os._exit(status)
        for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
            signal.signal(number, lambda *_: os.kill(pid, signal.SIGTERM))
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
