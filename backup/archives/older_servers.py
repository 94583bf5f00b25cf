"""Creates and compares indexes across server versions.

RethinkDB has write hooks since 2.4, and accepts serialized index functions only from its own or earlier versions.
RewindDB uses the 2.4 format, so older servers get the function as a ReQL term instead.
"""

from __future__ import annotations

from typing import Any, Final

import orjson

from rewinddb.backup.driver_link import MARK, Session, in_place_of_mark, r
from rewinddb.model.function_blob import decode_index_function
from rewinddb.model.pseudo_binary import binary_bytes

_SINCE: Final = (2, 4)

Version = tuple[int, ...]


def has_write_hooks(version: Version) -> bool:
    return version >= _SINCE


def create_index(
    session: Session, what: str, table: Any, name: str, function: dict[str, Any], version: Version
) -> None:
    """Creates an index from a `function` as `index_status` returns it. Raises ToolFailed."""
    if version >= _SINCE:
        session.run(what, table.index_create(name, r.expr(function)))
        return
    stored = decode_index_function(binary_bytes(function))
    query = table.index_create(name, MARK, multi=stored.multi, geo=stored.geo)
    session.run(what, query, **in_place_of_mark(orjson.dumps(stored.func_term()).decode()))
