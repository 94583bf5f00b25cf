"""All conflicts of an undo with `keep_conflicts`, in a file on the leader. The table `undo_conflicts` pages it:

    get([undo id, offset])    {"conflicts": [...], "next": the offset of the next page, or null}

Only complete lists are served. An undo that was resumed after a crash or failover has none; a dry run lists them again.
"""

import secrets
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypedDict

from msgspec import to_builtins

from rewinddb.history.undo.request import UNDOS, FieldSample
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.users import HISTORY
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.server.jobs.scratch import require_more_room, suggesting_cheaper_way
from rewinddb.server.system_tables import Row, SystemTable

KEEP_S: Final = 3600.0
MAX_FILES: Final = 10
PAGE_BYTES: Final = 1 << 20


class ConflictPage(TypedDict):
    conflicts: list[FieldSample]
    next: int | None


@dataclass(slots=True)
class ConflictFile:
    """One conflict per line, as JSON. `tables` has the UUIDs of the tables whose values it holds."""

    path: Path
    user: str
    tables: set[str] = field(default_factory=set)

    def append(self, table_uuid: str, conflicts: Collection[FieldSample]) -> None:
        if conflicts:
            self.tables.add(table_uuid)
            lines = b"".join(d.dumps(to_builtins(conflict)) + b"\n" for conflict in conflicts)
            with self.path.open("ab") as handle, suggesting_cheaper_way("An undo without `--conflicts` needs no list."):
                require_more_room(self.path, "The list of conflicts", len(lines), handle.tell())
                handle.write(lines)

    def page(self, offset: int) -> ConflictPage:
        """Reads one page. Raises ValueError if no line starts at `offset`."""
        with self.path.open("rb") as handle:
            handle.seek(offset)
            lines = handle.readlines(PAGE_BYTES)
            end = handle.tell()
            return {"conflicts": list(map(d.loads, lines)), "next": end if handle.read(1) else None}


class ConflictFiles:
    """Keeps conflict files in `folder`, which is emptied at startup."""

    def __init__(self, folder: Path, call_later: Callable[..., object]) -> None:
        self._folder = folder
        self._call_later = call_later
        self._complete: dict[str, ConflictFile] = {}  # by undo, oldest first

    def create(self, user: str) -> ConflictFile:
        """Creates an empty file, to be passed to `keep` or `discard`."""
        self._folder.mkdir(parents=True, exist_ok=True)
        path = self._folder / f"conflicts-{secrets.token_hex(6)}"
        path.touch(0o600)
        return ConflictFile(path, user)

    def keep(self, undo_id: str, file: ConflictFile) -> None:
        """Serves a complete file for KEEP_S."""
        self.forget(undo_id)
        self._complete[undo_id] = file
        if len(self._complete) > MAX_FILES:
            self.forget(next(iter(self._complete)))
        self._call_later(KEEP_S, lambda: self.discard(file))

    def forget(self, undo_id: str) -> None:
        if undo_id in self._complete:
            self.discard(self._complete[undo_id])

    def forget_all(self) -> None:
        for file in list(self._complete.values()):
            self.discard(file)

    def discard(self, file: ConflictFile) -> None:
        self._complete = {undo_id: other for undo_id, other in self._complete.items() if other is not file}
        file.path.unlink(missing_ok=True)

    def table(self) -> SystemTable:
        """Builds `undo_conflicts`."""

        def row(env: Env, key: Any, identifier_format: str) -> Row | None:
            if not isinstance(key, list) or list(map(type, key)) != [str, int] or key[1] < 0:
                raise ReqlOpFailedError("A row of `undo_conflicts` is read with get([undo id, offset]), from offset 0.")
            file = self._complete.get(key[0])
            if (
                file is None
                or key[0] not in env.rows.catalog.documents(UNDOS.name)
                or (env.permissions is not None and file.user != env.user)
            ):
                return None
            _require_read(env, file.tables)
            try:
                return {"id": key, **file.page(key[1])}
            except ValueError as error:
                raise ReqlOpFailedError(f"No conflict begins at offset {key[1]}; use `next` of a page.") from error

        return SystemTable("undo_conflicts", row=row, is_open=True)


def _require_read(env: Env, table_uuids: Iterable[str]) -> None:
    if env.permissions is None:
        return
    for uuid in table_uuids:
        table = env.rows.catalog.tables_by_uuid.get(uuid)
        if table is None:
            raise ReqlOpFailedError("A table with conflicts was dropped since; only `admin` may read them.")
        for permission in ("read", HISTORY):
            env.permissions.require(permission, table.database, table.uuid)
