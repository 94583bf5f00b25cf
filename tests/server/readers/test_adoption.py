"""A process serves, returns or closes a passed connection, depending on its file descriptor budget."""

import fcntl
import socket
from types import SimpleNamespace

import pytest

from rewinddb.model.users import Login
from rewinddb.operating_system.open_files import DescriptorBudget
from rewinddb.proxy.connection import HandoffState
from rewinddb.server.readers import adoption

LIMIT = 1024
FREE, RESERVE, FULL = 0, 680, 730  # descriptor numbers: within the budget, in the usable reserve, and beyond it
MOVING, PINNED = (
    HandoffState(Login("bob"), one_at_a_time=False),
    HandoffState(Login("bob"), one_at_a_time=False, is_pinned=True),
)


@pytest.mark.parametrize(
    ("number", "state", "can_send", "outcome"),
    [
        (FREE, None, True, "served"),
        (RESERVE, None, True, "refused"),
        (FREE, MOVING, True, "served"),
        (RESERVE, MOVING, True, "returned"),
        (RESERVE, MOVING, False, "served"),
        (FULL, MOVING, False, "closed"),
        (RESERVE, PINNED, True, "served"),
        (FULL, PINNED, True, "closed"),
    ],
)
def test_passed_connection_is_admitted_within_the_budget(monkeypatch, caplog, number, state, can_send, outcome):
    monkeypatch.setattr(adoption, "DESCRIPTORS", DescriptorBudget(lambda: LIMIT))
    served, returned = [], []
    listener = SimpleNamespace(adopt=lambda connection, make=None: served.append(connection))

    def send_back(descriptor, state):
        if can_send:
            returned.append(state)
        return can_send

    end, driver = socket.socketpair()
    with end:
        connection = socket.socket(fileno=fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, number))
    with driver, connection:
        adoption.adopt_connection(listener, None, connection, state, send_back)
        assert served == ([connection] if outcome == "served" else [])
        assert returned == ([PINNED] if outcome == "returned" else [])
        assert ("closed a connection of user 'bob'" in caplog.text) == (outcome == "closed")
        if outcome != "served":
            assert driver.recv(100).startswith(b"ERROR: Too many connections") == (outcome == "refused")
