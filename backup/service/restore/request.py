"""Validates a row of `rethinkdb.restores` and computes the names of the restored tables.

It does no I/O, so an invalid request is rejected before anything is read or written.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.backup.service.untyped_rows import RESTORES, Row, RowParser, refuse
from rewinddb.backup.vaults.access import access_for_url, check_no_secrets, parse_access
from rewinddb.backup.vaults.recovery_target import check_time_range, parse_recovery_target
from rewinddb.model import datum as d
from rewinddb.model.catalog import Catalog
from rewinddb.model.datum_types import TIME
from rewinddb.model.errors import BadSetting, UnfitArchive
from rewinddb.model.formatting import format_time, plural
from rewinddb.model.origin import WritingQuery
from rewinddb.model.selection import NAME, SYSTEM_DATABASE, Renames, TableName, parse_name
from rewinddb.model.suggestions import did_you_mean
from rewinddb.reql import terms as _terms  # noqa: F401  (registers the ReQL terms)
from rewinddb.reql.index_functions import compile_function

AFFIXES: Final = ("db_prefix", "db_suffix", "table_prefix", "table_suffix")
MAX_KEYS: Final = 10_000
SHOWN_TARGETS: Final = 3  # tables named in the query text


def restore_fields(request: Row, vaults: Collection[str], now_ms: int) -> Row:
    """Validates a request and returns the fields of its document. Raises BadSetting or ReqlOpFailedError.

    Fields: to (text or time), or undrop ("db" or "db.table"); vault (name, URL or settings), image, history; databases,
    tables; as {"from": "to"}, db_prefix, db_suffix, table_prefix, table_suffix; keys; replace, dry_run.
    """
    fields = RowParser(RESTORES, request)
    undrop = fields.text("undrop")
    to = _recovery_target(fields.any("to"), undrop, now_ms)
    vault = _vault(fields.any("vault"), vaults)
    image, history = fields.text("image"), fields.text("history")
    databases, tables = fields.names("databases", "database"), fields.names("tables", "table")
    if undrop is not None:
        if databases or tables:
            raise refuse("`undrop` cannot be combined with `databases` or `tables`.")
        (tables if "." in undrop else databases).append(undrop)
    for name, is_table in [*((name, False) for name in databases), *((name, True) for name in tables)]:
        if (parse_name(name).table is not None) != is_table:
            raise refuse(f"`{name}` is not of the form {'DATABASE.TABLE' if is_table else 'DATABASE'}.")
    renames = _renames(fields.any("as"))
    affixes = {name: fields.text(name, "") for name in AFFIXES}
    keys = _keys(fields)
    if keys is not None and (len(tables) != 1 or databases):
        raise refuse("`keys` requires exactly one table.")
    document = {
        "to": to,
        "vault": vault,
        "image": image,
        "history": history,
        "databases": databases,
        "tables": tables,
        "as": renames,
        **affixes,
        "keys": keys,
        "replace": fields.flag("replace", False),
        "dry_run": fields.flag("dry_run", False),
        "phase": None,
        "plan": None,
        "restored": [],
    }
    fields.end()
    return document


def _vault(given: Any, vaults: Collection[str]) -> str | Row | None:
    """Resolves `vault`: the name of one of the server's vaults, or another by URL or settings (`VaultAccess`)."""
    if given is None or (isinstance(given, str) and given in vaults):
        return given
    if isinstance(given, str) and "://" in given:
        return access_for_url(given).as_plain()
    if isinstance(given, dict):
        check_no_secrets(given)
        return parse_access({"name": "vault", **given}).as_plain()
    raise refuse(f"Vault `{given}` does not exist. {did_you_mean(str(given), vaults)}".rstrip())


def _recovery_target(to: Any, undrop: str | None, now_ms: int) -> str:
    """Returns the recovery target as text, with a relative time made absolute."""
    if undrop is not None:
        if to is not None:
            raise refuse("`undrop` cannot be combined with `to`.")
        return f"before-drop:{parse_name(undrop)}"
    return target_text(to, now_ms)


def time_to_text(moment: Any) -> Any:
    """Converts a ReQL time to text, and returns anything else unchanged."""
    return format_time(check_time_range(round(moment["epoch_time"] * 1000))) if d.is_ptype(moment, TIME) else moment


def target_text(to: Any, now_ms: int, field: str = "to") -> str:
    """Normalizes a target to text with an absolute time. Raises BadSetting or ReqlOpFailedError."""
    if d.is_ptype(to, TIME):
        return str(time_to_text(to))
    if not isinstance(to, str):
        raise refuse(f"`{field}` must be a recovery target: a time, or text such as 'latest' or 'index:1000'.")
    return parse_recovery_target(to, now_ms).absolute_text


def _renames(given: Any) -> Row:
    if given is None:
        return {}
    if not isinstance(given, dict) or not all(isinstance(name, str) for name in given.values()):
        raise refuse("`as` must map old names to new ones: {'db': 'db2'} or {'db.table': 'db.table2'}.")
    Renames.parse(f"{old}={new}" for old, new in given.items())
    return given


def _keys(fields: RowParser) -> list[Any] | None:
    many, one = fields.any("keys"), fields.any("key")
    if many is None and one is None:
        return None
    keys = [*(many if isinstance(many, list) else [] if many is None else [many]), *([] if one is None else [one])]
    if not keys or len(keys) > MAX_KEYS:
        raise refuse(f"`keys` must be 1 to {MAX_KEYS} primary keys.")
    return keys


@dataclass(frozen=True, slots=True)
class TableToRestore:
    """A table to restore: `source` as the worker described it, and its new name."""

    source: Row
    name: TableName


def rename_tables(document: Row, tables: Sequence[Row]) -> list[TableToRestore]:
    """Returns the tables with their new names. Raises BadSetting for an invalid or duplicate name."""
    renames = Renames.parse(f"{old}={new}" for old, new in document["as"].items())
    renames.check_all_match([TableName(table["db"], table["table"]) for table in tables])
    targets: dict[TableName, TableToRestore] = {}
    for table in tables:
        old = TableName(table["db"], table["table"])
        new = renames.table(old)
        if new == old:
            new = TableName(
                f"{document['db_prefix']}{old.database}{document['db_suffix']}",
                f"{document['table_prefix']}{old.table}{document['table_suffix']}",
            )
        if not NAME.fullmatch(new.database) or not NAME.fullmatch(new.table or "") or new.database == SYSTEM_DATABASE:
            raise BadSetting(f"{old} cannot be renamed to {new}.")
        if new in targets:
            raise BadSetting(f"Two tables would both become {new}.")
        targets[new] = TableToRestore(table, new)
    return list(targets.values())


def validate_tables(request: Row, tables: Sequence[Row], catalog: Catalog) -> list[TableToRestore]:
    """Like `rename_tables`, and also validates the definitions and rejects overwrites that were not requested."""
    check_definitions(tables)
    targets = rename_tables(request, tables)
    if request["keys"] is None and not request["replace"]:
        check_names_free(catalog, targets)
    return targets


def check_names_free(catalog: Catalog, targets: Sequence[TableToRestore]) -> None:
    """Raises BadSetting if a name is taken."""
    taken = [target.name for target in targets if table_exists(catalog, target.name)]
    if taken:
        more = f", and {len(taken) - 1} more" if len(taken) > 1 else ""
        raise BadSetting(
            f"Table {taken[0]} already exists{more}.",
            f"Restore it under another name with `as` ({taken[0]}={taken[0]}_old), or overwrite it with `replace`.",
        )


def table_exists(catalog: Catalog, name: TableName) -> bool:
    """Whether the table exists."""
    database = catalog.databases.get(name.database)
    return database is not None and name.table in database.tables


def check_definitions(tables: Sequence[Row]) -> None:
    """Validates names and compiles every index and hook function. Raises UnfitArchive.

    An invalid function would crash the server that applies it.
    """
    for table in tables:
        name = f"{table['db']}.{table['table']}"
        if not all(isinstance(part, str) and NAME.fullmatch(part) for part in (table["db"], table["table"])):
            raise UnfitArchive(f"{name!r} is not a valid table name.")
        if not isinstance(table["primary_key"], str) or not table["primary_key"]:
            raise UnfitArchive(f"The primary key of {name} has no name.")
        for index in table["indexes"]:
            _check_function(f"the index `{index['name']}` of {name}", index["definition"])
        if table["write_hook"] is not None:
            _check_function(f"the write hook of {name}", table["write_hook"])


def _check_function(what: str, definition: Any) -> None:
    try:
        compile_function(definition["function"])
        for flag in ("multi", "geo"):
            if definition.get(flag) not in (None, True, False):
                raise UnfitArchive(f"`{flag}` is {definition[flag]!r}")
    except Exception as error:  # any failure means that no server wrote this definition
        raise UnfitArchive(f"The function of {what} cannot be used: {error}.") from error


def restore_origin(document: Row, targets: Sequence[TableToRestore]) -> WritingQuery:
    """Returns the origin under which a restore's writes are logged."""
    names = ", ".join(str(target.name) for target in targets[:SHOWN_TARGETS])
    more = f" and {len(targets) - SHOWN_TARGETS} more" if len(targets) > SHOWN_TARGETS else ""
    what = names + more if document["keys"] is None else f"{plural(len(document['keys']), 'row', 'rows')} of {names}"
    address = document.get("requested_from", "")  # missing in rows of earlier versions
    return WritingQuery(document["requested_by"], address, f"restore of {what} to {document['to']}")
