"""Projection pushdown: decodes only the fields of a stored row that a query reads.

If the fields that a function reads cannot be determined, all are decoded. A typed decoder skips the other fields
of a small row. The fields of a large row, and paths within them, come from `model/lazy_row`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import repeat
from typing import Any, Final, TypedDict

import msgspec

from rewinddb.model import datum as d
from rewinddb.model.index_function import Decode, Fields
from rewinddb.model.lazy_row import LENGTH, MAX_PATHS, FieldPath, LazyRow, PathTree, lazy_row, path_tree
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.reql.runtime.values import Func
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import MISSING, Parameter
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import NAMES_FIELDS

NO_FIELDS: Final[Fields] = frozenset()
MIN_PARTIAL_ROWS: Final = 48  # planning a partial decoding can cost as much as decoding some rows
MIN_PARTIAL_BYTES: Final = 32 << 10  # of a chunk with fewer rows
MIN_LAZY_SCAN_BYTES: Final = 16 << 10  # skipping the members of a shorter row costs little more than caching them
MIN_MEMBER_BYTES: Final = 128  # on average; locating smaller members costs nearly as much as decoding them
_ROW: Final = (int(Term.VAR), int(Term.IMPLICIT_VAR))
_FIELD_ACCESS: Final = (int(Term.BRACKET), int(Term.GET_FIELD))
_ELEMENT_ACCESS: Final = (int(Term.BRACKET), int(Term.NTH))


class _ReadsWholeRow(Exception):
    """The function does more with its row than getting fields by name."""


class _FieldsWithPaths(frozenset[str]):
    """The fields that a function reads, with its paths into them. A position in a path may be a `Parameter`."""

    paths: list[tuple[Any, ...]]


def fields_read(func: Func, at: int = 0, arity: int = 1) -> Fields | None:
    """Returns the fields that a function of `arity` arguments reads from argument `at`; None for all or unknown."""
    if not func.slots and func.arity == 0:
        return NO_FIELDS
    raw, body = func.raw, func.compiled_body
    if len(func.slots) != arity or raw.__class__ is not list or raw[:1] != [Term.FUNC]:
        return None
    if body is None or arity != 1:
        return _fields_in(raw, at)
    if body.fields is MISSING:
        body.fields = _fields_in(raw, at)
    fields: Fields | None = body.fields
    return fields


def paths_read(func: Func) -> list[FieldPath] | None:
    """Returns the paths that a function of one row reads, such as ("a", "b") for `row["a"]["b"]`; None for all."""
    fields = fields_read(func)
    if not isinstance(fields, _FieldsWithPaths):
        return None if fields is None else []
    return [_resolved(path, func.env.params) for path in fields.paths] if len(fields.paths) <= MAX_PATHS else None


def _resolved(path: tuple[Any, ...], parameters: Sequence[Any]) -> FieldPath:
    """Fills in the literals of a path. It ends before one that is not a position from the start of an array."""
    steps = []
    for step in path:
        if step is not LENGTH and step.__class__ is not str:
            step = parameters[step[1]] if step.__class__ is Parameter else step
            if step.__class__ is not int or step < 0:
                break
        steps.append(step)
    return tuple(steps)


def tree_read(func: Func, row: LazyRow) -> PathTree | None:
    """Returns what a function reads of a row, or None if it needs all of it.

    That includes a row that lacks one of the fields: the error shows the row, and `default` can return its message.
    """
    paths = paths_read(func)
    tree = None if paths is None else path_tree(paths)
    return tree if tree is not None and tree.keys() <= row.members.keys() else None


def _fields_in(raw: list[Any], at: int) -> Fields | None:
    try:
        variables, body = raw[1]
        found: list[tuple[Any, ...]] = []
        _walk(body, variables[1][at], found)
    except (_ReadsWholeRow, LookupError, TypeError, ValueError):
        return None
    fields = _FieldsWithPaths(path[0] for path in found)
    fields.paths = found
    return fields


def _walk(raw: Any, variable: Any, found: list[tuple[Any, ...]], steps: tuple[Any, ...] = ()) -> None:
    """Collects the paths read from the row, also in nested functions. Only `steps` are read of this term's value."""
    kind = raw.__class__
    if kind is dict:
        for value in raw.values():
            _walk(value, variable, found)
        return
    if kind is not list:
        if kind is str or kind is int or kind is float or kind is bool or raw is None or isinstance(raw, list):
            return  # a literal or a Parameter
        raise _ReadsWholeRow
    term, arguments = raw[0], raw[1] if len(raw) > 1 else []
    if term in _ROW:
        if term == Term.IMPLICIT_VAR or arguments[0] == variable:
            raise _ReadsWholeRow
        return
    if term == Term.DATUM:
        return
    if (
        has_trait(term, NAMES_FIELDS)
        and arguments.__class__ is list
        and is_row(arguments[0], variable)
        and len(raw) == 2
    ):
        names = arguments[1:]
        if any(name.__class__ is not str for name in names):
            raise _ReadsWholeRow
        found += [(name, *steps) if term in _FIELD_ACCESS else (name,) for name in names]
        return
    if len(raw) == 2 and arguments.__class__ is list and (inner := _steps_into(term, arguments, steps)):
        _walk(arguments[0], variable, found, inner)
        return
    for part in raw[1:]:
        for value in part.values() if part.__class__ is dict else part:
            _walk(value, variable, found)


def _steps_into(term: Any, arguments: list[Any], steps: tuple[Any, ...]) -> tuple[Any, ...]:
    """Returns the path that a term reads of its first argument, if its other argument is a literal. Else empty."""
    if len(arguments) != 2:
        return (LENGTH,) if term == Term.COUNT and len(arguments) == 1 else ()
    kind = arguments[1].__class__
    is_step = term in _FIELD_ACCESS if kind is str else term in _ELEMENT_ACCESS and kind in (int, Parameter)
    return (arguments[1], *steps) if is_step else ()


def is_row(raw: Any, variable: Any) -> bool:
    """Whether a raw term is the function's row: `r.row`, or the variable with this ID."""
    if raw.__class__ is not list or raw[0] not in _ROW:
        return False
    return bool(raw[0] == Term.IMPLICIT_VAR or raw[1][0] == variable)


class PartialRows:
    """Rows that may be only partially decoded, with their JSON texts."""

    __slots__ = ("_by_id", "rows", "texts")

    def __init__(self, rows: list[Any], texts: Sequence[bytes]) -> None:
        self.rows = rows
        self.texts = texts
        self._by_id: dict[int, bytes] | None = None

    def text_of(self, row: Any) -> bytes | None:
        """Returns the text of one of these rows, or None for any other object."""
        if self._by_id is None:
            self._by_id = dict(zip(map(id, self.rows), self.texts, strict=True))
        return self._by_id.get(id(row))


def is_worth_partial_decoding(texts: Sequence[bytes]) -> bool:
    return len(texts) >= MIN_PARTIAL_ROWS or sum(map(len, texts)) >= MIN_PARTIAL_BYTES


def decode_all(texts: Sequence[bytes]) -> list[Any]:
    return list(map(d.loads, texts))


def decode_without(texts: Sequence[bytes], names: Sequence[str]) -> list[Any]:
    """Decodes rows, but may skip these fields. It does in large rows, if they are most of the first."""
    first = _sample_row(texts[0]) if names else None
    if first is None or 2 * _bytes_of(first, names) < len(first.text):
        return decode_all(texts)
    return [d.loads(text if (row := lazy_row(text)) is None else row.replaced(names)) for text in texts]


def path_decoder(tree: PathTree, required: Fields) -> Decode:
    """Like `decoder`, but within large fields it decodes only these paths, of rows that have the `required` fields."""
    decode_fields = decoder(frozenset(tree))
    entered = [name for name, inner in tree.items() if inner is not None]

    def decode_one(text: bytes) -> Any:
        row = lazy_row(text)
        return row.read(tree) if row is not None and required <= row.members.keys() else decode_fields([text])[0]

    def decode_paths(texts: Sequence[bytes]) -> list[Any]:
        first = _sample_row(texts[0]) if texts else None
        if first is None or 4 * _bytes_of(first, entered) < len(first.text):
            return decode_fields(texts)
        return list(map(decode_one, texts))

    return decode_paths if entered else decode_fields


def _sample_row(text: bytes) -> LazyRow | None:
    """Returns the first row of a chunk, unless splitting such rows would slow a scan that reads each only once."""
    row = lazy_row(text)
    return row if row is not None and len(row.members) * MIN_MEMBER_BYTES <= len(text) else None


def _bytes_of(row: LazyRow, names: Iterable[str]) -> int:
    return sum(map(len, map(row.members.get, names, repeat(b""))))


@lru_cache(maxsize=512)
def decoder(fields: Fields) -> Decode:
    """Returns a function that decodes only these fields of rows."""
    if not fields:
        return lambda texts: [{} for _ in texts]
    if not all(map(str.isascii, fields)):
        return decode_all  # msgspec confuses non-ASCII names with the empty name
    # The names come from a query. TypedDict's functional form accepts that, but a type checker cannot.
    shape = TypedDict("shape", dict.fromkeys(sorted(fields), Any), total=False)  # type: ignore[misc]
    decode = msgspec.json.Decoder(shape).decode
    tree = dict.fromkeys(fields)

    def decode_large(text: bytes) -> Any:
        row = lazy_row(text)
        return decode(text) if row is None else row.read(tree)

    def decode_fields(texts: Sequence[bytes]) -> list[Any]:
        try:
            if texts and len(texts[0]) >= MIN_LAZY_SCAN_BYTES and skips_most(texts[0], fields):
                return list(map(decode_large, texts))
            return list(map(decode, texts))
        except UNDECODABLE:
            return decode_all(texts)

    return decode_fields


def skips_most(text: bytes, fields: Fields) -> bool:
    """Whether the offsets of rows like this one save more time than they take to find."""
    row = _sample_row(text) if len(fields) <= MAX_PATHS else None
    return row is not None and 2 * _bytes_of(row, fields) < len(text)
