"""`rewinddb queries`: prints or resets the statistics for each shape of query."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final, Literal

import click

from rewinddb.cli.admin_client import connect_command, system_table
from rewinddb.cli.click_classes import SectionedCommand
from rewinddb.cli.options import client_options
from rewinddb.cli.output import EXIT_CODES, format_table, terminal_width
from rewinddb.cli.system_tables import QUERY_STATS
from rewinddb.cli.wrapping import fits_width, wrap_hanging, wrap_indented
from rewinddb.model.text.formatting import plural

if TYPE_CHECKING:
    from rewinddb.cli.rows import QueryStatsRow

SORT_FIELDS: Final[dict[str, Literal["total_sec", "mean_sec", "max_sec", "calls", "rows_read", "errors"]]] = {
    "total": "total_sec",
    "mean": "mean_sec",
    "max": "max_sec",
    "calls": "calls",
    "read": "rows_read",
    "errors": "errors",
}
_HEADER: Final = ("CALLS", "TOTAL MS", "MEAN MS", "MAX MS", "READ", "RETURNED", "ERRORS", "INDEX", "USER", "DB")


@click.command("queries", cls=SectionedCommand, epilog=EXIT_CODES)
@click.option("--sort", type=click.Choice(list(SORT_FIELDS)), default="total", help="Largest first. [total]")
@click.option("--limit", type=click.IntRange(0), default=20, help="Number of shapes to show; 0 for all. [20]")
@click.option("--reset", is_flag=True, help="Reset the statistics on all servers.")
@client_options
def queries(sort: str, limit: int, reset: bool, **flags: Any) -> None:
    """Show calls, time and rows for each shape of query, and the indexes that would help.

    The figures cover all servers, since each one started or was last reset. Users other than admin see their own.
    """
    with connect_command(flags) as (output, client):
        if reset:
            count = client.write("reset the statistics", system_table(QUERY_STATS).delete())["deleted"]
            output.done([f"Reset the statistics of {plural(count, 'shape')} of query."], {"reset": count})
        rows = sorted(client.rows(QUERY_STATS), key=lambda row: -row[SORT_FIELDS[sort]])
        shown = rows[: limit or None]
        output.done(_format(shown, len(rows), terminal_width()), shown)


def _format(rows: list[QueryStatsRow], count: int, width: int | None) -> Iterator[str]:
    if not rows:
        yield "No query has been recorded."
        return
    cells = list(map(_cells, rows))
    lines = format_table((*_HEADER, "QUERY"), ([*line, row["query"]] for line, row in zip(cells, rows, strict=True)))
    if width is None or fits_width(lines, width):
        yield from lines
    else:
        header, *lines = format_table(_HEADER, cells)
        yield from wrap_hanging(header, width)
        for line, row in zip(lines, rows, strict=True):
            yield from (*wrap_hanging(line, width), *wrap_indented(row["query"], width))
    if count > len(rows):
        yield f"{count - len(rows)} more; --limit 0 shows all."
    advice = dict.fromkeys(row["advice"]["query"] for row in rows if row["advice"])
    if advice:
        yield ""
        yield "These indexes would replace table scans:"
        yield from (f"  {query}" for query in advice)


def _cells(row: QueryStatsRow) -> list[str]:
    times = (f"{row[field] * 1000:,.2f}" for field in ("total_sec", "mean_sec", "max_sec"))
    counts = (f"{row[field]:,}" for field in ("rows_read", "rows_returned", "errors"))
    index = row["index"] or ("advised" if row["advice"] else "")
    return [f"{row['calls']:,}", *times, *counts, index, row["user"], row["db"]]
