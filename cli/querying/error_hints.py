"""Adds the remedy to the errors of a query that is in another language, or whose table is elsewhere or dropped."""

import re
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final

from rethinkdb.ast import DB, Datum, Table, TableDrop, TableDropTL
from rethinkdb.errors import ReqlOpFailedError

from rewinddb.cli.options import same_server
from rewinddb.cli.querying.javascript_forms import python_forms
from rewinddb.cli.querying.query_session import QuerySession
from rewinddb.cli.querying.scripts.parser import SYNTAX_HINT
from rewinddb.cli.table_hints import KnownNames, format_suggestion, namesakes
from rewinddb.model.errors import RewindError
from rewinddb.model.selection import SYSTEM_DATABASE, TableName

MAX_REPLACEMENTS: Final = 8
RECENT_DROPS: Final = "-1d"  # a mistyped name should not cost a search of the whole log
_SQL: Final = re.compile(r"\s*select\s.*?\bfrom\s+(?:(\w+)\.)?(\w+)", re.IGNORECASE | re.DOTALL)
_EXPLORE_HINT: Final = "To run JavaScript, use the console's page Explore."
_CHAIN_HINT: Final = "Queries have the Python driver's syntax: put a chain that spans lines in parentheses."


@contextmanager
def explaining_errors(session: QuerySession, text: str, use_command: str) -> Iterator[None]:
    """`use_command` is what selects a database when its name follows."""
    try:
        yield
    except RewindError as error:
        if SYNTAX_HINT in error.hint:
            error.hint = error.hint.replace(SYNTAX_HINT, dialect_hint(text, session.names) or SYNTAX_HINT)
        elif hint := _table_hint(error, session, use_command) or dialect_hint(text, session.names):
            error.message += f"\n{hint}"  # below the driver's line of carets
        elif isinstance(error.__cause__, IndentationError) and re.search(r"^\s+\.\w", text, re.MULTILINE):
            error.hint += f" {_CHAIN_HINT}"
        raise


def dialect_hint(text: str, variables: Collection[str] = ()) -> str:
    """Says how to write SQL or JavaScript in Python. Returns "" if the text shows no sign of either."""
    if sql := _SQL.match(text):
        start = f'r.db("{sql[1]}")' if sql[1] else "r"
        return f'Queries are ReQL in Python, not SQL. This reads ten rows: {start}.table("{sql[2]}").limit(10)'
    forms = list(dict(python_forms(text, variables)).items())[:MAX_REPLACEMENTS]
    replaced = ", ".join(f"`{python}` for `{typed}`" for typed, python in forms if python)
    omitted = ", ".join(f"`{typed}`" for typed, python in forms if not python)
    steps = "; ".join(f"{verb} {what}" for verb, what in (("write", replaced), ("omit", omitted)) if what)
    return steps and f"Queries have the Python driver's syntax: {steps}. {_EXPLORE_HINT}"


def _table_hint(error: RewindError, session: QuerySession, use_command: str) -> str:
    """Records in `error` the table or database that the query did not find, and says where it is."""
    name, known = _blamed_name(error.__cause__, session.db), KnownNames(session.list_names, RECENT_DROPS)
    if name is None or name.database == SYSTEM_DATABASE or not known.existing or name in known.existing:
        return ""
    error.unknown_name = str(name)
    if name in known.dropped:
        return f"`{name}` was dropped. `{same_server('undrop', name)}` restores it."
    if tables := namesakes(name, known.existing):
        db, table = tables[0]
        return f'{format_suggestion(tables)} Write r.db("{db}").table("{table}"), or use `{use_command} {db}`.'
    if tables := namesakes(name, known.dropped):
        return f"{format_suggestion(tables[:1])} It was dropped. `{same_server('undrop', tables[0])}` restores it."
    return ""


def _blamed_name(cause: BaseException | None, default_db: str) -> TableName | None:
    """Returns the table or database to which the backtrace of a failed query points, if its name is a literal."""
    if not isinstance(cause, ReqlOpFailedError) or not hasattr(cause, "query_printer"):
        return None
    parent, term = None, cause.query_printer.root
    for frame in cause.frames:
        parent, term = term, term.optargs[frame] if isinstance(frame, str) else term._args[frame]
    if isinstance(term, DB) and isinstance(parent, Table):
        term = parent
    if not isinstance(term, DB | Table | TableDrop | TableDropTL):
        return None
    parts = [part._args[0] if isinstance(part, DB) else part for part in term._args]
    names = [part.data for part in parts if isinstance(part, Datum) and isinstance(part.data, str)]
    if len(names) != len(parts):
        return None
    return TableName(names[0]) if isinstance(term, DB) else TableName(*[default_db, *names][-2:])
