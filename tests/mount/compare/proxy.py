"""Makes a lock server on this host seem farther away."""

from __future__ import annotations

import contextlib
import queue
import socket
import threading
import time
from typing import NoReturn

from processes import LIBC, now


def proxy(port: int, target: int, delay: float) -> NoReturn:
    """Forwards TCP, and delays each direction by half of `delay` without limiting what is in flight."""
    def carry(source: socket.socket, sink: socket.socket) -> None:
        waiting: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

        def deliver() -> None:
            with contextlib.suppress(OSError):
                while (item := waiting.get())[1]:
                    if (rest := item[0] - now()) > 0:
                        time.sleep(rest)
                    sink.sendall(item[1])
                sink.shutdown(socket.SHUT_WR)

        threading.Thread(target=deliver, daemon=True).start()
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                waiting.put((now() + delay / 2, data))
        waiting.put((0, b""))

    LIBC.prctl(29, 1, 0, 0, 0)  # PR_SET_TIMERSLACK: 1 ns instead of 50 µs
    listener = socket.create_server(("127.0.0.1", port))
    while True:
        near = listener.accept()[0]
        with contextlib.suppress(OSError):
            far = socket.create_connection(("127.0.0.1", target))
            for source, sink in (near, far), (far, near):
                source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=carry, args=(source, sink), daemon=True).start()
