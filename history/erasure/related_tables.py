"""Decides from the provenance (`model/provenance`) which tables an erasure covers, and which it only names. No I/O.

Invariant: rows are deleted only in the named table, and in the tables into which their keys were copied from there.
Of any other covered table, only the past is left.
"""

import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from enum import Enum, auto
from functools import cached_property

from msgspec import Struct

from rewinddb.model.catalog import Catalog
from rewinddb.model.erasure import Erasure, KeyDigests, keyed_digest
from rewinddb.model.errors import BadSetting
from rewinddb.model.provenance import Provenance, Revival, Source, TableRecord
from rewinddb.reql.context.historical_permissions import DROPPED_GRANTS, latest_successor

Carries = Callable[[Source], bool]
"""Returns whether the keys in question were copied from a source."""


class Relation(Enum):
    """What a table is to the named one."""

    OWN = auto()  # the table itself under any of its IDs, or a dropped one that last had its name
    COPY = auto()
    SOURCE = auto()
    NAMESAKE = auto()  # it once had the name
    RELATIVE = auto()  # connected in another way, such as a second copy of a source
    UNDECIDED = auto()  # an earlier release may have connected them


class Coverage(Struct, frozen=True):
    """The tables that an erasure covers for some of its keys, and the related ones that it spares, by ID."""

    keys: KeyDigests
    primary_key: str
    covered: dict[int, Relation]
    spared: dict[int, Relation]


class TableGraph:
    """The tables of the past and present, and the copies between them.

    A family has the IDs of what users regard as one table: a restore in place or an undrop gives it a new ID,
    unless it revives an earlier one. The erasure of a database plans each of its tables, so `cover` must not take time
    for unrelated ones.
    """

    def __init__(self, records: Mapping[int, TableRecord], catalog: Catalog) -> None:
        self.records = records
        self.live = {table_id for table_id in records if table_id in catalog.tables}
        self._catalog = catalog
        self._families: dict[int, list[int]] = {}  # by each of its IDs; oldest first
        self._sources: dict[int, list[tuple[int, Source]]] = {table_id: [] for table_id in records}
        self._copies: dict[int, list[tuple[int, Source]]] = {table_id: [] for table_id in records}
        self._by_name: dict[str, list[int]] = {}  # under all their names
        by_uuid: dict[str, int] = {}
        restores: dict[int, list[TableRecord]] = {}  # the tables of each restore, by the log index before its end
        for record in records.values():
            for name in {record.name, *record.names}:
                self._by_name.setdefault(name, []).append(record.table_id)
            if record.sources and record.sources[0].keys is None:
                restores.setdefault(record.sources[0].copied_after, []).append(record)
        continued: dict[int, list[int]] = {}
        for record, revival in _appearances(records.values()):
            table_id = record.table_id
            if revival is not None:
                self._revive(table_id, revival)
                by_uuid[record.uuid] = table_id
                continue
            if record.sources and record.sources[0].keys is None:
                continued |= self._renamed_back(restores.pop(record.sources[0].copied_after, []))
            for source in record.sources:
                known = records.get(source.table_id)
                source_id = source.table_id if known and known.uuid == source.uuid else by_uuid.get(source.uuid)
                if source_id is not None:
                    self._sources[table_id].append((source_id, source))
                    self._copies[source_id].append((table_id, source))
            family = self._families.get(record.replaces or 0, [])
            if not family and not record.is_fork and record.uuid in by_uuid:
                undropped = self._families[by_uuid[record.uuid]]
                family = [] if undropped[-1] in self.live else undropped
            family = continued.get(table_id, family)
            family.append(table_id)
            self._families[table_id], by_uuid[record.uuid] = family, table_id

    def _revive(self, table_id: int, revival: Revival) -> None:
        """Makes an ID the newest of its family again, and joins that with the family of the table that it replaces."""
        members = dict.fromkeys([*self._families.get(revival.replaces or 0, ()), *self._families[table_id]])
        family = [*(one for one in members if one != table_id), table_id]
        self._families.update(dict.fromkeys(family, family))

    def _renamed_back(self, restored: list[TableRecord]) -> dict[int, list[int]]:
        """Returns the families that restored tables continue, where these are not the ones that they replaced.

        After an exchange of names, a restore replaces a table by another, and brings it back under its former name.
        """
        sources = {
            one.table_id: self._families[source.table_id]
            for one in restored
            if (source := self.records.get(one.sources[0].table_id)) and source.table_id in self._families
            if source.uuid == one.sources[0].uuid and one.names and one.names[0] in source.names
        }
        returned = {family[0]: table_id for table_id, family in sources.items()}
        continued: dict[int, list[int]] = {}
        for one in restored:
            replaced = self._families.get(one.replaces or 0)
            if replaced and replaced[0] in returned and sources.get(one.table_id) is not replaced:
                continued[returned[replaced[0]]] = replaced
                continued.setdefault(one.table_id, [])
        return continued

    def latest(self, table_id: int) -> TableRecord:
        """Returns the table as it is now, or was when it was dropped."""
        return self.records[self._families[table_id][-1]]

    def cover(self, name: str, keys: KeyDigests, with_copies: bool) -> list[Coverage]:
        """Plans an erasure. Keys that went to different tables are planned apart. Raises BadSetting."""
        named = self._last_named(name)
        namesakes = self._by_name.get(name, [])
        if not named:
            hint = f"It was renamed to {self.latest(max(namesakes)).name}." if namesakes else ""
            raise BadSetting(f"There is no table {name}, and none was dropped in the available history.", hint)
        newest = max(named, key=lambda table_id: (table_id in self.live, table_id))
        primary_key = self.records[newest].primary_key
        own = self._members(named, primary_key)
        is_clear = newest in self.live or len(named) == 1  # otherwise it is unknown whose copies are meant
        table = self._members([newest] if is_clear else [], primary_key)
        planned = []
        for part, carries in self._divide(keys):
            copies = self._copies_of(table, carries) - own
            covered = dict.fromkeys(own, Relation.OWN) | dict.fromkeys(copies if with_copies else (), Relation.COPY)
            dropped, live = self._sources_of(table, carries, covered)
            covered = dict.fromkeys(dropped, Relation.SOURCE) | covered
            related = dict.fromkeys(self._undecided(covered, primary_key), Relation.UNDECIDED)
            related |= dict.fromkeys(self._connected(covered, carries), Relation.RELATIVE)
            related |= dict.fromkeys(self._members(namesakes), Relation.NAMESAKE)
            related |= dict.fromkeys(copies, Relation.COPY) | dict.fromkeys(live, Relation.SOURCE)
            spared = {table_id: relation for table_id, relation in related.items() if table_id not in covered}
            planned.append(Coverage(part, primary_key, covered, spared))
        return planned

    def cover_dropped(self, name: str, no_keys: KeyDigests) -> list[Coverage]:
        """Plans the purge of a dropped table, or of those of a dropped database. Raises BadSetting."""
        last_names = {self.latest(table_id).name for table_id in self.records}
        names = sorted(one for one in last_names if name in (one, one.partition(".")[0]))
        if live := sorted({self.records[table_id].name for table_id in self.live}.intersection(names)):
            raise BadSetting(
                f"Nothing was erased, because {', '.join(live)} still {'exist' if live[1:] else 'exists'}.",
                "Drop the table first. If it is a new one that is to stay, rename it meanwhile.",
            )
        if not names:
            raise BadSetting(f"No table {'' if '.' in name else 'of '}{name} was dropped in the available history.")
        own = self._members(table_id for one in names for table_id in self._last_named(one))
        sources = self._sources_of(own, lambda source: True, own)[1]
        spared = dict.fromkeys(self._copies_of(own, lambda source: True) & self.live, Relation.COPY)
        spared |= dict.fromkeys(sources & self.live, Relation.SOURCE)
        return [Coverage(no_keys, self.records[max(own)].primary_key, dict.fromkeys(own, Relation.OWN), spared)]

    def cover_in_branch(self, erasure: Erasure) -> list[Coverage]:
        """Plans in a branch an erasure of its server.

        It covers the tables that the server covered, and one that has the erased table's name and primary key here.
        It never covers a table that the server spared.
        """
        spared = self._matching(erasure.spared)
        matched = self._matching(erasure.tables)
        matched |= {table_id for table_id, record in self.records.items() if record.uuid in erasure.replaced} - spared
        primary_key = erasure.primary_key or next((self.records[one].primary_key for one in sorted(matched)), "")
        named = [one for one in self._last_named(erasure.name) if spared.isdisjoint(self._families[one])]
        named_here = self._members(named, primary_key) - matched
        own = (self._members(matched, primary_key) - spared) | named_here
        planned = []
        for part, carries in self._divide(erasure.keys):
            copies = () if erasure.keeps_copies else self._copies_of(own, carries, spared)
            covered = dict.fromkeys(copies, Relation.COPY) | dict.fromkeys(own, Relation.OWN)
            dropped = self._sources_of(named_here, carries, covered)[0] - spared
            covered = dict.fromkeys(dropped, Relation.SOURCE) | covered
            others = self._connected(covered, carries) | spared
            others |= self._members(self._by_name.get(erasure.name, ()))
            planned.append(Coverage(part, primary_key, covered, dict.fromkeys(others - {*covered}, Relation.RELATIVE)))
        return planned

    def may_forget_keys(self, table_id: int, coverage: Coverage) -> bool:
        """Whether a covered table's sources list keys that no later erasure needs to reach a spared copy of it."""

        def carries(source: Source) -> bool:
            return source.keys is None or any(bytes.fromhex(key) in coverage.keys for key in source.keys)

        arrivals = [one.copied_after for one in self.records[table_id].sources if one.keys and carries(one)]
        return bool(arrivals) and self._copies_of([table_id], carries, after=min(arrivals)) <= coverage.covered.keys()

    def replaced_uuids(self, coverage: Coverage) -> tuple[str, ...]:
        """Returns the UUIDs of the tables that earlier releases replaced by the named one, and that have no record."""
        own = {self.records[one].uuid for one, relation in coverage.covered.items() if relation is Relation.OWN}
        return tuple(sorted(uuid for successor in own for uuid in self._unrecorded.get(successor, ())))

    def live_named(self, name: str) -> set[int]:
        return {one for one in self._by_name.get(name, ()) if one in self.live and self.records[one].name == name}

    @cached_property
    def _unrecorded(self) -> dict[str, list[str]]:
        """The UUIDs of the dropped tables without a record, by that of their latest successor."""
        found: dict[str, list[str]] = {}
        for uuid in self._catalog.documents(DROPPED_GRANTS.name).keys() - {one.uuid for one in self.records.values()}:
            found.setdefault(latest_successor(self._catalog, uuid), []).append(uuid)
        return found

    @cached_property
    def _sources_with_keys(self) -> list[Source]:
        return [source for record in self.records.values() for source in record.sources if source.keys]

    @cached_property
    def _untraced(self) -> list[TableRecord]:
        return [record for record in self.records.values() if record.provenance is not Provenance.RECORDED]

    def _matching(self, tables: Iterable[tuple[int, str]]) -> set[int]:
        """A branch gives its own tables the IDs that its server gives to others."""
        return {one for one, uuid in tables if one in self.records and self.records[one].uuid == uuid}

    def _last_named(self, name: str) -> list[int]:
        named = self._by_name.get(name, ())
        return [one for one in named if self.records[one].name == name and self._families[one][-1] == one]

    def _members(self, table_ids: Iterable[int], primary_key: str | None = None) -> set[int]:
        """Returns the families of the tables, without the members that have another primary key."""
        families = {self._families[table_id][0] for table_id in table_ids}
        members = (member for first in families for member in self._families[first])
        return {one for one in members if primary_key in (None, self.records[one].primary_key)}

    def _divide(self, keys: KeyDigests) -> Iterator[tuple[KeyDigests, Carries]]:
        """Groups the keys by the restores of single rows that copied them."""
        copied: dict[str, set[int]] = {digest: set() for digest in keys.digests}  # digest -> `id` of each source
        for source in self._sources_with_keys:
            for key in source.keys or ():
                if (digest := keyed_digest(keys.secret, bytes.fromhex(key))) in copied:
                    copied[digest].add(id(source))
        groups: dict[frozenset[int], set[str]] = {}
        for digest, sources in sorted(copied.items()):
            groups.setdefault(frozenset(sources), set()).add(digest)
        for listing, digests in (groups or {frozenset(): set()}).items():
            yield KeyDigests(secret=keys.secret, digests=frozenset(digests)), _carrying(listing)

    def _copies_of(
        self, table_ids: Collection[int], carries: Carries, barred: Collection[int] = (), after: int = -1
    ) -> set[int]:
        """Follows the rows forwards. A copy that was made of a table before they arrived there does not have them.

        `after` is the last log index before they arrived in `table_ids`.
        """
        arrivals = dict.fromkeys(table_ids, after)
        pending = list(table_ids)
        while pending:
            table_id = pending.pop()
            for copy_id, source in self._copies[table_id]:
                is_earlier = source.copied_after < arrivals.get(copy_id, sys.maxsize)
                if is_earlier and source.as_of > arrivals[table_id] and carries(source) and copy_id not in barred:
                    arrivals[copy_id] = source.copied_after
                    pending.append(copy_id)
        return set(arrivals)

    def _sources_of(
        self, table_ids: Collection[int], carries: Carries, covered: Collection[int]
    ) -> tuple[set[int], set[int]]:
        """Follows the rows backwards. Returns the dropped tables that they came from, and the live ones."""
        limits = dict.fromkeys(table_ids, sys.maxsize)  # rows that arrived in a table later do not count
        pending, live = list(table_ids), set()
        while pending:
            table_id = pending.pop()
            for source_id, source in self._sources[table_id]:
                is_later = source.as_of > limits.get(source_id, -1)
                if not (is_later and source.copied_after < limits[table_id] and carries(source)):
                    continue
                family, latest = self._members([source_id], self.records[table_id].primary_key), self.latest(source_id)
                if latest.table_id in self.live and latest.table_id not in covered:
                    live |= family
                    continue
                for member in family:
                    if source.as_of > limits.get(member, -1):
                        limits[member] = source.as_of
                        pending.append(member)
        return set(limits) - self.live, live

    def _connected(self, table_ids: Collection[int], carries: Carries) -> set[int]:
        found = self._members(table_ids)
        pending = list(found)
        while pending:
            table_id = pending.pop()
            for other, source in (*self._sources[table_id], *self._copies[table_id]):
                if other not in found and carries(source):
                    found.update(self._families[other])
                    pending += self._families[other]
        return found

    def _undecided(self, covered: Collection[int], primary_key: str) -> Iterator[int]:
        """Yields the tables between which and the covered ones an earlier release may have copied rows unrecorded."""
        untraced = [one for one in covered if self.records[one].provenance is not Provenance.RECORDED]
        first, last_untraced = min(covered, default=0), max(untraced, default=0)  # a copy has the greater ID
        for record in self.records.values() if untraced else self._untraced:
            table_id = record.table_id
            may_be_copy = record.provenance is Provenance.UNKNOWN_SOURCE or (
                record.provenance is Provenance.UNKNOWN_CREATION and table_id > first
            )
            is_unknown = may_be_copy or table_id < last_untraced
            if is_unknown and record.primary_key == primary_key:
                yield table_id


def _appearances(records: Iterable[TableRecord]) -> list[tuple[TableRecord, Revival | None]]:
    """Lists the creations (with None) and the revivals of tables, in the order in which they happened."""
    found: list[tuple[TableRecord, Revival | None]] = [
        (one, revival) for one in records for revival in (None, *one.revivals)
    ]
    return sorted(found, key=lambda item: item[0].table_id if item[1] is None else item[1].next_id)


def _carrying(listing: Collection[int]) -> Carries:
    return lambda source: source.keys is None or id(source) in listing
