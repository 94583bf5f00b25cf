"""Range feeds and point feeds, which report each row change independently of earlier ones.

The JSON output for a change is cached on its link, so only the first of several identical feeds computes it.
"""

from collections.abc import Callable
from functools import cached_property
from typing import Any, Final

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values.lazy_row import MAX_PATHS, MIN_LAZY_BYTES, differing_fields, lazy_row
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.no_fibers import NoFiber
from rewinddb.reql.context.responses import ATOM_FEED
from rewinddb.reql.feeds.backlog import Backlog
from rewinddb.reql.feeds.channel import ChangeLink, Subscription
from rewinddb.reql.feeds.shared_change import SharedChange, pair_text
from rewinddb.reql.feeds.streams import FeedOptions, SharingFeed, apply_to_row
from rewinddb.reql.streams.operations import Operation, RowReads, Rows, reads_of
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.tables.row_writer import is_changed

CHUNK_BYTES: Final = 1 << 20
OWN_DECODING_SHARE: Final = 32  # a feed decodes a value for itself only if it is at most 1/N of the row
MAX_YIELDS_PER_CHANGE: Final = 12  # a change that takes more steps to examine is left to the reader's fiber


class RowChangeFeed(SharingFeed):
    """Base class of feeds whose output for a change does not depend on earlier changes.

    Args:
        is_literal: Its elements are built from the stored row texts, without evaluation.
    """

    def __init__(self, env: Env, feed: Subscription, options: FeedOptions, is_literal: bool) -> None:
        super().__init__(env, feed, options)
        self._is_literal = is_literal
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

    def start_sharing(self) -> None:
        if self._is_literal and not self.operations and self.options.squash_s is None:
            self._output_key = self.options.format_key  # whatever the query
        elif self.options.query is not None and not self.feed.closed:
            self._join_group()
            super().start_sharing()

    @property
    def _may_share(self) -> bool:
        """Whether the next output is that of the next link, and the same for other subscribers."""
        feed = self.feed
        if self._output_key is None or feed.group is None or feed.group.size == 1 or feed.backlog or self._expanding:
            return False
        # Squashing spans all pending links, so its output is that of one link only if no other is pending.
        return self.is_streaming_changes and (self.options.squash_s is None or feed.at.next is feed.tail)

    def texts(self, env: Env) -> list[bytes] | None:
        if not self._may_share:
            return super().texts(env)
        for link in self.feed.take_links(1):
            if (texts := link.cached(self._output_key)) is not None:
                return texts
            changes = link.changes if self.options.squash_s is None else squashed(link.changes)
            if self.operations or not self._is_literal:
                return self._output_of(env, self.elements(changes), link)
            link.cache(self._output_key, texts := self._serialize(changes))
            return texts
        return []

    def _is_visible(self, change: SharedChange) -> bool:
        """Whether a change may give the reader an element. The reader's fiber may be suspended within a function."""
        if change.old_text == change.new_text:
            return False
        if self._is_literal and not self._filters:
            return True
        env = self._env
        # The backlog calls this outside the reader's fiber, but with the same `env`. If that fiber is suspended in the
        # filter of another row, its variables must still be there when it continues.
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
        if not self._is_literal or len(self.feed.channel.feeds) == 1:
            return self._serialize(link.changes)
        texts = link.cached(self.options.format_key)
        if texts is None:
            link.cache(self.options.format_key, texts := self._serialize(link.changes))
        return texts

    def _known_output(self, link: ChangeLink) -> list[bytes] | None:
        return self._texts_of(link) if self.feed.group is None else link.cached(self._output_key)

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
    ) -> None:
        is_literal = copies is None and not transformations
        super().__init__(env, feed, options, is_literal)
        self._copies = copies
        self._transformations = transformations
        self._initial_rows = initial
        if initial is not None:  # nothing has yielded since subscribing, so this is exactly what it will not report
            self.state = env.prepare_rows().retain()

    @property
    def reports_stored_rows(self) -> bool:
        """Whether `old_val` and `new_val` are each null or the row as one write found and left it."""
        return self.options.squash_s is None and all(one.kind == "filter" for one in self._transformations)

    def initial_chunks(self, env: Env) -> Any:
        stream, self._initial_rows = self._initial_rows, None
        return None if stream is None else self._read_initial(env, stream)

    def _read_initial(self, env: Env, stream: Stream) -> Any:
        """The rows come from the state at which the feed began, since it reports all later writes as changes."""
        try:
            while self.state is not None and (rows := self.state.run(stream.chunk, env)) is not None:
                yield [{"new_val": row} for row in rows if row is not None]
        except ReqlOpFailedError as error:
            raise self.feed.failure or error from None
        finally:
            self.release_state()

    @cached_property
    def _reads(self) -> RowReads | None:
        return reads_of(self._transformations)

    def _small_part(self, text: bytes) -> dict[str, Any] | None:
        """Decodes what the transformations read of a large row. None if that is much: all feeds then share the row."""
        reads = self._reads
        row = None if reads is None else lazy_row(text)
        if reads is None or row is None or not reads.required <= row.members.keys():
            return None
        return row.read_small(reads.tree, len(text) // OWN_DECODING_SHARE)

    def _transform(self, text: bytes, decode: Callable[[], Any]) -> Any:
        """Applies the transformations to a row. Returns None if they filter it out."""
        part = self._small_part(text) if len(text) >= MIN_LAZY_BYTES else None
        rows = apply_to_row(self._env, self._transformations, decode() if part is None else part)
        return rows[0] if rows else None  # a row mapped to null counts as filtered out

    def elements(self, changes: list[Any]) -> Rows:
        if self._is_literal:
            return [self.options.pair(change.old(), change.new()) for change in changes]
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
            old = self._transform(change.old_text, change.old) if before and change.old_text is not None else None
            new = self._transform(change.new_text, change.new) if after and change.new_text is not None else None
            # Under `get_all("a", "b", index="tags")`, a row whose tags go from ["a", "b"] to ["a"] was in the range
            # twice, and is now there once. The subscriber gets one change and one removal.
            both = min(before, after)
            if both and not order.equal(old, new):
                out += [self.options.pair(old, new)] * both
            if old is not None and before > both:
                out += [self.options.pair(old, None)] * (before - both)
            if new is not None and after > both:
                out += [self.options.pair(None, new)] * (after - both)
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
    return list(filter(_changes_row, by_key.values()))


def _changes_row(change: SharedChange | _Squashed) -> bool:
    """Whether the values differ. Of large rows it decodes only the fields whose texts differ, if those are small."""
    old_text, new_text = change.old_text, change.new_text
    if old_text is None or new_text is None or old_text == new_text:
        return old_text != new_text
    if (old := lazy_row(old_text)) is not None and (new := lazy_row(new_text)) is not None:
        names = differing_fields(frozenset(old.members).union(new.members), old_text, new_text)
        if len(names) <= MAX_PATHS:
            before, now = (
                row.read_small(dict.fromkeys(names), len(row.text) // OWN_DECODING_SHARE) for row in (old, new)
            )
            if before is not None and now is not None:
                return not order.equal(before, now)
    return is_changed(change.old(), old_text, change.new(), new_text)


class PointFeed(RowChangeFeed):
    """Changes of one row."""

    note = ATOM_FEED

    def __init__(self, env: Env, feed: Subscription, options: FeedOptions, key: bytes, row: bytes | None) -> None:
        super().__init__(env, feed, options, is_literal=True)
        self._key = key
        self._row = row if options.include_initial else None

    def initial_chunks(self, env: Env) -> Any:
        row, self._row = self._row, None
        return iter([[{"new_val": None if row is None else d.loads(row)}]])

    def elements(self, changes: list[Any]) -> Rows:
        return [self.options.pair(change.old(), change.new()) for change in changes]
