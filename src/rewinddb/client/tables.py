"""Tables whose rows have a Python type."""

from typing import Any, Final

from rethinkdb import ast

KEEPS_ROWS: Final = frozenset(
    {
        *(ast.Get, ast.GetAll, ast.GetIntersecting, ast.Between, ast.Filter, ast.HasFields, ast.OrderBy),
        *(ast.Limit, ast.Skip, ast.Slice, ast.Sample, ast.Nth, ast.Min, ast.Max),
    }
)
"""The terms that return unchanged rows of their first argument. The stubs keep the type through the same ones."""


class TypedTable(ast.Table):  # type: ignore[misc]
    row_type: Any


def table[Row](name: str, row_type: type[Row], *, db: str | None = None) -> ast.Table[Row]:
    """Like `r.table`, but a client returns its rows as `row_type`: a dataclass, TypedDict, struct or Pydantic model."""
    term = TypedTable(name) if db is None else TypedTable(ast.DB(db), name)
    term.row_type = row_type
    return term


def source_of_rows(query: Any) -> Any:
    """Returns the innermost term whose unchanged row or rows a query returns."""
    while type(query) in KEEPS_ROWS or _selects_by_number(query):
        query = query._args[0]
    return query


def _selects_by_number(query: Any) -> bool:
    """`rows[0]` is a row, and `rows["name"]` is not."""
    return type(query) is ast.Bracket and type(getattr(query._args[1], "data", None)) is int
