"""A world with changefeeds, and drivers that are connected to it."""

import struct
from typing import Any

import orjson
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder
from twisted.internet.task import Clock

from rewinddb.proxy.auth import UserDirectory, passwordless_admin
from rewinddb.proxy.clients import ClientLimits, Clients
from rewinddb.proxy.connection import Connection
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.handshake import MAGIC_V0_4, WIRE_JSON
from rewinddb.reql.feeds.hub import FeedHub
from tests.reql.conftest import SmallWorld

T = r.table("t")
CONTINUE, STOP = b"[2]", b"[3]"


class FeedWorld(SmallWorld):
    """A world with changefeeds, whose readers are woken by `deliver`."""

    def __init__(self) -> None:
        super().__init__()
        self.soon: list[Any] = []
        self.feeds = FeedHub(self.machine.watched.add, self.machine.watched.discard, self.soon.append)
        self.machine.on_changes = self.feeds.on_changes
        self.make_table("t", [{"id": n, "a": n % 3} for n in range(9)])

    def deliver(self) -> None:
        while self.soon:
            self.soon.pop(0)()


class FakeTransport:
    def __init__(self) -> None:
        self.written = b""

    def write(self, data: bytes) -> None:
        self.written += data

    def get_write_buffer_size(self) -> int:
        return 0

    def close(self) -> None:
        """Not observed by these tests."""

    def pause_reading(self) -> None:
        """Not observed by these tests."""

    def resume_reading(self) -> None:
        """Not observed by these tests."""


class Server:
    """Connections to a world's evaluator."""

    def __init__(self) -> None:
        self.world = FeedWorld()
        self.clock = Clock()
        self.fibers = FiberPool(self.clock, self.clock.seconds)
        login = UserDirectory({"admin": passwordless_admin()}.get, b"secret")
        evaluator: Any = self.world.evaluator
        self.clients = Clients(evaluator, login, self.fibers, self.clock, "id", "name", ClientLimits())
        self.world.feeds.write_batch = self.clients.write_batch

    def connect(self) -> Driver:
        return Driver(self)

    def write(self, query: Any) -> None:
        self.world.run(query)
        self.world.deliver()


class Driver:
    def __init__(self, server: Server) -> None:
        self.wire = FakeTransport()
        self.connection = Connection(server.clients)
        self.connection.connected(self.wire, ("10.0.0.7", 4711))
        self.connection.data_received(struct.pack("<III", MAGIC_V0_4, 0, WIRE_JSON))
        self.wire.written = b""

    def send(self, token: int, *bodies: bytes) -> None:
        self.connection.data_received(b"".join(struct.pack("<qI", token, len(body)) + body for body in bodies))

    def open_feed(self, token: int, query: Any, **optargs: Any) -> list[Any]:
        """Opens a feed and returns its first batch."""
        self.send(token, ReQLEncoder().encode([1, query, optargs]).encode())
        [(_, response)] = self.read_responses()
        assert response["t"] == 3
        return list(response["r"])

    def read_responses(self) -> list[tuple[int, Any]]:
        data, self.wire.written = self.wire.written, b""
        found = []
        while data:
            token, size = struct.unpack_from("<qI", data)
            found.append((token, orjson.loads(data[12 : 12 + size])))
            data = data[12 + size :]
        return found

    def read_elements(self) -> list[Any]:
        """Returns the elements of all responses received since the last call."""
        return [element for _, response in self.read_responses() for element in response["r"]]


QUERIES = {
    "all": T.changes(),
    "states": T.changes(include_states=True, include_initial=True),
    "types": T.changes(include_types=True),
    "positions": T.changes(include_positions=True),
    "filter": T.filter(r.row["a"] > 1).changes(),
    "default": T.filter(lambda row: row["b"] > 1, default=True).changes(),
    "map": T.map(lambda row: row["a"] + 1).changes(),
    "pluck": T.pluck("a").changes(include_types=True),
    "between": T.between(2, 6).changes(),
    "get_all": T.get_all(1, 2).changes(),
    "row": T.get(1).changes(),
    "row, initial": T.get(1).changes(include_initial=True),
    "after": T.changes().filter(r.row["new_val"]["a"] > 1),
    "after, mapped": T.changes()["new_val"],
    "union": T.filter(r.row["a"] > 1).union(T.get_all(1)).changes(),
    "first": T.order_by(index="id").limit(3).changes(),
    "now": T.filter(r.row["a"] > r.now().to_epoch_time().mod(1)).changes(),
}
