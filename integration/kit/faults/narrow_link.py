"""A link that carries a limited rate towards a local port, shared by all of its connections.

The responses are limited only if the link `is_symmetric`.
"""

import socket
import threading
import time
from contextlib import suppress

MAX_BURST_S = 0.5


class NarrowLink:
    def __init__(self, port, bytes_per_s, is_symmetric=False):
        self._is_symmetric = is_symmetric
        self._target, self.bytes_per_s, self._free_s = port, bytes_per_s, 0.0
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, near):
        with suppress(OSError), near, socket.create_connection(("127.0.0.1", self._target)) as far:
            back = threading.Thread(target=self._carry, args=(far, near, self._is_symmetric), daemon=True)
            back.start()
            self._carry(near, far, is_limited=True)
            back.join()

    def _carry(self, source, sink, is_limited):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if is_limited:
                    self._free_s = max(self._free_s, time.monotonic() - MAX_BURST_S) + len(data) / self.bytes_per_s
                    time.sleep(max(0, self._free_s - time.monotonic()))
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
