"""Validation of `run` options, whether or not the query uses them."""

from typing import Any

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlError, ReqlQueryLogicError, ReqlResourceLimitError

ROWS = [{"id": n, "g": n % 2} for n in range(4)]


@pytest.mark.parametrize(
    ("name", "what"), [("changefeed_queue_size", "changefeed queue size"), ("array_limit", "array size limit")]
)
def test_limits_are_validated_even_if_unused(run: Any, name: str, what: str) -> None:
    assert run(r.expr(1), **{name: 1}) == 1
    with pytest.raises(ReqlQueryLogicError, match=rf"^Illegal {what} `0`\.  \(Must be >= 1\.\)$"):
        run(r.expr(1), **{name: 0})
    with pytest.raises(ReqlQueryLogicError, match=r"^Expected type NUMBER but found STRING\.$"):
        run(r.expr(1), **{name: "1"})
    with pytest.raises(ReqlQueryLogicError, match=r"^Number not an integer: 1\.5$"):
        run(r.expr(1), **{name: 1.5})


BATCH_OPTIONS = [
    "max_batch_rows", "min_batch_rows", "max_batch_bytes", "max_batch_seconds", "first_batch_scaledown_factor",
]  # fmt: skip


@pytest.mark.parametrize("name", BATCH_OPTIONS)
def test_batch_options_are_validated_when_rows_are_read(run: Any, table: Any, name: str) -> None:
    table("t", ROWS)
    assert run(r.expr(1), **{name: "many"}) == 1
    rows = r.table("t")
    for query in (
        rows,
        rows.count(),
        rows.sum("id"),
        rows.order_by("g"),
        rows.is_empty(),
        r.expr([1, 2]).map(r.row + 1),
    ):
        with pytest.raises(ReqlQueryLogicError, match=r"^Expected type NUMBER but found STRING\.$"):
            run(query, **{name: "many"})
        with pytest.raises(ReqlQueryLogicError):
            run(query, **{name: -1})


def test_invalid_batch_option_blames_the_reading_term(failure: Any, table: Any) -> None:
    table("t", ROWS)
    rows = r.table("t").filter({"g": 1})
    for reader in (rows.count(), rows.sum("id"), rows.group("g").count(), rows.map(lambda row: row["g"]).max()):
        assert failure(reader.add(1), max_batch_rows="x")[1:] == (
            "Expected type NUMBER but found STRING.",
            [0],
        )


def test_invalid_db_option_has_no_backtrace(failure: Any) -> None:
    for query in (r.table("t").count(), r.table("t").insert({}), r.expr([r.table("t").get(1)])):
        assert failure(query, db="x") == ("ReqlQueryLogicError", "Expected type DATABASE but found DATUM:", [])


def test_array_limit_of_one_rejects_any_group(run: Any, table: Any) -> None:
    table("t", [row for row in ROWS if row["g"]])
    groups = r.table("t").group("g").count()
    assert run(groups, array_limit=2)["data"] == [[1, 2]]
    with pytest.raises(ReqlResourceLimitError, match=r"^Too many groups \(> 1\)\.$"):
        run(groups, array_limit=1)


@pytest.mark.parametrize("name", [*BATCH_OPTIONS, "durability", "read_mode", "binary_format", "time_format"])
def test_unused_option_is_not_evaluated(run: Any, table: Any, name: str) -> None:
    table("t", ROWS)
    assert run(r.expr(1), **{name: r.error("used")}) == 1
    if name in ("read_mode", *BATCH_OPTIONS):
        with pytest.raises(ReqlError, match="used"):
            run(r.table("t").count(), **{name: r.error("used")})
