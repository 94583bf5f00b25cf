"""Feeds with positions: range and point feeds that record their progress, resume, and send heartbeats.

Invariant: a subscriber that has processed all elements up to one with a position, and resumes from it, misses nothing.
Unless the feed squashes, it also gets nothing twice.

A replayed change without its old row replaces every copy that the subscriber has of that row, including those from
other parts of a union. The parts therefore replay in one log order, and none continues live before all have finished.
"""

from collections.abc import Iterator
from math import inf
from typing import Any, Final

from rewinddb.model.catalog import Table
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.reql.context.env import Env
from rewinddb.reql.feeds.channel import Subscription
from rewinddb.reql.feeds.hub import hub_of
from rewinddb.reql.feeds.positions import ALL, INITIALIZING, FeedSource, Progress, part_for, position_text, refusal
from rewinddb.reql.feeds.resume import ErasedChange, KeyOnlyChange, check_position, has_erasures, past_changes
from rewinddb.reql.feeds.row_feeds import CHUNK_BYTES, PointFeed, RangeFeed, RowChangeFeed
from rewinddb.reql.feeds.shared_change import SharedChange
from rewinddb.reql.feeds.streams import FeedOptions, apply_to_row
from rewinddb.reql.streams.operations import Rows

REPLAY_CHANGES: Final = 128  # between two yields
NOT_REPLAYING: Final = (inf, inf)


class ResumableFeed(RowChangeFeed):
    """Adds positions to a feed of `table`, whose rows the index `index_id` selects."""

    def __init__(
        self, env: Env, feed: Subscription, options: FeedOptions, *, table: Table, index_id: int = 0, **others: Any
    ) -> None:
        super().__init__(env, feed, options, **others)
        self._table = table
        self._source = FeedSource(table.table_id, index_id)
        self._opened_at = Progress(hub_of(env).applied_index)
        self._reached: Progress | None = (
            None  # by the chunks so far; None until a resumed feed has checked its position
        )
        self._next_replayed: tuple[float, float] = NOT_REPLAYING  # the log index and ordinal of that change, at least
        self._silent_since_s = 0.0  # of its replay; infinite while the subscriber has yet to take a chunk
        if options.resume_after is None:
            self._reached = INITIALIZING if options.include_initial else self._opened_at
        if options.heartbeat_s is not None:
            feed.is_heartbeat_due = True

    @property
    def _group(self) -> list[ResumableFeed]:
        """The query's feeds with positions."""
        return [feed for feed in self._env.feeds if isinstance(feed, ResumableFeed)]

    def close(self) -> None:
        self._next_replayed, self._silent_since_s = NOT_REPLAYING, 0.0
        super().close()

    # -- positions

    def _progress(self) -> Progress:
        """What the chunks so far have covered."""
        if self._reached is None:
            position = self.options.resume_after
            assert position is not None
            part = part_for(position.parts, [feed._source for feed in self._group], self._group.index(self))
            self._reached = check_position(self._env, self._table, position, part, self._opened_at.log_index)
        elif self.is_streaming_changes and not self.feed.has_changes:
            self._reached = Progress(hub_of(self._env).applied_index)
        return self._reached

    def _position(self, own: Progress) -> str:
        parts = [(own if feed is self else feed._progress(), feed._source) for feed in self._group]
        stretch_id = hub_of(self._env).stretches.name_for(max(parts)[0].log_index)
        return position_text(self._env.world.cluster_id, parts, stretch_id)

    def elements(self, changes: list[Any]) -> Rows:
        out: Rows = []
        for change in changes:
            copies = self._partial_elements(change) if isinstance(change, KeyOnlyChange) else super().elements([change])
            for number, element in enumerate(copies, 1):
                progress = Progress(change.log_index, change.ordinal, number if number < len(copies) else ALL)
                out.append({**element, "position": self._position(progress)})
        return out

    def _literal(self, change: Any) -> bytes:
        position = self._position(Progress(change.log_index, change.ordinal))
        return b'%b,"position":"%b"}' % (super()._literal(change)[:-1], position.encode())

    def _ready_state(self) -> Rows:
        self._reached = self._opened_at
        return [{**state, "position": self._position(self._opened_at)} for state in super()._ready_state()]

    # -- live changes

    @property
    def _is_plain(self) -> bool:
        """Texts are shared with other subscribers, so a position in them must depend only on its change."""
        return len(self._group) == 1 and self.options.squash_s is None and not self.feed.is_heartbeat_due

    @property
    def has_texts(self) -> bool:  # type: ignore[override]
        return self._is_plain and super().has_texts

    @property
    def _may_share(self) -> bool:
        return self._is_plain and super()._may_share

    @property
    def is_ready(self) -> bool:
        return self.feed.is_heartbeat_due or super().is_ready

    def _new_changes(self, env: Env) -> Rows:
        changes = self._take_changes()
        if changes:
            self._reached = Progress(changes[-1].log_index, changes[-1].ordinal)
        reached, out = self._progress(), self.elements(changes)
        if out and self.options.squash_s is not None:  # the others have the position of their row's first change
            out[-1]["position"] = self._position(reached)
        return out + self._heartbeat(env, reached) if self.feed.is_heartbeat_due else out

    def _heartbeat(self, env: Env, reached: Progress) -> Rows:
        """The feeds of a union send one heartbeat together, and the first one when the last of them is ready."""
        is_ready = all(feed.is_streaming_changes for feed in self._group)
        for feed in self._group if is_ready else [self]:
            if feed.options.heartbeat_s is not None:
                hub_of(env).schedule_heartbeat(feed.feed, feed.options.heartbeat_s)
        if not is_ready or self.feed.failure is not None:
            return []
        return [self._typed({"position": self._position(reached)}, "heartbeat")]

    # -- replay

    def _begin(self, env: Env) -> Rows:
        for feed in self._group:
            if feed._reached is None:  # no feed delivers anything before all have accepted the position
                feed._progress()
        if self.options.resume_after is None:
            return super()._begin(env)
        assert self._reached is not None
        self._initial, self._next_replayed = self._with_heartbeats(env, self._replay(env, self._reached)), (0, 0)
        self._check_not_overtaken(env, self._reached)
        return []

    def _parts_ahead(self, of: Progress) -> dict[ResumableFeed, Progress]:
        """The other resumed feeds of the same table that have delivered more, with their progress."""
        return {
            feed: feed._progress()
            for feed in self._group
            if feed is not self and feed._source.table_id == self._source.table_id and feed.options.resume_after
            if feed._progress() > of
        }

    def _check_not_overtaken(self, env: Env, after: Progress) -> None:
        """Raises ReqlOpFailedError if replaying an erasure would delete a later row that another part has delivered."""
        if not has_erasures(env, self._table, after) or not (ahead := self._parts_ahead(after)):
            return
        erased_keys = set()
        until = min(max(ahead.values()).log_index, self._opened_at.log_index)
        for change in past_changes(env, self._table, after, until, self._may_contain):
            if isinstance(change, Progress):
                continue
            if isinstance(change, ErasedChange):
                erased_keys.add(change.key)
            elif change.key in erased_keys and any(
                progress[:2] >= (change.log_index, change.ordinal)
                and feed._may_contain(change.key)
                and feed.elements([change])
                for feed, progress in ahead.items()
            ):
                raise refusal("a row was erased and written again, and only some parts of the union have reported that")

    def _with_heartbeats(self, env: Env, chunks: Iterator[Rows]) -> Iterator[Rows]:
        """Reports the position of a replay in which no part of the query has had a change for a whole interval.

        Changes have positions of their own, and a subscriber may take the first heartbeat for the end of the replay.
        The time that it spends on a response is therefore not silence.
        """
        seconds, interval_s = env.world.seconds, self.options.heartbeat_s or inf
        self._silent_since_s = answered_s = seconds()
        reached = self._reached
        for chunk in chunks:
            now_s, out = seconds(), chunk
            has_advanced, reached = self._reached != reached, self._reached  # not while it waits for another part
            if has_advanced and not chunk and now_s - interval_s >= max(feed._silent_since_s for feed in self._group):
                out = [self._typed({"position": self._position(self._progress()), "replaying": True}, "heartbeat")]
            if out and now_s - interval_s >= answered_s:  # rare changes must not wait for a full response
                self.ends_response, answered_s = True, now_s
            if out:
                self._silent_since_s = inf
            yield out
            if out:
                self._silent_since_s = seconds()

    def _replay(self, env: Env, after: Progress) -> Iterator[Rows]:
        """Yields the elements for the changes between a position and the opening of the feed."""
        out: Rows = []
        size = 0
        changes = past_changes(env, self._table, after, self._opened_at.log_index, self._may_contain)
        others = [feed for feed in self._group if feed is not self]
        for number, change in enumerate(changes, 1):
            self._next_replayed = change.log_index, change.ordinal
            for other in others:
                while other._next_replayed < self._next_replayed:
                    yield out
                    out, size = [], 0
            self._reached = Progress(change.log_index, change.ordinal)
            if not isinstance(change, Progress):
                out += self._replayed_elements(change, after)
                size += change.size
            if isinstance(change, Progress) or not number % REPLAY_CHANGES or size >= CHUNK_BYTES:
                yield out
                out, size = [], 0
        self._next_replayed = NOT_REPLAYING
        yield out
        for other in others:
            while other._next_replayed != NOT_REPLAYING:
                yield []

    def _replayed_elements(self, change: SharedChange, after: Progress) -> Rows:
        if type(change) is KeyOnlyChange:  # a part that needs the old row to delete its copy later must refuse
            for feed in self._parts_ahead(Progress(change.log_index, change.ordinal, 0)):
                if feed._may_contain(change.key):
                    feed._partial_elements(change)
        is_begun = (change.log_index, change.ordinal) == after[:2] and not isinstance(change, ErasedChange)
        return self.elements([change])[after.copies if is_begun else 0 :]

    def _may_contain(self, key: bytes) -> bool:
        """Whether the row with this primary key can be in the feed."""
        raise NotImplementedError

    def _partial_elements(self, change: SharedChange) -> Rows:
        """The elements for a `KeyOnlyChange`. Raises ReqlOpFailedError if the feed needs more of the old row."""
        raise NotImplementedError


class ResumablePointFeed(ResumableFeed, PointFeed):
    def _may_contain(self, key: bytes) -> bool:
        return key == self._key

    def _partial_elements(self, change: SharedChange) -> Rows:
        return [self.options.pair(change.old(), change.new())]


class ResumableRangeFeed(ResumableFeed, RangeFeed):
    def _copies_by_key(self, key: bytes) -> int:
        return 1 if self._copies is None or self._source.index_id else self._copies(key, None)

    def _may_contain(self, key: bytes) -> bool:
        return self._copies_by_key(key) > 0

    def _partial_elements(self, change: SharedChange) -> Rows:
        """An erased row is deleted whether or not the feed contained it: testing that would reveal its values."""
        maps = [operation for operation in self._transformations if operation.kind != "filter"]
        is_erased = isinstance(change, ErasedChange)
        key = change.old()[self._table.primary_key]
        if is_erased or not (self._source.index_id or len(maps) < len(self._transformations)):
            for old in apply_to_row(self._env, maps, change.old()):
                if order.equal(old, change.old()) or order.equal(old, key):  # the subscriber can identify the row
                    new = None if change.new_text is None else self._transform(change.new_text, change.new)
                    return [self.options.pair(old, new)] * self._copies_by_key(change.key)
        row = "a row that has been erased" if is_erased else f"the row {d.dumps(key).decode()} before the position"
        raise refusal(
            f"its filter, index or map needs {row}, which the history of table `{self._table.name}` does not have"
        )
