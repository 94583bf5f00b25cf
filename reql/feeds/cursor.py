"""The cursor of a changefeed query: builds response batches and waits for changes.

The first response is sent immediately, later ones when there are changes. Feeds never block; the cursor waits for all
feeds of its query together.

There are two ways to wait. `listen` needs no fiber: the hub calls back when there are changes, and the response body
may already have been built for another reader. `next_batch` blocks its fiber, and is used for forwarded queries, HTTP,
and feeds with timers.
"""

from typing import Any

from rewinddb.model.errors import ReqlOpFailedError, ReqlResourceLimitError
from rewinddb.model.pacing import MaybeYield
from rewinddb.model.values.json_size import CHECK_JSON_SIZE
from rewinddb.reql.context.data import NewError
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.idle_cursors import IDLE_CURSORS, Pause
from rewinddb.reql.context.read_state import ReadState
from rewinddb.reql.context.responses import NEEDS_FIBER, PARTIAL, SEQUENCE, Response, WaitTimeout, WakeCallback
from rewinddb.reql.feeds.hub import UNAVAILABLE
from rewinddb.reql.feeds.live import LiveFeed
from rewinddb.reql.feeds.streams import FeedStream, SharingFeed
from rewinddb.reql.streams.batches import batch_limits, split_batch
from rewinddb.reql.streams.stream_base import Stream


class FeedCursor:
    """Implements `responses.ChangefeedCursor` for a query with changefeeds, and `IdleCursor`."""

    __slots__ = ("_direct", "_empty_after_s", "_env", "_left", "_limits", "_squash_s", "_stream", "_was_full")

    def __init__(self, env: Env, stream: Stream, returns_empty_batches: bool) -> None:
        self._env = env
        self._stream = stream
        self._limits = batch_limits(env)
        self._left: list[bytes] = []
        self._was_full = False  # the last batch was full, so more may be ready or the stream may have ended
        self._empty_after_s = self._limits.max_seconds if returns_empty_batches else None
        self._squash_s = max((feed.options.squash_s or 0.0 for feed in env.feeds), default=0.0)
        self._direct = stream if isinstance(stream, (SharingFeed, LiveFeed)) and len(env.feeds) == 1 else None

    def first_batch(self) -> Response:
        for feed in self._env.feeds:
            feed.start_sharing()
        return self._collect(*self._limits.first[:2])

    def next_batch(self) -> Response:
        return self._env.respond(self._wait_and_collect)

    def _wait_and_collect(self) -> Response:
        max_rows, max_bytes, _ = self._limits.later
        # The rest of a full batch may be in `_left`, where it makes no feed ready. Waiting first would hold it back
        # until the next write.
        if self._was_full:
            response = self._collect(max_rows, max_bytes)
            if response.items or response.kind is not PARTIAL:
                return response
        began_s = self._env.world.now_s()
        while True:
            # A filter may drop every change that ended the wait. The timeout still counts from the first wait.
            if not self._wait(began_s):
                return Response(PARTIAL, [], self._notes(), cursor=self)
            response = self._collect(max_rows, max_bytes)
            if response.items or response.kind is not PARTIAL:
                return response

    def listen(self, wake: WakeCallback, is_woken: bool = False) -> bytes | object | None:
        """See `responses.ChangefeedCursor`."""
        if self._was_full or self._squash_s > 0 or self._empty_after_s is not None:
            return NEEDS_FIBER
        direct = self._direct
        if direct is not None:
            if is_woken or direct.is_ready:
                if not is_woken and direct.is_streaming_changes and direct.feed.waits_for_round(wake):
                    return None
                body = direct.body(self._limits.max_rows, self._limits.max_bytes)
                # None means that the changes need evaluation. An empty body means that none was for this reader.
                if body != b"":
                    return NEEDS_FIBER if body is None else body
            direct.feed.listen(wake)
            return None
        feeds = self._env.feeds
        # One part of a union has woken the cursor, and the other parts still hold the callback.
        if is_woken:
            self.unlisten()
        if _is_any_ready(feeds):
            return NEEDS_FIBER
        for feed in feeds:
            feed.feed.listen(wake)
        return None

    def unlisten(self) -> None:
        """See `responses.ChangefeedCursor`."""
        for feed in self._env.feeds:
            feed.feed.unlisten()

    def next_changes(self) -> Response | None:
        """See `responses.ChangefeedCursor`."""
        if self._squash_s > 0 or self._empty_after_s is not None:
            return self.next_batch()
        response = self._env.respond(self._collect, *self._limits.later[:2])
        return response if response.items or response.kind is not PARTIAL else None

    def abort(self) -> None:
        """Ends its feeds of stored tables with an error."""
        for feed in self._env.feeds:
            if feed.feed.table_id:
                feed.feed.fail(ReqlOpFailedError(UNAVAILABLE))

    @property
    def states(self) -> list[ReadState]:
        return [feed.state for feed in self._env.feeds if feed.state is not None]

    def held_bytes(self, maybe_yield: MaybeYield) -> int:
        return sum(map(len, self._left))

    def fail(self, error: NewError) -> None:
        IDLE_CURSORS.pop(self, None)
        for feed in self._env.feeds:
            if feed.state is not None:
                feed.state.fail(error)
                feed.feed.fail(error())

    def close(self) -> None:
        IDLE_CURSORS.pop(self, None)
        self._stream.close()
        self._env.release()

    def _notes(self) -> list[int]:
        """Returns the response notes. States are noted only if the feed is the root (datum_stream_t::set_notes)."""
        feed: FeedStream = self._env.feeds[0]
        return feed.notes() if feed is self._stream else [feed.note]

    def _collect(self, max_rows: int, max_bytes: int) -> Response:
        env = self._env
        IDLE_CURSORS.pop(self, None)
        CHECK_JSON_SIZE.set(env.checks_text_size)
        env.resolved.clear()  # a feed outlives the tables in which it looks up rows for its changes
        items, self._left = self._left, []
        size = sum(map(len, items))
        while len(items) < max_rows and size < max_bytes:
            if len(env.feeds) == 1:
                env.feeds[0].limit_chunk(max_rows - len(items), max_bytes - size)
            texts = self._stream.texts(env)
            for feed in env.feeds:
                if feed.notice:
                    _require_notice(feed, texts or [])
            if texts is None:
                last = Response(SEQUENCE, items, self._notes())
                self.close()
                return last
            items += texts
            size += sum(map(len, texts))
            env.fibers.maybe_yield()
            if any(feed.ends_response for feed in env.feeds) if texts else not _is_any_ready(env.feeds):
                break
        self._was_full = len(items) >= max_rows or size >= max_bytes
        items, self._left = split_batch(items, size, 1, max_rows, max_bytes)
        now_s = env.world.now_s()
        for feed in env.feeds:
            feed.last_sent_s, feed.ends_response = now_s, False
            if feed.state is not None:
                IDLE_CURSORS[self] = Pause()
        if env.state is not None:
            env.end_state()
        return Response(PARTIAL, items, self._notes(), cursor=self)

    def _wait(self, began_s: float) -> bool:
        """Waits until a feed has changes and the squash interval is over. False means: send an empty batch."""
        env = self._env
        if self._squash_s > 0:
            self._wait_squash_interval(max(feed.last_sent_s for feed in env.feeds) + self._squash_s)
        if _is_any_ready(env.feeds):
            return True
        timeout_s = None
        if self._empty_after_s is not None:
            timeout_s = self._empty_after_s - (env.world.now_s() - began_s)
            if timeout_s <= 0:
                return False
        try:
            wait_for_changes(env, timeout_s)
        except WaitTimeout:
            return False
        return True

    def _wait_squash_interval(self, until_s: float) -> None:
        """Waits out the squash interval, or until a queue is half full of squashed changes."""
        env = self._env
        feeds = [feed.feed for feed in env.feeds]

        def listen(done: Any) -> None:
            for feed in feeds:
                feed.watch_half_full(lambda: done(None))

        while (rest_s := until_s - env.world.now_s()) > 0:
            # Many updates of one row squash into one change, and need not end the interval. Updates of many rows do
            # not shrink, and are sent early so that the queue does not overflow.
            if half_full := [feed for feed in feeds if feed.queued_count * 2 > feed.limit]:
                if not half_full[0].condense_step():
                    return
                env.maybe_yield()
                continue
            try:
                env.fibers.wait_for(listen, rest_s)
            except WaitTimeout:
                return
            finally:
                for feed in feeds:
                    feed.watch_half_full(None)


def _require_notice(feed: FeedStream, texts: list[bytes]) -> None:
    """The notice is an ordinary element, as in RethinkDB, so `changes()["new_val"]` or a filter would remove it."""
    notice, feed.notice = feed.notice, ""
    if not any(notice.encode() in text for text in texts):
        raise ReqlResourceLimitError(
            f"{notice}  The terms after `changes` have removed that notice, so the changefeed was closed.  "
            "Open it again, and read it faster."
        )


def _is_any_ready(feeds: list[FeedStream]) -> bool:
    """A part of a union is closed once its `limit` is reached."""
    return any(feed.is_ready and not feed.feed.closed for feed in feeds)


def wait_for_changes(env: Env, timeout_s: float | None = None) -> None:
    """Waits in its fiber until a feed of the query has changes, or raises WaitTimeout."""
    feeds = env.feeds

    def listen(done: Any) -> None:
        for feed in feeds:
            feed.feed.listen(lambda: done(None))

    if _is_any_ready(feeds):
        return
    try:
        env.fibers.wait_for(listen, timeout_s)
    finally:
        for feed in feeds:
            feed.feed.unlisten()
