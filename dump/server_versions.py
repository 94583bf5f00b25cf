"""Creates and compares indexes across server versions.

RethinkDB has write hooks since 2.4, and accepts serialized index functions only from its own or earlier versions.
RewindDB uses the 2.4 format, so older servers get the function as a ReQL term instead.
"""

from typing import Any, Final

import orjson

from rewinddb.dump.driver_client import PLACEHOLDER, DriverSession, r, substitute_placeholder
from rewinddb.model.rethinkdb.function_blob import decode_index_function
from rewinddb.model.values.pseudo_binary import binary_bytes

_RETHINKDB_2_4: Final = (2, 4)

ServerVersion = tuple[int, ...]


def has_write_hooks(version: ServerVersion) -> bool:
    return version >= _RETHINKDB_2_4


def create_index(
    session: DriverSession, action: str, table: Any, name: str, function: dict[str, Any], version: ServerVersion
) -> None:
    """Creates an index from a `function` as `index_status` returns it. Raises ToolFailed."""
    if version >= _RETHINKDB_2_4:
        session.run(action, table.index_create(name, r.expr(function)))
        return
    stored = decode_index_function(binary_bytes(function))
    query = table.index_create(name, PLACEHOLDER, multi=stored.multi, geo=stored.geo)
    session.run(action, query, **substitute_placeholder(orjson.dumps(stored.func_term()).decode()))
