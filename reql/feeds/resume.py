"""Resumable changefeeds: position tokens, and replay from the log after a disconnect or restart.

An extension to RethinkDB (rethinkdb#3471): `changes(include_positions=True)` adds `position` to each change, and
`changes(resume_after=position)` starts with all later changes. They are read from the retained log. A position older
than that is rejected, so no change is silently skipped.

A position identifies one change of one table in one cluster's log: `<lineage>:<log index>-<ordinal>`, with both numbers
in hex. The ordinal counts the table's changes within the entry.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from rewinddb.model import datum as d
from rewinddb.model.effect import DELETE_ROW, PUT_ROW, decode_for_tables
from rewinddb.model.erasure import ERASURE_LIST, ErasureList
from rewinddb.model.errors import ReqlOpFailedError, ReqlQueryLogicError
from rewinddb.model.keys import key_from_bytes
from rewinddb.reql.env import Env
from rewinddb.reql.feeds.shared_change import SharedChange

POSITION: Final = re.compile(r"([0-9a-f-]+):([0-9a-f]{1,16})-([0-9a-f]{1,8})\Z")
CHUNK_ENTRIES: Final = 64
CHUNK_BYTES: Final = 64 << 10  # read and decoded between two yields
BACKWARD_SEARCH_ENTRIES: Final = 512


RowEffect = tuple[bytes, bytes | None]
"""A key, and the new row under it; None deletes it."""


class FeedPosition(NamedTuple):
    log_index: int
    ordinal: int


class PastChange(NamedTuple):
    """A `RowChange` reconstructed from the log."""

    table_id: int
    key: bytes
    old: bytes | None
    new: bytes | None


def position_text(lineage: str, log_index: int, ordinal: int) -> str:
    return f"{lineage}:{log_index:x}-{ordinal:x}"


def parse_position(text: str, lineage: str) -> FeedPosition:
    """Parses a position. Raises ReqlQueryLogicError if it is malformed or from another lineage."""
    match = POSITION.match(text)
    if match is None:
        raise ReqlQueryLogicError(
            f"`{text}` is not a changefeed position.  Use the `position` of a change from a feed opened with "
            "`include_positions`.",
            at="resume_after",
        )
    if match[1] != lineage:
        raise ReqlQueryLogicError(
            f"The position `{text}` belongs to the history {match[1]}, but this server's is {lineage}: it was "
            "restored, or is another cluster.  Read the table again, for example with `include_initial`.",
            at="resume_after",
        )
    return FeedPosition(int(match[2], 16), int(match[3], 16))


def check_retained(env: Env, position: FeedPosition) -> None:
    """Raises ReqlOpFailedError if the log does not reach back to the position."""
    first = env.data.log_first_index()
    if position.log_index + 1 < first:
        raise ReqlOpFailedError(
            f"The position is at log entry {position.log_index}, but this server keeps the log only from entry {first} "
            "on.  Read the table again, for example with `include_initial`."
        )
    if position.log_index > env.data.applied_index:
        raise ReqlOpFailedError(
            f"The position is at log entry {position.log_index}, which this server has not reached yet "
            f"(it is at {env.data.applied_index})."
        )


def past_changes(env: Env, table_id: int, after: FeedPosition, until: int) -> Iterator[list[SharedChange]]:
    """Yields a table's changes after a position and up to log entry `until`, one list per entry.

    A row's old value comes from its previous change. For its first change, the storage engine has the overwritten value
    if the entry is recent. Otherwise the log is searched backwards from the position, and the old value is None if the
    retained log does not contain it.

    Of a row that was erased since, only deletions are reported, with nothing but the primary key as the old value.
    """
    erased = _erasure_list(env)
    known_from, replaced = env.data.replaced(table_id, after.log_index)
    rows, unknown = _rows_before(env, table_id, after, min(until, known_from - 1))
    for index, effects in _entries(env, table_id, after.log_index, until):
        changes = []
        versions: dict[bytes, list[bytes | None]] = {}
        for key, new in effects:
            versions.setdefault(key, []).append(new)
        ordinal = 0
        for key, new in effects:
            old = rows[key] if key in rows else _first_replaced(replaced.get((index, key)), versions[key])
            rows[key] = new
            if old == new and key not in unknown:
                continue  # feeds never saw this no-op, so it has no ordinal
            unknown.discard(key)
            if erased().hides(table_id, key, index - 1):
                old, new = _key_only(env, table_id, key) if new is None else None, None
            if (index, ordinal) > after and (old is not None or new is not None):
                changes.append(SharedChange(index, PastChange(table_id, key, old, new), ordinal))
            ordinal += 1
        if changes:
            yield changes


def _erasure_list(env: Env) -> Callable[[], ErasureList]:
    """Returns a function that returns the current list, which may grow while a slow client reads."""
    catalog = env.data.catalog
    of_length = lru_cache(maxsize=1)(lambda length: ErasureList(ERASURE_LIST.all(catalog).values()))
    return lambda: of_length(len(catalog.documents(ERASURE_LIST.name)))


def _key_only(env: Env, table_id: int, key: bytes) -> bytes | None:
    table = env.data.catalog.tables.get(table_id)
    return None if table is None else d.dumps({table.primary_key: key_from_bytes(key)})


def _first_replaced(replaced: list[bytes] | None, versions: list[bytes | None]) -> bytes | None:
    """Returns the row as it was before an entry wrote these successive versions.

    Each version but the last was itself overwritten, unless it was a deletion. Any additional overwritten row is the
    original.
    """
    if replaced is None or len(replaced) <= len(versions) - 1 - versions[:-1].count(None):
        return None
    return replaced[0]


def _rows_before(
    env: Env, table_id: int, after: FeedPosition, until: int
) -> tuple[dict[bytes, bytes | None], set[bytes]]:
    """Returns the prior values (None for no row) of the rows changed from the position's entry up to `until`.

    Also returns the keys whose prior value is unknown.
    """
    delivered: set[bytes] = (
        set()
    )  # keys of the position's entry if it is fully delivered; their old values are not needed
    rows: dict[bytes, bytes | None] = {}
    for index, effects in _entries(env, table_id, after.log_index, until):
        keys = [key for key, _ in effects]
        if index == after.log_index and len(keys) <= after.ordinal + 1:
            delivered.update(keys)
        rows.update(dict.fromkeys(keys))
    missing, high, first = rows.keys() - delivered, after.log_index - 1, env.data.log_first_index()
    while missing and high >= first:
        low = max(first, high - BACKWARD_SEARCH_ENTRIES + 1)
        found = {
            key: row for _, effects in _entries(env, table_id, low, high) for key, row in effects if key in missing
        }
        rows.update(found)
        missing -= found.keys()
        high = low - 1
    return rows, delivered | missing if first > 1 else delivered


def _entries(env: Env, table_id: int, low: int, high: int) -> Iterator[tuple[int, list[RowEffect]]]:
    """(log index, effects) of the entries low to high that change the table."""
    low = max(low, env.data.log_first_index())
    while low <= high:
        entries = env.data.read_log(low, min(high, low + CHUNK_ENTRIES - 1), CHUNK_BYTES)
        if not entries:
            return
        for index, payload in entries:
            effects = []
            for effect in decode_for_tables(payload, (table_id,)).effects if payload else ():
                if effect[0] == PUT_ROW and effect[1] == table_id:
                    effects.append((effect[2], effect[3]))
                elif effect[0] == DELETE_ROW and effect[1] == table_id:
                    effects.append((effect[2], None))
            if effects:
                yield index, effects
        low = entries[-1][0] + 1
        env.fibers.maybe_yield()
