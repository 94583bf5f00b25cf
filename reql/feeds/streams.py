"""The stream that `changes` returns: its options, its base class, and polled feeds of system tables.

A feed stream never blocks; an empty chunk means that there are no changes yet. The cursor does the waiting.
"""

from collections.abc import Callable, Hashable
from typing import Any, Final, NamedTuple

from rewinddb.model.errors import ReqlError, ReqlOpFailedError, RewindError
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.read_state import ReadState
from rewinddb.reql.context.responses import ATOM_FEED, INCLUDES_STATES, SEQUENCE_FEED, partial_body
from rewinddb.reql.feeds.channel import ChangeLink, FeedGroup, Subscription
from rewinddb.reql.feeds.hub import UNAVAILABLE
from rewinddb.reql.feeds.positions import Position
from rewinddb.reql.streams.operations import Operation, Rows
from rewinddb.reql.streams.stream_base import Stream

MAX_SHARED_ELEMENTS: Final = 1000  # to which `concat_map` may expand one log entry


def apply_to_row(env: Env, operations: list[Operation], row: Any) -> Rows:
    """Applies operations to one row. As in an index, a row that raises an error is omitted."""
    rows: Rows = [row]
    try:
        for operation in operations:
            rows = operation.apply(env, rows)
    except ReqlError:
        return []
    return rows


class FeedOptions(NamedTuple):
    """The optargs of `changes`.

    Attributes:
        squash_s: The minimum time between batches, or None for no squashing.
        resume_after: The position to resume from.
        heartbeat_s: The time between two elements that have only a position.
        query: Equal for the feeds that share their output (`sharing`); None if this one shares nothing.
        shared_depth: The operations whose path is at least this long are part of `query`.
    """

    squash_s: float | None
    queue_size: int
    include_initial: bool
    include_states: bool
    include_offsets: bool
    include_types: bool
    include_positions: bool = False
    resume_after: Position | None = None
    heartbeat_s: float | None = None
    query: Hashable = None
    shared_depth: int = 0

    @property
    def format_key(self) -> tuple[bool, bool]:
        """The options that affect an element's format."""
        return self.include_types, self.include_positions

    def pair(self, old: Any, new: Any) -> dict[str, Any]:
        """One change as an element."""
        element = {"old_val": old, "new_val": new}
        if self.include_types:
            element["type"] = "add" if old is None else "remove" if new is None else "change"
        return element


class FeedStream(Stream):
    """Base class of feeds: emits states, initial values, then changes. `note` is its response note.

    Attributes:
        state: The retained state of its initial values, until they are read.
        notice: The text about dropped changes, until the cursor has seen it pass the later terms.
    """

    note = SEQUENCE_FEED
    state: ReadState | None = None
    notice = ""

    def __init__(self, env: Env, feed: Subscription, options: FeedOptions) -> None:
        super().__init__(is_infinite=True)
        self.feed = feed
        self.options = options
        self._begun = False
        self._initial: Any = None
        self.last_sent_s = 0.0
        self.ends_response = False  # its last chunk must be sent now, although more is ready
        env.feeds.append(env.own(self))

    def notes(self) -> list[int]:
        return [self.note, INCLUDES_STATES] if self.options.include_states else [self.note]

    def close(self) -> None:
        self._initial = None  # a generator refers back to the feed
        self._expanding.clear()
        self.release_state()
        self.feed.close()

    def release_state(self) -> None:
        state, self.state = self.state, None
        if state is not None:
            state.close()

    def start_sharing(self) -> None:
        """Called once all operations are added, before the first batch."""

    def limit_chunk(self, max_rows: int, max_bytes: int) -> None:
        """Called before each chunk of a query's only feed, with the room that is left in the batch."""

    @property
    def is_ready(self) -> bool:
        """Whether the next chunk may have elements."""
        return not self._begun or self._initial is not None or self.feed.has_changes

    @property
    def is_streaming_changes(self) -> bool:
        """Whether the next element is a change, rather than a state, an initial value or an overflow report."""
        return self._begun and self._initial is None and not self.feed.has_skipped

    def source_chunk(self, env: Env) -> Rows | None:
        env.end_state()  # a function of a change must not read rows from before it
        if not self._begun:
            self._begun = True
            return self._begin(env)
        if self._initial is not None:
            return self._continue_initial(env)
        skipped = self.feed.take_skipped(env.maybe_yield)
        return self._report_overflow(env, skipped) if skipped else self._new_changes(env)

    def _report_overflow(self, env: Env, skipped: int) -> Rows:
        """Returns the elements that stand for changes which were dropped."""
        self.notice = f"Changefeed cache over array size limit, skipped {skipped} elements."
        return [{"error": self.notice}]

    def _begin(self, env: Env) -> Rows:
        """Emits the first state and starts reading initial values, if requested."""
        if not self.options.include_initial:
            return self._ready_state()
        out = [self._typed({"state": "initializing"}, "state")] if self.options.include_states else []
        self._initial = self.initial_chunks(env)
        return out + self._ready_state() if self._initial is None else out

    def _continue_initial(self, env: Env) -> Rows:
        """Returns the next initial values or replayed changes."""
        rows: Rows | None = next(self._initial, None)
        if self.feed.guard is not None:
            self.feed.guard()
        if rows is None:
            self._initial = None
            return self._ready_state()
        return [self._typed(row, "initial") for row in rows] if self.options.include_initial else rows

    def _ready_state(self) -> Rows:
        return [self._typed({"state": "ready"}, "state")] if self.options.include_states else []

    def initial_chunks(self, env: Env) -> Any:
        """An iterator of lists of initial elements, or None if there are none."""
        raise NotImplementedError

    def _new_changes(self, env: Env) -> Rows:
        raise NotImplementedError

    def _typed(self, element: dict[str, Any], type_name: str) -> dict[str, Any]:
        return {**element, "type": type_name} if self.options.include_types else element


class SharingFeed(FeedStream):
    """A feed that caches its output on the links of its channel, for the other feeds of its query."""

    def __init__(self, env: Env, feed: Subscription, options: FeedOptions) -> None:
        super().__init__(env, feed, options)
        self._output_key: Hashable = None  # of the output after all operations; None if that is private

    def _join_group(self) -> FeedGroup:
        options = self.options
        squashes = options.squash_s is not None
        return self.feed.join((options.query, squashes, options.include_offsets, *options.format_key))

    def start_sharing(self) -> None:
        if all(len(operation.path) >= self.options.shared_depth for operation in self.operations):
            self._output_key = self.feed.group

    def _output_of(self, env: Env, elements: Rows, link: ChangeLink | None) -> list[bytes]:
        """Applies the operations, and caches the result on `link`. An error is not cached: each feed raises its own."""
        texts = list(map(d.dumps, self._operate(env, elements, 0)))
        while self._expanding and len(texts) < MAX_SHARED_ELEMENTS:
            texts += map(d.dumps, self._expanded(env) or ())
            env.maybe_yield()
        if link is not None and not self._expanding:
            link.cache(self._output_key, texts)
        return texts

    def body(self, max_rows: int, max_bytes: int) -> bytes | None:
        """Returns a response body with all queued changes, b"" if none is visible, or None if evaluation is needed."""
        feed = self.feed
        at, channel, output_key = feed.at, feed.channel, self._output_key
        tail = channel.tail
        if (
            output_key is None
            or tail.count - at.count > feed.limit
            or tail.size - at.size > max_bytes
            or not self._begun
            or self._initial is not None
            or feed.dropped_count
            or feed.dropped_of_next
            or feed.backlog
            or feed.failure is not None
            or feed.is_heartbeat_due
            or (at.next is not tail and self.options.squash_s is not None)
        ):
            return None
        key = at, output_key, self.options.include_states, max_rows, max_bytes
        body = channel.bodies.get(key)
        if body is None:
            body = self._build_body(at, max_rows, max_bytes)
            if body is None:
                return None
            if len(channel.feeds) > 1:
                channel.bodies[key] = body
        feed.at = tail
        return body

    def _build_body(self, link: ChangeLink, max_rows: int, max_bytes: int) -> bytes | None:
        texts: list[bytes] = []
        while link.next is not None:
            link = link.next
            if (output := self._known_output(link)) is None:
                return None
            texts += output
        if len(texts) > max_rows or sum(map(len, texts)) > max_bytes:
            return None
        return partial_body(texts, self.notes()) if texts else b""

    def _known_output(self, link: ChangeLink) -> list[bytes] | None:
        """Returns the output of a link, unless that needs evaluation."""
        return link.cached(self._output_key)


class PolledFeed(FeedStream):
    """A feed of a system table, which recomputes the rows and diffs them. `read(env)` returns rows by identity.

    A write to the table triggers a diff immediately (`poll_source`), so every step is reported even to a slow reader.
    Other changes are detected when the feed is read, at most once per `FeedHub.poll`. With `is_append_only`, removed
    rows are not reported.
    """

    def __init__(
        self,
        env: Env,
        feed: Subscription,
        options: FeedOptions,
        read: Callable[[Any], dict[Any, Any]],
        note: int,
        is_append_only: bool = False,
    ) -> None:
        super().__init__(env, feed, options)
        self.note = note
        self._env = env
        self._read = read
        self._reads = self._newest_read = 0  # the numbers of the last read that began, and of the one in `_rows`
        self._polls = feed.channel.polls  # the poll count at the last read
        self._rows = read(env)
        self._found: Rows = []
        self._skipped = 0
        self._is_append_only = is_append_only
        feed.poll_source = self._poll_source

    @property
    def is_ready(self) -> bool:
        is_due = self._polls != self.feed.channel.polls
        return not self._begun or self._initial is not None or bool(self._found) or is_due or self.feed.has_changes

    def _poll_source(self) -> bool:
        """Queues the changes since the last read. Returns whether there is anything to report."""
        if self._polls != self.feed.channel.polls:
            try:
                found = self._differences(self._env)  # may yield to the reader, which replaces `_found`
            except ReqlError, RewindError:
                return True  # the reader runs into the same error
            self._found += found
        if len(self._found) > self.options.queue_size:
            dropped = len(self._found) - len(self._found) % (self.options.queue_size + 1)  # as in `Subscription`
            self._skipped += dropped
            del self._found[:dropped]
        return bool(self._found or self._skipped)

    def initial_chunks(self, env: Env) -> Any:
        if self.note == ATOM_FEED:
            return iter([[{"new_val": row} for row in self._rows.values()] or [{"new_val": None}]])
        return iter([[{"new_val": row} for row in self._rows.values()]])

    def _new_changes(self, env: Env) -> Rows:
        later = self._differences(env)
        found, self._found = self._found, []
        skipped, self._skipped = self._skipped, 0
        return [*(self._report_overflow(env, skipped) if skipped else []), *found, *later]

    def _differences(self, env: Env) -> Rows:
        """Rereads the rows and returns the changes. Returns [] if a newer read has reported them meanwhile."""
        if not self.feed.source.is_available():
            raise ReqlOpFailedError(UNAVAILABLE)
        self._reads = number = self._reads + 1
        polls = self.feed.channel.polls
        after = self._read(env)
        if number < self._newest_read:
            return []
        self._polls, self._newest_read = polls, number
        before, self._rows = self._rows, after
        out = []
        for identity in after if self._is_append_only else {**before, **after}:
            old, new = before.get(identity), after.get(identity)
            if old is None or new is None or (d.dumps(old) != d.dumps(new) and not order.equal(old, new)):
                out.append(self.options.pair(old, new))
        return out
