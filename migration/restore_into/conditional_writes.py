"""Replaces rows on another server, each only if it still has an expected value. The write itself checks that."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from rewinddb.dump.driver_client import RAW_FORMATS, DriverSession, r
from rewinddb.model import datum as d
from rewinddb.model.keys import key_from_bytes, primary_key_bytes
from rewinddb.model.selection import TableName

BATCH_BYTES: Final = 4 << 20


class Replacement(NamedTuple):
    """The rows are JSON texts; None stands for no row."""

    key: bytes
    old: bytes | None
    new: bytes | None

    @property
    def size(self) -> int:
        return len(self.old or b"") + len(self.new or b"")


class ConditionalWriter:
    """Writes to one table, bypassing its write hook. Methods raise ToolFailed."""

    def __init__(self, session: DriverSession, name: TableName, primary_key: str, has_hook: bool) -> None:
        self.table = r.db(name.database).table(name.table)
        self._session = session
        self._name = name
        self._primary_key = primary_key
        self.options = {"durability": "hard", "return_changes": True}
        self.options |= {"ignore_write_hook": True} if has_hook else {}

    def replace(self, replacements: Iterable[Replacement]) -> set[bytes]:
        """Returns the keys of the rows that were replaced. A query is repeated if its connection is lost."""
        written: set[bytes] = set()
        for batch in _batches(replacements):
            written |= written_keys(self._session.run(f"write to {self._name}", self.query(batch), **RAW_FORMATS))
        return written

    def query(self, batch: Sequence[Replacement]) -> Any:
        """Returns a query for `written_keys`. It has two writes, so that a disk is not synced for every row."""
        primary_key, existing = self._primary_key, [one for one in batch if one.old is not None]
        keys = r.expr([key_from_bytes(one.key) for one in existing])
        texts = r.expr([[(one.old or b"").decode(), (one.new or b"null").decode()] for one in existing])
        by_key = texts.map(lambda two: [r.json(two[0])[primary_key].to_json_string(), two]).coerce_to("object")

        def replaced(pairs: Any, row: Any) -> Any:
            two = pairs[row[primary_key].to_json_string()].default(["false"])
            return r.branch(row.eq(r.json(two[0])), r.json(two[1]), row)

        rows, writes = self.table.get_all(r.args(keys)), []
        if existing:
            writes.append(by_key.do(lambda pairs: rows.replace(lambda row: replaced(pairs, row), **self.options)))
        if new := [one.new.decode() for one in batch if one.old is None and one.new is not None]:
            parsed = r.expr(new).map(lambda text: r.json(text))
            writes.append(self.table.insert(parsed, conflict=lambda key, old, new: old, **self.options))
        return r.expr(writes).map(lambda result: self.summary(result))

    def summary(self, result: Any) -> Any:
        """Reduces the result of a write to the changed `keys`, and its `first_error` or null."""
        changes = result["changes"].default([])
        keys = changes.map(lambda change: change["new_val"].default(change["old_val"])[self._primary_key])
        return {"keys": keys, "first_error": result["first_error"].default(None)}


def written_keys(summaries: Iterable[Any]) -> set[bytes]:
    return {primary_key_bytes(d.canonical(key)) for summary in summaries for key in summary["keys"]}


def _batches(replacements: Iterable[Replacement]) -> Iterator[list[Replacement]]:
    batch, size = [], 0
    for one in replacements:
        batch.append(one)
        if (size := size + one.size) >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
