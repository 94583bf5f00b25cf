"""Writes the commands that reverse changes to the catalog, for `writes` and for the report of an undo."""

import json
import shlex

from rewinddb.history.queries.catalog_leftovers import Leftover
from rewinddb.model.log.catalog_changes import CREATED, DATABASE, DROPPED, INDEX, RESTORED, TABLE, WRITE_HOOK
from rewinddb.model.table_definition import SCHEMA
from rewinddb.reql.syntax.driver_syntax import PYTHON


def undrop_command(name: str, log_index: int, *flags: str) -> str:
    options = ["--drop", str(log_index), *flags]
    return shlex.join(["rewinddb", "undrop", *([*options, "--", name] if name.startswith("-") else [name, *options])])


def describe_leftover(left: Leftover) -> str:
    """Says that a change remains after an undo, and how to reverse it."""
    if left.what in (WRITE_HOOK, SCHEMA):
        subject = f"the {left.what} of {left.name}"
    else:
        subject = (
            f"the {left.what} {left.name}" if left.what in (DATABASE, TABLE, INDEX) else f"{left.name} in {left.what}"
        )
    return f"The selected queries also {left.change} {subject}, which an undo does not revert. {_advice(left)}"


def _advice(left: Leftover) -> str:
    if left.what in (DATABASE, TABLE) and left.change in (DROPPED, RESTORED):
        flags = ["--replace"] if left.change == RESTORED else []
        return f"`{undrop_command(left.name, left.log_index, *flags)}` brings it back."
    if left.what == DATABASE:
        if left.change == CREATED:
            return f"`{_query(f'r.db_drop({json.dumps(left.name)})')}` drops it."
        return f"`{_query('r.db_list()', left.log_index)}` shows the earlier names."
    if left.table is None:
        rows = f'r.db("rethinkdb").table({json.dumps(left.what)})'
        return f"Check it with `{_query(rows)}`, and correct it there."
    database, name = map(json.dumps, left.table)
    table = f"r.db({database}).table({name})"
    if left.what == INDEX:
        index = left.name.split(".", 2)[2]
        if left.definition is not None:
            return f"`{_query(PYTHON.create_index(left.table, index, left.definition))}` creates it again."
        if left.change == CREATED:
            return f"`{_query(f'{table}.index_drop({json.dumps(index)})')}` drops it."
    elif left.change == CREATED:
        reversal = {
            TABLE: f"r.db({database}).table_drop({name})",
            WRITE_HOOK: f"{table}.set_write_hook(None)",
            SCHEMA: f'{table}.config().update({{"schema": None}})',
        }[left.what]
        return f"`{_query(reversal)}` removes it."
    if left.config:
        return f"`{_query(f'{table}.config().update({json.dumps(left.config)})')}` reverses that."
    database, name = map(json.dumps, left.name.split(".")[:2])
    method = {INDEX: "index_status", WRITE_HOOK: "get_write_hook"}.get(left.what, "info")
    return f"`{_query(f'r.db({database}).table({name}).{method}()', left.log_index)}` shows the earlier definition."


def _query(text: str, before_index: int | None = None) -> str:
    past = [] if before_index is None else ["--at", f"index:{before_index - 1}"]
    return shlex.join(["rewinddb", "query", text, *past])
