"""The connection and the variables of `rewinddb query` and `rewinddb shell`.

Every query of a session passes `QuerySession._start`, whether or not the user calls `run`. So none can miss `--at` and
read or write the present by mistake.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from typing import Any

from rethinkdb import r
from rethinkdb.ast import Changes, Repl, ReQLDecoder, RqlQuery
from rethinkdb.errors import ReqlError
from rethinkdb.net import Cursor

from rewinddb.cli.querying.scripts.terms import contains
from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.model.errors import ToolFailed


class _Decoder(ReQLDecoder):  # type: ignore[misc]
    """Leaves a time raw if `datetime` cannot hold it."""

    def convert_time(self, obj: object) -> object:
        try:
            return super().convert_time(obj)
        except ValueError, OverflowError, OSError:
            return obj


def is_feed(value: object) -> bool:
    return isinstance(value, Cursor) and contains(value.query.term, Changes)


class QuerySession:
    """One connection and the variables of one user. It is the `conn` of the user's text.

    `options` are run options for every query. The connection is opened again after it was lost.
    """

    def __init__(self, server: ConnectionParams, db: str, options: Mapping[str, Any]) -> None:
        self._server = server
        self._options = options
        self._waited_s = 0.0
        self._connection = self._connect()
        self.db = db
        self.names: dict[str, Any] = {"r": r, "conn": self, "true": True, "false": False, "null": None}
        self.names["__name__"] = "__main__"
        Repl.set(self)

    def use(self, db: str) -> None:
        """Changes the default database, as on a driver's connection. Raises ReqlError if it does not exist."""
        r.db(db).table_list().run(self)
        self.db = db

    def close(self) -> None:
        """Closes the connection, which cancels its queries. The next query opens another."""
        self._connection.close(noreply_wait=False)

    def list_names(self, query: Any) -> list[str]:
        """Runs a query for completion, where an error only means that there is nothing to offer.

        It has a connection of its own, so that another thread can wait for it while the session goes on.
        """
        with suppress(ReqlError, ToolFailed), closing(self._server.connect()) as connection:
            return list(query.run(connection, **self._options))
        return []

    def take_waited_s(self) -> float:
        """Returns the time spent waiting for the server since the last call, including the batches of cursors."""
        waited_s, self._waited_s = self._waited_s, 0.0
        return waited_s

    def _connect(self) -> Any:
        connection = self._server.connect()
        socket = connection._instance._socket
        socket.sendall, socket.recvall = self._timed(socket.sendall), self._timed(socket.recvall)
        return connection

    def _timed(self, transfer: Callable[..., object]) -> Callable[..., object]:
        def call(*arguments: object) -> object:
            began_s = time.perf_counter()
            try:
                return transfer(*arguments)
            finally:
                self._waited_s += time.perf_counter() - began_s

        return call

    def _start(self, term: RqlQuery, **options: Any) -> Any:
        """Called by the driver's `run`."""
        if not self._connection.is_open():
            self._connection = self._connect()
        return self._connection._start(term, **{"db": self.db, "json_decoder": _Decoder, **self._options, **options})
