"""The feed of a live query: a point feed on its whole result.

It has no queue. It keeps the result that its subscriber has, and reports the difference to the latest one.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Protocol

from rewinddb.model.catalog import Table
from rewinddb.model.errors import ReqlPermissionError
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import Permissions
from rewinddb.reql.context.responses import ATOM_FEED, partial_body
from rewinddb.reql.feeds.channel import Subscription
from rewinddb.reql.feeds.shared_change import pair_text
from rewinddb.reql.feeds.streams import FeedOptions, FeedStream
from rewinddb.reql.streams.operations import Rows


@dataclass(slots=True, eq=False)
class LiveResult:
    """The JSON text of a result, the tables that it comes from, and the number of its holders."""

    text: bytes
    tables: list[Table]
    holders: int = 0

    def denial(self, permissions: Permissions | None) -> ReqlPermissionError | None:
        """The error for a user who may not read it now."""
        if permissions is not None:
            try:
                for table in self.tables:
                    permissions.require("read", table.database, table.uuid)
            except ReqlPermissionError as error:
                return error
        return None


class SharedQuery(Protocol):
    """A live query as its subscribers see it (`server.data.live.query.LiveQuery`)."""

    @property
    def result(self) -> LiveResult | None:
        """The latest result, unless it must not be delivered."""

    def hold(self, result: LiveResult | None, instead_of: LiveResult | None) -> None:
        """Counts a result towards the memory limit while it has a holder."""


class LiveFeed(FeedStream):
    """Starts with the query's present result."""

    note = ATOM_FEED

    def __init__(self, env: Env, feed: Subscription, options: FeedOptions, query: SharedQuery) -> None:
        super().__init__(env, feed, options)
        assert query.result is not None
        self._permissions = env.permissions
        self._query = query
        self._known = query.result
        self._is_holding = True
        query.hold(self._known, None)

    def close(self) -> None:
        if self._is_holding:
            self._is_holding = False
            self._query.hold(None, self._known)
        super().close()

    @property
    def is_ready(self) -> bool:
        result = self._query.result
        return (result is not self._known and result is not None and self._is_holding) or super().is_ready

    @property
    def is_streaming_changes(self) -> bool:
        return self._begun and self._initial is None

    has_texts = is_streaming_changes

    def initial_chunks(self, env: Env) -> Iterator[Rows]:
        if (error := self._known.denial(self._permissions)) is not None:
            raise error
        yield [{"new_val": d.loads(self._known.text)}]

    def source_texts(self, env: Env) -> list[bytes]:
        texts = self._advance()
        if self.feed.failure is not None:
            raise self.feed.failure
        return [] if texts is None else [_element(*texts, self.options.include_types)]

    def _new_changes(self, env: Env) -> Rows:
        return list(map(d.loads, self.source_texts(env)))

    def body(self, max_rows: int, max_bytes: int) -> bytes | None:
        """See `SharingFeed.body`."""
        if self.operations or not self.is_streaming_changes:
            return None
        texts = self._advance()
        if texts is None:
            return b"" if self.feed.failure is None else None
        return _body(*texts, self.options.include_types, *self.notes())

    def _advance(self) -> tuple[bytes, bytes] | None:
        """Moves on to the latest result. Returns the old and the new text if they differ and may be delivered."""
        old, new = self._known, self._query.result
        if new is None or new is old or self.feed.failure is not None:
            return None
        if (error := new.denial(self._permissions)) is not None:
            self.feed.fail(error)
            return None
        self._known = new
        self._query.hold(new, old)
        return None if old.text == new.text else (old.text, new.text)


def _element(old: bytes, new: bytes, include_types: bool) -> bytes:
    text = pair_text(old, new)
    if not include_types:
        return text
    return b'%b,"type":"%b"}' % (text[:-1], b"add" if old == b"null" else b"remove" if new == b"null" else b"change")


@lru_cache(maxsize=2)  # the subscribers of one query are served one after another
def _body(old: bytes, new: bytes, include_types: bool, *notes: int) -> bytes:
    return partial_body([_element(old, new, include_types)], list(notes))
