"""The kernel's figures and Glockwork's come from different programs, and are comparable only under the same
definitions. This program measures both, reduces each measurement to a `Result`, and prints and checks the results.

Usage: compare.py KERNEL_DIRECTORY FS_NODE SECONDS ROUNDS [KERNEL_DELAY_MS:OUR_DELAY_MS]...

tests/guest/crosswise has validated the arguments, and runs this program in a new network namespace.
"""

from __future__ import annotations

import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from guests import Case, GuestError, WriterReport, mounted_cluster, run_crosswise

DEFAULT_DELAYS = ["0:0", "5:0.5"]
OPERATIONS = ["write", "read"]
POLICIES = ["nofault", "try-cycle", "ordered", "escalate"]
BOUNDED_POLICIES = ["ordered", "escalate"]
# These thresholds are the same as those of `fs-node bench cross`.
STALL_MIN_S = 1
STARVATION_SHARE = 0.1
STARVATION_SHARE_AFTER_WAIT = 0.25
STARVATION_WAIT_S = 1
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Failure(Exception):
    """The command has failed. The message is one line that says what to do."""


@dataclass
class Result:
    """One measurement of the kernel or of Glockwork."""

    per_second: float
    # None if neither node completed an I/O.
    share: float | None
    lock_cycles_max: int
    longest_s: float
    longest_unfinished: bool
    outcome: str


@dataclass
class Row:
    """One row of the table, with a result for each round."""

    system: str
    case: Case
    results: list[Result]


def run_program(command: Sequence[str], scratch: Path, timeout_s: int, advice: str) -> str:
    """Runs a program with its temporary files in `scratch`, and returns its standard output."""
    name = Path(command[0]).name
    try:
        process = subprocess.Popen(
            command,
            env={**os.environ, "TMPDIR": str(scratch)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            errors="replace",
            # A process group of its own lets us kill the program's children too.
            start_new_session=True,
        )
    except OSError as error:
        raise Failure(f"cannot start {name} ({error.strerror}); {advice}") from None
    with process:
        try:
            output, errors = process.communicate(timeout=timeout_s)
        except subprocess.TimeoutExpired:
            raise Failure(f"{name} did not finish in {timeout_s} s; {advice}") from None
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    if process.returncode != 0:
        lines = errors.strip().splitlines() or [f"status {process.returncode}"]
        # A compiler or an argument parser prints more text after the line that states the error.
        reason = next((line for line in lines if "error" in line), lines[-1])
        raise Failure(f"{name} failed ({reason}); {advice}")
    return output


def stalled_seconds(reports: Sequence[WriterReport], seconds: int) -> float:
    """Adds up the periods of at least STALL_MIN_S in which neither node completed a write."""
    is_idle = [sum(counts) == 0 for counts in zip(*(report.completed for report in reports))]
    intervals_per_second = len(is_idle) // seconds
    idle_periods = [len(list(period)) for idle, period in itertools.groupby(is_idle) if idle]
    stalls = [period for period in idle_periods if period >= STALL_MIN_S * intervals_per_second]
    return sum(stalls) / intervals_per_second


def kernel_result(reports: Sequence[WriterReport], seconds: int) -> Result:
    slower, faster = sorted(sum(report.completed) for report in reports)
    share = slower / faster if faster else None
    longest = max(reports, key=lambda report: report.longest_s)
    if share is None or stalled_seconds(reports, seconds) >= seconds / 2:
        outcome = "livelock"
    elif share < (STARVATION_SHARE_AFTER_WAIT if longest.longest_s >= STARVATION_WAIT_S else STARVATION_SHARE):
        outcome = "starvation"
    else:
        outcome = "progress"
    rate, cycles = (slower + faster) / seconds, max(report.lock_cycles_max for report in reports)
    return Result(rate, share, cycles, longest.longest_s, longest.longest_unfinished, outcome)


def measure_kernel(kernel: Path, scratch: Path, rows: Sequence[Row], seconds: int, rounds: int) -> None:
    """Measures all rows in one boot of the guests."""
    make_images = [str(Path(__file__).with_name("make-images")), str(kernel), str(scratch)]
    run_program(make_images, scratch, 180, f"check that {scratch.parent} has 600 MiB free, and that cc works")
    try:
        with mounted_cluster(kernel, scratch) as guests:
            for index, row in enumerate([*rows] * rounds):
                row.results.append(kernel_result(run_crosswise(guests, f"run{index}", row.case, seconds), seconds))
    except GuestError as error:
        log = kernel.parent / "last-failure.log"
        consoles = sorted(scratch.glob("console-*"))
        log.write_bytes(b"".join(f"== {path.name}\n".encode() + path.read_bytes() for path in consoles))
        raise Failure(f"{error}; see the guests' consoles in {log}") from None


def measure_glockwork(fs_node: str, scratch: Path, case: Case, seconds: int) -> Result:
    arguments = (
        f"bench cross --hold-rule gfs2 --policy {case.policy} --reads {100 if case.operation == 'read' else 0} "
        f"--delay-ms {case.delay_ms:g} --rounds 1 --turn-ms {seconds * 1000} --json"
    )
    advice = f"run '{fs_node} {arguments}' to investigate"
    output = run_program([fs_node, *arguments.split()], scratch, 120 + 2 * seconds, advice)
    try:
        (row,) = json.loads(output)["rows"]
        _, rate, _ = row["per_second"]
        share = float(row["median_share"]) if rate else None
        return Result(float(rate), share, row["lock_cycles_max"], row["longest_us"] / 1e6, False, row["outcome"])
    except (ValueError, KeyError, TypeError):
        raise Failure(f"fs-node printed no valid result; {advice}") from None


def value_range(values: Iterable[float], decimals: int) -> str:
    ordered = sorted(values)
    ends = dict.fromkeys(f"{value:.{decimals}f}" for value in ordered[:1] + ordered[-1:])
    return " to ".join(ends) or "-"


def cells(row: Row) -> list[str]:
    results = row.results
    longest = max(results, key=lambda result: result.longest_s)
    rates = [result.per_second for result in results]
    return [
        *(row.case.operation, row.case.policy, row.system, f"{row.case.delay_ms:g} ms"),
        # A rate that is rounded to 0 would hide that a few I/Os completed.
        value_range(rates, 1 if max(rates) < 10 else 0),
        value_range((result.share for result in results if result.share is not None), 2),
        str(max(result.lock_cycles_max for result in results)),
        f"{'> ' if longest.longest_unfinished else ''}{longest.longest_s:.2f} s",
        ", ".join(sorted({result.outcome for result in results})),
    ]


def print_table(rows: Sequence[Row]) -> None:
    lines = [["I/O", "policy", "system", "delay", "per second", "share", "lock cycles", "longest I/O", "outcome"]]
    lines += map(cells, rows)
    widths = [max(map(len, column)) for column in zip(*lines)]
    for line in lines:
        print("  ".join(cell.ljust(width) for cell, width in zip(line, widths)).rstrip())
    print("\n'>' marks an I/O that was still in progress when the run ended. No run had a data error.")


def check_default_results(rows: Sequence[Row]) -> None:
    """Fails unless writes under nofault livelock only with a delay, and the bounded policies keep their bounds."""
    problems = []
    for row in rows:
        case = row.case
        name = f"{row.system}, {case.operation}s under {case.policy} at {case.delay_ms:g} ms"
        has_livelock = any(result.outcome == "livelock" for result in row.results)
        if (case.policy, case.operation) == ("nofault", "write") and has_livelock != (case.delay_ms > 0):
            problems.append(f"{name}: {'a' if has_livelock else 'no'} livelock")
        if case.policy in BOUNDED_POLICIES and (has_livelock or any(it.lock_cycles_max > 1 for it in row.results)):
            problems.append(f"{name}: a livelock, or more than one lock cycle")
    if problems:
        advice = "repeat the run on an idle host, and if the outcome stays, find out which change caused it"
        raise Failure(f"unexpected outcome ({'; '.join(problems)}); {advice}")


def compare(kernel: Path, fs_node: str, seconds: int, rounds: int, given_delays: Sequence[str]) -> None:
    rows = [
        Row(system, Case(operation, float(delay_ms), policy), [])
        for operation, delays, policy in itertools.product(OPERATIONS, given_delays or DEFAULT_DELAYS, POLICIES)
        for system, delay_ms in zip(["kernel", "Glockwork"], delays.split(":"))
    ]
    with tempfile.TemporaryDirectory(prefix="crosswise-") as directory:
        scratch = Path(directory)
        run_program(["ip", "link", "set", "lo", "up"], scratch, 60, "run this with the capability CAP_NET_ADMIN")
        print("measuring the kernel in three guests", file=sys.stderr)
        measure_kernel(kernel, scratch, rows[::2], seconds, rounds)
        # The guests have exited by now, so they do not compete with Glockwork for CPUs.
        print("measuring Glockwork", file=sys.stderr)
        for row in rows[1::2] * rounds:
            row.results.append(measure_glockwork(fs_node, scratch, row.case, seconds))

    print(f"Linux {(kernel / 'version').read_text().strip()}, with {kernel / 'lock-order.patch'}")
    print("The kernel ran in an emulator (QEMU without KVM), so its rates are not those of real hardware.")
    print(f"Glockwork ran on the host, with gfs2's hold rule. Each run took {seconds} s.\n")
    print_table(rows)
    sys.stdout.flush()
    if not given_delays:
        check_default_results(rows)


def exit_on_signal(number: int, _frame: object) -> None:
    """Exits through an exception, so that the guests and the temporary directory are cleaned up."""
    # A second Ctrl-C must not interrupt the cleanup.
    for stop_signal in STOP_SIGNALS:
        signal.signal(stop_signal, signal.SIG_IGN)
    sys.exit(128 + number)


def main() -> None:
    for stop_signal in STOP_SIGNALS:
        signal.signal(stop_signal, exit_on_signal)
    kernel, fs_node, seconds, rounds, *delays = sys.argv[1:]
    try:
        compare(Path(kernel), fs_node, int(seconds), int(rounds), delays)
    except Failure as failure:
        sys.exit(f"tests/guest/crosswise: {failure}")


if __name__ == "__main__":
    main()
