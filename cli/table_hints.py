"""Suggests `shop.products` to a user who has named `products` without its database, or in the wrong one."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from rethinkdb import r
from rethinkdb.errors import ReqlError

from rewinddb.model.errors import RewindError
from rewinddb.model.selection import SYSTEM_DATABASE

MAX_SUGGESTED: Final = 3
_NAME: Final = r"`?(?:[\w-]+\.)?([\w-]+)`?"
_UNKNOWN_NAME: Final = re.compile(
    rf"There (?:is|was) no (?:database|table) {_NAME}|(?:Database|Table) {_NAME} does not exist"
    rf"|{_NAME} is not of the form (?:DB|DATABASE)\.TABLE"
)


def suggest_tables(error: RewindError, run: Callable[[Any], Any]) -> list[str]:
    """Returns as DB.TABLE the other tables that have the name which an error reports as unknown."""
    found = _UNKNOWN_NAME.search(error.message)
    if found is None:
        return []
    name = next(filter(None, found.groups()))
    homes = r.db_list().filter(lambda db: db.ne(SYSTEM_DATABASE) & r.db(db).table_list().contains(name))
    with suppress(ReqlError, RewindError):  # the error is then reported without a suggestion
        tables = [f"{db}.{name}" for db in run(homes)]
        is_present = any(table in found[0] for table in tables)  # it was only missing at some earlier time
        return [] if is_present else tables[:MAX_SUGGESTED]
    return []


def format_suggestion(tables: list[str]) -> str:
    return f"Did you mean {' or '.join(f'`{table}`' for table in tables)}?"
