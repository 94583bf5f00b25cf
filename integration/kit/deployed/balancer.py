"""A TCP load balancer that sends each new connection to the next server that accepts it."""

import selectors
import socket
import threading
from collections import deque
from contextlib import suppress


class Balancer:
    """Listens on `port` of loopback. It does not read what it forwards, so TLS ends at the servers."""

    def __init__(self, ports):
        self._ports = deque(ports)
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        self._stop, self._stopped = socket.socketpair()
        self.port = self._listener.getsockname()[1]
        self._thread = threading.Thread(target=self._accept, name="balancer", daemon=True)
        self._thread.start()

    def close(self):
        """Stops listening. Open connections end with their server or client."""
        with self._stop:
            self._stop.send(b"!")
            self._thread.join()

    def _accept(self):
        with self._listener, self._stopped, selectors.DefaultSelector() as selector:
            for one in (self._listener, self._stopped):
                selector.register(one, selectors.EVENT_READ)
            while all(key.fileobj is self._listener for key, _ in selector.select()):
                client, _ = self._listener.accept()
                if (server := self._dial()) is None:
                    client.close()
                else:
                    threading.Thread(target=_relay, args=(client, server), daemon=True).start()

    def _dial(self):
        for _ in range(len(self._ports)):
            self._ports.rotate(-1)
            with suppress(ConnectionError):  # that server is down
                return socket.create_connection(("127.0.0.1", self._ports[-1]))
        return None


def _relay(client, server):
    with client, server:
        responses = threading.Thread(target=_copy, args=(server, client), daemon=True)
        responses.start()
        _copy(client, server)
        responses.join()


def _copy(source, sink):
    with suppress(OSError):  # a reset ends the connection like a close
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)
