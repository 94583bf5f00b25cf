"""The connection to a server of the cluster behind the port, and what is under way on it.

One rule: what the cluster has yet to answer is known by token, so that others can wait for it, or end it.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from typing import Any, Final, Protocol

import msgspec

from rewinddb.migration.upstream.streams import ResponseStream
from rewinddb.model.errors import ReqlError
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.proxy.frames import frame, is_noreply, query_type
from rewinddb.proxy.query_analysis import iter_terms, may_write
from rewinddb.reql.ids import Term
from rewinddb.reql.query_parser import CONTINUE, NOREPLY_WAIT, START, STOP, parse_query

_MAY_BE_CHANGES: Final = re.compile(rb"\[\s*%d\b" % Term.CHANGES)
_STOP: Final = b"[%d]" % STOP
_NOREPLY_WAIT: Final = b"[%d]" % NOREPLY_WAIT
_OWN_TOKEN: Final = 1 << 62  # of a query of this server's; drivers count from 1


class ClientSide(Protocol):
    """The connection to the client."""

    def server_connected(self, transport: Any) -> None:
        """The connection to the cluster stands."""

    def server_data(self, data: bytes) -> None: ...
    def server_lost(self) -> None:
        """The cluster's server closed the connection, or it was cut."""

    def server_is_full(self, is_full: bool) -> None:
        """The cluster's server does not read what it is sent, or does again."""


class UpstreamConnection(asyncio.Protocol):
    """The side of the cluster's server."""

    def __init__(self, client: ClientSide) -> None:
        self.answers = ResponseStream(self._answered)
        self.in_flight: dict[int, bytes] = {}  # queries that are not answered, by token, but for changefeeds
        self.feeds: dict[int, bool] = {}  # open changefeeds by token: whether the client waits for changes
        self._client = client
        self._wire: Any = None
        self._has_noreply = False  # since nobody waited for such queries
        self._awaited: set[int] = set()

    def connection_made(self, transport: Any) -> None:
        self._wire = transport
        self._client.server_connected(transport)

    def data_received(self, data: bytes) -> None:
        self._client.server_data(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._client.server_lost()

    def pause_writing(self) -> None:
        self._client.server_is_full(True)

    def resume_writing(self) -> None:
        self._client.server_is_full(False)

    # -- what is under way

    def note_forwarded(self, token: int, body: bytes, is_whole: bool = True) -> None:
        """The cluster gets a query; of a long one, body is the end."""
        if not is_whole:
            if _ends_noreply(body):
                self._has_noreply = True
            else:
                self.in_flight[token] = _NO_TERM
            return
        kind = query_kind(body)
        if kind == START:
            self.answers.dropped.discard(token)  # a driver may use the token of an ended feed again
            self.feeds.pop(token, None)
            if is_noreply(body):
                self._has_noreply = True
                return
            if opens_feed(body):
                self.feeds[token] = True
                if not is_write(body):
                    return
        elif kind == CONTINUE and token in self.feeds:
            self.feeds[token] = True
            return
        else:
            self.feeds.pop(token, None)
        if not is_noreply(body):
            self.in_flight.setdefault(token, body)

    def _answered(self, token: int) -> None:
        self.in_flight.pop(token, None)
        if token in self.feeds:
            self.feeds[token] = False

    def await_writes(self) -> None:
        """From now on `has_writes` tells whether what was sent so far may still write. Nothing that writes may be sent
        meanwhile."""
        self._awaited = {token for token, body in self.in_flight.items() if is_write(body)}
        if self._has_noreply:
            self._has_noreply = False
            self.answers.pass_whole()
            self.answers.dropped.add(_OWN_TOKEN)
            self.in_flight[_OWN_TOKEN] = _NOREPLY_WAIT
            self._awaited.add(_OWN_TOKEN)
            self._wire.write(frame(_OWN_TOKEN, _NOREPLY_WAIT))

    @property
    def has_writes(self) -> bool:
        """See `await_writes`."""
        return not self._awaited.isdisjoint(self.in_flight)

    def lose(self) -> list[int]:
        """The connection is lost; the tokens of what will not be answered."""
        lost = [token for token in self.in_flight if token != _OWN_TOKEN]
        self.in_flight.clear()
        self.feeds.clear()
        return lost

    def end_feeds(self) -> dict[int, bool]:
        """Ends all changefeeds, of whose answers the client gets no more; they are as in `feeds`."""
        feeds, self.feeds = self.feeds, {}
        self.answers.pass_whole()
        self.answers.dropped |= feeds.keys()
        for token in feeds:
            self._wire.write(frame(token, _STOP))
        return feeds


_NO_TERM: Final = b""  # of a query that was too long to be kept


def query_kind(body: bytes) -> int:
    """The type of a query; 0 for one that cannot be parsed, which the cluster refuses."""
    try:
        return query_type(body)
    except ReqlError:
        return 0


def opens_feed(body: bytes) -> bool:
    """Whether a START has a `changes` term. The search only saves parsing: data such as [152, 251, 152] match too."""
    if _MAY_BE_CHANGES.search(body) is None:
        return False
    try:
        return any(term[0] == Term.CHANGES for term in iter_terms(parse_query(body)[1]))
    except (ReqlError, IndexError):
        return False


def is_write(body: bytes) -> bool:
    """Whether a query may write. In doubt it does."""
    if body == _NO_TERM:
        return True
    try:
        return query_type(body) == START and may_write(body)
    except (ReqlError, IndexError):
        return True  # another server's parser may accept it


_decode_options: Final[Callable[[bytes], dict[str, Any]]] = msgspec.json.Decoder(dict[str, Any]).decode


def _ends_noreply(end: bytes) -> bool:
    """Whether the options at the end of a query, `...,{...}]`, say `noreply`."""
    end = end.rstrip().removesuffix(b"]")
    at = end.find(b"{")
    while at >= 0:
        try:
            return _decode_options(end[at:]).get("noreply") in (True, [1, True])
        except UNDECODABLE:
            at = end.find(b"{", at + 1)
    return False
