"""The tables that a change stream's database had at a position, and the text of that position.

A position is `<changefeed position>/<digest of the database><digest of its table IDs and names>`. The log refers to
tables by ID, so a resumed stream derives their earlier names, and the digest verifies the result.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from hashlib import blake2b
from typing import Final, NamedTuple

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.errors import ReqlError, ReqlOpFailedError, ReqlQueryLogicError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import (
    AlterTable,
    CreateTable,
    DatabaseEffect,
    DropTable,
    PutSystem,
    RowEffect,
    named,
)
from rewinddb.model.provenance import TABLE_RECORDS, TableRecord
from rewinddb.reql.context.env import Env
from rewinddb.reql.feeds.positions import FeedSource, Position, Progress, parse_position, position_text, refusal
from rewinddb.reql.feeds.table_log import entry_effects
from rewinddb.reql.runtime.stored_values import Db

PLACE_FIELDS: Final = frozenset({"database", "name"})  # of an `AlterTable` that moves or renames
_POSITION: Final = re.compile(r"([^:]+:[0-9a-f]+-f{8}t0(?:s[0-9a-f]+)?)/([0-9a-f]{16})([0-9a-f]{16})")


class StreamTable(NamedTuple):
    table_id: int
    uuid: str
    name: str
    primary_key: str

    @classmethod
    def of(cls, table: Table | TableRecord | CreateTable, name: str = "") -> StreamTable:
        return cls(table.table_id, table.uuid, name or table.name, table.primary_key)


class StreamPosition(NamedTuple):
    in_log: Position
    tables_digest: int

    @classmethod
    def parse(cls, text: str, database: Db) -> StreamPosition:
        """Raises the error of a refused position unless it is one of this database."""
        match = _POSITION.fullmatch(text)
        if match is None:
            raise refusal(f"`{text[:200]}` is not the position of a change stream's `commit`", ReqlQueryLogicError)
        if int(match[2], 16) != _digest(database.uuid, database.name):
            raise refusal(f"the position is not of database `{database.name}`, or that was renamed or replaced since")
        return cls(parse_position(match[1]), int(match[3], 16))


class TableSet:
    """The tables of a database at one log index."""

    def __init__(self, database: Db, catalog: Catalog) -> None:
        self.database = database
        self.by_id: dict[int, StreamTable] = {}
        self.digest = 0
        self._database_digest = _digest(database.uuid, database.name)
        require_database(catalog, database)
        for table in catalog.databases_by_uuid[database.uuid].tables.values():
            self.put(StreamTable.of(table))

    def put(self, table: StreamTable) -> None:
        self.discard(table.table_id)
        self.by_id[table.table_id] = table
        self.digest ^= _digest(table.table_id, table.name)

    def discard(self, table_id: int) -> None:
        if (table := self.by_id.pop(table_id, None)) is not None:
            self.digest ^= _digest(table_id, table.name)

    def position(self, cluster_id: str, log_index: int, stretch_id: str) -> str:
        in_log = position_text(cluster_id, [(Progress(log_index), FeedSource(0))], stretch_id)
        return f"{in_log}/{self._database_digest:016x}{self.digest:016x}"


def _digest(identity: int | str, name: str) -> int:
    return int.from_bytes(blake2b(f"{identity} {name}".encode(), digest_size=8).digest())


def database_gone(database: Db) -> ReqlError:
    return refusal(f"database `{database.name}` was dropped or renamed")


def require_database(catalog: Catalog, database: Db) -> None:
    found = catalog.databases.get(database.name)
    if found is None or found.uuid != database.uuid:
        raise database_gone(database)


def table_records_in(effects: Iterable[Effect]) -> dict[int, TableRecord]:
    """The provenance records that an entry writes, by table ID."""
    puts = PutSystem.among(effects)
    return {int(put.key): TABLE_RECORDS.decode(put.document) for put in puts if put.collection == TABLE_RECORDS.name}


def tables_at(env: Env, position: StreamPosition, tables: TableSet, until: int) -> TableSet:
    """Returns the tables at a position, reusing `tables`, which are those at `until`. Raises ReqlOpFailedError."""
    log_index = position.in_log.log_index
    if tables.digest != position.tables_digest:
        _revert(env, tables, log_index + 1, until)
    if tables.digest != position.tables_digest:  # the provenance keeps only so many dropped tables
        with suppress(ReqlOpFailedError):
            tables = TableSet(tables.database, env.world.past_data(env, f"index:{log_index}").data.catalog)
    if tables.digest != position.tables_digest:
        raise refusal(f"the tables that database `{tables.database.name}` had at the position are no longer known")
    return tables


def _revert(env: Env, tables: TableSet, low: int, high: int) -> None:
    """Gives each table the name that it had before the first entry that creates, renames, moves or drops it."""
    earlier: dict[int, tuple[TableRecord, str] | None] = {}
    for _, effects in entry_effects(env, (), low, high):
        changes = [named(effect) for effect in effects if effect[0] not in RowEffect.kinds]
        records = table_records_in(changes) if changes else {}
        for change in changes:
            match change:
                case DatabaseEffect(uuid) if uuid == tables.database.uuid:
                    raise database_gone(tables.database)
                case CreateTable(table_id):
                    earlier.setdefault(table_id, None)
                case AlterTable(table_id, fields) if PLACE_FIELDS & fields.keys() and table_id in records:
                    names = records[table_id].names  # a name in a scratch database is not among them
                    earlier.setdefault(table_id, (records[table_id], names[-2]) if len(names) > 1 else None)
                case DropTable(table_id):
                    record = records.get(table_id) or TABLE_RECORDS.get(env.rows.catalog, str(table_id))
                    earlier.setdefault(table_id, (record, record.name) if record and record.names else None)
    prefix = f"{tables.database.name}."
    for table_id, found in earlier.items():
        tables.discard(table_id)
        if found is not None and found[1].startswith(prefix):
            tables.put(StreamTable.of(found[0], found[1].removeprefix(prefix)))
