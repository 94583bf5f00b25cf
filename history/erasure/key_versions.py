"""The searches of an erasure in the history, which run in a worker.

`FindKeys` finds the rows that conditions select. `CountVersions` counts the versions of keys, so that a mistyped key
shows, and finds those that have belonged to somebody else too.
"""

import dataclasses
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from functools import partial
from hashlib import blake2b
from itertools import compress, groupby, islice
from operator import itemgetter
from typing import Final

from msgspec import Struct

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.history import History
from rewinddb.backup.recovery.reading.history_source import SimpleHistoryRequest
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.row_writes import row_writes
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.model.documents import replace
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.log.effect import decode_for_tables, row_changes
from rewinddb.model.row_conditions import Condition, Ownership, RowMatcher, SimilarValue
from rewinddb.server.jobs.pipe import SimplePipe

DIGEST_BYTES: Final = 16
BATCH_ROWS: Final = 100
REPORTED_ROWS: Final = 50_000
SAMPLED_ROWS: Final = 1000  # of each table, which show whether it has a condition's field


class KeyGroup(Struct, frozen=True):
    """Keys of the table `name`, and the IDs of the tables in which it or a copy has had rows."""

    name: str
    table_ids: frozenset[int]
    keys: frozenset[bytes] = frozenset()


class FoundKeys(Struct, frozen=True, kw_only=True):
    """The result of `FindKeys`.

    Attributes:
        keys: by the name of their group.
        seen: the conditions that some version has met, with the reading.
        similar: the values that nearly meet one.
        has_field: by the name of each group with rows, whether those have the field of a condition.
        has_present: whether the history leads up to the present from a state with all tables.
    """

    keys: dict[str, set[bytes]]
    seen: set[tuple[Condition, str]]
    similar: set[SimilarValue]
    has_field: dict[str, bool]
    has_present: bool


class FindKeys(SimpleHistoryRequest[FoundKeys], tag="find_keys", frozen=True, kw_only=True):
    """Finds the keys of which some version meets a condition."""

    groups: list[KeyGroup]
    conditions: tuple[Condition, ...]


class KeyFinder:
    """Collects a `FoundKeys` from versions of rows."""

    def __init__(self, request: FindKeys) -> None:
        self.found = FoundKeys(
            keys={one.name: set() for one in request.groups}, seen=set(), similar=set(), has_field={}, has_present=True
        )
        self.matchers: dict[int, list[tuple[str, RowMatcher]]] = {}
        self._sampled: Counter[int] = Counter()
        for group in request.groups:
            matcher = RowMatcher(request.conditions, group.name, similar=self.found.similar)
            for table_id in group.table_ids:
                self.matchers.setdefault(table_id, []).append((group.name, matcher))

    def add(self, table_id: int, key: bytes, row: bytes) -> None:
        found = self.found
        for name, matcher in self.matchers[table_id]:
            if matches := matcher.matches(row):
                found.keys[name].add(key)
                found.seen.update(matches)
                found.has_field[name] = True
            elif not found.has_field.get(name) and self._sampled[table_id] < SAMPLED_ROWS:
                self._sampled[table_id] += 1
                found.has_field[name] = matcher.covers(row)

    def add_all(self, table_id: int, rows: Sequence[tuple[bytes, bytes]]) -> None:
        """Like `add`. Once a table's fields are known, the rows that cannot match cost no bytecode."""
        is_sampled = self._sampled[table_id] >= SAMPLED_ROWS
        for name, matcher in self.matchers[table_id]:
            is_known = is_sampled or self.found.has_field.get(name)
            for key, row in compress(rows, map(matcher.may_match, map(itemgetter(1), rows))) if is_known else rows:
                self.add(table_id, key, row)


def find_keys(request: FindKeys, pipe: SimplePipe) -> FoundKeys:
    history, finder, count = request.source.open(), KeyFinder(request), 0
    with rejecting_malformed_effects():
        for table_id, rows in (one for span in _all_spans(history) for one in _versions(span, finder.matchers)):
            finder.add_all(table_id, rows)
            if (count := count + len(rows)) % REPORTED_ROWS < len(rows):
                pipe.step("rows", count, 0)
    last = history.spans()[-1:]
    has_present = bool(last) and last[0].base.knows_tables and last[0].last_index >= history.log.ranges.last
    return replace(finder.found, has_present=has_present)


def _versions(span: HistorySpan, table_ids: Collection[int]) -> Iterator[tuple[int, list[tuple[bytes, bytes]]]]:
    """Yields batches of (key, row). Their order does not matter, so they are not sorted as by a `VersionReader`."""
    for image in span.base.tables:
        if image.table_id in table_ids:
            rows = span.rows.scan(image)
            while some := list(islice(rows, BATCH_ROWS)):
                yield image.table_id, some
    if span.last_index > span.base.log_index:
        for payload in filter(None, (entry.payload for entry in span.entries(rows_of(table_ids)))):
            changes = row_changes(decode_for_tables(payload, table_ids).effects)
            for table_id, own in groupby(changes, itemgetter(0)):
                if table_id in table_ids:
                    yield table_id, [(key, row) for _, key, row in own if row is not None and key != HIDDEN_KEY]


class CountedVersions(Struct, frozen=True):
    """`counts` has (table ID, key, versions) where there are any, and `of_others` (table ID, key)."""

    counts: list[tuple[int, bytes, int]]
    of_others: set[tuple[int, bytes]]


class CountVersions(SimpleHistoryRequest[CountedVersions], tag="count_versions", frozen=True, kw_only=True):
    """A deletion is no version, and erased ones are not seen. `conditions` decide which rows are somebody else's."""

    groups: list[KeyGroup]
    conditions: tuple[Condition, ...] = ()


def count_versions(request: CountVersions, pipe: SimplePipe) -> CountedVersions:
    """Reads the log once, however many groups there are."""
    keys: dict[int, set[bytes]] = {}
    matchers: dict[int, list[RowMatcher]] = {}
    for group in request.groups:
        matcher = RowMatcher(request.conditions, group.name)
        for table_id in group.table_ids:
            keys.setdefault(table_id, set()).update(group.keys)
            matchers.setdefault(table_id, []).extend([matcher] if matcher.conditions else [])
    counts: Counter[tuple[int, bytes]] = Counter()
    of_others: set[tuple[int, bytes]] = set()
    last: dict[tuple[int, bytes], bytes | None] = {}
    history = dataclasses.replace(request.source.open(), progress=pipe.step)
    with rejecting_malformed_effects():
        for span in _all_spans(history):
            for row, version in _summaries(span, keys, matchers, pipe.step):
                if version is not None and len(version) > DIGEST_BYTES:
                    of_others.add(row)
                if span.base.is_whole_server or not counts[row]:
                    counts[row] += version not in (None, last.get(row))
                    last[row] = version
    return CountedVersions([(table_id, key, count) for (table_id, key), count in counts.items() if count], of_others)


def _summaries(
    span: HistorySpan, keys: Mapping[int, Set[bytes]], matchers: Mapping[int, Sequence[RowMatcher]], progress: Progress
) -> Iterator[tuple[tuple[int, bytes], bytes | None]]:
    """Yields the `_summary` of each version of the keys by (table ID, key), oldest first, or None for a deletion."""
    for done, image in enumerate(images := [one for one in span.base.tables if one.table_id in keys]):
        progress("rows", done, len(images))
        found = span.rows.find(image, keys[image.table_id], partial(_summary, matchers[image.table_id]))
        yield from (((image.table_id, key), version) for key, version in found.items())
    if span.last_index > span.base.log_index and (all_keys := set[bytes]().union(*keys.values())):
        for write in row_writes(span.entries(rows_of(keys.keys(), all_keys)), keys, all_keys):
            if write.key in keys[write.table_id]:
                yield (write.table_id, write.key), write.row and _summary(matchers[write.table_id], write.row)


def _all_spans(history: History) -> list[HistorySpan]:
    return [*history.spans(), *(history.span_of(one) for one in history.backups if not one.is_whole_server)]


def _summary(matchers: Sequence[RowMatcher], row: bytes) -> bytes:
    """A digest, with one more byte if the row is somebody else's."""
    is_of_other = any(Ownership.OTHER in matcher.ownership(row) for matcher in matchers)
    return blake2b(row, digest_size=DIGEST_BYTES).digest() + (b"!" if is_of_other else b"")
