"""Applies `merge` and `without` to the large rows of a scan, and decodes only the fields that they read or set.

    t.merge(lambda row: {"m": row["n"] + 1}).without("body")

Here the operations get {"n": 1} in place of the row, and return {"m": 2, "n": 1}. If that is the query's result, the
other members of the row except `body` are copied into it as text. If a `pluck` follows, they are not needed at all.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from orjson import Fragment

from rewinddb.model.index_function import Fields
from rewinddb.model.values import datum as d
from rewinddb.model.values.json_size import check_size
from rewinddb.model.values.lazy_row import MAX_PATHS, LazyRow, lazy_row
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.partial_decoding import skips_most
from rewinddb.reql.runtime.read_paths import NO_FIELDS
from rewinddb.reql.streams.operations import Operation, Rows


class RowEdits(NamedTuple):
    """What a chain of operations does to the fields of each row.

    Attributes:
        required: The fields that functions read. A row that lacks one is decoded whole, since the error shows it.
        decoded: Those, the fields that are set, and those that a final `pluck` selects.
        dropped: The fields that are removed, or None if the result has only selected fields.
    """

    required: Fields
    decoded: Fields
    dropped: Fields | None

    def split(self, texts: Sequence[bytes]) -> tuple[list[LazyRow | None], Rows]:
        """Returns the source of each row, None for one that is decoded whole, and the input of the operations."""
        tree = dict.fromkeys(self.decoded)
        sources = [row if row and self.required <= row.members.keys() else None for row in map(lazy_row, texts)]
        return sources, [row.read(tree) if row else d.loads(text) for row, text in zip(sources, texts, strict=True)]

    def join(self, env: Env, sources: list[LazyRow | None], results: Rows) -> Rows:
        """Adds the untouched members. A limited scan may have results only for its first rows."""
        if self.dropped is None:
            return results
        names = self.decoded | self.dropped
        joined: list[Any] = []
        for row, result in zip(sources, results, strict=False):
            if row is not None:
                text = row.replaced(names, d.dumps(result, env.pace))
                check_size(len(text))
                result = Fragment(text)
            joined.append(result)
        return joined


def edits_of(env: Env, operations: Sequence[Operation], sample: bytes, *, is_sent: bool) -> RowEdits | None:
    """Returns None unless the operations need only a small part of rows like `sample`.

    With `is_sent`, their results are only encoded, and may therefore be JSON text.
    """
    required = decoded = changed = NO_FIELDS
    dropped: Fields | None = NO_FIELDS
    for operation in operations:
        if operation.hides_missing_fields and not operation.keeps_rows and (selected := operation.reads()) is not None:
            decoded, dropped = decoded | selected, None
            break
        edit = operation.edit(env)
        if edit is None or not changed.isdisjoint(edit.reads):  # the field may be missing by then
            return None
        required, changed = required | edit.reads, changed | edit.changes
        if operation.drops() is None:
            decoded |= edit.reads | edit.changes
    else:
        if not is_sent:
            return None
        dropped = changed - decoded
    is_worthwhile = len(changed) <= MAX_PATHS and skips_most(sample, decoded)
    return RowEdits(required, decoded, dropped) if is_worthwhile else None
