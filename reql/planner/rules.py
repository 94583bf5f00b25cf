"""Chooses how a table scan with filters finds its rows: by primary keys, through a secondary index, or by scanning.

Invariant: a plan returns every row that can pass the filters, in the order of the scan. The filters still run on them.

An index is chosen by its function. It qualifies only if it has an entry for every row that can pass.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, Protocol

from rewinddb.model.catalog import Index
from rewinddb.model.catalog import Table as CatalogTable
from rewinddb.model.errors import NotLeader, ReqlOpFailedError
from rewinddb.model.key_splits import Range
from rewinddb.model.keys import prefix_range
from rewinddb.reql.env import Env
from rewinddb.reql.ids import Term
from rewinddb.reql.planner.conditions import Subject, element_of, field_path, field_subject, index_subject
from rewinddb.reql.planner.key_sets import HIGHEST, LOWEST, MAX_KEYS, KeySet, KeySets, restrict
from rewinddb.reql.planner.reads import (
    IndexPath,
    KeyList,
    OneKeyRead,
    PlannedRead,
    RangeRead,
    ScannedTable,
    estimation_data,
)

PROBED_ENTRIES: Final = (16, 256)  # read from each index that qualifies, in turn, until one has no more

_MAKE_ARRAY: Final = int(Term.MAKE_ARRAY)
_ANY_KEY: Final = KeySet(frozenset(), ((LOWEST, HIGHEST),))


class RowFilter(Protocol):
    """A predicate that all rows of a scan must pass."""

    def mentions(self, known: TableIndexes) -> bool:
        """Whether it may restrict something that is indexed. Evaluates nothing."""

    def key_sets(self) -> KeySets: ...


Plan = tuple[Range | None, PlannedRead | None]
"""The primary keys to which a scan can be narrowed, and what it reads in place of all rows between them."""


class TableIndexes:
    """The subjects of a table's primary key and usable indexes, and the top-level `fields` that contain some."""

    __slots__ = ("fields", "indexes", "primary", "subjects")

    def __init__(self, table: CatalogTable) -> None:
        self.primary = field_subject(table.primary_key)
        found = ((index, index_subject(index)) for index in table.indexes.values())
        self.indexes = [(index, subject) for index, subject in found if subject]
        subjects = {self.primary}
        for _, subject in self.indexes:
            subjects |= {subject, element_of(subject), *(one for one in _components(subject) if one.__class__ is tuple)}
        self.subjects = frozenset(subjects)
        self.fields = frozenset(path[0] for subject in subjects if (path := field_path(subject)))


def _components(subject: Subject) -> Sequence[Subject]:
    return subject[1:] if subject[0] == _MAKE_ARRAY else ()


def plan_scan(env: Env, source: ScannedTable, known: TableIndexes, filters: Sequence[RowFilter]) -> Plan:
    """Returns the plan for a scan whose read is prepared."""
    restricted: KeySets = {}
    for one in filters:
        if one.mentions(known):
            restricted = restrict(restricted, one.key_sets()) if restricted else one.key_sets()
    if not restricted:
        return None, None
    bounds = None
    primary = restricted.get(known.primary)
    if primary is not None:
        if not primary.ranges:
            env.index_used = source.table.primary_key
            return None, KeyList(source, sorted(primary.keys))
        lows, highs = zip(*primary.ranges, *map(prefix_range, primary.keys), strict=True)
        bounds = min(lows), max(highs)
    paths = [path for path in index_paths(known, restricted) if _is_ready(env, path.index)]
    if not paths:
        if primary is not None:
            env.index_used = source.table.primary_key
        return bounds, None
    path = paths[0] if len(paths) == 1 else _most_selective(env, source, paths)
    return bounds, RangeRead(source, path) if path.only_key is None else OneKeyRead(source, path)


def index_paths(known: TableIndexes, restricted: KeySets) -> Iterator[IndexPath]:
    """Yields the ways to find all rows with these keys through a secondary index."""
    for index, subject in known.indexes:
        keys = restricted.get(subject)
        is_multi = bool(index.definition.get("multi"))
        if keys is not None and ((keys.ranges and not keys.is_indexable) or (is_multi and keys.has_arrays)):
            keys = None  # a multi index has the elements of an array, and any other value as it is
        if keys is None and is_multi:
            keys = restricted.get(element_of(subject))
        elif keys is None and subject[0] == _MAKE_ARRAY:
            keys = _compound_keys(subject[1:], restricted, known.primary)
        if keys is not None:
            is_ordered = len(keys.keys) == 1 and not keys.ranges and not is_multi
            ranges = [*map(prefix_range, sorted(keys.keys)), *keys.ranges]
            yield IndexPath(index, ranges, ranges[0][0] if is_ordered else None)


def _compound_keys(components: Sequence[Subject], restricted: KeySets, primary: Subject) -> KeySet | None:
    """A compound index lacks each row in which one component has no key, so all of them must be restricted."""
    parts: list[KeySet] = []
    for component in components:
        keys = restricted.get(component)
        if component == primary and parts:  # every row has this key
            keys = keys or _ANY_KEY
        elif keys is None or not (keys.is_indexable or component == primary):
            return None
        parts.append(keys)
    prefixes = [b"A"]
    for keys in parts:
        if len(prefixes) * (len(keys.keys) + len(keys.ranges)) > MAX_KEYS:
            return KeySet(frozenset(), tuple(map(prefix_range, prefixes)))
        if keys.ranges:
            ranges = [*keys.ranges, *map(prefix_range, keys.keys)]
            return KeySet(frozenset(), tuple((at + low, at + high) for at in prefixes for low, high in ranges))
        prefixes = [prefix + key for prefix in prefixes for key in keys.keys]
    return KeySet(frozenset(prefix + b"\0" for prefix in prefixes))


def _is_ready(env: Env, index: Index) -> bool:
    try:
        return env.data.index_ready(index.index_id)
    except NotLeader:  # it may be ready elsewhere, but a scan here gives the same rows
        return False


def _most_selective(env: Env, source: ScannedTable, paths: list[IndexPath]) -> IndexPath:
    """Returns the first path that has few entries. Failing that, the key whose entries are furthest apart."""
    data = estimation_data(env)
    reached: list[bytes] = []
    for limit in PROBED_ENTRIES:
        reached = []
        for path in paths:
            try:
                keys = _probe(env, data, source, path, limit)
            except ReqlOpFailedError:  # it was dropped meanwhile, which its read will notice as well
                return path
            if keys is None:
                return path
            reached.append(keys[-1] if path.only_key is not None else b"")
    return paths[reached.index(max(reached))]


def _probe(env: Env, data: Any, source: ScannedTable, path: IndexPath, limit: int) -> list[bytes] | None:
    """Returns the primary keys of a path's first `limit` entries, or None if it has fewer."""
    if len(path.ranges) >= limit:
        return [b""]
    found: list[bytes] = []
    for keys in path.ranges:
        source.prefetch(env, path.index.index_id, keys, limit)
        found += data.scan_index_chunk(path.index.index_id, *keys, limit - len(found))[1]
        if len(found) == limit:
            return found
    return None
