"""The kernel's figures and Glockwork's come from different programs, and are comparable only under the same
definitions. This program measures both, reduces each measurement to a `Result`, and prints and checks the results.

Usage: compare.py KERNEL_DIRECTORY FS_NODE SECONDS [KERNEL_DELAY_MS:OUR_DELAY_MS]...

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
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from guests import GuestError, WriterReport, mounted_cluster, write_crosswise

DEFAULT_DELAYS = ["0:0", "5:0.5"]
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
    """One measurement of the kernel or of Glockwork, and one row of the table."""

    system: str
    delay_ms: float
    writes_per_second: float
    # None if neither node completed a write.
    share: float | None
    longest_s: float
    longest_unfinished: bool
    outcome: str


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


def kernel_result(reports: Sequence[WriterReport], delay_ms: float, seconds: int) -> Result:
    slower, faster = sorted(sum(report.completed) for report in reports)
    share = slower / faster if faster else None
    longest = max(reports, key=lambda report: report.longest_s)
    if share is None or stalled_seconds(reports, seconds) >= seconds / 2:
        outcome = "livelock"
    elif share < (STARVATION_SHARE_AFTER_WAIT if longest.longest_s >= STARVATION_WAIT_S else STARVATION_SHARE):
        outcome = "starvation"
    else:
        outcome = "progress"
    rate = (slower + faster) / seconds
    return Result("kernel", delay_ms, rate, share, longest.longest_s, longest.longest_unfinished, outcome)


def measure_kernel(kernel: Path, scratch: Path, delays_ms: Sequence[float], seconds: int) -> list[Result]:
    """Measures all delays in one boot of the guests."""
    make_images = [str(Path(__file__).with_name("make-images")), str(kernel), str(scratch)]
    run_program(make_images, scratch, 180, f"check that {scratch.parent} has 600 MiB free, and that cc works")
    results = []
    try:
        with mounted_cluster(kernel, scratch) as guests:
            for index, delay_ms in enumerate(delays_ms):
                reports = write_crosswise(guests, f"run{index}", delay_ms, seconds)
                results.append(kernel_result(reports, delay_ms, seconds))
    except GuestError as error:
        log = kernel.parent / "last-failure.log"
        consoles = sorted(scratch.glob("console-*"))
        log.write_bytes(b"".join(f"== {path.name}\n".encode() + path.read_bytes() for path in consoles))
        raise Failure(f"{error}; see the guests' consoles in {log}") from None
    return results


def measure_glockwork(fs_node: str, scratch: Path, delay_ms: float, seconds: int) -> Result:
    arguments = f"bench cross --hold-rule gfs2 --delay-ms {delay_ms:g} --rounds 1 --turn-ms {seconds * 1000} --json"
    advice = f"run '{fs_node} {arguments}' to investigate"
    # The benchmark measures three policies, each with a single-node baseline.
    output = run_program([fs_node, *arguments.split()], scratch, 120 + 10 * seconds, advice)
    try:
        # The policy nofault is what the unmodified kernel does.
        (row,) = (row for row in json.loads(output)["rows"] if (row["scenario"], row["what"]) == ("cross", "nofault"))
        _, median_rate, _ = row["per_second"]
        if row["outcome"] not in ("progress", "starvation", "livelock"):
            raise ValueError("unknown outcome")
        share = float(row["median_share"]) if median_rate else None
        return Result("Glockwork", delay_ms, float(median_rate), share, row["longest_us"] / 1e6, False, row["outcome"])
    except (ValueError, KeyError, TypeError):
        raise Failure(f"fs-node printed no valid result for the policy nofault; {advice}") from None


def print_table(results: Sequence[Result]) -> None:
    layout = "{:<9}  {:>6}  {:>8}  {:>5}  {:>13}  {}"
    print(layout.format("system", "delay", "writes/s", "share", "longest write", "outcome"))
    for result in results:
        # A rate that is rounded to 0 would hide that a few writes completed.
        decimals = 1 if result.writes_per_second < 10 else 0
        rate = f"{result.writes_per_second:.{decimals}f}"
        share = "-" if result.share is None else f"{result.share:.2f}"
        longest = f"{'> ' if result.longest_unfinished else ''}{result.longest_s:.3f} s"
        print(layout.format(result.system, f"{result.delay_ms:g} ms", rate, share, longest, result.outcome))
    if any(result.longest_unfinished for result in results):
        print("\n'>' marks a write that was still in progress when the run ended.")


def check_default_results(results: Sequence[Result]) -> None:
    """Fails unless both systems livelock with a delay, and neither livelocks without one."""
    problems = []
    for result in results:
        has_livelock = result.outcome == "livelock"
        if has_livelock and result.delay_ms == 0:
            problems.append(f"{result.system}: livelock without a delay")
        if not has_livelock and result.delay_ms > 0:
            problems.append(f"{result.system}: no livelock at {result.delay_ms:g} ms")
    if problems:
        advice = "repeat the run on an idle host, and if the outcome stays, find out which change caused it"
        raise Failure(f"unexpected outcome ({', '.join(problems)}); {advice}")


def compare(kernel: Path, fs_node: str, seconds: int, given_delays: Sequence[str]) -> None:
    delays = [[float(delay_ms) for delay_ms in pair.split(":")] for pair in given_delays or DEFAULT_DELAYS]
    with tempfile.TemporaryDirectory(prefix="crosswise-") as directory:
        scratch = Path(directory)
        run_program(["ip", "link", "set", "lo", "up"], scratch, 60, "run this with the capability CAP_NET_ADMIN")
        print("measuring the kernel in three guests", file=sys.stderr)
        kernel_results = measure_kernel(kernel, scratch, [kernel_ms for kernel_ms, _ in delays], seconds)
        # The guests have exited by now, so they do not compete with Glockwork for CPUs.
        print("measuring Glockwork", file=sys.stderr)
        our_results = [measure_glockwork(fs_node, scratch, our_ms, seconds) for _, our_ms in delays]

    results = [result for pair in zip(kernel_results, our_results) for result in pair]
    print(f"Linux {(kernel / 'version').read_text().strip()}, unmodified")
    print("The kernel ran in an emulator (QEMU without KVM), so its rates are not those of real hardware.")
    print(f"Glockwork ran on the host, with gfs2's hold rule and the policy nofault. Each run took {seconds} s.\n")
    print_table(results)
    sys.stdout.flush()
    if not given_delays:
        check_default_results(results)


def exit_on_signal(number: int, _frame: object) -> None:
    """Exits through an exception, so that the guests and the temporary directory are cleaned up."""
    # A second Ctrl-C must not interrupt the cleanup.
    for stop_signal in STOP_SIGNALS:
        signal.signal(stop_signal, signal.SIG_IGN)
    sys.exit(128 + number)


def main() -> None:
    for stop_signal in STOP_SIGNALS:
        signal.signal(stop_signal, exit_on_signal)
    kernel, fs_node, seconds, *delays = sys.argv[1:]
    try:
        compare(Path(kernel), fs_node, int(seconds), delays)
    except Failure as failure:
        sys.exit(f"tests/guest/crosswise: {failure}")


if __name__ == "__main__":
    main()
