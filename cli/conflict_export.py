"""`undo --conflicts FILE`: fetches all conflicts of an undo from the server and writes them as JSON Lines."""

from __future__ import annotations

import json
import secrets
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from io import TextIOWrapper
from pathlib import Path
from typing import Any, TextIO

from rewinddb.cli.admin_client import AdminClient, system_table
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.os_calls import atomic_file


@contextmanager
def replacing(file: Path) -> Iterator[TextIO]:
    """A file that replaces `file` if the block succeeds. Raises BadSetting at once if it cannot be created."""
    if file.exists() and not file.is_file():
        raise BadSetting(f"{file} is not a regular file.")
    partial = file.with_name(f".{file.name}.{secrets.token_hex(4)}")
    with ExitStack() as stack:
        try:
            raw = stack.enter_context(atomic_file(file, temporary=partial))
        except OSError as error:
            raise BadSetting(f"{file} cannot be written: {error.strerror}.") from error
        text = TextIOWrapper(raw, encoding="utf-8")
        yield text
        text.detach()  # flushes, and leaves closing to `atomic_file`


def export_conflicts(client: AdminClient, asked: Mapping[str, Any], row: Mapping[str, Any], handle: TextIO) -> int:
    """Writes the conflicts of a finished undo, and returns their number. asked: the request for it."""
    count = _write_conflicts(client, row["id"], handle)
    if count is None:  # a restart or failover lost the list; the conflicts are still there, so a dry run finds them
        again = {name: value for name, value in asked.items() if name != "into"}
        again |= {name: row[name] for name in ("since", "until") if row[name] is not None}
        count = _write_conflicts(
            client, client.run_job("undos", {**again, "dry_run": True}, "conflicts", False)["id"], handle
        )
    if count is None:
        raise ToolFailed(
            "The undo has finished, but the server lost the list of its conflicts.",
            "Repeat the command with --dry-run to export them.",
        )
    return count


def _write_conflicts(client: AdminClient, undo_id: str, handle: TextIO) -> int | None:
    """None if the server does not have the whole list."""
    handle.seek(0)
    handle.truncate()
    count, offset = 0, 0
    while offset is not None:
        page = client.write("read the conflicts", system_table("undo_conflicts").get([undo_id, offset]).default({}))
        if not page:
            return None
        handle.writelines(json.dumps(conflict, ensure_ascii=False) + "\n" for conflict in page["conflicts"])
        count, offset = count + len(page["conflicts"]), page["next"]
    return count
