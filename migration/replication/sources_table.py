"""The system table `sources`: a row is another server whose tables are followed; deleting it ends that.

One rule: a row says where the password is, never the password.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from rewinddb.backup.service.untyped_rows import RowParser, checked, refuse, time_at
from rewinddb.migration.replication.comparisons import comparison_request
from rewinddb.migration.replication.ownership import replaced_source
from rewinddb.migration.replication.schema import SOURCES
from rewinddb.migration.replication.service import (
    ReplicationService,
    check_single_source,
    source_row,
    stop_replication_effects,
)
from rewinddb.migration.replication.worker.address import parse_address
from rewinddb.model.errors import RewindError
from rewinddb.model.selection import Selection
from rewinddb.server.jobs.documents import put_effect
from rewinddb.server.system_tables import RowChange, SystemTable

SETTABLE: Final = (
    "url",
    "password_file",
    "tls_ca_file",
    "only",
    "max_bytes_per_second",
    "full_speed",
    "compare",
    "replace",
)

Row = dict[str, Any]


def sources_table(service: ReplicationService, replaced: Callable[[], Iterable[Row]]) -> SystemTable:
    """The table of a service. replaced: rows of a source whose place was taken."""

    def write(change: RowChange) -> Row | None:
        catalog = change.catalog
        old = change.document(SOURCES)
        if change.new is None:
            if replaced_source(catalog) is not None:
                raise refuse("This cluster has taken the source's place. `rewinddb follow --finish` ends the way back.")
            if old is not None:
                change.effects += stop_replication_effects(catalog, change.key)
            return None
        try:
            check_single_source(catalog, change.key)
        except RewindError as error:
            raise refuse(str(error)) from error
        document = source_document(
            change.key, _settable_fields(change) if old is not None else change.new, service.now_ms()
        )
        if old is None:
            document["added"] = time_at(service.now_ms())
        else:
            document |= {name: old[name] for name in ("databases", "added", "configured") if name in old}
            if change.old is not None and change.new.get("compare") == change.old.get("compare"):
                document["compare"] = old.get("compare")
        change.effects.append(put_effect(SOURCES, change.key, document))
        return source_row(document)

    return SystemTable(SOURCES, lambda env, form: [*service.rows(), *replaced()], write=write, changes_catalog=True)


def _settable_fields(change: RowChange) -> Row:
    """The settable fields of a changed row; what is only shown must be as it was."""
    new, old = change.new or {}, change.old or {}
    for name in {**new, **old}:
        if name not in ("id", *SETTABLE) and new.get(name) != old.get(name):
            raise refuse(f"`{name}` cannot be set; what can be set is: {', '.join(SETTABLE)}.")
    return {name: value for name, value in new.items() if name in ("id", *SETTABLE)}


def source_document(key: Any, row: Row, now_ms: int) -> Row:
    """The document of a source that is asked for. Raises ReqlOpFailedError."""
    fields = RowParser(SOURCES, row)
    fields.any("id")
    if not isinstance(key, str):
        raise refuse("The `id` of a row of `sources` is text.")
    url = fields.text("url")
    if url is None:
        raise refuse("A row of `sources` needs a `url`, such as rethinkdb://admin@db1:28015,db2:28015.")
    compare = fields.any("compare") or []
    if not isinstance(compare, list) or not all(isinstance(name, str) for name in compare):
        raise refuse("`compare` of a row of `sources` is a list of databases and tables, or ['*'] for all.")
    document = {
        "id": key,
        "url": url,
        "password_file": fields.text("password_file", ""),
        "tls_ca_file": fields.text("tls_ca_file", ""),
        "only": fields.names("only", "table"),
        "max_bytes_per_second": fields.number("max_bytes_per_second", 0, 0, 1 << 40),
        "full_speed": fields.flag("full_speed", False),
        "compare": checked(lambda: comparison_request(compare, now_ms)),
        "replace": fields.flag("replace", False),
        "added": None,
        "databases": [],
    }
    fields.end()
    checked(lambda: parse_address(url))
    checked(lambda: Selection.parse(document["only"]))
    return document
