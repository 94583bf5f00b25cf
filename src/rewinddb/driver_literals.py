"""Replaces the driver's `expr`, which turns Python values into terms, when imported.

The driver makes a term of every field, which is most of the cost of an insert. Here a dict or a list becomes one term
that holds a copy of it in its wire form. The terms of its parts are made only if something asks for them, as the
driver's printer does.

The driver also takes whatever is iterable for an array, and so stores a Pydantic model as a list of pairs. Here such an
object stays a `Datum`, which `rewinddb.client.values` converts.

Invariant: for the values that the driver supports, the query's text is the same as without this module.
"""

from collections.abc import Mapping
from datetime import date
from enum import Enum
from functools import cached_property
from types import MappingProxyType
from typing import Any, Final

from rethinkdb import ast, r
from rethinkdb.errors import ReqlDriverCompileError

MAX_EXACT_INTEGER: Final = 2**53  # ReQL's numbers are doubles
NESTING_DEPTH: Final = 20  # the driver's default
MAKE_ARRAY: Final = ast.MakeArray.term_type

_ALWAYS_EXACT: Final = frozenset({str, bool, type(None)})
_MODEL_MARKS: Final = ("__dataclass_fields__", "__struct_fields__", "__pydantic_fields__")
_driver_expr: Final = ast.expr


class Scalar(ast.Datum):  # type: ignore[misc]
    """A `Datum` that JSON carries exactly."""

    _args = ()
    optargs: Mapping[str, Any] = MappingProxyType({})

    def __init__(self, data: Any) -> None:
        self.data = data


class Object(ast.MakeObj):  # type: ignore[misc]
    def __init__(self, wire: dict[str, Any]) -> None:
        self._args: list[Any] = []
        self._wire = wire

    @cached_property
    def optargs(self) -> dict[str, Any]:
        return {name: _from_wire(value) for name, value in self._wire.items()}

    def build(self) -> Any:
        return vars(self).get("optargs", self._wire)  # whoever has asked for the terms may have changed them


class Array(ast.MakeArray):  # type: ignore[misc]
    def __init__(self, wire: list[Any]) -> None:
        self.optargs: dict[str, Any] = {}
        self._items = wire[1]

    @cached_property
    def _args(self) -> list[Any]:
        return [_from_wire(item) for item in self._items]

    def build(self) -> Any:
        return [MAKE_ARRAY, vars(self).get("_args", self._items)]


def expr(val: Any, nesting_depth: int = NESTING_DEPTH) -> Any:
    """Converts a Python value into a term."""
    if type(nesting_depth) is not int or nesting_depth <= 0:
        return _driver_expr(val, nesting_depth)  # which has the errors
    kind = type(val)
    if kind in _ALWAYS_EXACT or ((kind is int or kind is float) and abs(val) <= MAX_EXACT_INTEGER):
        return Scalar(val)
    if isinstance(val, ast.RqlQuery):
        return val
    if kind is dict:
        return Object(to_wire(val, nesting_depth))
    if kind is list or kind is tuple:
        return Array(to_wire(val, nesting_depth))
    if kind is set or kind is frozenset:  # in a fixed order, so that another process can repeat the query under its key
        return Array(to_wire(sorted(val, key=repr), nesting_depth))
    if kind is bytearray or kind is memoryview:
        return ast.Binary(bytes(val))
    if kind is date or isinstance(val, Enum) or any(hasattr(kind, mark) for mark in _MODEL_MARKS):
        return ast.Datum(val)
    return _driver_expr(val, nesting_depth)


def to_wire(value: Any, depth: int = NESTING_DEPTH) -> Any:
    """Copies a value into its form in a query. Each part that JSON cannot carry exactly becomes a term.

    For example, `{"a": [1, b""]}` becomes `{"a": [MAKE_ARRAY, [1, Binary(b"")]]}`.
    """
    kind = type(value)
    if kind is int or kind is float:
        return value if abs(value) <= MAX_EXACT_INTEGER else ast.Datum(value)
    if kind is not dict and kind is not list and kind is not tuple:
        return value if kind in _ALWAYS_EXACT else expr(value, depth)
    if depth <= 1 and value:
        raise ReqlDriverCompileError("Nesting depth limit exceeded.")
    if kind is not dict:
        return [MAKE_ARRAY, [item if type(item) is str else to_wire(item, depth - 1) for item in value]]
    fields = value.copy()
    for name, item in value.items():
        if not isinstance(name, str):
            raise ReqlDriverCompileError("Object keys must be strings.")
        if type(item) not in _ALWAYS_EXACT:
            fields[name] = to_wire(item, depth - 1)
    return fields


def _from_wire(wire: Any) -> Any:
    if isinstance(wire, dict):
        return Object(wire)
    return Array(wire) if isinstance(wire, list) else expr(wire)


def _init_term(self: Any, *args: Any, **optargs: Any) -> None:
    """Does what the driver does, with fewer calls."""
    self._args = [one if isinstance(one, ast.RqlQuery) else ast.expr(one) for one in args]
    self.optargs = {name: ast.expr(value) for name, value in optargs.items()} if optargs else optargs


ast.expr = r.expr = expr
ast.RqlQuery.__init__ = _init_term
