"""The kernel's gfs2 needs one kernel for each node, and a CI host may have no KVM. This module therefore runs the
crosswise writes in three emulated QEMU guests that share a disk. It calls the functions of the guests' script `init`.
"""

from __future__ import annotations

import json
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

# The time limit for the boot and for each command. On an idle host, the slowest of them takes a few seconds.
REPLY_TIMEOUT_S = 180


class GuestError(Exception):
    """A guest exited or timed out, or one of its commands failed."""


@dataclass
class WriterReport:
    """The output of one node's writer. writer.c describes the fields."""

    total: int
    completed: list[int]
    longest_s: float
    longest_unfinished: bool
    lock_cycles_max: int


@dataclass(frozen=True)
class Case:
    """What one measurement runs."""

    # "write" or "read".
    operation: str
    delay_ms: float
    policy: str


class Guest:
    """The connection to the command loop of one guest."""

    def __init__(self, node: int, port: socket.socket) -> None:
        port.settimeout(REPLY_TIMEOUT_S)
        self.node = node
        self.port = port
        self.replies = port.makefile(errors="replace")
        self.activity = "the boot"

    def send(self, command: str) -> None:
        """Starts a command without waiting for it."""
        self.activity = f"'{command}'"
        try:
            self.port.sendall(f"{command}\n".encode())
        except OSError:
            raise GuestError(f"guest {self.node} exited before {self.activity}") from None

    def receive(self) -> str:
        """Waits for the last command to succeed, and returns its output."""
        output = ""
        try:
            for line in self.replies:
                if line == "status 0\n":
                    return output
                if line.startswith("status "):
                    reason = ", ".join([*output.splitlines()[-1:], line.strip()])
                    raise GuestError(f"{self.activity} failed in guest {self.node} ({reason[:200]})")
                output += line
        except socket.timeout:
            raise GuestError(f"guest {self.node} did not finish {self.activity} in {REPLY_TIMEOUT_S} s") from None
        except ConnectionError:
            pass
        raise GuestError(f"guest {self.node} exited during {self.activity}")

    def run(self, command: str) -> str:
        self.send(command)
        return self.receive()


def run_on_all(guests: Sequence[Guest], command: str) -> list[str]:
    """Runs a command in the guests concurrently, and returns their outputs once all have finished."""
    for guest in guests:
        guest.send(command)
    return [guest.receive() for guest in guests]


def qemu_command(node: int, kernel: Path, port_fd: int) -> list[str]:
    """Returns the command for a guest, to be run in the directory that make-images has filled."""
    return [
        # The guest must not outlive this process, even if SIGKILL prevents the normal cleanup.
        *("setpriv", "--pdeathsig", "KILL"),
        *("qemu-system-x86_64", "-nodefaults", "-no-reboot", "-display", "none"),
        *("-accel", "tcg", "-cpu", "max", "-m", "512M"),
        *("-kernel", str(kernel / "vmlinuz"), "-initrd", "initramfs"),
        # On a busy host, the kernel's timer check can fail and cause a panic.
        *("-append", f"console=ttyS0 quiet panic=-1 no_timer_check mitigations=off cryptomgr.notests node={node}"),
        *("-serial", "stdio"),
        *("-chardev", f"socket,id=commands,fd={port_fd}", "-serial", "chardev:commands"),
        # The host's page cache keeps the disk coherent between the guests.
        *("-drive", "id=disk,file=disk,format=raw,if=none,cache=unsafe,file.locking=off"),
        *("-device", "virtio-blk-pci,drive=disk,share-rw=on"),
        # UDP multicast on the loopback interface acts as an Ethernet hub. QEMU's TCP transport is not usable here:
        # QEMU 7.2 does not set TCP_NODELAY on the accepting side, which delays many frames by 40 ms.
        *("-netdev", "socket,id=hub,mcast=239.0.0.1:7400,localaddr=127.0.0.1"),
        *("-device", f"virtio-net-pci,netdev=hub,mac=52:54:00:00:00:0{node},romfile="),
    ]


@contextmanager
def mounted_cluster(kernel: Path, images: Path) -> Iterator[list[Guest]]:
    """Boots three guests and mounts gfs2 in them. Guest N's console and QEMU's errors go to `images`/console-N."""
    with ExitStack() as cleanup:
        guests = []
        for node in (1, 2, 3):
            host_end, guest_end = socket.socketpair()
            cleanup.enter_context(host_end)
            with guest_end, open(images / f"console-{node}", "wb") as console:
                qemu = subprocess.Popen(
                    qemu_command(node, kernel, guest_end.fileno()),
                    cwd=images,
                    pass_fds=[guest_end.fileno()],
                    stdin=subprocess.DEVNULL,
                    stdout=console,
                    stderr=console,
                )
            # The callbacks run in reverse order. The disk is discarded, so the guests need no clean shutdown.
            cleanup.callback(qemu.wait)
            cleanup.callback(qemu.kill)
            guests.append(Guest(node, host_end))
        for guest in guests:
            guest.receive()
        run_on_all(guests, "begin_mount")
        run_on_all(guests, "finish_mount")
        yield guests


def run_crosswise(guests: Sequence[Guest], name: str, case: Case, seconds: int) -> list[WriterReport]:
    """Runs one measurement on two new files whose names start with `name`, and verifies their data."""
    *writers, master = guests
    files = [f"/gfs2/{name}-1", f"/gfs2/{name}-2"]
    pairs = [files, files[::-1]]

    # A writer that mastered a lock would get that lock without the network delay, unlike a Glockwork node. The dlm
    # makes the first node that requests a lock its master, so the third guest creates both files.
    for file in files:
        master.run(f"create_file {file}")
    before = {file: master.run(f"digests {file}").splitlines() for file in files}
    for writer, (own, other) in zip(writers, pairs):
        writer.run(f"set_policy {case.policy} && prepare_writer {case.operation} {own} {other} {seconds}")

    run_on_all(guests, f"set_delay {case.delay_ms:g}")
    run_on_all(writers, "start_writer")
    # A livelocked write can last for minutes. Removing the delay lets it complete. The extra half second ensures that
    # the delay is in effect until both writers' runs have ended.
    time.sleep(seconds + 0.5)
    run_on_all(guests, "set_delay 0")
    outputs = zip(run_on_all(writers, "finish_writer"), run_on_all(writers, "lock_cycles_max"))
    reports = [WriterReport(**json.loads(report), lock_cycles_max=int(cycles)) for report, cycles in outputs]

    run_on_all(guests, "check_log")
    for report, (own, other) in zip(reports, pairs):
        source, sink = (own, other) if case.operation == "read" else (other, own)
        expected = list(before[sink])
        for number in range(max(report.total - 8, 0), report.total):
            expected[8 + number % 8] = before[source][number % 7]
        if master.run(f"digests {sink}").splitlines() != expected:
            raise GuestError(f"{sink} has wrong data after {case.operation}s under {case.policy}")
    return reports
