"""Records the provenance of each table: its former names, the table that it replaced, and where its rows came from.

Invariant: a fact is recorded in the log entry that makes it true. Records outlive their tables, the recovery window and
the rows of jobs.

Tables are identified by ID. A restore that copies a table allocates a new one, while it may reuse a UUID. A revived
table (`model/kept_tables`) keeps both.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto
from typing import Final

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import Collection, Document, replace
from rewinddb.model.erasure import KeyDigests
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import (
    AlterTable,
    CreateDatabase,
    CreateTable,
    DropTable,
    PutSystem,
    RenameDatabase,
    named,
)
from rewinddb.model.pacing import MaybeYield, never_yield, paced
from rewinddb.model.scratch_databases import SCRATCH_UUID

MAX_DROPPED_RECORDS: Final = 250  # of dropped tables that no other record refers to


class Source(Document, frozen=True, kw_only=True, omit_defaults=True):
    """A table whose rows were written into another. It may be a table of another cluster.

    Attributes:
        as_of: the log index of the state that was copied.
        copied_after: the last log index before the rows arrived.
        keys: in hex, if only these rows were copied. An erasure removes its keys from here.
    """

    table_id: int
    uuid: str
    as_of: int
    copied_after: int
    keys: tuple[str, ...] | None = None

    @classmethod
    def of(cls, table_id: int, uuid: str, as_of: int, copied_after: int, keys: Iterable[bytes] | None = None) -> Source:
        listed = None if keys is None else tuple(sorted(key.hex() for key in keys))
        return cls(table_id=table_id, uuid=uuid, as_of=as_of, copied_after=copied_after, keys=listed)


class Revival(Document, frozen=True, kw_only=True, omit_defaults=True):
    """The return of a kept table.

    Attributes:
        after: the last log index before it.
        next_id: the ID that a copy would have got, which orders it among the creations of tables.
        replaces: the ID of the table whose name it took.
    """

    after: int
    next_id: int
    replaces: int | None = None


class Provenance(Enum):
    """Whether a table's `sources` are all that it has. Unless they are RECORDED, it may be a copy even without any."""

    RECORDED = auto()
    UNKNOWN_CREATION = auto()  # an earlier release created it, possibly as a copy, and that history is gone
    UNKNOWN_SOURCE = auto()  # an earlier release copied rows into it from somewhere


class TableRecord(Document, frozen=True, kw_only=True, omit_defaults=True):
    """What is known about a table of the past or present.

    Attributes:
        names: each DATABASE.TABLE that it had, once. The last is the current one.
        replaces: the ID of the table that a restore replaced by this one.
        is_fork: it has the UUID of an earlier table that lived on under another UUID, so it is no undrop of that one.
        is_complete: false for a table of an earlier release, which may have had other names and sources.
        has_unknown_source: an earlier release copied rows into it without recording from where.
        created_ms: when a client created it, if that is known.
    """

    table_id: int
    uuid: str
    primary_key: str
    is_complete: bool
    names: tuple[str, ...] = ()
    sources: tuple[Source, ...] = ()
    replaces: int | None = None
    is_fork: bool = False
    has_unknown_source: bool = False
    created_ms: int | None = None
    revivals: tuple[Revival, ...] = ()

    @classmethod
    def of(cls, table: Table, is_complete: bool) -> TableRecord:
        return cls(table_id=table.table_id, uuid=table.uuid, primary_key=table.primary_key, is_complete=is_complete)

    @property
    def name(self) -> str:
        return self.names[-1]

    @property
    def provenance(self) -> Provenance:
        if self.has_unknown_source:
            return Provenance.UNKNOWN_SOURCE
        return Provenance.RECORDED if self.is_complete else Provenance.UNKNOWN_CREATION

    def named(self, name: str) -> TableRecord:
        return replace(self, names=(*(old for old in self.names if old != name), name))

    def without_keys(self, erased: KeyDigests) -> TableRecord:
        """A source stays even if none of its keys is left, so that it is not derived again."""
        sources = (
            replace(one, keys=tuple(key for key in one.keys if bytes.fromhex(key) not in erased)) if one.keys else one
            for one in self.sources
        )
        return replace(self, sources=tuple(sources))

    def put(self, catalog: Catalog) -> Effect:
        return TABLE_RECORDS.put(catalog, str(self.table_id), self)


TABLE_RECORDS: Final = Collection("table_lineage", TableRecord)  # by table ID


def record_of(catalog: Catalog, table: Table) -> TableRecord:
    """Returns the record of a table that exists, or that the entry being built creates."""
    record = TABLE_RECORDS.get(catalog, str(table.table_id))
    if record is not None and record.uuid == table.uuid:
        return record
    return TableRecord.of(table, table.table_id not in catalog.tables or table.database.startswith(SCRATCH_UUID))


def copy_effect(
    catalog: Catalog, table: Table, sources: Sequence[Source], replaces: Table | None = None, is_fork: bool = False
) -> Effect:
    """Records that `table` receives rows. It belongs in the entry that creates, names or fills the table."""
    record = record_of(catalog, table)
    record = replace(record, sources=(*record.sources, *sources), is_fork=record.is_fork or is_fork)
    if (database := catalog.databases_by_uuid.get(table.database)) and not database.uuid.startswith(SCRATCH_UUID):
        record = record.named(f"{database.name}.{table.name}")
    return (record if replaces is None else replace(record, replaces=replaces.table_id)).put(catalog)


def revival_effect(catalog: Catalog, table: Table, after: int, replaces: Table | None) -> Effect:
    """Records that a kept table returns. It belongs in the entry that revives it."""
    record = record_of(catalog, table)
    revival = Revival(after=after, next_id=catalog.next_id, replaces=None if replaces is None else replaces.table_id)
    return replace(record, revivals=(*record.revivals, revival)).put(catalog)


def forget_keys_effects(catalog: Catalog) -> Iterator[Effect]:
    """Removes the sources that list keys, for a copy of the data in which those may be masked."""
    for record in TABLE_RECORDS.all(catalog).values():
        if (sources := tuple(one for one in record.sources if one.keys is None)) != record.sources:
            yield replace(record, sources=sources).put(catalog)


def with_provenance_effects(
    catalog: Catalog, effects: list[Effect], maybe_yield: MaybeYield = never_yield, created_ms: int | None = None
) -> list[Effect]:
    """Extends an entry's effects with the records of the tables that it creates, renames or drops."""
    if any(isinstance(named(effect), CreateTable | AlterTable | DropTable | RenameDatabase) for effect in effects):
        return [*effects, *_ProvenanceEffects(catalog, effects, maybe_yield).additional_effects(created_ms)]
    return effects


class _ProvenanceEffects:
    """Follows the names of tables through the effects of one entry."""

    def __init__(self, catalog: Catalog, effects: list[Effect], maybe_yield: MaybeYield) -> None:
        self._maybe_yield = maybe_yield
        self._catalog = catalog
        self._databases: dict[str, str] = {}  # the names that the entry gives, by UUID
        self._tables: dict[int, Table] = {}  # those that it affects, as it leaves them
        self._dropped: set[int] = set()
        self._written: dict[int, TableRecord] = {}  # the records that it already has
        for effect in paced(effects, maybe_yield):
            self._read(effect)

    def _read(self, effect: Effect) -> None:
        effect, catalog = named(effect), self._catalog
        if isinstance(effect, CreateDatabase | RenameDatabase):
            self._databases[effect.uuid] = effect.name
            if (database := catalog.databases_by_uuid.get(effect.uuid)) is not None:
                self._tables = {table.table_id: table for table in database.tables.values()} | self._tables
        elif isinstance(effect, CreateTable):
            self._tables[effect.table_id] = Table(*effect.values)
        elif isinstance(effect, PutSystem) and effect.collection == TABLE_RECORDS.name:
            self._written[int(effect.key)] = TABLE_RECORDS.decode(effect.document)
        elif isinstance(effect, AlterTable | DropTable) and (
            table := self._tables.get(effect.table_id) or catalog.tables.get(effect.table_id)
        ):
            if isinstance(effect, DropTable):
                self._tables[table.table_id] = table
                self._dropped.add(table.table_id)
            elif place := {field: effect.changes[field] for field in ("database", "name") if field in effect.changes}:
                database, name = place.get("database", table.database), place.get("name", table.name)
                self._tables[table.table_id] = Table(table.table_id, table.uuid, database, name, table.primary_key, {})

    def additional_effects(self, created_ms: int | None) -> Iterator[Effect]:
        catalog = self._catalog
        for table_id, table in paced(self._tables.items(), self._maybe_yield):
            if table.database.startswith(SCRATCH_UUID):
                continue
            before = catalog.tables.get(table_id)
            stored = self._written.get(table_id) or TABLE_RECORDS.get(catalog, str(table_id))
            record = self._written.get(table_id) or record_of(catalog, before or table)
            if before is None:
                record = replace(record, created_ms=created_ms)
            elif not before.database.startswith(SCRATCH_UUID):
                record = record.named(f"{catalog.databases_by_uuid[before.database].name}.{before.name}")
            database = self._databases.get(table.database) or catalog.databases_by_uuid[table.database].name
            record = record.named(f"{database}.{table.name}")
            if record != stored:
                self._written[table_id] = record
                yield record.put(catalog)
        if self._dropped and len(catalog.documents(TABLE_RECORDS.name)) - len(catalog.tables) > MAX_DROPPED_RECORDS:
            yield from self._evict_oldest()

    def _evict_oldest(self) -> Iterator[Effect]:
        """The history still has an evicted record for as long as it has the table's rows."""
        keys = paced(list(self._catalog.documents(TABLE_RECORDS.name)), self._maybe_yield)
        records = {one.table_id: one for key in keys if (one := TABLE_RECORDS.get(self._catalog, key))} | self._written
        kept: set[int | None] = {*self._catalog.tables, *self._catalog.kept, *self._written}
        for record in paced(records.values(), self._maybe_yield):
            kept.update((record.replaces, *(source.table_id for source in record.sources)))
            kept.update(revival.replaces for revival in record.revivals)
        evictable = sorted(table_id for table_id in records if table_id not in kept)
        yield from (TABLE_RECORDS.delete(str(table_id)) for table_id in evictable[:-MAX_DROPPED_RECORDS])
