"""Tells systemd when the server has started, and what it is doing until it is ready (the protocol of sd_notify(3)).

Without `NOTIFY_SOCKET`, as under a unit of another type, nothing is sent.
"""

import logging
import os
import socket
from typing import Final

from rewinddb.model.text.escaping import escape_line
from rewinddb.server.host.start_notice import when_started

log = logging.getLogger("rewinddb.server")

SEND_TIMEOUT_S: Final = 5.0
MAX_STATUS_LENGTH: Final = 900  # characters; systemd ignores a message of more than 4,096 bytes

_addresses: Final[list[str]] = []


def attach_to_systemd() -> None:
    """Takes the socket's address out of the environment, so that a branch does not report in the server's place."""
    if address := os.environ.pop("NOTIFY_SOCKET", ""):
        _addresses.append(f"\0{address[1:]}" if address.startswith("@") else address)
        when_started(lambda: _send("READY=1"))


def report_status(text: str) -> None:
    """Sets the line that `systemctl status` shows."""
    _send(f"STATUS={escape_line(text)[:MAX_STATUS_LENGTH]}")


def _send(message: str) -> None:
    for address in _addresses:
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(SEND_TIMEOUT_S)
                sender.sendto(message.encode(errors="backslashreplace"), address)
        except OSError as error:
            log.warning("could not send %s to systemd: %s", message.partition("=")[0], error)
