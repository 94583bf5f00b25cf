"""Comparisons of copies with the source on request: the field `compare` of a row of `sources` names the tables.

One rule: what was asked for, and what came of it, is in the log. The next leader goes on with the tables that are left,
and the last comparison of each table can be seen on any member.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

from rewinddb.backup.service.untyped_rows import time_at
from rewinddb.migration.replication.replicated_table import ComparisonResult, ReplicatedTable
from rewinddb.migration.replication.replicator import Replicator
from rewinddb.migration.replication.schema import COMPARISONS, SOURCES
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.model.keys import key_from_bytes
from rewinddb.model.selection import Selection
from rewinddb.server.jobs.documents import SystemDocuments, delete_effect, put_effect

ALL: Final = "*"
MAX_KEYS: Final = 100  # that are kept and shown; all are counted

Row = dict[str, Any]


def comparison_request(names: Collection[str], now_ms: int) -> Row | None:
    """What a source's document keeps of the field `compare`. Raises BadSetting."""
    _selection(names)
    return {"names": list(names), "asked_ms": now_ms} if names else None


def _selection(names: Collection[str]) -> Selection:
    return Selection.parse(() if ALL in names else names)


class ComparisonScheduler:
    """Has the follower compare what is asked for, and keeps the results."""

    def __init__(self, records: SystemDocuments) -> None:
        self._records = records
        self._is_writing = False

    def tick(self, source: Row, replicator: Replicator) -> None:
        """Once per second, while the source is followed."""
        if self._is_writing:
            return
        effects: list[Effect] = []
        for table in replicator.tables.values():
            if table.compared is not None and table.table_id is not None:
                effects.append(put_effect(COMPARISONS, str(table.table_id), _document(table.compared)))
                table.compared = None
        if effects:
            self._is_writing = True
            self._records.commit(effects).addBoth(self._on_committed)
            return
        wanted = source.get("compare")
        if wanted is None or not replicator.is_connected:
            if any(table.comparison is not None for table in replicator.tables.values()):
                replicator.compare([])
            return
        left = [key for key, table in replicator.tables.items() if self._is_pending(wanted, table)]
        if left:
            replicator.compare(left)
        else:
            self._records.amend(SOURCES, source["id"], {"compare": None}, expected={"compare": wanted})

    def _on_committed(self, outcome: Any) -> None:
        """A failure was logged; the table is compared again."""
        self._is_writing = False

    def _is_pending(self, wanted: Row, table: ReplicatedTable) -> bool:
        database, _, name = table.name.partition(".")
        if table.table_id is None or not _selection(wanted["names"]).holds(database, name):  # its row says why
            return False
        last = self._records.documents(COMPARISONS).get(str(table.table_id))
        return last is None or last["at_ms"] < wanted["asked_ms"]

    def last(self, table: ReplicatedTable) -> Row | None:
        """What the row of a source shows of a table's last comparison."""
        document = self._records.documents(COMPARISONS).get(str(table.table_id))
        if document is None:
            return None
        return {"time": time_at(document["at_ms"]), **{name: document[name] for name in REPORTED_FIELDS}}


REPORTED_FIELDS: Final = ("rows", "different", "keys", "is_whole")


def _document(compared: ComparisonResult) -> Row:
    different = sorted(compared.different.items())[:MAX_KEYS]
    return {
        "at_ms": compared.at_ms,
        "rows": compared.rows,
        "different": len(compared.different),
        "keys": [
            {
                "key": key_from_bytes(key),
                "difference": "only here" if there is None else "missing here" if here is None else "changed",
            }
            for key, (there, here) in different
        ],
        "is_whole": compared.is_whole,
    }


def clear_comparisons(catalog: Catalog) -> list[Effect]:
    """The effects that drop all results: what they are about follows no more."""
    return [delete_effect(COMPARISONS, key) for key in catalog.documents(COMPARISONS)]
