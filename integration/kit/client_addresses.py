"""Connects to a server of the test as several hosts would, from other addresses of the loopback interface."""

import socket
from functools import partial
from unittest.mock import patch

ADDRESSES = ("127.0.0.11", "127.0.0.12", "127.0.0.13", "127.0.0.14")


def connect_from(address, server, **options):
    with patch("socket.create_connection", partial(socket.create_connection, source_address=(address, 0))):
        return server.connect(**options)
