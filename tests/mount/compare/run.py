#!/usr/bin/env python3
"""Measures Glockwork's mount beside other shared filesystems, each with two client mounts. Needs root on Debian.

    cargo build --release --bins
    PATH=$PWD/target/release:$PATH tests/mount/compare/run.py

Takes fs-node and dlm-server from PATH, and installs what else it lacks with apt-get. Everything runs in network,
mount and PID namespaces that end with the run. The systems take turns in each group of works; a cell is a median.
`A` is the first mount and `B` the second. A cold read follows the eviction of the file data from all caches.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import sys
from collections.abc import Callable, Collection
from pathlib import Path

# The imports below would otherwise leave root's __pycache__ in the source tree.
# ruff: noqa: E402
sys.dont_write_bytecode = True

from namespaces import contained
from options import Options
from peers import PEERS, Peer
from processes import Failed, run, say
from proxy import proxy
from report import show
from rounds import compare
from works import Works


def install(names: list[str]) -> None:
    needed = {"fio": "fio", "ip": "iproute2", "fusermount3": "fuse3", "qemu-img": "qemu-utils", "git": "git",
              "rsync": "rsync"}
    for name in names:
        needed.update(PEERS[name].packages)
    packages = sorted({package for program, package in needed.items() if not shutil.which(program)})
    if not packages:
        return
    say(f"installing {' '.join(packages)}; their services are not started, but may be at the next boot")
    policy = Path("/usr/sbin/policy-rc.d")
    with contextlib.ExitStack() as undo:
        if not policy.exists():
            undo.callback(policy.unlink)
            policy.write_text("#!/bin/sh\nexit 101\n")
            policy.chmod(0o755)
        os.environ["DEBIAN_FRONTEND"] = "noninteractive"
        run("apt-get", "update")
        run("apt-get", "install", "-y", "--no-install-recommends", "-o", "DPkg::Lock::Timeout=300", *packages)


def parse(arguments: list[str] | None = None) -> Options:
    def some_of(choices: Collection[str]) -> Callable[[str], list[str]]:
        def names(text: str) -> list[str]:
            if not set(text.split(",")) <= set(choices):
                raise argparse.ArgumentTypeError(f"choose from {','.join(choices)}")
            return list(dict.fromkeys(text.split(",")))
        return names

    def positive(kind: Callable[[str], float]) -> Callable[[str], float]:
        def number(text: str) -> float:
            if kind(text) <= 0:
                raise ValueError
            return kind(text)
        return number

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peers", type=some_of(PEERS), default="ext4,glockwork,glusterfs,moosefs",
                        help=f"some of {','.join(PEERS)} (%(default)s)")
    parser.add_argument("--works", type=some_of(Works.GROUPS), default=",".join(Works.GROUPS),
                        help="some of %(default)s")
    for flag, default, meaning in [
        ("--rounds", 3, "repetitions"), ("--files", 5000, "files in the tree"),
        ("--mib", 512, "size of the large file"), ("--seconds", 1.0, "time for each work that repeats"),
        ("--hosts", 1, "network namespaces with a Glockwork lock server; A and B run in the first two"),
        ("--delay-ms", 0.5, "glockwork-far's extra round trip"),
        ("--timeout", 180, "seconds after which a group of works counts as hung"),
    ]:
        parser.add_argument(flag, type=positive(type(default)), default=default, help=f"{meaning} ({default})")
    parser.add_argument("--mount-options", default="rw", help="Glockwork's, as in fstab, such as noatime (%(default)s)")
    parser.add_argument("--before", type=lambda text: Path(text).resolve(), metavar="DIR",
                        help="another build's programs, for the peers whose names begin with before")
    parser.add_argument("--dir", default="/var/tmp", help="a directory on the disk to measure (%(default)s)")
    parser.add_argument("--json", type=argparse.FileType("w"), metavar="FILE", help="also write all results there")
    parser.add_argument("--counts", action="store_true", help="print Glockwork's counters for each operation")
    options = parser.parse_args(arguments, Options())
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if options.hosts > 1 and any(name.endswith("-far") for name in options.peers):
        parser.error("the peers that end in -far need --hosts 1")
    if os.geteuid():
        parser.error("mounting needs root")
    for program in "fs-node", "dlm-server":
        if any(name.startswith("glockwork") for name in options.peers) and not shutil.which(program):
            parser.error(f"{program} is not in PATH")
    if any(name.startswith("before") for name in options.peers):
        for program in "fs-node", "dlm-server":
            if not options.before or not (options.before / program).is_file():
                parser.error(f"give --before a directory that has {program}")
    return options


def main() -> int | str:
    def job(options: Options, peers: list[Peer]) -> int:
        report = compare(options, peers)
        show(report, options.counts)
        if options.json:
            with options.json as file:
                json.dump(report, file, indent=1)
        return int(bool(report["problems"]))

    if sys.argv[1:2] == ["--proxy"]:
        proxy(int(sys.argv[2]), int(sys.argv[3]), float(sys.argv[4]))
    options = parse()
    try:
        install(options.peers)
        return contained(options, job)
    except (Failed, OSError) as error:
        return str(error)


if __name__ == "__main__":
    sys.exit(main())
