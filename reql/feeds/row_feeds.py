"""Range feeds and point feeds, which report each row change independently of earlier ones.

The JSON output for a change is cached under the feed's projection, so only the first of several identical feeds
computes it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Final

from rewinddb.model import datum as d
from rewinddb.model import order
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.no_fibers import NoFiber
from rewinddb.reql.context.responses import ATOM_FEED, partial_body
from rewinddb.reql.feeds.backlog import Backlog
from rewinddb.reql.feeds.channel import ChangeLink, Subscription
from rewinddb.reql.feeds.shared_change import SharedChange, pair_text
from rewinddb.reql.feeds.streams import FeedOptions, FeedStream, apply_to_row
from rewinddb.reql.streams.row_sources import Operation, Rows, Stream
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.syntax.registry import ALWAYS, has_trait
from rewinddb.reql.syntax.traits import PASSES_CHANGES
from rewinddb.reql.tables.row_writer import is_changed

ALL_ROWS: Final = "all rows"  # the projection of feeds without transformations
CHUNK_BYTES: Final = 1 << 20
MAX_YIELDS_PER_CHANGE: Final = 12  # a change that takes more steps to examine is left to the reader's fiber


class RowChangeFeed(FeedStream):
    """Base class of feeds whose output for a change does not depend on earlier changes.

    Args:
        is_literal: Its elements are built from the stored row texts, without evaluation.
        projection: Feeds of one channel with equal projections share their output. None disables sharing.
    """

    def __init__(
        self, env: Env, feed: Subscription, options: FeedOptions, is_literal: bool, projection: Hashable
    ) -> None:
        super().__init__(env, feed, options)
        self._is_literal = is_literal
        self._projection = None if projection is None else (projection, *options.format_key)
        self._is_bare = not any(options.format_key)
        self._env = env
        self._filters: list[Operation] = []  # those that directly follow `changes`
        if options.squash_s is not None or not is_literal:
            feed.backlog = Backlog(self._is_visible, options.squash_s is not None)

    def add(self, operation: Operation) -> Stream:
        """A filter of squashed changes decides only once they are final, so it cannot shorten the queue."""
        is_next = len(self.operations) == len(self._filters) and self.options.squash_s is None
        if is_next and operation.is_deterministic_filter:
            self._filters.append(operation)
            if self.feed.backlog is None:
                self.feed.backlog = Backlog(self._is_visible, squashes=False)
        return super().add(operation)

    def close(self) -> None:
        self.feed.backlog = None
        super().close()

    def _is_visible(self, change: SharedChange) -> bool:
        """Whether a change may give the reader an element. The reader's fiber may be suspended within a function."""
        if change.old_text == change.new_text:
            return False
        if self._is_literal and not self._filters:
            return True
        env = self._env
        slots, fibers, stored = env.slots.copy(), env.fibers, env.stored
        env.fibers, env.stored = NoFiber(TimeoutError, MAX_YIELDS_PER_CHANGE), None
        try:
            elements = self.elements([change])
            for operation in self._filters:
                elements = operation.apply(env, elements)
            return bool(elements)
        except Exception:  # the reader evaluates the change again, and gets the error or has time for it
            return True
        finally:
            env.slots[:], env.fibers, env.stored = slots, fibers, stored

    @property
    def has_texts(self) -> bool:  # type: ignore[override]
        return self.is_streaming_changes and (self._is_literal or not self.operations)

    def source_texts(self, env: Env) -> list[bytes] | None:
        if self.options.squash_s is not None:
            return self._serialize(self._take_changes())
        texts: list[bytes] = []
        for link in self.feed.take_links(CHUNK_BYTES):
            texts += self._texts_of(link)
        return texts

    def _new_changes(self, env: Env) -> Rows:
        return self.elements(self._take_changes())

    def _take_changes(self) -> list[Any]:
        if self.options.squash_s is not None:
            return squashed(self.feed.take_changes())
        return [change for link in self.feed.take_links(CHUNK_BYTES) for change in link.changes]

    def elements(self, changes: list[Any]) -> Rows:
        """Converts changes to feed elements."""
        raise NotImplementedError

    def _texts_of(self, link: ChangeLink) -> list[bytes]:
        projection = self._projection
        if projection is None:
            return self._serialize(link.changes)
        cache = link.output
        if cache is None:
            cache = link.output = {}
        texts = cache.get(projection)
        if texts is None:
            texts = cache[projection] = self._serialize(link.changes)
        return texts

    def _serialize(self, changes: list[Any]) -> list[bytes]:
        if not self._is_literal:
            return [d.dumps(element) for element in self.elements(changes)]
        if self._is_bare:
            return [change.text() for change in changes]
        return [self._literal(change) for change in changes]

    def _literal(self, change: Any) -> bytes:
        """Like `pair`, but builds JSON text directly."""
        text: bytes = change.text()
        if not self.options.include_types:
            return text
        kind = b"add" if change.old_text is None else b"remove" if change.new_text is None else b"change"
        return b'%b,"type":"%b"}' % (text[:-1], kind)

    def body(self, max_rows: int, max_bytes: int) -> bytes | None:
        """Returns a response body with all queued changes, b"" if none is visible, or None if evaluation is needed."""
        feed = self.feed
        at, tail = feed.at, feed.tail
        count = tail.count - at.count
        if (
            count > max_rows
            or count > feed.limit
            or tail.size - at.size > max_bytes
            or self.options.squash_s is not None
            or self.operations
            or not self._begun
            or self._initial is not None
            or feed.dropped_count
            or feed.dropped_of_next
            or feed.backlog
            or feed.failure is not None
        ):
            return None
        bodies, key = feed.channel.bodies, (at, self._projection, self.options.include_states)
        body = bodies.get(key)
        if body is None:
            texts = self._all_texts(at, tail)
            if texts is None:
                return None
            body = bodies[key] = partial_body(texts, self.notes()) if texts else b""
        feed.at = tail
        return body

    def _all_texts(self, at: ChangeLink, tail: ChangeLink) -> list[bytes] | None:
        """Returns the output of the links after `at` up to `tail`, or None if any of them needs evaluation."""
        texts: list[bytes] = []
        link = at
        while link is not tail:
            assert link.next is not None
            link = link.next
            if self._is_literal:
                texts += self._texts_of(link)
            elif self._projection is None or link.output is None or self._projection not in link.output:
                return None
            else:
                texts += link.output[self._projection]
        return texts


class RangeFeed(RowChangeFeed):
    """A feed of the rows in a range.

    `copies(key, row text or None)` returns how often the range contains a row; None means once for every row. As in
    RethinkDB, a change is reported that many times.
    """

    def __init__(
        self,
        env: Env,
        feed: Subscription,
        options: FeedOptions,
        *,
        copies: Callable[[bytes, bytes | None], int] | None,
        transformations: list[Operation],
        initial: Stream | None,
        view: Any,
        projection: Hashable,
    ) -> None:
        is_literal = copies is None and not transformations
        super().__init__(env, feed, options, is_literal, ALL_ROWS if is_literal else projection)
        self._copies = copies
        self._transformations = transformations
        self._initial_rows = initial
        self._view = view  # the view that the initial rows are read from

    def close(self) -> None:
        self._initial = None
        self._release_view()
        super().close()

    def _release_view(self) -> None:
        view, self._view = self._view, None
        if view is not None:
            view.close()

    def initial_chunks(self, env: Env) -> Any:
        if self._initial_rows is None:
            return None
        return self._read_initial(env, self._initial_rows)

    def _read_initial(self, env: Env, stream: Stream) -> Any:
        live = env.data
        try:
            while True:
                env.data = self._view
                try:
                    rows = stream.chunk(env)
                finally:
                    env.data = live
                if rows is None:
                    return
                yield [{"new_val": row} for row in rows if row is not None]
        finally:
            self._release_view()

    def _transform(self, row: Any) -> Any:
        """Applies the transformations to a row. Returns None if they filter it out."""
        rows = apply_to_row(self._env, self._transformations, row)
        return rows[0] if rows else None  # a row mapped to null counts as filtered out

    def elements(self, changes: list[Any]) -> Rows:
        if self._is_literal:
            return [self.pair(change.old(), change.new()) for change in changes]
        out: Rows = []
        copies = self._copies
        for change in changes:
            before = after = 1
            if copies is not None:
                before, after = copies(change.key, change.old_text), copies(change.key, change.new_text)
                if not before and not after:
                    continue
                if self.options.squash_s is not None:
                    before, after = min(before, 1), min(after, 1)
            old = self._transform(change.old()) if before and change.old_text is not None else None
            new = self._transform(change.new()) if after and change.new_text is not None else None
            both = min(before, after)
            if both and not order.equal(old, new):
                out += [self.pair(old, new)] * both
            if old is not None and before > both:
                out += [self.pair(old, None)] * (before - both)
            if new is not None and after > both:
                out += [self.pair(None, new)] * (after - both)
        return out


class _Squashed:
    """Several changes of one row as one, at the position of the first."""

    __slots__ = ("first", "last")

    def __init__(self, first: SharedChange, last: SharedChange) -> None:
        self.first = first
        self.last = last

    @property
    def key(self) -> bytes:
        return self.first.key

    @property
    def log_index(self) -> int:
        return self.first.log_index

    @property
    def ordinal(self) -> int:
        return self.first.ordinal

    @property
    def old_text(self) -> bytes | None:
        return self.first.old_text

    @property
    def new_text(self) -> bytes | None:
        return self.last.new_text

    def old(self) -> Any:
        return self.first.old()

    def new(self) -> Any:
        return self.last.new()

    def text(self) -> bytes:
        return pair_text(self.old_text, self.new_text)


def squashed(changes: list[SharedChange]) -> list[Any]:
    """One change per row: from its first old value to its last new one; none if they are equal."""
    by_key: dict[bytes, Any] = {}
    for change in changes:
        found = by_key.get(change.key)
        by_key[change.key] = change if found is None else _Squashed(getattr(found, "first", found), change)
    return [
        change for change in by_key.values() if is_changed(change.old(), change.old_text, change.new(), change.new_text)
    ]


class PointFeed(RowChangeFeed):
    """Changes of one row."""

    note = ATOM_FEED

    def __init__(self, env: Env, feed: Subscription, options: FeedOptions, key: bytes, row: bytes | None) -> None:
        super().__init__(env, feed, options, True, ALL_ROWS)
        self._key = key
        self._row = row

    def initial_chunks(self, env: Env) -> Any:
        return iter([[{"new_val": None if self._row is None else d.loads(self._row)}]])

    def elements(self, changes: list[Any]) -> Rows:
        return [self.pair(change.old(), change.new()) for change in changes]


# ---- sharing output ----------------------------------------------------------------------------------------------


def is_shareable(root: Node) -> bool:
    """Whether all queries of this shape with equal literals produce the same output for a change.

    The output must depend on nothing but the shape, its literals and the change. When in doubt, a feed shares nothing.
    """
    if root.term != Term.CHANGES or not root.arguments:
        return False
    node = root.arguments[0]
    while node.term != Term.TABLE:
        if not has_trait(node.term, PASSES_CHANGES) or not _exposes_all_arguments(node):
            return False
        if any(part.determinism != ALWAYS for part in (*node.arguments[1:], *node.optargs.values())):
            return False
        node = node.arguments[0]
    return True


def _exposes_all_arguments(node: Node) -> bool:
    """Whether a node exposes all of its term's arguments and optargs; some terms keep them private."""
    arguments = node.raw[1] if len(node.raw) > 1 else []
    optargs = node.raw[2] if len(node.raw) > 2 else {}
    return len(node.arguments) == len(arguments) > 0 and set(node.optargs) == set(optargs)


def projection_of(shape: Hashable, parameters: list[Any]) -> Hashable:
    """The projection of a query of such a shape."""
    return shape, d.dumps(parameters)
