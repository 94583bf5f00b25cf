"""Reads ranges with RocksDB's iterators, and finds rows across long runs of tombstones.

An iterator gives up after `MAX_SKIPS` deleted keys, so that no step blocks the server. A view then continues with a
far-reaching iterator, or searches by windows, and yields in between.
"""

import ctypes
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from rocksdict import RdictIter, ReadOptions

from rewinddb.model.errors import RewindError, transient_failure
from rewinddb.model.scan_pause import SCAN_PAUSE
from rewinddb.storage.key_windows import KEY_BYTES, KeyWindows
from rewinddb.storage.rocks_errors import TooManySkips, convert_error
from rewinddb.storage.rocks_options import MAX_SKIPS
from rewinddb.storage.tombstone_ranges import TombstoneRanges

WINDOW_ROWS: Final = 8  # a reverse scan narrows a window that has this many
FAR_SKIPS_FACTOR: Final = 32
REVERSE_COST: Final = 2  # of skipping a small key, relative to a forward scan
MIN_GAP_S: Final = 0.0005  # a run of tombstones that is passed faster is not worth one of the few remembered gaps
WINDOW_S: Final = 0.008  # the most CPU time that a window should take
_AFTER_ALL_KEYS: Final = b"\xff" * KEY_BYTES

_AddGap = Callable[[bytes, bytes], None]
KeyValue = tuple[bytes, bytes]


class MovingBound:
    """The upper bound that all views of a database share. Each read sets it first, on the one thread that reads.

    rocksdict hands RocksDB the address of the `bytes` object without copying it, so `set` overwrites that object.
    A view cannot create a new iterator for each range, since that would see later writes. Without a bound, a scan of
    50 rows takes four times as long if 1,000 deleted keys follow them, and 500 times with 100,000.
    """

    def __init__(self) -> None:
        self._key = bytes(KEY_BYTES)  # a new object, which nothing else sees
        address = ctypes.cast(ctypes.c_char_p(self._key), ctypes.c_void_p).value or 0
        self._bytes = memoryview((ctypes.c_char * KEY_BYTES).from_address(address)).cast("B")
        self.options = ReadOptions(), ReadOptions()  # of a view's usual iterator, and of its far-reaching one
        for options, skips in zip(self.options, (MAX_SKIPS, FAR_SKIPS_FACTOR * MAX_SKIPS), strict=True):
            options.set_iterate_upper_bound(self._key)
            options.set_max_skippable_internal_keys(skips)

    def set(self, high: bytes) -> None:
        """Its length is fixed, so an iterator may also return `high`, and keys that only add zero bytes to it."""
        self._bytes[:] = high.ljust(KEY_BYTES, b"\0") if len(high) <= KEY_BYTES else _AFTER_ALL_KEYS

    def set_exactly(self, high: bytes) -> bool:
        """Excludes `high` too, so that a scan need not compare its keys. Returns False if there is no such bound.

        The bound for "b" is "a\\xff\\xff...", and no key that long is stored.
        """
        if not 0 < len(high) <= KEY_BYTES or not high[-1]:
            return False
        self._bytes[:] = high.ljust(KEY_BYTES, b"\xff")
        self._bytes[len(high) - 1] -= 1
        return True

    def check(self, db: Any, stored_key: bytes) -> None:
        """Raises RewindError unless an iterator follows the bound. Otherwise all views would silently be empty."""
        cursor, found = db.iter(self.options[0]), []
        for high in (stored_key + b"\1", stored_key[:-1]):
            self.set(high)
            cursor.seek(stored_key)
            found.append(cursor.valid())
            try:
                cursor.status()
            except Exception:  # damage, which the reads and the scrub report
                return
        if found != [True, False]:
            raise RewindError(
                "The installed version of rocksdict does not work with RewindDB: it copies the bound of an iterator.",
                "Install RewindDB again, which installs the version that it requires.",
            )


def _seek(cursor: RdictIter, low: bytes, high: bytes, reverse: bool) -> Callable[[], None]:
    """Moves an iterator to the first or the last key of [low, high). Returns its method for the next step."""
    if not reverse:
        cursor.seek(low)
        return cursor.next
    cursor.seek_for_prev(high)
    if cursor.valid() and cursor.key() >= high:
        cursor.prev()
    return cursor.prev


def _first_key(cursor: RdictIter, low: bytes, high: bytes) -> bytes | None:
    """Unlike `walk`, this takes no step beyond that key."""
    cursor.seek(low)
    try:
        cursor.status()
    except Exception as error:
        raise convert_error(error) from error
    return cursor.key() if cursor.valid() and cursor.key() < high else None


def walk(cursor: RdictIter, low: bytes, high: bytes, limit: int, reverse: bool) -> list[KeyValue]:
    """Reads up to `limit` (key, value) pairs of [low, high) with an iterator. Raises Corrupt on a read error."""
    rows: list[KeyValue] = []
    add, valid, key_of, value_of = rows.append, cursor.valid, cursor.key, cursor.value
    if reverse:
        step = _seek(cursor, low, high, reverse)
    else:  # saves a call in each index lookup
        step = cursor.next
        cursor.seek(low)
    for _ in range(limit):
        if not valid():
            try:
                cursor.status()
            except Exception as error:
                raise _walk_error(error, rows) from error
            break
        key = key_of()
        if key < low or key >= high:
            break
        add((key, value_of()))
        if reverse and key == low:  # a further step could skip any number of tombstones
            break
        step()
    return rows


def _walk_error(error: Exception, rows: list[KeyValue]) -> RewindError:
    """As a local of `walk`, the error would form a cycle that keeps the iterator, and so the database, open."""
    converted = convert_error(error)
    if isinstance(converted, TooManySkips):
        converted.rows = rows
    return converted


def walk_values(cursor: RdictIter, low: bytes, limit: int) -> tuple[list[bytes], bytes]:
    """Like `walk` up to the iterator's own bound. Returns the values, and the last key if `limit` was reached."""
    values: list[bytes] = []
    add, valid, value_of, step = values.append, cursor.valid, cursor.value, cursor.next
    cursor.seek(low)
    for _ in range(limit - 1):
        if not valid():
            break
        add(value_of())
        step()
    if valid():
        add(value_of())
        return values, cursor.key()
    try:
        cursor.status()
    except Exception as error:
        raise convert_error(error) from error
    return values, b""


def walk_columns(cursor: RdictIter, low: bytes, limit: int, skip: int) -> tuple[list[bytes], list[bytes]]:
    """Like `walk_values`. Returns the keys without their first `skip` bytes, and the values."""
    keys: list[bytes] = []
    values: list[bytes] = []
    valid, key_of, value_of, step = cursor.valid, cursor.key, cursor.value, cursor.next
    cursor.seek(low)
    for _ in range(limit):
        if not valid():
            try:
                cursor.status()
            except Exception as error:
                raise convert_error(error) from error
            break
        keys.append(key_of()[skip:])
        values.append(value_of())
        step()
    return keys, values


def last_key(rows: list[KeyValue], limit: int) -> bytes:
    return rows[-1][0] if len(rows) == limit else b""


def columns(rows: list[KeyValue], skip: int) -> tuple[list[bytes], list[bytes]]:
    """The keys, without their first `skip` bytes, and the values. Two comprehensions are the fastest: 0.1 µs a row."""
    return [key[skip:] for key, _ in rows], [value for _, value in rows]


class RocksView:
    """A point-in-time view backed by two iterators, which pin the current memtables and files.

    It also serves the scans of its database that meet many tombstones, because those yield (`model/scan_pause`).
    """

    def __init__(
        self, cursors: tuple[RdictIter, RdictIter], applied_index: int, bound: MovingBound, gaps: TombstoneRanges
    ) -> None:
        self._cursors: tuple[RdictIter, RdictIter] | None = cursors
        self._bound = bound
        self._gaps = gaps
        self.applied_index = applied_index

    def _cursor_below(self, high: bytes, is_far: bool = False) -> RdictIter:
        if self._cursors is None:
            raise RuntimeError("the view is closed")
        self._bound.set(high)
        return self._cursors[is_far]

    def get(self, key: bytes) -> bytes | None:
        cursor = self._cursor_below(key + b"\0")
        cursor.seek(key)
        if cursor.valid():
            return cursor.value() if cursor.key() == key else None
        try:
            cursor.status()
        except Exception as error:
            raise convert_error(error) from error
        return None

    def _rows(self, low: bytes, high: bytes, limit: int, reverse: bool) -> list[KeyValue]:
        if low >= high:
            return []
        if not self._gaps.has_gaps(low):
            try:
                return self._walk(low, high, limit, reverse)
            except TooManySkips:
                pass
        rows: list[KeyValue] = []
        with self._gaps.sharing(low, high) as add_gap:
            while len(rows) < limit and (part := next(self._gaps.subranges(low, high, reverse), None)):
                start, end = part
                try:
                    rows += self._walk(start, end, limit - len(rows), reverse)
                except TooManySkips as stop:
                    rows += stop.rows
                    if stop.rows:
                        start, end = (start, rows[-1][0]) if reverse else (rows[-1][0] + b"\0", end)
                    found = self._walk_far(start, end, limit - len(rows), reverse, add_gap)
                    if found := found or self._cross(start, end, reverse, add_gap):
                        rows += found
                        start, end = (rows[-1][0], end) if reverse else (start, rows[-1][0] + b"\0")
                        if len(rows) < limit:
                            self._pause()
                low, high = (low, start) if reverse else (end, high)
        return rows

    def _walk(self, low: bytes, high: bytes, limit: int, reverse: bool) -> list[KeyValue]:
        return walk(self._cursor_below(_AFTER_ALL_KEYS if reverse else high), low, high, limit, reverse)

    def _pause(self) -> None:
        SCAN_PAUSE.get()()
        if self._cursors is None:
            raise transient_failure("The rows were replaced or closed during the scan.")

    def _walk_far(self, low: bytes, high: bytes, limit: int, reverse: bool, add_gap: _AddGap) -> list[KeyValue]:
        """Returns the next rows that the far-reaching iterator finds in one time slice, which may be none.

        If a deletion has left one row in 300, each has too many tombstones before it for the usual iterator, and
        searching for each by windows would take ten times as long. An error ends the walk, and the next read raises it.
        """
        bound, began_s = _AFTER_ALL_KEYS if reverse else high, time.thread_time()
        _seek(self._cursor_below(bound), low, high, reverse)  # shows what a skip costs, which follows the rows' size
        found_s = time.thread_time()
        if (found_s - began_s) * FAR_SKIPS_FACTOR > WINDOW_S * (REVERSE_COST if reverse else 1):
            return []
        if reverse:  # an iterator has no lower bound, so this keeps it out of the tombstones of the preceding table
            with suppress(TooManySkips):
                if not (first := _first_key(self._cursor_below(high, is_far=True), low, high)):
                    return []
                low = first
        rows: list[KeyValue] = []
        cursor = self._cursor_below(bound, is_far=True)
        step = _seek(cursor, low, high, reverse)
        while cursor.valid() and low <= (key := cursor.key()) < high:
            previous_s, found_s = found_s, time.thread_time()
            if not rows or found_s - previous_s > MIN_GAP_S:
                add_gap(*((key + b"\0", high) if reverse else (low, key)))
            rows.append((key, cursor.value()))
            if len(rows) >= limit or (reverse and key == low) or found_s - began_s > WINDOW_S:
                break
            low, high = (low, key) if reverse else (key + b"\0", high)
            step()
        return rows

    def _cross(self, low: bytes, high: bytes, reverse: bool, add_gap: _AddGap) -> list[KeyValue]:
        """Returns the first or last row of a range that has many tombstones before it, and records those as a gap.

        An iterator has no lower bound, so even a reverse scan reads each window forward. Small windows cost more per
        key, but skipping large rows takes long, so the far-reaching iterator is used only while it is quick.
        """
        windows, is_far = KeyWindows(low, high, reverse), False
        while windows.low < windows.high:
            start, end = windows.next()
            began_s = time.thread_time()
            try:
                found = walk(self._cursor_below(end, is_far), start, end, WINDOW_ROWS if reverse else 1, reverse=False)
            except TooManySkips:
                windows.too_wide()
                is_far = (time.thread_time() - began_s) * (1 if is_far else FAR_SKIPS_FACTOR) < WINDOW_S
            else:
                if len(found) == WINDOW_ROWS:
                    windows.too_wide()
                elif found:
                    add_gap(*((found[-1][0] + b"\0", high) if reverse else (low, found[0][0])))
                    return found[-1:]
                else:
                    windows.passed(start, end)
                    add_gap(*((start, high) if reverse else (low, end)))
                    if windows.low >= windows.high:
                        break
            self._pause()
        return []

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(key) for key in keys]

    def scan_chunk(
        self, low: bytes, high: bytes, limit: int, reverse: bool = False, skip: int = 0
    ) -> tuple[list[bytes], list[bytes]]:
        if not reverse and (cursor := self._bounded_cursor(low, high, limit)) is not None:
            try:
                return walk_columns(cursor, low, limit, skip)
            except TooManySkips:
                pass
        return columns(self._rows(low, high, limit, reverse), skip)

    def scan_values(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> tuple[list[bytes], bytes]:
        if not reverse and (cursor := self._bounded_cursor(low, high, limit)) is not None:
            try:
                return walk_values(cursor, low, limit)
            except TooManySkips:
                pass
        rows = self._rows(low, high, limit, reverse)
        return [value for _, value in rows], last_key(rows, limit) if rows else b""

    def _bounded_cursor(self, low: bytes, high: bytes, limit: int) -> RdictIter | None:
        """An iterator that ends by itself at `high`, if the range needs no care for tombstones."""
        if self._cursors is None or limit <= 0 or low >= high or self._gaps.has_gaps(low):
            return None
        return self._cursors[0] if self._bound.set_exactly(high) else None

    @property
    def is_open(self) -> bool:
        return self._cursors is not None

    def close(self) -> None:
        self._cursors = None
