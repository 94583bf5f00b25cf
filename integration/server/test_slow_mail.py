"""A mail server may delay its greeting, and its reply to a message."""

import socketserver
import threading
import time
from email import message_from_bytes

from msgspec.structs import replace

from rewinddb.server.alerts import delivery
from tests.server.alerts.delivery_kit import FIRING, notify


def test_slow_mail_server_gets_a_message_and_can_recognize_its_repetition(monkeypatch):
    monkeypatch.setattr(delivery, "TIMEOUT_S", 0.1)
    ids = []

    class Slow(socketserver.StreamRequestHandler):
        def handle(self):
            time.sleep(0.2)
            self.wfile.write(b"220 slow\r\n")
            for line in self.rfile:
                if line.upper() == b"DATA\r\n":
                    self.wfile.write(b"354 go on\r\n")
                    ids.append(message_from_bytes(b"".join(iter(self.rfile.readline, b".\r\n")))["Message-ID"])
                    time.sleep(0.2)
                self.wfile.write(b"221 bye\r\n" if line.upper() == b"QUIT\r\n" else b"250 ok\r\n")

    with socketserver.TCPServer(("127.0.0.1", 0), Slow) as server:
        for alert in (FIRING, FIRING, replace(FIRING, until_ms=FIRING.since_ms + 1)):
            threading.Thread(target=server.handle_request).start()
            notify("mail", f"smtp://127.0.0.1:{server.server_address[1]}", alert, to="a@example.com")
    assert ids[0] == ids[1] != ids[2]
