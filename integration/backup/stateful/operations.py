"""The writes of a history. There are few keys and values, so that different writes often produce equal rows."""

from collections.abc import Callable
from dataclasses import dataclass

from hypothesis import strategies as st
from rethinkdb import r

from integration.kit.cluster_clients import SLOW_ONE

KEYS = (1, 2)
TAGS = ("a", "b", "c")
FLAG, COUNTER, ARRAY = FIELDS = ("flag", "n", "tags")


def new_row(key):
    return {"id": key, FLAG: True, COUNTER: 0, ARRAY: ["a", "b"]}


@dataclass(frozen=True)
class Operation:
    """query(selection) is the ReQL; apply(key, row) returns the new row, where None stands for no row."""

    text: str
    query: Callable
    apply: Callable


def _update(text, in_reql, in_python):
    return Operation(
        text, lambda rows: rows.update(in_reql), lambda key, row: None if row is None else {**row, **in_python(row)}
    )


def _add(amount):
    """With one amount, the function is so slow for one row in five that it yields."""

    def in_reql(row):
        added = r.branch(row[COUNTER] % 5 == 0, SLOW_ONE, 1) if amount == 1 else amount
        return {COUNTER: row[COUNTER] + added}

    return _update(f"n += {amount}", in_reql, lambda row: {COUNTER: row[COUNTER] + amount})


def _append(tag):
    return _update(
        f"append {tag}", lambda row: {ARRAY: row[ARRAY].append(tag)}, lambda row: {ARRAY: [*row[ARRAY], tag]}
    )


def _remove(tag):
    return _update(
        f"remove {tag}",
        lambda row: {ARRAY: row[ARRAY].difference([tag])},
        lambda row: {ARRAY: [item for item in row[ARRAY] if item != tag]},
    )


TOGGLE = _update(
    "toggle flag",
    lambda row: {FLAG: row[FLAG].default(False).not_()},  # noqa: FBT003
    lambda row: {FLAG: not row.get(FLAG)},
)
UNSET = Operation(
    "unset flag",
    lambda rows: rows.update({FLAG: r.literal()}),
    lambda key, row: row and {name: value for name, value in row.items() if name != FLAG},
)
TOGGLE_AND_ADD = _update(
    "toggle flag, n += 1",
    lambda row: {FLAG: row[FLAG].default(False).not_(), COUNTER: row[COUNTER] + 1},  # noqa: FBT003
    lambda row: {FLAG: not row.get(FLAG), COUNTER: row[COUNTER] + 1},
)
DELETE = Operation("delete", lambda rows: rows.delete(), lambda key, row: None)
INSERT = Operation("insert", None, lambda key, row: row or new_row(key))

REPEATABLE = (_add(1), TOGGLE, _append("c"))
"""Operations that change a row every time."""

_THEMES = (
    [TOGGLE, TOGGLE, TOGGLE, UNSET],
    [_add(1), _add(-1)],
    [_remove("b"), _append("c"), _append("b")],
    [_remove("a"), _remove("b"), _remove("c"), _append("a"), _append("b"), _append("c")],
    [DELETE, INSERT],
)
_ANY = [operation for theme in _THEMES for operation in theme] + [INSERT] * 2

bursts = st.tuples(st.sampled_from([*_THEMES, _ANY]), st.sampled_from([1, 2, 3, 3, 4])).flatmap(
    lambda drawn: st.tuples(*[st.sampled_from(drawn[0])] * drawn[1])
)
"""A few operations, usually on the same field."""


def to_reql(operation, table, keys):
    if operation is INSERT:
        return table.insert([new_row(key) for key in keys])
    return operation.query(table.get(keys[0]) if len(keys) == 1 else table)
