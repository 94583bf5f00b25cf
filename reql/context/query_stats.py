"""Statistics for each shape of query, per user, within a limit of bytes.

A shape is a query's text without its values (`query_text`), together with its default database. Beyond the limit, the
shapes that have cost least and have run least recently are dropped.

Invariant: nothing here holds a value of a query or of a row.
"""

import sys
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from hashlib import blake2b
from typing import Any, Final

import msgspec

from rewinddb.model.catalog import Catalog
from rewinddb.model.users import USERS
from rewinddb.reql.context.index_suggestion import IndexSuggestion
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.reql.context.responses import ATOM, DoneCallback, Response
from rewinddb.reql.syntax.query_text import ShapeTexts

_Key = tuple[str, str, str]  # user, default database, text

ENTRY_BYTES: Final = 800  # of an entry's objects, without its texts
MAX_KEPT_ENTRIES: Final = 64  # by the fast paths of one compiled query
MAX_ANALYZED_SCANS: Final = 4  # of one call
SAMPLE_MASK: Final = 63  # one of 64 inline reads is timed, since reading the clock would slow them


class ShapeStats(msgspec.Struct, array_like=True, gc=False):
    """The totals of one shape and user. Members and readers exchange them, so new fields go at the end.

    Attributes:
        incarnation: Tells the user from earlier ones of the same name.
        index: The index that the latest call used; empty if it used none.
        advice: An index that would spare it a table scan.
        is_analyzed: Advice was sought, so that a lack of it withdraws the advice of earlier totals.
    """

    user: str
    incarnation: str
    db: str
    query: str
    calls: int = 0
    errors: int = 0
    total_s: float = 0.0
    max_s: float = 0.0
    rows_read: int = 0
    rows_returned: int = 0
    index: str = ""
    advice: IndexSuggestion | None = None
    is_analyzed: bool = False

    @property
    def id(self) -> str:
        return blake2b(msgspec.msgpack.encode((self.user, self.db, self.query)), digest_size=8).hexdigest()

    def add(self, other: ShapeStats) -> None:
        """Adds the later totals of the same shape."""
        self.calls += other.calls
        self.errors += other.errors
        self.total_s += other.total_s
        self.max_s = max(self.max_s, other.max_s)
        self.rows_read += other.rows_read
        self.rows_returned += other.rows_returned
        self.index = other.index or self.index
        self.advice = other.advice if other.is_analyzed else other.advice or self.advice
        self.is_analyzed |= other.is_analyzed


class Entry:
    """The totals of a shape in this process, and the counters of the fast paths, which keep their entries.

    Attributes:
        inline_reads: Reads that did not wait. Each counts as one row read and returned; `totals` has the difference.
        revision: That of the catalog in which its user was last seen, or -1 once it is dropped.
    """

    __slots__ = ("_sample_count", "_sample_s", "inline_reads", "last_s", "revision", "totals")

    def __init__(self, totals: ShapeStats, revision: int) -> None:
        self.totals = totals
        self.revision = revision
        self.last_s = 0.0
        self.inline_reads = self._sample_count = 0
        self._sample_s = 0.0

    @property
    def size(self) -> int:
        totals = self.totals
        return ENTRY_BYTES + sys.getsizeof(totals.query) + len(totals.user) + len(totals.db)

    def sample[T](self, seconds: Callable[[], float], read: Callable[..., T], *arguments: Any) -> T:
        """Times an inline read."""
        start_s = seconds()
        result = read(*arguments)
        self.last_s = seconds()
        self._sample_count += 1
        self._sample_s += self.last_s - start_s
        self.totals.max_s = max(self.totals.max_s, self.last_s - start_s)
        return result

    def record(self, rows_read: int, index: str, rows_returned: int) -> None:
        """Counts an inline read other than a point get."""
        totals = self.totals
        self.inline_reads += 1
        totals.rows_read += rows_read - 1
        totals.rows_returned += rows_returned - 1
        totals.index = index

    def count_miss(self) -> bytes:
        """Notes that a point get has found no row, and returns its result."""
        self.totals.rows_returned -= 1
        return b"null"

    def add_call(self, start_s: float, end_s: float) -> ShapeStats:
        """Counts a call on a fast path that has waited. The caller adds its rows or its error to the result."""
        totals = self.totals
        self.last_s = end_s
        totals.calls += 1
        totals.total_s += (elapsed_s := end_s - start_s)
        if elapsed_s > totals.max_s:
            totals.max_s = elapsed_s
        return totals

    def await_write(
        self, seconds: Callable[[], float], start_s: float, begin: Callable[[DoneCallback], object], done: DoneCallback
    ) -> None:
        """Replaces the `begin` of a single-row write, and records the write when the log has it."""
        begin(partial(self.end_write, seconds, start_s, done))

    def end_write(
        self, seconds: Callable[[], float], start_s: float, done: DoneCallback, error: BaseException | None = None
    ) -> None:
        totals = self.add_call(start_s, seconds())
        if error is None:
            totals.rows_returned += 1
        else:
            totals.errors += 1
        done(error)

    def snapshot(self) -> ShapeStats:
        """The totals, including those of inline reads."""
        totals = msgspec.structs.replace(self.totals)
        totals.calls += self.inline_reads
        totals.rows_read += self.inline_reads
        totals.rows_returned += self.inline_reads
        totals.total_s += self.inline_reads * self._sample_s / max(self._sample_count, 1)
        return totals

    def drop(self) -> None:
        """A point get looks at `revision` only before a sample, so the next one is made a sample."""
        self.revision, self.inline_reads = -1, 0


class QueryStats:
    """The statistics of one process. With `max_bytes` of 0, it keeps none."""

    def __init__(self, max_bytes: int, catalog: Callable[[], Catalog]) -> None:
        self._max_bytes = max_bytes
        self._catalog = catalog
        self._keys: dict[str, _Key] = {}  # by `ShapeStats.id`
        self._entries: dict[_Key, Entry] = {}
        self._bytes = 0
        self._discarded = Entry(ShapeStats("", "", "", ""), 0)

    def entry(self, user: str, texts: ShapeTexts | None, parameters: Sequence[Any]) -> Entry:
        """Returns the entry of a query. Without `texts`, it is one that is never shown."""
        if texts is None or not self._max_bytes:
            return self._discarded
        return self._entry((user, texts.default_db, texts.of(parameters)))

    def keep_entry(
        self, kept: dict[Hashable, Entry], key: Hashable, user: str, texts: ShapeTexts | None, parameters: Sequence[Any]
    ) -> Entry:
        """Like `entry`, but also puts it into `kept`, where it is valid while its `revision` is the catalog's."""
        if len(kept) >= MAX_KEPT_ENTRIES:
            kept.clear()
        kept[key] = entry = self.entry(user, texts, parameters)
        entry.revision = self._catalog().revision
        return entry

    def add_all(self, stats: Iterable[ShapeStats], now_s: float) -> None:
        """Adds the totals that another process has taken."""
        for totals in stats:
            if totals.incarnation == self._incarnation(totals.user):
                entry = self._entry((totals.user, totals.db, totals.query))
                entry.totals.add(totals)
                entry.last_s = now_s

    def snapshot(self, *, with_running: bool = False) -> list[ShapeStats]:
        """The totals of all shapes. Those of deleted users are dropped.

        `with_running` adds the advice for a first call that has not ended, which a long scan gets as it begins.
        """
        current = {user: self._incarnation(user) for user in {user for user, _, _ in self._entries}}
        for key in [key for key, entry in self._entries.items() if entry.totals.incarnation != current[key[0]]]:
            self._remove(key)
        found = (entry.snapshot() for entry in self._entries.values())
        return [totals for totals in found if totals.calls or totals.total_s or (with_running and totals.is_analyzed)]

    def take(self) -> list[ShapeStats]:
        """Returns the totals since the previous call."""
        stats = self.snapshot(with_running=True)
        for key in list(self._entries):
            self._remove(key)
        return stats

    def find(self, id: str) -> list[ShapeStats]:
        """The totals with this ID, if there are any."""
        key = self._keys.get(id)
        totals = None if key is None else self._entries[key].snapshot()
        return [] if totals is None or totals.incarnation != self._incarnation(totals.user) else [totals]

    def reset(self, id: str) -> None:
        if (key := self._keys.get(id)) is not None:
            self._remove(key)

    def _incarnation(self, name: str) -> str:
        user = None if name == ADMIN else USERS.get(self._catalog(), name)
        return "" if user is None else user.incarnation

    def _entry(self, key: _Key) -> Entry:
        entry = self._entries.get(key)
        if entry is None:
            return self._add(key)
        if entry.totals.incarnation and entry.revision != (revision := self._catalog().revision):
            if entry.totals.incarnation != self._incarnation(key[0]):  # the user was deleted and created again
                self._remove(key)
                return self._add(key)
            entry.revision = revision
        return entry

    def _add(self, key: _Key) -> Entry:
        user, db, query = key
        entry = Entry(ShapeStats(user, self._incarnation(user), db, query), self._catalog().revision)
        while self._entries and self._bytes + entry.size > self._max_bytes:
            self._evict()
        self._entries[key] = entry
        self._keys[entry.totals.id] = key
        self._bytes += entry.size
        return entry

    def _evict(self) -> None:
        """Drops a quarter of the entries, so that a flood of new shapes displaces neither costly nor current ones."""
        entries = self._entries
        cheap = sorted(entries, key=lambda key: entries[key].snapshot().total_s)[: (len(entries) + 1) // 2]
        for key in sorted(cheap, key=lambda key: entries[key].last_s)[: (len(cheap) + 1) // 2]:
            self._remove(key)

    def _remove(self, key: _Key) -> None:
        entry = self._entries.pop(key)
        del self._keys[entry.totals.id]
        self._bytes -= entry.size
        entry.drop()


NO_STATS: Final = QueryStats(0, Catalog)


class Call:
    """Records one call of a query, response by response. The time between two requests for a batch does not count.

    It finds its entry again for each response, since a reset or an eviction may have dropped it.
    """

    __slots__ = (
        "_analyses_left",
        "_elapsed_s",
        "_failure",
        "_parameters",
        "_rows_read",
        "_seconds",
        "_stats",
        "_texts",
        "_user",
        "start_s",
    )

    def __init__(
        self,
        stats: QueryStats,
        seconds: Callable[[], float],
        user: str,
        texts: ShapeTexts | None,
        parameters: Sequence[Any],
    ) -> None:
        self._stats = stats
        self._seconds = seconds
        self._user = user
        self._texts = texts
        self._parameters = parameters
        self._analyses_left = MAX_ANALYZED_SCANS
        self._failure: tuple[int, str] | None = None
        self._elapsed_s: float | None = None  # until the first response
        self._rows_read = 0
        self.start_s = seconds()

    def resume(self) -> None:
        """Begins the work on a later batch."""
        self.start_s = self._seconds()

    def record(self, rows_read: int, index: str, rows_returned: int) -> None:
        """Records a response. `rows_read` counts from the start of the query."""
        totals = self._add_time().totals
        totals.rows_read += rows_read - self._rows_read
        totals.rows_returned += rows_returned
        totals.index = index
        self._rows_read = rows_read

    def advise(self, suggest: Callable[[], IndexSuggestion | None]) -> None:
        """Looks for advice for a table scan, each time that the number of calls has doubled.

        The advice names a top-level field only if the query's text does, since a key may be data. The text hides all
        nested names, which the advisor therefore checks against the rows.
        """
        if not self._analyses_left:
            return
        totals = self._stats.entry(self._user, self._texts, self._parameters).totals
        if not totals.query or totals.calls.bit_count() > 1:
            self._analyses_left = 0
            return
        found = suggest()  # may wait for the disk, and the totals may be taken or reset meanwhile
        self._analyses_left -= 1
        totals = self._stats.entry(self._user, self._texts, self._parameters).totals
        totals.advice, totals.is_analyzed = None, True
        if found is not None and all(path[0] in totals.query for path in found.paths):
            totals.advice, self._analyses_left = found, 0

    def record_response(self, response: Response) -> None:
        rows_returned = response.atom_rows if response.kind is ATOM else len(response.items)
        self.record(response.rows_read, response.index_used, rows_returned)

    def note_failure(self, rows_read: int, index: str) -> None:
        """Keeps what a failed execution has read, for `record_error`. The query may also be repeated or forwarded."""
        self._failure = rows_read, index

    def record_error(self) -> None:
        totals = self._add_time().totals
        totals.errors += 1
        if self._failure is not None:
            rows_read, totals.index = self._failure
            totals.rows_read += rows_read - self._rows_read

    def record_when_done(self, begin: Callable[[DoneCallback], object], response: Response, done: DoneCallback) -> None:
        """Replaces the `begin` of a response that waits for the log."""

        def on_done(error: BaseException | None = None) -> None:
            if error is None:
                self.record_response(response)
            else:
                self.note_failure(response.rows_read, response.index_used)
                self.record_error()
            done(error)

        begin(on_done)

    def _add_time(self) -> Entry:
        entry = self._stats.entry(self._user, self._texts, self._parameters)
        totals = entry.totals
        entry.last_s = now_s = self._seconds()
        elapsed_s = now_s - self.start_s
        totals.total_s += elapsed_s
        if self._elapsed_s is None:
            totals.calls += 1
        else:
            elapsed_s += self._elapsed_s
        self._elapsed_s = elapsed_s
        if elapsed_s > totals.max_s:
            totals.max_s = elapsed_s
        return entry


def rows_in(value: Any) -> int:
    """The number of rows that a value counts as."""
    return len(value) if value.__class__ is list else value is not None
