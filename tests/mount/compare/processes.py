"""Runs programs and workers, waits for them, and reports their failures."""

from __future__ import annotations

import ctypes
import json
import os
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

LIBC = ctypes.CDLL(None, use_errno=True)
now = time.monotonic


class Failed(Exception):
    pass


def run(*command: str | Path, cwd: Path | None = None) -> bytes:
    done = subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True)
    if done.returncode:
        raise Failed(f"{command[0]}: {(done.stderr or done.stdout).decode(errors='replace').strip()[-300:]}")
    return done.stdout


def expect(condition: object, problem: str) -> None:
    if not condition:
        raise Failed(problem)


def wait_for(condition: Callable[[], object], what: str, seconds: int = 60) -> None:
    end = now() + seconds
    while not condition():
        expect(now() < end, f"no {what} after {seconds} s")
        time.sleep(0.05)


def say(text: object) -> None:
    print(text, file=sys.stderr, flush=True)


def together(*calls: Callable[[], object]) -> list[Any]:
    """Runs each call in a process of its own, and returns the results. They travel as JSON."""
    children = []
    for call in calls:
        reader, writer = os.pipe()
        if (pid := os.fork()) == 0:
            try:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
                try:
                    answer = {"result": call()}
                except (Failed, OSError) as error:
                    answer = {"error": str(error)}
                except Exception:
                    answer = {"error": traceback.format_exc()}
                with open(writer, "w") as pipe:
                    json.dump(answer, pipe)
            finally:
                os._exit(0)
        os.close(writer)
        children.append((pid, reader))
    answers = []
    for pid, reader in children:
        with open(reader) as pipe:
            answers.append(json.loads(pipe.read() or '{"error": "a worker died"}'))
        os.waitpid(pid, 0)
    for answer in answers:
        expect("error" not in answer, answer.get("error"))
    return [answer["result"] for answer in answers]
