"""Describes the kept tables and the held history in the rows of `rethinkdb.members`."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from rewinddb.model.text.formatting import format_size, format_time

if TYPE_CHECKING:
    from rewinddb.cli.rows import MemberRow

MAX_LISTED: Final = 10


class KeptTable(NamedTuple):
    name: str
    drop: int  # its log index
    time_ms: int
    size: int


def kept_tables(members: Sequence[MemberRow]) -> list[KeptTable]:
    """Returns the tables that any member still stores, newest first."""
    found = {
        (name := f"{kept['db']}.{kept['table']}", kept["log_index"]): KeptTable(
            name, kept["log_index"], round(1000 * kept["dropped"]["epoch_time"]), kept["bytes"]
        )
        for row in members
        for kept in row.get("disk", {}).get("kept_tables", ())
    }
    return sorted(found.values(), key=lambda kept: (-kept.drop, kept.name))


def format_kept_tables(tables: Sequence[KeptTable]) -> Iterator[str]:
    for kept in tables[:MAX_LISTED]:
        when, size = format_time(kept.time_ms), format_size(kept.size)
        yield f"The rows of {kept.name}, dropped at {when}, are still stored ({size})."
    if rest := tables[MAX_LISTED:]:
        size = format_size(sum(kept.size for kept in rest))
        yield f"So are those of {len(rest)} more ({size}); `rewinddb member list --json` shows all."


def format_held_history(members: Sequence[MemberRow]) -> Iterator[str]:
    sizes = {row["name"]: size for row in members if (size := row.get("disk", {}).get("held_history_bytes"))}
    if sizes:
        listed = ", ".join(f"{format_size(size)} on {name}" for name, size in sizes.items())
        yield f"History held for the repair of accidents: {listed}."
