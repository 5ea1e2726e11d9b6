#!/usr/bin/env python3
"""Prints a patch that adds lock ordering to the gfs2 of a Linux source tree. lock_order.c describes the change.

Usage: patch.py LINUX_SOURCE | patch -d LINUX_SOURCE -p1

This repository cannot contain that patch, because its context lines are the kernel's. So this program finds the places
for the new calls by the names of gfs2's functions, and reads the context from the given tree, which it does not change.
"""

from __future__ import annotations

import difflib
import re
import sys
from pathlib import Path

NEW_FILES = ("lock_order.c", "lock_order.h")

RETRY = """\
\tif (gfs2_lock_order_fault_in(&order, gh, {buffer}, prev_count)) {{
\t\tif (!order.error)
\t\t\tgoto locked;
\t\tret = order.error;
\t\tgoto out_unlock;
\t}}
"""


class Unfit(Exception):
    """The source does not look as expected."""


def replace_once(text: str, pattern: str, replacement: str) -> str:
    """Replaces the first match of a regular expression, in which ^ and $ match at each line."""
    changed, count = re.subn(pattern, replacement, text, count=1, flags=re.MULTILINE)
    if not count:
        raise Unfit(f"nothing matches {pattern}")
    return changed


def edit_function(source: str, name: str, edits: list[tuple[str, str]]) -> str:
    found = re.search(rf"^static \w+ {name}\(.*?^}}", source, re.MULTILINE | re.DOTALL)
    if not found:
        raise Unfit(f"there is no function {name}")
    body = found[0]
    for pattern, replacement in edits:
        body = replace_once(body, pattern, replacement)
    return source[: found.start()] + body + source[found.end() :]


def insert_calls(source: str) -> str:
    source = replace_once(source, r'^#include "glock\.h"\n', r'\g<0>#include "lock_order.h"\n')
    for handler in ("gfs2_fault", "gfs2_page_mkwrite"):
        edits = [(r"gfs2_glock_nq\(", "gfs2_fault_glock_nq(vmf, "), (r"gfs2_glock_dq\(", "gfs2_fault_glock_dq(")]
        source = edit_function(source, handler, edits)
    for function, buffer in (("gfs2_file_direct_read", "to"), ("gfs2_file_direct_write", "from")):
        edits = [
            (r"^{\n", r"\g<0>\tstruct gfs2_lock_order order = {};\n"),
            (r"goto out_uninit;\n", r"\g<0>locked:\n"),
            (r"^\t(enough_retries =|if \(should_fault_in_pages)", RETRY.format(buffer=buffer) + r"\g<0>"),
            (r"^out_uninit:\n", r"\g<0>\tgfs2_lock_order_release(&order);\n"),
        ]
        source = edit_function(source, function, edits)
    return source


def diff(name: str, old: str, new: str) -> str:
    before = f"a/fs/gfs2/{name}" if old else "/dev/null"
    lines = difflib.unified_diff(old.splitlines(True), new.splitlines(True), before, f"b/fs/gfs2/{name}")
    return "".join(lines)


def patch(gfs2: Path) -> str:
    source, makefile = (gfs2 / "file.c").read_text(), (gfs2 / "Makefile").read_text()
    diffs = [
        diff("Makefile", makefile, makefile + "gfs2-y += lock_order.o\n"),
        diff("file.c", source, insert_calls(source)),
    ]
    return "".join(diffs + [diff(name, "", Path(__file__).with_name(name).read_text()) for name in NEW_FILES])


def main() -> None:
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        print(__doc__, end="", file=sys.stderr)
        sys.exit(0 if sys.argv[1:] in (["-h"], ["--help"]) else 2)
    try:
        sys.stdout.write(patch(Path(sys.argv[1]) / "fs" / "gfs2"))
    except OSError as error:
        sys.exit(f"patch.py: cannot read {error.filename} ({error.strerror}); give the top of a Linux source tree")
    except Unfit as why:
        sys.exit(f"patch.py: in fs/gfs2/file.c, {why}; use an unpatched tree of Linux 6.1")


if __name__ == "__main__":
    main()
