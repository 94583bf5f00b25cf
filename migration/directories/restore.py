"""`rewinddb restore DIR...`: loads RethinkDB's data directories into a server, as `dump/restore_archive` does archives.

The rows are read twice, so that every loss is known before the server is changed.
"""

import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rewinddb.dump.cleanup import CreatedObjects, drop_on_failure
from rewinddb.dump.driver_client import DriverSession, r, server_version
from rewinddb.dump.formats.archive_format import DumpManifest, IndexInfo, TableInfo
from rewinddb.dump.key_exchange import KeyExchange
from rewinddb.dump.loader import BATCH_BYTES, BATCH_ROWS, RowLoader, bounded_batches
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.restore_archive import LoadContext, RestoreOptions, RestoreSummary, finish_restore
from rewinddb.dump.schema import TableLoadPlan, prepare_tables
from rewinddb.migration.directories.findings import Finding
from rewinddb.migration.directories.inspection import InspectedTable, inspect_table
from rewinddb.migration.directories.source import Source, open_source
from rewinddb.migration.upstream.local_queries import RETHINKDB_SYSTEM_TABLES
from rewinddb.model.documents import to_datum
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE, Renames, TableName
from rewinddb.model.users import SYSTEM_DB_UUID
from rewinddb.model.values.pseudo_binary import make_binary
from rewinddb.proxy.auth import Credential
from rewinddb.server.system_tables.table import system_table_uuid

_SYSTEM_TABLES = RETHINKDB_SYSTEM_TABLES | {"_debug_scratch", "_debug_stats", "_debug_table_status"}


@dataclass
class Inspection:
    """What a restore would load. `tables` omits those without a readable file, so that none is silently empty."""

    source: Source
    tables: list[InspectedTable]
    findings: list[Finding]
    notices: list[str]
    renames: Renames


@contextmanager
def inspect_directories(paths: Sequence[Path], options: RestoreOptions) -> Iterator[Inspection]:
    """Reads the selected tables, and keeps RethinkDB out until the block ends. Raises RewindError."""
    with open_source(paths, options.selection) as source:
        names = options.selection.choose(list(source.table_names.values()), _database_names(source))
        restored = [*names, *map(TableName, _empty_databases(source, options))]
        renames = options.renames.resolve(restored)
        renames.check_all_match(restored)
        renames.check_distinct(names)
        with ProgressBar("check", None, options.show_progress) as bar:
            tables = [inspect_table(table, bar.add) for table in source.tables if table.is_readable]
        findings = [*source.findings, *(finding for table in tables for finding in table.findings)]
        findings.sort(key=lambda finding: finding.table or "")
        notices = [*source.notices, *(notice for table in tables for notice in table.notices)]
        yield Inspection(source, tables, findings, notices, renames)


def restore_directories(
    inspection: Inspection, options: RestoreOptions, notify: Callable[[str], None], warn: Callable[[str], None]
) -> RestoreSummary:
    """Loads the readable rows, whatever the findings. Raises RewindError."""
    started_s, created = time.monotonic(), CreatedObjects()
    plans = [_plan(table, options) for table in inspection.tables]

    def read_rows(targets: Collection[TableName]) -> Iterator[tuple[TableName, list[bytes]]]:
        for plan, table in zip(plans, inspection.tables, strict=True):
            if plan.target in targets:
                yield from ((plan.target, batch) for batch in _batches(table))

    with closing(DriverSession(options.target)) as session:
        _, version = server_version(session)
        _note_admin_password(inspection.source, options, notify)
        with (
            ProgressBar("restore", None, options.show_progress) as bar,
            closing(KeyExchange(session, options)) as exchange,
            drop_on_failure(options.target, created, options.keep_partial, warn),
        ):
            bar.measure_by_rows(sum(table.rows for table in inspection.tables))
            if exchange.tables:
                exchange.plan(read_rows)
            loaded = prepare_tables(session, plans, version, created, force=options.force, create=options.create)
            empty = [options.renames.database(name) for name in _empty_databases(inspection.source, options)]
            create = r.expr(empty).set_difference(r.db_list()).for_each(lambda name: r.db_create(name))
            created.record_databases(session.run("create empty databases", create))
            loader = RowLoader(options, bar, "restore")
            try:
                for table in inspection.tables:
                    target = loaded[table.table.name]
                    exchange.free_keys(target, lambda text: notify(f"NOTE: {text}"))
                    for batch in _batches(table):
                        loader.put(target, batch)
                    if target.rows_read != table.rows:
                        raise ToolFailed(f"The files of {table.table.name} changed while they were read.")
                loader.finish()
            except BaseException:
                loader.stop()
                raise
            context = LoadContext(session, version, bar, created, notify, warn)
            summary = finish_restore(options, context, plans, _accounts(inspection.source))
    summary.seconds = time.monotonic() - started_s
    return summary


def _note_admin_password(source: Source, options: RestoreOptions, notify: Callable[[str], None]) -> None:
    admin = source.users.get("admin")
    is_open = options.target.user == "admin" and not options.target.password
    if (admin is None or admin.has_password) and (is_open or (options.with_users and options.selection.is_everything)):
        notify(
            f"NOTE: `admin` {'may have had' if admin is None else 'had'} a password in RethinkDB. A restore does not "
            f"change this server's `admin`{', who has none' if is_open else ''}."
        )


def _database_names(source: Source) -> set[str]:
    return {*source.databases.values(), *(name.database for name in source.table_names.values())}


def _empty_databases(source: Source, options: RestoreOptions) -> list[str]:
    """Returns the selected databases from which no table is loaded."""
    empty = set(source.databases.values()) - {table.name.database for table in source.tables if table.is_readable}
    selection = options.selection
    return sorted(name for name in empty if selection.is_everything or TableName(name) in selection.names)


def _plan(inspected: InspectedTable, options: RestoreOptions) -> TableLoadPlan:
    table = inspected.table
    info = TableInfo(
        table.primary_key,
        tuple(IndexInfo(name, make_binary(blob)) for name, blob in table.indexes.items()),
        None if table.hook is None else make_binary(table.hook),
        {} if table.state is None else dict(table.state.config.settings),
    )
    return TableLoadPlan(table.name, options.renames.table(table.name), info)


def _batches(table: InspectedTable) -> Iterator[list[bytes]]:
    return bounded_batches((row for _, row in table.read_rows()), BATCH_ROWS, BATCH_BYTES, len)


def _accounts(source: Source) -> DumpManifest:
    """Describes users and permissions as a dump does. Grants on dropped databases and tables are left out."""
    names = {uuid: TableName(name) for uuid, name in (source.databases | {SYSTEM_DB_UUID: SYSTEM_DATABASE}).items()}
    names |= {system_table_uuid(name): TableName(SYSTEM_DATABASE, name) for name in _SYSTEM_TABLES}
    names |= source.table_names
    users: list[dict[str, Any]] = []
    permissions: list[dict[str, Any]] = []
    for name, user in source.users.items():
        credentials = to_datum(Credential.from_document(user).to_document())
        users.append({"id": name, "password": user.has_password, "credentials": credentials})
        grants = user.permissions
        if grants.global_scope:
            permissions.append({"user": name, "permissions": grants.global_scope})
        for uuid, scope in (grants.databases | grants.tables).items():
            if uuid in names:
                permissions.append({"user": name, **names[uuid]._asdict(), "permissions": scope})
    return DumpManifest({}, users, permissions)
