"""`rewinddb undo`: reverts the writes of selected queries. The server does the work, as a cancellable job."""

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from io import TextIOWrapper
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

import click

from rewinddb.cli.admin_client import AdminClient, Row, system_table, without_none
from rewinddb.cli.click_classes import ANY_TABLE, PathArgument, SectionedCommand, SectionOption
from rewinddb.cli.local_times import (
    TARGET,
)
from rewinddb.cli.options import client_options, pop_connection_params, same_server, tag_option, where_option
from rewinddb.cli.output import EXIT_CODES, Output, terminal_width, warnings_of
from rewinddb.cli.system_tables import UNDOS
from rewinddb.cli.typed_keys import resolve_keys
from rewinddb.cli.undo_report import format_equivalent_restore, format_undo
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.repair_selection import SELECTORS, RepairSelection
from rewinddb.model.text.formatting import plural
from rewinddb.operating_system.publishing import publish_file

if TYPE_CHECKING:
    from rewinddb.cli.rows import ConflictPage, EquivalentRestore, UndoJob


@click.command("undo", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("queries", nargs=-1, metavar="[QUERY]...")
@click.option("--by", metavar="NAME", help="Instead of QUERY: all writes of this user.")
@click.option("--address", metavar="ADDRESS", help="Only writes from this client address; without QUERY, all of them.")
@click.option(
    "--since", type=TARGET, metavar="TIME", help="Only writes from this time on: 2h, 05:45, or 2026-03-01T12:00:00Z."
)
@click.option("--until", type=TARGET, metavar="TIME", help="Only writes up to this time. [now]")
@click.option(
    "--table",
    "tables",
    type=ANY_TABLE,
    multiple=True,
    metavar="DB[.TABLE]",
    help="Only writes to this table or database.",
)
@click.option("--key", "keys", multiple=True, metavar="KEY", help="Only writes to the row with this primary key.")
@where_option
@tag_option
@click.option(
    "--field",
    "only_fields",
    multiple=True,
    metavar="FIELD",
    help="Revert only this field, such as address.city, and neither delete nor restore rows.",
)
@click.option(
    "--value",
    "value_json",
    metavar="JSON",
    help="With one --field: only the writes that set it to this value. `missing` selects those that removed it.",
)
@click.option(
    "--ignore", "ignore_fields", multiple=True, metavar="FIELD", help="Keep this field as it is. It never conflicts."
)
@click.option("--dry-run", is_flag=True, help="Only show what would be done.")
@click.option("--into", metavar="DB.TABLE", help="Write the reverted rows into this table instead.")
@click.option(
    "--overwrite", multiple=True, metavar="FIELD", help="Revert this field despite conflicts; '*' for all fields."
)
@click.option("--delta", multiple=True, metavar="FIELD", help="Revert this counter by its difference.")
@click.option(
    "--atomic/--no-atomic",
    default=None,
    help="Revert all rows in one log entry, or in batches that may divide atomic queries. [keep those whole]",
)
@click.option(
    "--conflicts", "file", type=PathArgument(path_type=Path), help="Write all conflicts to this file, as JSON Lines."
)
@client_options
def undo(queries: tuple[str, ...], keys: tuple[str, ...], file: Path | None, **flags: Any) -> None:
    """Revert what queries wrote, and keep what others changed since.

    `rewinddb writes` lists the query IDs. An undo is itself a query, and can be undone. Running it twice is safe.
    Through the proxy of a RethinkDB cluster, select the writes with one --table and --since instead of QUERY.
    """
    request = without_none(
        {
            **{name: flags[name] for name in ("dry_run", "since", "until", "into", "atomic", "value_json")},
            **{name: list(flags[name]) or None for name in ("overwrite", "delta", "only_fields", "ignore_fields")},
            "keep_conflicts": None if file is None else True,
        }
    )
    output = Output(flags)
    announced: list[EquivalentRestore] = []

    def announcement(row: UndoJob) -> list[str]:
        if "equivalent_restore" not in row or announced or output.quiet or output.as_json:
            return []
        announced.append(row["equivalent_restore"])
        return format_equivalent_restore(announced[0])

    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        if (
            not queries
            and flags["by"] is flags["address"] is flags["tags"] is None
            and not ((flags["tables"] or flags["where"]) and flags["since"])
        ):
            raise BadSetting(
                "Specify what to undo: a query ID, or --by, --address, --tag or --where with --since.",
                "`rewinddb writes` lists the queries.",
            )
        if table := next((one for one in queries if re.fullmatch(r"[^\W\d][\w-]*\.[\w-]+", one)), None):
            raise ToolFailed(
                f"{table} is not a query ID.",
                f"`{same_server('writes', table)}` lists the IDs for that table. To undo all of a user's writes to it, "
                f"give `--table {table}` with --by and --since.",
            )
        request |= RepairSelection.from_arguments(
            queries=queries,
            user=flags["by"],
            address=flags["address"],
            tables=flags["tables"],
            where=flags["where"],
            tags=flags["tags"],
        ).as_fields()
        resolved = resolve_keys(keys, "the selected writes", partial(_were_written, client, request))
        if keys:
            request["keys"] = resolved.keys
        with nullcontext() if file is None else _replacing(file) as handle:
            row = client.run_job(
                UNDOS,
                request,
                "undo",
                quiet=output.quiet,
                cancellation_hint=cancellation_hint,
                announcement=announcement,
            )
            exported = None if handle is None else _export_conflicts(client, request, row, handle)
        output.warn(*warnings_of(row, flags["where"]))
        if announced and "equivalent_restore" not in row:
            output.warn(
                f"{announced[0]['table']} was written during the preview. The restore would discard those writes."
            )
        lines = list(format_undo(row, terminal_width()))
        if exported is not None:
            lines += ["", f"{plural(exported, 'conflict', grouped=True)} written to {file}."]
        document: Row = {**resolved.added_to(row)}
        if row["dry_run"] and row["taken_back"]:
            document["command"] = same_server("undo", *_previewed_arguments(row, resolved.typed, file))
            lines += ["", f"To carry this out: {document['command']}"]
        output.done(lines, document)


def _were_written(client: AdminClient, request: Row, keys: Sequence[Any]) -> list[bool]:
    selection = {name: value for name, value in request.items() if name in (*SELECTORS, "since", "until")}
    found = client.run_job(UNDOS, {**selection, "keys": list(keys), "atomic": False, "dry_run": True}, "", quiet=True)
    return [at not in found.get("not_written", ()) for at in range(len(keys))]


def _previewed_arguments(row: UndoJob, keys: Sequence[str], file: Path | None) -> Iterator[object]:
    """Yields the arguments that select what a preview did. Its row has the times as the server resolved them."""
    values: Row = {**row, "by": row["user"], "keys": list(keys), "file": file, "dry_run": None}
    values["tags"] = [f"{name}={value}" for name, value in row.get("tags", {}).items()]
    yield from row["queries"]
    for option in undo.params:
        value = values.get(str(option.name))
        if not isinstance(option, click.Option) or isinstance(option, SectionOption) or value is None:
            continue
        if option.is_flag:
            yield (option.opts if value else option.secondary_opts)[0]
        else:
            for one in value if option.multiple else [value]:
                yield from (option.opts[0], one)


def cancellation_hint(row: UndoJob) -> str:
    if row["dry_run"] or (not row["undo"] and row["state"] == "queued"):
        return "Nothing was changed."
    if row["into"]:
        return f"{row['into']} may hold some of the rows. Nothing else was changed."
    redo = f"; `{same_server('undo', row['undo'])}` reverses what was done" if row["undo"] else ""
    return f"Rows that were already reverted stay so. The same command reverts the rest{redo}."


# --- --conflicts FILE


@contextmanager
def _replacing(file: Path) -> Iterator[TextIO]:
    """Opens a file that replaces `file` if the block succeeds. Raises BadSetting at once if it cannot be created."""
    with ExitStack() as stack:
        try:
            raw = stack.enter_context(publish_file(file, overwrite=True))
        except ToolFailed as error:
            raise BadSetting(error.message, error.hint) from error
        text = TextIOWrapper(raw, encoding="utf-8")
        yield text
        text.detach()  # flushes, and leaves closing to `publish_file`


def _export_conflicts(client: AdminClient, request: Row, row: UndoJob, handle: TextIO) -> int:
    """Writes all conflicts of a finished undo as JSON Lines, and returns their number."""
    count = _write_conflicts(client, row["id"], handle)
    if count is None:  # a restart or failover lost the list; the conflicts are still there, so a dry run finds them
        dry_run = {name: value for name, value in request.items() if name != "into"} | {"dry_run": True}
        dry_run |= without_none({"since": row["since"], "until": row["until"]})
        count = _write_conflicts(client, client.run_job(UNDOS, dry_run, "conflicts", quiet=True)["id"], handle)
    if count is None:
        raise ToolFailed(
            "The undo has finished, but the server lost the list of its conflicts.",
            "Repeat the command with --dry-run to export them.",
        )
    return count


def _write_conflicts(client: AdminClient, undo_id: str, handle: TextIO) -> int | None:
    """Returns None if the server does not have the whole list."""
    handle.seek(0)
    handle.truncate()
    count = 0
    offset: int | None = 0
    while offset is not None:
        query = system_table("undo_conflicts").get([undo_id, offset]).default({})
        page: ConflictPage = client.run(query, "read the conflicts")
        if not page:
            return None
        handle.writelines(json.dumps(conflict, ensure_ascii=False) + "\n" for conflict in page["conflicts"])
        count, offset = count + len(page["conflicts"]), page["next"]
    return count
