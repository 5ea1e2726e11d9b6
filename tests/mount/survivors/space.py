#!/usr/bin/env python3
"""Checks that `df` stays right, and that removed files are freed, while an idle host is dead and is not fenced.

It needs root, and takes dlm, dlm-server and fs-node from PATH.
"""

import argparse
import time

from long import free_mib
from run import Host, run_on_hosts, shell, start_servers, status, wait_for


def check(hosts: list[Host], options: argparse.Namespace) -> bool:
    writer, reader, victim = hosts
    start_servers(hosts, options.server_lease_ms, "")
    shell("fs-node mkfs -j 3 -J 8 -r 32 -t site:survivors volume 200m")
    writer.mount()
    reader.mount()
    shell(f"mkdir {writer.directory}/spool && ls {reader.directory}/spool")
    victim.mount()
    # The lock servers need a moment to copy the new mount's locks to their backups.
    time.sleep(3)
    victim.set_cable(False)
    victim.kill()
    before = free_mib(reader)
    shell(f"dd if=/dev/zero of={writer.directory}/spool/file bs=1M count=25 conv=fsync status=none")
    wait_for("the other host's df", lambda: free_mib(reader) <= before - 24)
    # The other host now caches the file, so a background job has to free it.
    shell(f"head -c 1 {reader.directory}/spool/file && rm {writer.directory}/spool/file")
    wait_for("the return of the space", lambda: free_mib(reader) >= before - 1)
    return all(session["state"] == "live" for session in status()["sessions"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server-lease-ms", type=int, help="a longer lease for the servers of a busy machine")
    parser.set_defaults(hosts=3)
    run_on_hosts(parser, check)


if __name__ == "__main__":
    main()
