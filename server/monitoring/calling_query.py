"""Identifies the running query, so that `jobs` and `connections` can recognize its own rows."""

from collections.abc import Callable
from typing import NamedTuple

from rewinddb.proxy.clients import Clients
from rewinddb.proxy.served_queries import served_query


class CallingQuery(NamedTuple):
    address: tuple[str, int]
    body: bytes


FindCaller = Callable[[], CallingQuery | None]


def calling_query(clients: Clients) -> CallingQuery | None:
    """Returns the query of the current fiber, whichever process its client is connected to."""
    fiber = clients.fibers.current
    if fiber is None:
        return None
    if (served := served_query(fiber.item)) is not None:
        return CallingQuery(served.address, served.body)
    connection = clients.connection_of(fiber.item)
    return None if connection is None else CallingQuery(connection.address, fiber.item.body)
