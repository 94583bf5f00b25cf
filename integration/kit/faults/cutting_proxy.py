"""A TCP proxy that loses responses and cuts its connections on request."""

import socket
import threading
from contextlib import suppress


class CuttingProxy:
    """Forwards `port` to a local one. While it `loses_responses`, requests still arrive."""

    def __init__(self, target_port):
        self.loses_responses = False
        self._target_port = target_port
        self._sockets = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, name="cutting proxy", daemon=True).start()

    def cut(self):
        """Ends all connections. New ones work."""
        sockets, self._sockets = self._sockets, []
        for one in sockets:
            with suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
        self.loses_responses = False

    def close(self):
        self._sockets.append(self._listener)
        self.cut()
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listener.accept()[:1], daemon=True).start()

    def _serve(self, near):
        with suppress(OSError), near, socket.create_connection(("127.0.0.1", self._target_port)) as far:
            self._sockets += [near, far]
            back = threading.Thread(target=self._carry, args=(far, near), kwargs={"is_response": True}, daemon=True)
            back.start()
            self._carry(near, far, is_response=False)
            back.join()

    def _carry(self, source, sink, *, is_response):
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if is_response and self.loses_responses:
                    sink = None  # what follows a gap would be garbage
                if sink is not None:
                    sink.sendall(data)
        with suppress(OSError, AttributeError):
            sink.shutdown(socket.SHUT_RDWR)
