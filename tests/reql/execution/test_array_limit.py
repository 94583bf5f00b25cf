"""`array_limit` applies to every array that a query creates, including those in write results."""

from typing import Any

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlResourceLimitError

T = r.table("t")
SIX = dict.fromkeys("abcdef", 1)

ARRAYS = [
    (r.expr(SIX).pluck(*SIX), 6),
    (r.expr([SIX]).without(*SIX), 6),
    (r.expr([SIX]).has_fields(*SIX), 6),
    (r.expr([SIX]).with_fields(*SIX), 6),
    (r.expr(SIX).coerce_to("array"), 6),
    (r.expr({"a": 1}).coerce_to("array"), 2),
    (r.point(1, 2), 2),
    (r.polygon([0, 0], [0, 1], [1, 0]), 4),
    (r.db_list(), 2),
    (r.table_list(), 2),
]


@pytest.mark.parametrize(("query", "size"), ARRAYS, ids=range(len(ARRAYS)))
def test_array_over_the_limit_is_rejected(run: Any, table: Any, query: Any, size: int) -> None:
    table("t", [])
    table("u", [])
    run(query, array_limit=size)
    with pytest.raises(ReqlResourceLimitError, match=f"^Array over size limit `{size - 1}`"):
        run(query, array_limit=size - 1)


WRITES = {
    "update": T.update({"a": 1}, return_changes=True),
    "update of unchanged rows": T.update({}, return_changes="always"),
    "update that is not atomic": T.update({"a": r.random()}, non_atomic=True, return_changes=True),
    "replace": T.replace(lambda row: row.merge({"a": 1}), return_changes=True),
    "insert": T.insert(r.range(20).map(lambda n: {"id": [n]}), return_changes=True),
    "insert of what is there": T.insert(r.range(20).map(lambda n: {"id": n}), return_changes="always"),
    "delete": T.delete(return_changes=True),
    "for_each": T.for_each(lambda row: T.get(row["id"]).update({"a": 1}, return_changes=True)),
}


@pytest.mark.parametrize("name", WRITES)
def test_changes_are_truncated_with_a_warning(run: Any, table: Any, name: str) -> None:
    table("t", [{"id": at} for at in range(20)])
    answer = run(WRITES[name], array_limit=5)
    assert len(answer["changes"]) == 5
    assert answer["warnings"] == ["Too many changes, array truncated to 5."]
    assert sum(answer[counter] for counter in ("replaced", "unchanged", "inserted", "deleted", "errors")) == 20


def test_limit_applies_to_warnings(run: Any, table: Any) -> None:
    table("t", [])
    insert = T.insert(r.range(3).map(lambda n: {"n": n}), return_changes=True)
    assert run(insert, array_limit=2)["warnings"] == [
        "Too many changes, array truncated to 2.",
        "Too many generated keys (3), array truncated to 2.",
    ]
    with pytest.raises(ReqlResourceLimitError, match=r"^Warnings would exceed array size limit 1;"):
        run(insert, array_limit=1)
