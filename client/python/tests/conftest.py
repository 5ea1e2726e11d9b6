"""Gives each test a cluster of its own."""

import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from stage import PATIENCE_SECONDS, Cluster


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    # A socket's path has at most 107 bytes, and pytest's directories are long.
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory))
        monkeypatch.setenv("GLOCKWORK_AGENT", f"{directory}/one")
        signal.alarm(2 * PATIENCE_SECONDS)
        signal.signal(signal.SIGALRM, lambda *_: pytest.fail("the test hangs"))
        try:
            cluster.start_server()
            cluster.start_agent("one")
            cluster.start_agent("two")
            yield cluster
        finally:
            signal.alarm(0)
            for process in cluster.processes:
                process.kill()
                process.wait()
