"""Parses the JSON text of a query and validates its envelope: [type], [type, term] or [type, term, optargs].

A large query is nearly always one term with a long array, such as an insert, and is parsed in chunks. orjson builds a
tree of the whole text besides the Python objects, so a 60 MB insert would briefly need another 60 MB. A query of
very many terms is parsed by `dense_json`.

Invariant: parsing in chunks gives the same result or error as `orjson.loads` on the whole text.
"""

import json
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec
import orjson

from rewinddb.model.errors import ReqlClientError, ReqlResourceLimitError
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.reql.syntax.dense_json import container_count, is_dense, loads_dense
from rewinddb.reql.syntax.ids import Term

START: Final = 1
CONTINUE: Final = 2
STOP: Final = 3
NOREPLY_WAIT: Final = 4
SERVER_INFO: Final = 5

UNPARSEABLE: Final = "Client is buggy (failed to deserialize query)."

LONG_QUERY_BYTES: Final = 512 << 10  # a shorter one is parsed within 50 ms, whatever it holds
MANY_CONTAINERS: Final = 100_000
LARGE_QUERY_BYTES: Final = 4 << 20
CHUNK_BYTES: Final = 256 << 10
MAX_CONTAINERS: Final = 4_000_000
"""Maximum arrays and objects per query. Each takes ten times as long to parse as a number."""


class _Array(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """[id, [...]]: the wire form of an array."""

    term: msgspec.Raw
    items: list[msgspec.Raw]


class _Arguments(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    first: msgspec.Raw
    array: _Array


class _Term(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """[id, [first argument, array], optargs]"""

    term: msgspec.Raw
    arguments: _Arguments
    optargs: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET


class _Query(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    kind: msgspec.Raw
    term: _Term
    optargs: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET


decode_array_query: Final = msgspec.json.Decoder(_Query).decode


def never_yield() -> None:
    """A no-op `maybe_yield`, for callers that cannot yield."""


def parse_query(body: bytes, maybe_yield: Callable[[], object] = never_yield) -> list[Any]:
    """Parses a query into [type, term, optargs], omitting absent parts. Validates the envelope but not the term.

    Args:
        maybe_yield: Called periodically while a large query is parsed.

    Raises:
        ReqlClientError: The query is malformed. The message is RethinkDB's.
        ReqlResourceLimitError: The JSON is nested too deeply.
    """
    try:
        query = orjson.loads(body) if len(body) < LONG_QUERY_BYTES else loads_large(body, maybe_yield)
    except orjson.JSONDecodeError as error:
        if "depth" not in str(error) and "ecursion" not in str(error):
            raise ReqlClientError(UNPARSEABLE) from None
        query = _parse_deep(body)
    is_list = query.__class__ is list
    if is_list and len(query) == 3 and query[0].__class__ is int and query[0] == START and query[2].__class__ is dict:
        return query  # type: ignore[no-any-return]  # the usual shape
    problem = _shape_problem(query)
    if problem:
        raise ReqlClientError(f"Server could not parse query: {problem}")
    assert isinstance(query, list)
    return query


def _parse_deep(body: bytes) -> Any:
    """Parses JSON nested beyond orjson's 1024 levels, as in long chains such as r.expr(1).add(1).add(1)..."""
    try:
        query = json.loads(body, parse_constant=_reject_constant)
        json.dumps(query, ensure_ascii=False).encode()  # raises for invalid Unicode, as orjson does
    except RecursionError:
        raise ReqlResourceLimitError("Query is nested too deeply.") from None
    except ValueError:
        raise ReqlClientError(UNPARSEABLE) from None
    return query


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is not valid JSON")


def _shape_problem(query: object) -> str:
    if not isinstance(query, list):
        return f"Expected a query to be an array, but found {_json_type(query)}."
    if not 1 <= len(query) <= 3:
        return f"Expected 1 to 3 elements in the top-level query, but found {len(query)}."
    kind = query[0]
    if isinstance(kind, bool) or not isinstance(kind, int | float):
        return f"Expected a query type as a number, but found {_json_type(kind)}."
    if not START <= kind <= SERVER_INFO or kind != int(kind):
        return f"Unrecognized QueryType: {int(kind)}."
    query[0] = int(kind)
    if len(query) == 3 and not isinstance(query[2], dict):
        return f"Expected global optargs as an object, but found {_json_type(query[2])}."
    if kind == START and len(query) < 2:
        return "Expected a term to run, but found none."
    return ""


def _json_type(value: object) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, bool):
        return "BOOL"
    if isinstance(value, int | float):
        return "NUMBER"
    if isinstance(value, str):
        return "STRING"
    return "ARRAY" if isinstance(value, list) else "OBJECT"


def loads_large(body: bytes, maybe_yield: Callable[[], object] = never_yield) -> Any:
    """Decodes the query's JSON, yielding between chunks.

    Raises orjson.JSONDecodeError, or ReqlResourceLimitError for too many arrays and objects.
    """
    containers = container_count(body)
    if containers > MAX_CONTAINERS:
        raise ReqlResourceLimitError(f"The query has more than {MAX_CONTAINERS} arrays and objects.")
    if containers > MANY_CONTAINERS and is_dense(len(body), containers):
        return loads_dense(body.strip(b" \t\r\n"), maybe_yield)
    return orjson.loads(body) if len(body) < LARGE_QUERY_BYTES else _loads_rows(body, maybe_yield)


def _loads_rows(body: bytes, maybe_yield: Callable[[], object]) -> Any:
    """Decodes the array of a query such as an insert in chunks."""
    try:
        query = decode_array_query(body)
    except UNDECODABLE:  # another shape, or invalid JSON
        parsed = orjson.loads(body)
        maybe_yield()
        return parsed
    term = query.term
    first, array = term.arguments.first, term.arguments.array
    outer = [
        _loads(term.term),
        [_loads(first), [_loads(array.term), _decode_items(array.items, len(body), maybe_yield)]],
    ]
    if term.optargs is not msgspec.UNSET:
        outer.append(_loads(term.optargs))
    parsed = [_loads(query.kind), outer]
    if query.optargs is not msgspec.UNSET:
        parsed.append(_loads(query.optargs))
    return parsed


def _loads(text: msgspec.Raw) -> Any:
    return orjson.loads(memoryview(text))


def _decode_items(texts: list[msgspec.Raw], size: int, maybe_yield: Callable[[], object]) -> list[Any]:
    """Decodes the items of an array in chunks of about `CHUNK_BYTES`."""
    out: list[Any] = []
    count = max(1, len(texts) * CHUNK_BYTES // size)
    for at in range(0, len(texts), count):
        out += orjson.loads(b"[%b]" % b",".join(texts[at : at + count]))
        maybe_yield()
    return out


def iter_terms(raw: Any) -> Iterator[list[Any]]:
    """Yields all terms of a raw term tree, without descending into literals."""
    stack = [raw]
    while stack:
        raw = stack.pop()
        if raw.__class__ is dict:
            stack += raw.values()
        elif raw.__class__ is list and raw:
            if raw[0].__class__ is int or raw[0].__class__ is float:
                yield raw
                if raw[0] == Term.DATUM:
                    continue
            for part in raw[1:]:
                if part.__class__ is list:
                    stack += part
                elif part.__class__ is dict:
                    stack += part.values()
