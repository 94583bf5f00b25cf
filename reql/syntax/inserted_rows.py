"""Converts the rows of a bulk insert to their stored texts while its query is parsed.

Each row is decoded, encoded and freed while it is in the processor's cache. If all were decoded first, their objects
would take five times the memory, and scanning and freeing them would take as long as the rest of the insert.

Invariant: the query has the same result as with decoded rows. Anything unusual is left to `parse_query`.
"""

from collections.abc import Callable
from typing import Any, Final

import msgspec
import orjson

from rewinddb.model.errors import ReqlError
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.reql.syntax.dense_json import container_count
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import MAX_LITERAL_ITEMS, literal_row_text
from rewinddb.reql.syntax.query_parser import MAX_CONTAINERS, START, decode_array_query

MIN_QUERY_BYTES: Final = 64 << 10  # the objects of a shorter query stay in the cache
MAX_PART_BYTES: Final = 64 << 10  # of a row, or of the rest of the query, which are parsed without yielding
_INSERT_PREFIX: Final = b"[%d,[%d,[" % (START, Term.INSERT)


def split_inserted_rows(body: bytes, maybe_yield: Callable[[], object]) -> tuple[list[Any], list[bytes]] | None:
    """Returns the parsed query with an empty array, and the rows. None unless it is an insert of many literal rows."""
    if not body.startswith(_INSERT_PREFIX) or (len(body) > MAX_CONTAINERS and container_count(body) > MAX_CONTAINERS):
        return None
    try:
        query = decode_array_query(body)
        term, array = query.term, query.term.arguments.array
        empty = [Term.INSERT, [term.arguments.first, [Term.MAKE_ARRAY, []]], *filter(None, [term.optargs])]
        rest = msgspec.json.encode([START, empty, *filter(None, [query.optargs])])
        if bytes(array.term) != b"%d" % Term.MAKE_ARRAY or len(rest) > MAX_PART_BYTES or b'"array_limit"' in rest:
            return None
        texts = _row_texts(array.items, maybe_yield)
        return None if texts is None else (orjson.loads(rest), texts)
    except (*UNDECODABLE, ReqlError):
        return None


def _row_texts(items: list[msgspec.Raw], maybe_yield: Callable[[], object]) -> list[bytes] | None:
    if not 0 < len(items) <= MAX_LITERAL_ITEMS or max(map(len, items)) > MAX_PART_BYTES:
        return None
    texts, size = [], 0
    for item in items:
        if (text := literal_row_text(orjson.loads(memoryview(item)))) is None:
            return None
        texts.append(text)
        if (size := size + len(item)) > MAX_PART_BYTES:
            size = 0
            maybe_yield()
    return texts
