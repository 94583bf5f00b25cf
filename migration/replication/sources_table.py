"""The system table `sources`. Inserting a row starts replication, and deleting it stops it.

A row names the password file and never contains the password.
"""

from collections.abc import Callable, Iterable
from typing import Final

from rewinddb.migration.replication.comparisons import comparison_request
from rewinddb.migration.replication.documents import (
    SOURCES,
    SourceDocument,
    SourceSettings,
    current_source,
    stop_replication_effects,
)
from rewinddb.migration.replication.ownership import is_owner, replaced_source
from rewinddb.migration.replication.status import SourceStatus, source_row
from rewinddb.migration.replication.worker.address import EXAMPLE, parse_address
from rewinddb.model.documents import Row, replace
from rewinddb.model.selection import Selection
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.system_tables import RowChange, SystemTable
from rewinddb.server.system_tables.row_parser import RowParser, checked, refuse

SETTABLE: Final = (*SourceSettings.__struct_fields__, "compare", "replace")


def sources_table(statuses: Callable[[], Iterable[SourceStatus]], now_ms: Callable[[], int]) -> SystemTable:
    def write(change: RowChange) -> Row | None:
        catalog, old = change.catalog, current_source(change.catalog)
        if change.new is None:
            if replaced_source(catalog) is not None:
                raise refuse(
                    "This cluster has replaced the source. `rewinddb cutover --finish` ends reverse replication."
                )
            if old is not None and old.id == change.key:
                change.effects += stop_replication_effects(catalog)
            return None
        if is_owner(catalog):
            raise refuse("This cluster has replaced its source and owns the data, so it cannot replicate another.")
        if old is None:
            source = replace(_parse_source(change.key, change.new, now_ms()), added=Timestamp.at(now_ms()))
        elif old.id == change.key:
            source = _parse_source(change.key, _settable_fields(change.old or {}, change.new), now_ms())
            source = replace(
                source, databases=old.databases, servers=old.servers, added=old.added, configured=old.configured
            )
            if change.old is not None and change.new.get("compare") == change.old.get("compare"):
                source = replace(source, compare=old.compare)
        elif change.new.get("replace") is True and old.is_resumed:
            source = replace(_parse_source(change.key, change.new, now_ms()), added=Timestamp.at(now_ms()))
            source = replace(source, databases=old.databases, servers=old.servers, configured=old.configured)
            change.effects.append(SOURCES.delete(old.id))
        else:
            raise refuse(
                f"{old.url} is already being replicated, and only one source is supported. "
                "`rewinddb replicate --stop` ends its replication and keeps the data."
            )
        change.effects.append(SOURCES.put(catalog, change.key, source))
        return source_row(source)

    def rows(env: object, identifier_format: object) -> list[Row]:
        return [status.as_row() for status in statuses()]

    return SystemTable(SOURCES.name, rows, write=write, changes_catalog=True, is_leader_only=True)


def _settable_fields(old: Row, new: Row) -> Row:
    """Returns the settable fields of an updated row. Raises ReqlOpFailedError if any other field has changed."""
    for name in {**new, **old}:
        if name not in ("id", *SETTABLE) and new.get(name) != old.get(name):
            raise refuse(f"`{name}` cannot be set. The settable fields are: {', '.join(SETTABLE)}.")
    return {name: value for name, value in new.items() if name in ("id", *SETTABLE)}


def _parse_source(key: object, row: Row, now_ms: int) -> SourceDocument:
    """Raises ReqlOpFailedError."""
    fields = RowParser(SOURCES.name, row)
    fields.any("id")
    if not isinstance(key, str):
        raise refuse("The `id` of a row of `sources` must be a string.")
    url = fields.text("url")
    if url is None:
        raise refuse(f"A row of `sources` needs a `url`, such as {EXAMPLE}.")
    compare = fields.any("compare") or []
    if not isinstance(compare, list) or not all(isinstance(name, str) for name in compare):
        raise refuse("`compare` of a row of `sources` must be a list of databases and tables, or ['*'] for all.")
    source = SourceDocument(
        id=key,
        url=url,
        password_file=fields.text("password_file", ""),
        tls_ca_file=fields.text("tls_ca_file", ""),
        only=fields.names("only", "table"),
        max_bytes_per_second=fields.number("max_bytes_per_second", 0, 0, 1 << 40),
        full_speed=fields.flag("full_speed", default=False),
        compare=checked(lambda: comparison_request(compare, now_ms)),
        replace=fields.flag("replace", default=False),
    )
    fields.end()
    checked(lambda: parse_address(url))
    checked(lambda: Selection.parse(source.only))
    return source
