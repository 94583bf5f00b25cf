"""Replaces rows on another server without overwriting what an application has written there meanwhile.

Each write is a compare-and-swap: it carries a digest of the expected row, and the server changes the row only if that
still matches. Rescues and undos at a source write in this way.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from rewinddb.dump.driver_client import RAW_FORMATS, DriverSession, r
from rewinddb.migration.digest_queries import rows_with_keys
from rewinddb.migration.row_digests import row_digest
from rewinddb.model.selection import TableName
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes

BATCH_BYTES: Final = 4 << 20
GROUP_BYTES: Final = 128 << 10  # RethinkDB sends all new rows of a write to each shard that it involves


class Replacement(NamedTuple):
    """A write that stores `new` if the row is still `old`. Both are JSON texts, or None for no row."""

    key: bytes
    old: bytes | None
    new: bytes | None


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
        for batch in _batches(replacements, BATCH_BYTES):
            written |= written_keys(self._session.run(f"write to {self._name}", self.query(batch), **RAW_FORMATS))
        return written

    def query(self, batch: Sequence[Replacement]) -> Any:
        """Builds the query for a batch. Rows share writes, so that a disk is not synced for each."""
        existing = (one for one in batch if one.old is not None)
        writes = list(map(self._replace_group, _batches(existing, GROUP_BYTES)))
        if new := [one.new.decode() for one in batch if one.old is None and one.new is not None]:
            parsed = r.expr(new).map(lambda text: r.json(text))
            writes.append(self.table.insert(parsed, conflict=lambda key, old, new: old, **self.options))
        return r.expr(writes).map(lambda result: self._summary(result))

    def _replace_group(self, group: Sequence[Replacement]) -> Any:
        by_digest = {row_digest(one.old or b"").decode(): (one.new or b"null").decode() for one in group}

        def replaced(texts: Any, row: Any) -> Any:
            return r.uuid(row.to_json_string()).do(lambda old: r.branch(texts.has_fields(old), r.json(texts[old]), row))

        rows = rows_with_keys(self.table, (one.key for one in group))
        return r.expr(by_digest).do(lambda texts: rows.replace(lambda row: replaced(texts, row), **self.options))

    def _summary(self, result: Any) -> Any:
        """Reduces the result of a write to the changed `keys`, and its `first_error` or null."""
        changes = result["changes"].default([])
        keys = changes.map(lambda change: change["new_val"].default(change["old_val"])[self._primary_key])
        return {"keys": keys, "first_error": result["first_error"].default(None)}


def rows_by_key(rows: Iterable[bytes], primary_key: str) -> dict[bytes, bytes]:
    return {primary_key_bytes(d.loads(row)[primary_key]): row for row in rows}


def written_keys(summaries: Iterable[Any]) -> set[bytes]:
    """Returns the keys of the rows that were changed, given the result of a `ConditionalWriter.query`."""
    return {primary_key_bytes(d.canonical(key)) for summary in summaries for key in summary["keys"]}


def _batches(replacements: Iterable[Replacement], max_bytes: int) -> Iterator[list[Replacement]]:
    batch, size = [], 0
    for one in replacements:
        batch.append(one)
        if (size := size + len(one.new or b"")) >= max_bytes:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
