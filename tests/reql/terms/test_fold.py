"""`fold` decodes only the fields that it reads, with the same results and errors as on whole rows."""

from typing import Any

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlError

ROWS = [{"id": n, "a": n, "b": "x", **({"c": 1} if n != 150 else {})} for n in range(200)]


def outcome(run: Any, query: Any) -> Any:
    try:
        return run(query)
    except ReqlError as error:
        return type(error).__name__, error.message


@pytest.mark.parametrize(
    "folded",
    [
        lambda rows: rows.fold(0, lambda total, row: total + row["a"]),
        lambda rows: rows.fold(0, lambda total, row: total + row["c"]),
        lambda rows: rows.fold({}, lambda last, row: row),
        lambda rows: rows.filter(r.row["a"] > 3).fold(0, lambda total, row: total + row["c"]),
        lambda rows: rows.limit(170).fold(0, lambda total, row: total + row["c"]),
        lambda rows: rows.fold(0, lambda total, row: total + row["a"], emit=lambda old, row, new: [new, row["b"]]),
        lambda rows: rows.fold(0, lambda total, row: total + row["a"], emit=lambda old, row, new: [row["c"]]),
        lambda rows: rows.fold(0, lambda total, row: total + 1, emit=lambda old, row, new: [row]),
    ],
)
def test_fold_of_a_table_matches_fold_of_an_array(run: Any, table: Any, folded: Any) -> None:
    table("t", ROWS)
    assert outcome(run, folded(r.table("t").order_by(index="id"))) == outcome(run, folded(r.expr(ROWS)))
