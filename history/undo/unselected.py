"""Warns when an operator may have selected too little for an undo.

The sign is that the same user ran the same query text, or one with the selected tags, outside the selection.
`history/queries/unselected_writes` counts those writes.
"""

import shlex
from collections.abc import Iterator
from typing import Final

from rewinddb.backup.vaults.planning.recovery_target import parse_time_ms
from rewinddb.history.queries.undo_reports import UnselectedWrites
from rewinddb.history.queries.undo_targets import TargetsFound
from rewinddb.history.undo.writing import current_tables
from rewinddb.model.catalog import Catalog
from rewinddb.model.text.formatting import format_time, plural

MAX_NAMED_TABLES: Final = 5
UNKNOWN_START_MS: Final = 24 * 3_600_000  # how much earlier the suggested list begins if the first write was not found


def unselected_warnings(found: TargetsFound, catalog: Catalog, *, has_tags: bool = False) -> Iterator[str]:
    """Yields one warning if there are unselected writes before, during or after the selection."""
    before, after, sides = found.before, found.after, []
    if before.rows:
        sides.append(f"{_rows(before)} before it (since {before.time}{' or earlier' if before.searched_to else ''})")
    if found.between:
        sides.append(f"{plural(found.between, 'row', grouped=True)} during it")
    if after.rows:
        sides.append(f"{_rows(after)} after it (until {after.until}{' or later' if after.searched_to else ''})")
    if sides and has_tags:
        yield (
            f"Queries with these tags wrote outside this selection: {', and '.join(sides)}. The undo leaves those "
            "writes alone. `rewinddb writes` with the same --tag lists them."
        )
    elif sides:
        advice = " If a bad release is still running, stop it first." if after.rows else ""
        yield (
            f"Queries of the same shape wrote outside this selection: {', and '.join(sides)}. The undo leaves those "
            f"writes alone.{advice} `{_list_command(found, catalog)}` lists them."
        )


def _rows(writes: UnselectedWrites) -> str:
    return ("at least " if writes.searched_to else "") + plural(writes.rows, "row", grouped=True)


def _list_command(found: TargetsFound, catalog: Catalog) -> str:
    """Returns the `rewinddb writes` command that lists the unselected writes."""
    since = found.before.time or min(query.time for query in found.queries)
    if found.before.rows and found.before.searched_to:
        since = format_time(max(parse_time_ms(since) - UNKNOWN_START_MS, 0))
    tables = sorted(map(catalog.name_of, current_tables(catalog, found.tables.values())))
    is_nameable = len(tables) <= MAX_NAMED_TABLES and not any(name.startswith("-") for name in tables)
    return shlex.join(["rewinddb", "writes", *(tables if is_nameable else ()), "--since", since])
