"""A real lock server and two agents for the package's tests.

GLOCKWORK_PROGRAMS names the directory of dlm and dlm-server, if they are not in PATH.
"""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from glockwork import locks

LEASE_SECONDS = 5
PATIENCE_SECONDS = 60


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def program(name: str) -> str:
    found = shutil.which(name, path=os.environ.get("GLOCKWORK_PROGRAMS"))
    assert found, f"set GLOCKWORK_PROGRAMS to the directory of {name}"
    return found


class Cluster:
    """A lock server, and the agents "one" and "two"."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: list[subprocess.Popen[str]] = []
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.endpoint = f"127.0.0.1:{free.getsockname()[1]}"
        self.environment = {**os.environ, "GLOCKWORK_ENDPOINTS": self.endpoint}

    def start(self, *line: str, **arguments: Any) -> subprocess.Popen[str]:
        self.processes.append(subprocess.Popen(line, env=self.environment, text=True, **arguments))
        return self.processes[-1]

    def start_server(self) -> None:
        flags = ["--listen", self.endpoint, "--session-lease-ms", f"{LEASE_SECONDS}000", "--log", "warn"]
        self.server = self.start(program("dlm-server"), "--data", str(self.directory / "data"), *flags)

    def start_agent(self, name: str) -> subprocess.Popen[str]:
        flags = ["--directory", str(self.directory / name)]
        agent = self.start(program("dlm"), "agent", "--name", name, *flags)
        until(lambda: (said := self.dlm("agent", "status", *flags)) and "session     none" not in said)
        return agent

    def dlm(self, *words: str) -> str:
        line = [program("dlm"), *words]
        return subprocess.run(line, env=self.environment, text=True, capture_output=True, check=False).stdout

    def python(self, code: str, agent: str = "one", first: str = "") -> subprocess.Popen[str]:
        self.environment["GLOCKWORK_AGENT"] = str(self.directory / agent)
        code = f"{first}\nimport os, sys, time\nfrom glockwork import locks\n{textwrap.dedent(code)}"
        return self.start(sys.executable, "-uc", code, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def is_free(self, name: str) -> bool:
        try:
            with locks.hold(name, timeout=0, directory=self.directory / "two"):
                return True
        except locks.LockBusy:
            return False

    def locked_names(self) -> list[str]:
        return [lock["name"] for lock in json.loads(self.dlm("locks", "--json"))["locks"]]

    def waiters(self) -> int:
        return self.dlm("locks", "--waiting", "--json").count('"waiting"')


def agent(cluster: Cluster) -> subprocess.Popen[str]:
    return cluster.processes[1]


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    return process.stdout.readline().strip()


def go_on(process: subprocess.Popen[str]) -> None:
    assert process.stdin
    print(file=process.stdin, flush=True)


def take(name: str = "a", **arguments: Any) -> locks.Lock:
    with locks.hold(name, **arguments) as lock:
        return lock
