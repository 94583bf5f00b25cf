"""Admits the client connections that another process passes to this one.

Each process accepts connections up to its own file descriptor budget, so together they can hold more than one of them
can. A process at its budget therefore returns a connection to the sender, which keeps it from then on.
"""

import logging
import socket

import msgspec

from rewinddb.operating_system.open_files import DESCRIPTORS
from rewinddb.proxy.acceptor import refuse
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.connection import Connection, HandoffState, SendConnection
from rewinddb.proxy.listener import DriverListener

log = logging.getLogger("rewinddb.readers")


def adopt_connection(
    listener: DriverListener,
    clients: Clients,
    connection: socket.socket,
    state: HandoffState | None,
    send_back: SendConnection,
) -> None:
    """Serves a passed connection, returns it with `send_back` or, if neither is possible, closes it.

    `state` is None if nothing has been read from the connection yet.
    """
    descriptor = connection.fileno()
    refusal = DESCRIPTORS.refusal(descriptor)
    if state is None:
        if refusal is None:
            listener.adopt(connection)
        else:
            refuse(connection, refusal)
    elif refusal and not state.is_pinned and send_back(descriptor, msgspec.structs.replace(state, is_pinned=True)):
        connection.close()
    elif refusal and DESCRIPTORS.refusal(descriptor, may_use_reserve=True):
        log.error("closed a connection of user %r during handoff: %s", state.login.user, refusal)
        connection.close()
    else:
        listener.adopt(connection, lambda: Connection(clients, state))
