"""Suggests `shop.products` to a user who has named `products` without its database, or in the wrong one.

Whether a name is unknown is looked up in the server's catalog and log. The wording of an error plays no part.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import click
from rethinkdb import r

from rewinddb.cli.click_classes import TableType
from rewinddb.model.errors import BadSetting, RewindError, ToolFailed
from rewinddb.model.log.catalog_changes import DATABASE, TABLE
from rewinddb.model.selection import SYSTEM_DATABASE, TableName, parse_name

MAX_SUGGESTED: Final = 3
MAX_DROPS: Final = 1000  # the most that `rethinkdb.writes` lists
EPOCH: Final = "1970-01-01T00:00:00Z"


class KnownNames:
    """The databases and tables of a server. Each list is read on first use, with the given function.

    `since` limits the search for drops, which reads the log.
    """

    def __init__(self, run: Callable[[Any], Sequence[str]], since: str = EPOCH) -> None:
        self._run = run
        self._since = since

    @cached_property
    def existing(self) -> list[TableName]:
        databases = r.db_list().set_difference([SYSTEM_DATABASE])
        tables = databases.concat_map(lambda db: r.db(db).table_list().map(lambda table: db.add(".", table)))
        return self._read(databases.union(tables))

    @cached_property
    def dropped(self) -> list[TableName]:
        """The names that the log shows as dropped, newest first. The server shows them only to `admin`."""
        request = [self._since, "latest", {"drops": True, "each": True, "limit": MAX_DROPS}]
        queries = r.db(SYSTEM_DATABASE).table("writes").get(request)["writes"]
        changes = queries.concat_map(lambda query: query["changes"])
        return self._read(changes.filter(lambda change: r.expr([DATABASE, TABLE]).contains(change["what"]))["name"])

    def _read(self, query: Any) -> list[TableName]:
        return [TableName(*name.split(".", 1)) for name in dict.fromkeys(self._run(query))]


def namesakes(name: TableName, among: Sequence[TableName]) -> list[TableName]:
    """Returns the tables that a name may stand for, if its database is wrong or missing."""
    return [other for other in among if other.table == (name.table or name.database)][:MAX_SUGGESTED]


def format_suggestion(tables: Sequence[TableName]) -> str:
    return f"Did you mean {' or '.join(f'`{table}`' for table in tables)}?"


def explain_unknown_table(error: RewindError, known: KnownNames) -> None:
    """Records in `error` the first unknown name that the current command was given, and suggests its namesakes."""
    with suppress(ToolFailed):  # the error is then reported without a suggestion
        for name, kind in _given_names():
            if name in known.existing or (kind.takes_dropped and name in known.dropped):
                continue
            error.unknown_name = str(name)
            existing = namesakes(name, known.existing) if kind.takes_existing else []
            tables = existing or (namesakes(name, known.dropped) if kind.takes_dropped else [])
            if tables and (suggestion := format_suggestion(tables)) not in str(error):
                error.hint = f"{suggestion} {error.hint}".strip()
            return


def _given_names() -> Iterator[tuple[TableName, TableType]]:
    context = click.get_current_context(silent=True)
    if context is None or context.params.get("vault"):  # a vault may have tables that this server never had
        return
    for param in context.command.params:
        if isinstance(param.type, TableType):
            value = context.params[str(param.name)]
            for text in [value] if isinstance(value, str) else value:
                with suppress(BadSetting):  # a malformed name has an error of its own
                    yield parse_name(text), param.type
