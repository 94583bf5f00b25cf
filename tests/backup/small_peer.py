"""Another server, for code that asks it through the driver: the small world of the terms' tests, without a network.

One rule: only the wire is stood in for. Each query is evaluated, and noted, and a test may have it fail.

    peer = SmallPeer()
    Session(peer).run("", r.db_list())          # it is its own `Target`
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import orjson
from rethinkdb.ast import ReQLEncoder
from rethinkdb.errors import ReqlDriverError, ReqlOpFailedError

from rewinddb.model.errors import ReqlError
from rewinddb.reql.responses import ATOM, PARTIAL
from tests.reql.conftest import SmallWorld

ADDRESS = "127.0.0.1"
FOR_THE_DRIVER = ("json_decoder", "time_format", "binary_format")


class Connection:
    """What the driver's queries need of one. Values come as they are on the wire; a stream comes as a list."""

    def __init__(self, peer: SmallPeer, port: int) -> None:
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
        with peer.turn:
            if peer.loses(query):
                self.close()
            if not self._is_open:
                raise ReqlDriverError("Connection is closed.")
            peer.asked.append(query)
            try:
                return peer.tells(query, peer.value_of(json_encoder().encode([1, query, options]).encode()))
            except ReqlError as error:
                raise ReqlOpFailedError(error.message) from error


class SmallPeer(SmallWorld):
    """loses(query): whether the connection breaks before it. tells(query, value): what is answered."""

    def __init__(self, version: str = "2.4.4") -> None:
        super().__init__()
        self.system.site = replace(self.system.site, version=f"rethinkdb {version}")
        self.turn = threading.RLock()
        self.connections: list[Connection] = []
        self.asked: list[Any] = []
        self.loses: Callable[[Any], bool] = lambda query: False
        self.tells: Callable[[Any, Any], Any] = lambda query, value: value

    def new_uuid(self) -> str:
        """None that another small world has."""
        return "9ee" + super().new_uuid()[3:]

    def connect(self) -> Connection:
        with self.turn:
            self.connections.append(Connection(self, 50_000 + len(self.connections)))
            return self.connections[-1]

    @property
    def open_connections(self) -> int:
        return sum(connection.is_open() for connection in self.connections)

    def asked_of(self, term: str) -> list[Any]:
        """The queries that end with a term, such as "sync"."""
        return [query for query in self.asked if getattr(query, "statement", None) == term]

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
