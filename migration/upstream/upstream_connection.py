"""The connection to an upstream server. Tracks outstanding queries by token, so that a cutover can wait for them."""

import asyncio
import re
from collections.abc import Callable
from typing import Any, Final, Protocol

import msgspec

from rewinddb.migration.upstream.streams import ResponseStream
from rewinddb.model.errors import ReqlError
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.proxy.frames import frame, is_noreply, query_type
from rewinddb.proxy.query_analysis import may_write
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_parser import CONTINUE, NOREPLY_WAIT, START, STOP, iter_terms, parse_query

_MAY_BE_CHANGES: Final = re.compile(rb"\[\s*%d\b" % Term.CHANGES)
_STOP: Final = b"[%d]" % STOP
_NOREPLY_WAIT: Final = b"[%d]" % NOREPLY_WAIT
_OWN_TOKEN: Final = 1 << 62  # for this server's own query; drivers count from 1


class ClientSide(Protocol):
    """The callbacks of the client's connection."""

    def server_connected(self, transport: Any) -> None:
        """The upstream connection is established."""

    def server_data(self, data: bytes) -> None: ...
    def server_lost(self) -> None:
        """The upstream connection was closed or broke."""

    def server_is_full(self, is_full: bool) -> None:
        """Backpressure from the upstream server has started or ended."""


class UpstreamConnection(asyncio.Protocol):
    def __init__(self, client: ClientSide) -> None:
        self.responses = ResponseStream(self._on_response)
        self.in_flight: dict[int, bytes] = {}  # unanswered queries by token, except changefeeds
        self.feeds: dict[int, bool] = {}  # open changefeeds by token: whether a CONTINUE is outstanding
        self._client = client
        self._wire: Any = None
        self._has_noreply = False  # since the last NOREPLY_WAIT
        self._awaited: set[int] = set()

    def connection_made(self, transport: Any) -> None:
        self._wire = transport
        self._client.server_connected(transport)

    def data_received(self, data: bytes) -> None:
        self._client.server_data(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._client.server_lost()

    def pause_writing(self) -> None:
        self._client.server_is_full(is_full=True)

    def resume_writing(self) -> None:
        self._client.server_is_full(is_full=False)

    # -- outstanding queries

    def note_forwarded(self, token: int, body: bytes, is_whole: bool = True) -> None:
        """Records a forwarded query. Unless `is_whole`, `body` is only its tail."""
        if not is_whole:
            if _ends_noreply(body):
                self._has_noreply = True
            else:
                self.in_flight[token] = _NO_TERM
            return
        kind = query_kind(body)
        if kind == START:
            self.responses.dropped.discard(token)  # a driver may reuse the token of an ended feed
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

    def _on_response(self, token: int) -> None:
        self.in_flight.pop(token, None)
        if token in self.feeds:
            self.feeds[token] = False

    def await_writes(self) -> None:
        """Starts tracking the writes sent so far, for `has_writes`. No write may be sent until they have finished."""
        self._awaited = {token for token, body in self.in_flight.items() if is_write(body)}
        if self._has_noreply:
            self._has_noreply = False
            self.responses.pass_whole()
            self.responses.dropped.add(_OWN_TOKEN)
            self.in_flight[_OWN_TOKEN] = _NOREPLY_WAIT
            self._awaited.add(_OWN_TOKEN)
            self._wire.write(frame(_OWN_TOKEN, _NOREPLY_WAIT))

    @property
    def has_writes(self) -> bool:
        """Whether a write that was sent before `await_writes` may still be running."""
        return not self._awaited.isdisjoint(self.in_flight)

    def abandon_queries(self) -> list[int]:
        """Forgets all queries after the connection was lost, and returns the tokens that will get no response."""
        lost = [token for token in self.in_flight if token != _OWN_TOKEN]
        self.in_flight.clear()
        self.feeds.clear()
        return lost

    def end_feeds(self) -> dict[int, bool]:
        """Stops all changefeeds and drops their further responses. Returns the former `feeds`."""
        feeds, self.feeds = self.feeds, {}
        self.responses.pass_whole()
        self.responses.dropped |= feeds.keys()
        for token in feeds:
            self._wire.write(frame(token, _STOP))
        return feeds


_NO_TERM: Final = b""  # stands for a query that was too long to keep


def query_kind(body: bytes) -> int:
    """Returns the query type, or 0 if the query cannot be parsed."""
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
    except ReqlError, IndexError:
        return False


def is_write(body: bytes) -> bool:
    """Whether a query may write. True if that cannot be determined."""
    if body == _NO_TERM:
        return True
    try:
        return query_type(body) == START and may_write(body)
    except ReqlError, IndexError:
        return True  # another server's parser may accept it


_decode_options: Final[Callable[[bytes], dict[str, Any]]] = msgspec.json.Decoder(dict[str, Any]).decode


def _ends_noreply(end: bytes) -> bool:
    """Whether the options in the tail of a query, `...,{...}]`, set `noreply`."""
    end = end.rstrip().removesuffix(b"]")
    at = end.find(b"{")
    while at >= 0:
        try:
            return _decode_options(end[at:]).get("noreply") in (True, [1, True])
        except UNDECODABLE:
            at = end.find(b"{", at + 1)
    return False
