"""`rewinddb index-rebuild`: rebuilds the indexes that the server reports as outdated.

Each index is built under a temporary name and then replaces the old one, so queries always have an index. Temporary
indexes left by an earlier run are dropped first.
"""

import time
from collections import deque
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from typing import Any

from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams, DriverSession, r
from rewinddb.dump.progress import ProgressBar
from rewinddb.model.selection import SYSTEM_DATABASE, Selection, TableName
from rewinddb.model.text.formatting import plural

TEMPORARY_PREFIX = "$reql_temp_index$_"
_POLL_INTERVAL_S = 0.1


@dataclass(frozen=True)
class RebuildOptions:
    """`concurrent` indexes are built at a time. `force` includes those that are not outdated."""

    target: ConnectionParams
    selection: Selection
    concurrent: int = 1
    force: bool = False
    show_progress: bool = True


@dataclass
class _Rebuild:
    table: TableName
    name: str
    function: Any
    reported_percent: int = 0

    @property
    def temporary(self) -> str:
        return TEMPORARY_PREFIX + self.name

    def query(self) -> Any:
        return r.db(self.table.database).table(self.table.table)

    def __str__(self) -> str:
        return f"`{self.table}:{self.name}`"


def rebuild(options: RebuildOptions, notify: Callable[[str], None]) -> int:
    """Rebuilds the indexes and returns their number. Raises RewindError."""
    with closing(DriverSession(options.target)) as session:
        waiting = deque(_find_indexes(session, options))
        total = len(waiting)
        names = ", ".join(map(str, waiting))
        notify(f"Rebuilding {plural(total, 'index', 'indexes')}: {names}")
        building: list[_Rebuild] = []
        with ProgressBar("index-rebuild", 100 * total, options.show_progress) as bar:
            while waiting or building:
                while waiting and len(building) < options.concurrent:
                    item = waiting.popleft()
                    create = item.query().index_create(item.temporary, r.expr(item.function))
                    session.run(f"create temp index: {item}", create)
                    building.append(item)
                building = [item for item in building if not _finish_if_ready(session, item, bar)]
                if building:
                    time.sleep(_POLL_INTERVAL_S)
        return total


def _find_indexes(session: DriverSession, options: RebuildOptions) -> list[_Rebuild]:
    """Drops leftover temporary indexes and returns the indexes to rebuild."""
    configs = session.run("all tables", r.db(SYSTEM_DATABASE).table("table_config").pluck("db", "name"))
    databases = session.run("list dbs", r.db_list())
    present = [TableName(config["db"], config["name"]) for config in configs if config["db"] in databases]
    found = []
    for table in options.selection.choose(present, databases):
        query = r.db(table.database).table(table.table)
        for index in session.run(f"indexes of {table}", query.index_status(), **RAW_FORMATS):
            if index["index"].startswith(TEMPORARY_PREFIX):
                session.run(f"drop index: {table}:{index['index']}", query.index_drop(index["index"]))
            elif options.force or index["outdated"]:
                found.append(_Rebuild(table, index["index"], index["function"]))
    return found


def _finish_if_ready(session: DriverSession, item: _Rebuild, bar: ProgressBar) -> bool:
    status = session.run(f"progress {item}", item.query().index_status(item.temporary).nth(0))
    progress = 100 if status["ready"] else int(100 * status.get("progress", 0))
    bar.add(parts=max(progress - item.reported_percent, 0))
    item.reported_percent = max(progress, item.reported_percent)
    if status["ready"]:
        session.run(f"rename {item}", item.query().index_rename(item.temporary, item.name, overwrite=True))
    return bool(status["ready"])
