#!/usr/bin/env python3
"""Measures how long the other hosts' calls on their own files wait when one host fails.

Each host is a network namespace with a lock server, a mount and busy programs. The volume has a manual fence, which is
never confirmed, unless you give --fence. The command fails if a call fails, or is still waiting at the end. It needs
root, and takes dlm, dlm-server and fs-node from PATH.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

CALLS = [sys.executable, str(Path(__file__).resolve().with_name("calls.py"))]
IS_ISOLATED = "GLOCKWORK_IN_NAMESPACES"
LEASE_S = 5
# The programs of each kind, on all hosts together. More hosts must not overload the machine that runs them all.
PROGRAMS = 18
SETUP_S_MAX = 120


def shell(command: str) -> str:
    return subprocess.run(command, shell=True, check=True, stdout=subprocess.PIPE, text=True).stdout


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + SETUP_S_MAX
    while not condition():
        if time.monotonic() > deadline:
            logs = "".join(f"\n{log}:\n{log.read_text()[-1000:]}" for log in sorted(Path().glob("*.log")))
            sys.exit(f"{what} took more than {SETUP_S_MAX} s{logs}")
        time.sleep(0.1)


def status() -> Any:
    """Returns the cluster's part of `dlm status`, or None if no server replies."""
    said = subprocess.run(["dlm", "status", "--json"], check=False, capture_output=True, text=True)
    return json.loads(said.stdout)["cluster"] if said.returncode == 0 else None


def is_settled(servers: int) -> bool:
    cluster = status()
    if cluster is None or cluster["slots"]["serving"] < 256:
        return False
    return all(server["slots"] >= 256 // servers for server in cluster["servers"])


class Host:
    def __init__(self, number: int) -> None:
        self.name = f"host{number}"
        self.number = number
        self.address = f"10.9.0.{number}"
        self.directory = Path(self.name).resolve()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.directory.mkdir()
        inside = f"ip -n {self.name}"
        shell(
            f"ip netns add {self.name} && ip link add {self.name} type veth peer eth0 netns {self.name} &&"
            f"ip link set {self.name} master switch up && {inside} address add {self.address}/24 dev eth0 &&"
            f"{inside} link set eth0 up && {inside} link set lo up"
        )

    def start(self, role: str, command: list[str]) -> None:
        with open(f"{self.name}-{role}.log", "ab") as log:
            command = ["nsenter", f"--net=/run/netns/{self.name}", *command]
            self.processes[role] = subprocess.Popen(command, stdout=log, stderr=log)

    def start_server(self) -> None:
        flags = f"--config settings --id {self.number} --listen {self.address}:7170 --data {self.name}-data"
        self.start("server", ["dlm-server", *flags.split()])

    def mount(self) -> None:
        flags = f"--foreground --wait forever --fenced --lease {LEASE_S} --name {self.name}"
        self.start("mount", ["fs-node", "mount", *flags.split(), "volume", str(self.directory)])
        process = self.processes["mount"]
        wait_for(f"the mount of {self.name}", lambda: self.directory.is_mount() or process.poll() is not None)
        if process.poll() is not None:
            self.finish("mount")

    def start_programs(self, action: str, hosts: int) -> None:
        self.start(action, [*CALLS, action, str(self.directory / self.name), str(PROGRAMS // hosts)])

    def finish(self, role: str) -> None:
        process = self.processes[role]
        wait_for(f"{role} on {self.name}", lambda: process.poll() is not None)
        if self.processes.pop(role).returncode != 0:
            sys.exit(f"{role} failed on {self.name}:\n{Path(f'{self.name}-{role}.log').read_text()}")

    def set_cable(self, is_plugged: bool) -> None:
        shell(f"ip link set {self.name} {'master switch' if is_plugged else 'nomaster'}")

    def kill(self) -> None:
        for process in self.processes.values():
            process.kill()
        for process in self.processes.values():
            process.wait()

    def calls(self) -> list[dict[str, Any]]:
        calls: dict[str, dict[str, Any]] = {}
        for line in Path(f"{self.name}-run.log").read_text().split("\n")[:-1]:
            fields = json.loads(line)
            calls.setdefault(fields["call"], {}).update(fields)
        return list(calls.values())


def start_servers(hosts: list[Host], server_lease_ms: int | None, more_settings: str) -> None:
    peers = [f"{host.number}={host.address}:7170" for host in hosts]
    lease = f"server-lease-ms = {server_lease_ms}\n" if server_lease_ms else ""
    Path("settings").write_text(f"peer = {json.dumps(peers)}\ninsecure = true\n{lease}{more_settings}")
    os.environ["GLOCKWORK_ENDPOINTS"] = ",".join(f"{host.address}:7170" for host in hosts)
    os.environ["GLOCKWORK_SESSIONS"] = str(Path("sessions").resolve())
    for host in hosts:
        host.start_server()
    wait_for("the start of the servers", lambda: is_settled(len(hosts)))


def start_cluster(hosts: list[Host], server_lease_ms: int | None, has_fence: bool) -> None:
    start_servers(hosts, server_lease_ms, 'fence-command = "true"\n' if has_fence else "")
    shell(f"fs-node mkfs -j {len(hosts)} -J 16 -t site:survivors volume 32g")
    for host in hosts:
        host.mount()
        host.start_programs("prepare", len(hosts))
        host.finish("prepare")
    # A new mount has no cached locks.
    for host in hosts:
        host.processes["mount"].terminate()
        host.finish("mount")
    for host in hosts:
        host.mount()
    wait_for("the assignment of the slots", lambda: is_settled(len(hosts)))
    for host in hosts:
        host.start_programs("run", len(hosts))


def print_table(calls: list[dict[str, Any]], now: float) -> None:
    print(f"{'call':22}{'calls':>6}{'longest, s':>12}{'failed':>8}{'waiting':>9}")
    for kind in dict.fromkeys(call["kind"] for call in calls):
        those = [call for call in calls if call["kind"] == kind]
        longest = max(call.get("ended", now) - call["began"] for call in those)
        failed = sum(bool(call.get("error")) for call in those)
        waiting = sum("ended" not in call for call in those)
        print(f"{kind:22}{len(those):6}{longest:12.2f}{failed:8}{waiting:9}")


def measure(hosts: list[Host], options: argparse.Namespace) -> bool:
    start_cluster(hosts, options.server_lease_ms, options.fence)
    time.sleep(3)
    leader = status()["leader"]
    victim = next(host for host in hosts if (host.number == leader) == (options.victim == "leader"))
    if options.fence:
        (victim.directory / victim.name / "held").write_text("the victim has this file's glock")
    began = time.monotonic()
    victim.set_cable(False)
    if not options.returns:
        victim.kill()
    if options.fence:
        survivor = next(host for host in hosts if host is not victim)
        with open(survivor.directory / victim.name / "held", "a") as file:
            file.write("taken over")
            file.flush()
            os.fsync(file)
        print(f"A file of the dead host was written and flushed {time.monotonic() - began:.1f} s after the failure.")
    time.sleep(options.seconds)
    victim.set_cable(options.returns)
    ended = time.monotonic()
    observed = [host for host in hosts if options.returns or host is not victim]

    def calls(hosts: list[Host]) -> list[dict[str, Any]]:
        """Returns the calls that were in progress at some time during the failure."""
        made = (call for host in hosts for call in host.calls())
        return [call for call in made if call["began"] < ended and call.get("ended", ended) >= began]

    deadline = ended + options.patience
    while time.monotonic() < deadline and any("ended" not in call for call in calls(observed)):
        time.sleep(0.2)
    print_table(calls([host for host in hosts if host is not victim]), time.monotonic())
    bad = [call for call in calls(observed) if call.get("error") or "ended" not in call]
    for call in bad[:5]:
        print(f"{call['kind']} in {call['call']}: {call.get('error') or 'it is still waiting'}")
    if bad:
        print(shell("dlm status; grep -H '' host*-server.log"))
    return not bad


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, choices=range(3, 8), default=3)
    parser.add_argument("--victim", choices=["leader", "follower"], default="follower", help="whose host fails")
    parser.add_argument("--seconds", type=float, default=15, help="how long to measure after the failure")
    parser.add_argument("--patience", type=float, default=5, help="how many more seconds the last calls may take")
    outcome = parser.add_mutually_exclusive_group()
    outcome.add_argument("--returns", action="store_true", help="only cut the host off, and require that it resumes")
    outcome.add_argument("--fence", action="store_true", help="fence the host at once, and time a write to its file")
    parser.add_argument("--server-lease-ms", type=int, help="a longer lease for the servers of a busy machine")
    run_on_hosts(parser, measure)


def run_on_hosts(parser: argparse.ArgumentParser, test: Callable[[list[Host], argparse.Namespace], bool]) -> None:
    """Creates the hosts in private namespaces, runs a test on them, and exits with its result."""
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("run this as root, because it creates namespaces and mounts")
    if IS_ISOLATED not in os.environ:
        command = ["unshare", "--mount", "--net", sys.executable, *sys.argv]
        os.execvpe(command[0], command, {**os.environ, IS_ISOLATED: "1"})
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped by SIGTERM"))
    with ExitStack() as cleanup:
        directory = cleanup.enter_context(tempfile.TemporaryDirectory())
        shell(f"mount -t tmpfs run /run && mount -t tmpfs survivors {directory}")
        cleanup.callback(shell, f"umount --lazy {directory}")
        os.chdir(directory)
        shell("ip link add switch up type bridge && ip address add 10.9.0.254/24 dev switch")
        hosts = [Host(number + 1) for number in range(options.hosts)]
        for host in hosts:
            cleanup.callback(host.kill)
        sys.exit(0 if test(hosts, options) else 1)


if __name__ == "__main__":
    main()
