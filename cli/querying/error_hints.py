"""Adds the remedy to the errors of a query that is in another language, or that runs in the wrong database."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from rethinkdb import r
from rethinkdb.ast import DB, Table

from rewinddb.cli.querying.query_session import QuerySession
from rewinddb.cli.querying.scripts.parser import SYNTAX_HINT
from rewinddb.cli.table_hints import format_suggestion, suggest_tables
from rewinddb.model.errors import RewindError

MAX_REPLACEMENTS: Final = 5
_SQL: Final = re.compile(r"\s*select\s.*?\bfrom\s+(?:(\w+)\.)?(\w+)", re.IGNORECASE | re.DOTALL)
_STRING: Final = r"""(?:"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*')"""
_JAVASCRIPT: Final = re.compile(
    rf"""(?P<arrow>(?:\b\w+|\([\w ,]*\))\ *=>|\bfunction\ *\([\w ,]*\))
    | (?<![\w.])(?P<row>r\.row|\w+)\((?P<field>{_STRING})\)
    | \.(?P<method>[a-z]+[A-Z]\w*|and|or|not)(?=\()
    | ,\ *(?P<option>\{{\ *index:\ *(?P<index>{_STRING})\ *\}})
    | \{{\ *(?P<key>[A-Za-z_]\w*):
    | {_STRING} | \#.*  # skipped, since their contents are not code
    """,
    re.VERBOSE,
)


@contextmanager
def explaining_errors(session: QuerySession, text: str, use_command: str) -> Iterator[None]:
    """`use_command` is what selects a database when its name follows."""
    try:
        yield
    except RewindError as error:
        if SYNTAX_HINT in error.hint:
            error.hint = error.hint.replace(SYNTAX_HINT, dialect_hint(text))
        elif tables := suggest_tables(error, session.list_names):
            db, _, table = tables[0].partition(".")
            remedy = f'Write r.db("{db}").table("{table}"), or use `{use_command} {db}`.'
            error.message += f"\n{format_suggestion(tables)} {remedy}"  # below the driver's line of carets
        raise


def dialect_hint(text: str) -> str:
    if sql := _SQL.match(text):
        start = f'r.db("{sql[1]}")' if sql[1] else "r"
        return f'Queries are ReQL in Python, not SQL. This reads ten rows: {start}.table("{sql[2]}").limit(10)'
    replacements = [f"`{python}` for `{typed}`" for typed, python in dict(_python_forms(text)).items()]
    if not replacements:
        return SYNTAX_HINT
    return f"Queries have the Python driver's syntax: write {', '.join(replacements[:MAX_REPLACEMENTS])}."


def _python_forms(text: str) -> Iterator[tuple[str, str]]:
    """Yields each piece of JavaScript with its equivalent. A translation of the whole could change its meaning."""
    rows = {"r.row"}
    for found in _JAVASCRIPT.finditer(text):
        if found["arrow"]:
            names = re.findall(r"\w+", found["arrow"].removeprefix("function"))
            rows.update(names)
            yield found["arrow"], f"lambda {', '.join(names)}:"
        elif found["row"] in rows:
            yield found[0], f"{found['row']}[{found['field']}]"
        elif method := found["method"]:
            name = f"{method}_" if method.islower() else re.sub(r"([A-Z]+)", r"_\1", method).lower()
            if any(hasattr(owner, name) for owner in (r, DB, Table)):
                yield method, name
        elif found["option"]:
            yield found["option"], f"index={found['index']}"
        elif found["key"]:
            yield f"{found['key']}:", f'"{found["key"]}":'
