"""Ports that answer a driver wrongly, or not at all."""

import socket
import threading
from contextlib import suppress

import pytest

from rewinddb.dump import driver_client


class Port:
    """A port that answers each connection with the next text, and with silence after the last."""

    def __init__(self, *answers):
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.number = self._socket.getsockname()[1]
        self._answers = list(answers)
        self._links = []
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        with suppress(OSError):  # closed
            while True:
                self._links.append(self._socket.accept()[0])
                if self._answers:
                    self._links[-1].sendall(self._answers.pop(0))

    def __enter__(self):
        return self

    def __exit__(self, *error):
        for link in (self._socket, *self._links):
            link.close()


class ClosingPort(Port):
    """Sends bytes that the client does not understand, and closes the connection."""

    def __init__(self, hears_tls):
        self._answer = b"HTTP/1.1 400 Bad Request\r\n" if hears_tls else b""
        super().__init__()

    def _serve(self):
        with suppress(OSError):
            while True:
                link, _ = self._socket.accept()
                link.recv(1)
                link.sendall(self._answer)
                link.close()


@pytest.fixture
def short_timeouts(monkeypatch):
    monkeypatch.setattr(driver_client, "CONNECT_TIMEOUT_S", 0.1)
    monkeypatch.setattr(driver_client, "HANDSHAKE_PROBE_TIMEOUT_S", 0.1)
    monkeypatch.setattr(driver_client, "BUSY_CONNECT_TIMEOUT_S", 0.3)
