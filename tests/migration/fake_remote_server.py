"""A fake remote server for code that uses the driver: the term tests' `SmallWorld`, without a network.

Only the transport is faked. Each query is evaluated and recorded, and a test can make it fail.

    peer = FakeRemoteServer()
    DriverSession(peer).run("", r.db_list())     # it stands in for `ConnectionParams`
"""

import threading
from collections.abc import Callable
from copy import replace
from typing import Any

import orjson
from rethinkdb.ast import ReQLEncoder
from rethinkdb.errors import ReqlDriverError, ReqlOpFailedError

from rewinddb.model.errors import ReqlError
from rewinddb.reql.context.responses import ATOM, PARTIAL
from tests.reql.conftest import SmallWorld

ADDRESS = "127.0.0.1"
FOR_THE_DRIVER = ("json_decoder", "time_format", "binary_format")


class Connection:
    """The part of a driver connection that queries use. Values keep their wire form; streams become lists."""

    def __init__(self, peer: FakeRemoteServer, port: int) -> None:
        self._peer = peer
        self._port = port
        self._is_open = True

    def is_open(self) -> bool:
        return self._is_open

    def close(self, noreply_wait: bool = True) -> None:
        self._is_open = False

    def client_address(self) -> str:
        return ADDRESS

    def client_port(self) -> int:
        return self._port

    def _start(self, query: Any, json_encoder: Any = ReQLEncoder, **options: Any) -> Any:
        peer = self._peer
        options = {name: value for name, value in options.items() if name not in FOR_THE_DRIVER}
        with peer._lock:
            if peer.should_disconnect(query):
                self.close()
            if not self._is_open:
                raise ReqlDriverError("Connection is closed.")
            peer.queries.append(query)
            try:
                return peer.rewrite_result(query, peer.value_of(json_encoder().encode([1, query, options]).encode()))
            except ReqlError as error:
                raise ReqlOpFailedError(error.message) from error


class FakeRemoteServer(SmallWorld):
    """An in-process server that records its queries.

    Attributes:
        should_disconnect: Returns whether the connection breaks before the given query.
        rewrite_result: Given a query and its value, returns the value to send.
    """

    def __init__(self, version: str = "2.4.4") -> None:
        super().__init__()
        self.system.server_info = replace(self.system.server_info, version=f"rethinkdb {version}")
        self._lock = threading.RLock()
        self.connections: list[Connection] = []
        self.queries: list[Any] = []
        self.should_disconnect: Callable[[Any], bool] = lambda query: False
        self.rewrite_result: Callable[[Any, Any], Any] = lambda query, value: value

    def new_uuid(self) -> str:
        """Returns a UUID that no other `SmallWorld` generates."""
        return "9ee" + super().new_uuid()[3:]

    def connect(self) -> Connection:
        with self._lock:
            self.connections.append(Connection(self, 50_000 + len(self.connections)))
            return self.connections[-1]

    @property
    def open_connections(self) -> int:
        return sum(connection.is_open() for connection in self.connections)

    def queries_ending_in(self, term: str) -> list[Any]:
        """Returns the recorded queries whose outermost term is `term`, such as "sync"."""
        return [query for query in self.queries if getattr(query, "statement", None) == term]

    def value_of(self, body: bytes) -> Any:
        while self.machine.build_step():
            pass
        answer = self.evaluator.start(body, self.context(self.user))
        items = list(answer.items)
        while answer.kind == PARTIAL:
            assert answer.cursor is not None
            answer = answer.cursor.next_batch()
            items += answer.items
        values = [orjson.loads(item) for item in items]
        return values[0] if answer.kind == ATOM else values
