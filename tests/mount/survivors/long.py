#!/usr/bin/env python3
"""Checks that the other hosts keep working for as long as one host stays dead and is not fenced.

The survivors create, truncate and remove files, commit to SQLite, and write three times the volume's size. Each
survivor's lock server restarts twice: before and after the host is declared dead. The command fails if a call fails, or
takes longer than --limit outside a failover. It then fences the dead host, and checks the free space and the volume. It
needs root and fsck.gfs2, and takes dlm, dlm-server and fs-node from PATH.
"""

import argparse
import os
import sqlite3
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from threading import Event

from run import Host, run_on_hosts, shell, start_servers, status, wait_for

MIB = 1 << 20
FILES_KEPT = 8
FAILOVER_S_MAX = 15


@dataclass(frozen=True)
class Call:
    kind: str
    began: float
    took: float


def write(path: Path) -> None:
    with open(path, "wb") as file:
        file.write(bytes(MIB))
        os.fsync(file)


def work(directory: Path, reader: Path, pause: float, stop: Event) -> list[Call]:
    """Works in a survivor's own directory. `reader` is the same directory on another survivor."""
    calls: list[Call] = []

    def timed(kind: str, action: Callable[[], object]) -> None:
        began = time.monotonic()
        action()
        calls.append(Call(kind, began, time.monotonic() - began))

    database = sqlite3.connect(directory / "database", isolation_level=None)
    database.execute("create table rounds (number integer primary key)")
    number, due = 0, time.monotonic()
    while not stop.wait(due - time.monotonic()):
        due += pause
        path = directory / str(number)
        timed("write", partial(write, path))
        timed("truncate", partial(os.truncate, path, MIB // 2))
        timed("commit", partial(database.execute, "replace into rounds values (?)", [number % 100]))
        if number % 10 == 0:
            timed("read elsewhere", (reader / path.name).read_bytes)
        if number >= FILES_KEPT:
            timed("remove", (directory / str(number - FILES_KEPT)).unlink)
        number += 1
    database.close()
    for path in directory.iterdir():
        path.unlink()
    return calls


def usage(host: Host) -> str:
    lines = Path(f"/proc/{host.processes['mount'].pid}/status").read_text().splitlines()
    fields = dict(line.split(":", 1) for line in lines)
    return f"{int(fields['VmRSS'].split()[0]) >> 10} MiB, {int(fields['Threads'])} threads"


def free_mib(host: Host) -> int:
    space = os.statvfs(host.directory)
    return space.f_bfree * space.f_frsize // MIB


def restart_server(host: Host) -> None:
    host.processes["server"].kill()
    host.processes["server"].wait()
    time.sleep(1)
    host.start_server()


def report(calls: list[Call], failovers: list[float], limit: float) -> bool:
    def is_in_failover(call: Call) -> bool:
        return any(at - call.took <= call.began <= at + FAILOVER_S_MAX for at in failovers)

    print(f"{'call':16}{'calls':>7}{'longest, s':>12}{'in a failover, s':>18}")
    for kind in dict.fromkeys(call.kind for call in calls):
        those = [call for call in calls if call.kind == kind]
        longest = [max((it.took for it in those if is_in_failover(it) == flag), default=0) for flag in (False, True)]
        print(f"{kind:16}{len(those):7}{longest[0]:12.2f}{longest[1]:18.2f}")
    return all(call.took <= (FAILOVER_S_MAX if is_in_failover(call) else limit) for call in calls)


def measure(hosts: list[Host], options: argparse.Namespace) -> bool:
    *survivors, victim = hosts
    seconds: float = options.seconds
    # As with the default of five minutes in a run of ten, the session is declared dead near the middle of the run.
    start_servers(hosts, options.server_lease_ms, f"session-silence-ms-max = {int(seconds * 450)}\n")
    shell(f"fs-node mkfs -j {len(hosts)} -J 16 -r 32 -t site:survivors volume {options.size_mib}m")
    for host in hosts:
        host.mount()
    for host in hosts:
        (host.directory / host.name).mkdir()
        write(host.directory / host.name / "first")
    for host in survivors:
        os.unlink(host.directory / host.name / "first")
    time.sleep(3)
    before, stop = free_mib(survivors[0]), Event()
    pause = seconds * len(survivors) / (3 * options.size_mib)
    failovers = [time.monotonic()]
    victim.set_cable(False)
    victim.kill()
    restarts = {first + 7 * nth // len(survivors): host for first in (2, 11) for nth, host in enumerate(survivors)}
    with ThreadPoolExecutor(len(survivors)) as pool:
        pairs = zip(survivors, [*survivors[1:], survivors[0]], strict=True)
        workers = [pool.submit(work, a.directory / a.name, b.directory / a.name, pause, stop) for a, b in pairs]
        try:
            for step in range(1, 21):
                time.sleep(seconds / 20)
                if step % 2 == 0:
                    print(f"after {seconds * step / 20:4.0f} s, a mount has {usage(survivors[0])}", flush=True)
                if step in restarts:
                    failovers.append(time.monotonic())
                    restart_server(restarts[step])
            stop.set()
            wait_for("the last calls", lambda: all(worker.done() for worker in workers))
        except BaseException:
            # The workers end only when their mounts do.
            stop.set()
            for host in survivors:
                host.kill()
            raise
        calls = [call for worker in workers for call in worker.result()]
    is_quick = report(calls, failovers, options.limit)
    print(f"The survivors wrote {sum(call.kind == 'write' for call in calls)} MiB on {options.size_mib} MiB.")
    shell(f"dlm fence confirm {victim.name}")
    wait_for("the replay", lambda: all(session["state"] == "live" for session in status()["sessions"]))
    wait_for("the return of the space", lambda: free_mib(survivors[0]) >= before - 2)
    for host in survivors:
        host.processes["mount"].terminate()
        host.finish("mount")
    checked = subprocess.run(["fsck.gfs2", "-n", "volume"], check=False, capture_output=True, text=True)
    print("All space has returned, and fsck.gfs2 finds nothing." if checked.returncode == 0 else checked.stdout)
    return is_quick and checked.returncode == 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, choices=range(3, 8), default=3)
    parser.add_argument("--seconds", type=float, default=600, help="how long the host stays dead")
    parser.add_argument("--size-mib", type=int, default=1024, help="the size of the volume")
    parser.add_argument("--limit", type=float, default=1, help="how many seconds a call may take outside a failover")
    parser.add_argument("--server-lease-ms", type=int, help="a longer lease for the servers of a busy machine")
    run_on_hosts(parser, measure)


if __name__ == "__main__":
    main()
