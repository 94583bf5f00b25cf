"""order_by and distinct."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rethinkdb import r

from rewinddb.model.pacing import never_yield
from rewinddb.model.values import datum as d
from rewinddb.reql.terms.fields import FieldFunc
from rewinddb.reql.terms.sorting import Sorter, SortKey, sort_pairwise, sort_rows

ROWS = [{"id": i, "a": (i * 7) % 5, "b": ["x", "y"][i % 2], **({"c": i % 4} if i % 3 else {})} for i in range(60)]


@pytest.fixture
def t(table, run):
    table("t", ROWS)
    for index in ("a", "c"):
        run(r.table("t").index_create(index))
    run(r.table("t").index_create("m", lambda row: [row["a"], row["b"]], multi=True))
    run(r.table("t").index_create("when", lambda row: r.epoch_time(row["a"]).in_timezone("-01:00")))
    return r.table("t")


class TestOrderBy:
    def test_fields_functions_and_directions(self, run, t):
        assert run(t.order_by("a", "id")["id"]) == [row["id"] for row in sorted(ROWS, key=lambda w: (w["a"], w["id"]))]
        expected = sorted(ROWS, key=lambda row: (-row["a"], row["b"], row["id"]))
        assert run(t.order_by(r.desc("a"), r.asc("b"), lambda row: row["id"])) == expected

    def test_missing_field_sorts_first(self, run):
        rows = [{"a": 1}, {"b": 1}, {"a": 0}]
        assert run(r.expr(rows).order_by("a")) == [rows[1], rows[2], rows[0]]
        assert run(r.expr(rows).order_by(r.desc("a"))) == [rows[0], rows[2], rows[1]]

    def test_sort_is_stable(self, run):
        rows = [{"i": i, "k": i % 2} for i in range(10)]
        assert [row["i"] for row in run(r.expr(rows).order_by(r.desc("k")))] == [1, 3, 5, 7, 9, 0, 2, 4, 6, 8]

    def test_keys_are_evaluated_only_when_needed(self, run, failure):
        assert run(r.expr([1]).order_by(lambda x: r.error("never"))) == [1]
        rows = [{"a": 1}, {"a": 2}]
        assert run(r.expr(rows).order_by("a", lambda x: r.error("never"))) == rows
        assert failure(r.expr([1, 2]).order_by(lambda x: r.error("asked"))) == ("ReqlUserError", "asked", [1, 1])

    def test_preserves_a_selection(self, run, t):
        assert run(t.order_by("id").type_of()) == "SELECTION<ARRAY>"
        assert run(t.order_by("a").limit(2).delete()["deleted"]) == 2

    def test_filtered_rows_are_returned_whole(self, run, failure, table):
        rows = [{"id": i, "a": i % 7, "b": -i, "text": f"row {i}"} for i in range(500)]
        table("many", rows)
        left = r.table("many").filter(lambda row: row["a"] > 2).filter({"a": 4})
        expected = [row for row in reversed(rows) if row["a"] == 4]
        assert run(left.order_by("b")) == expected
        assert run(left.order_by(r.desc(lambda row: row["id"])).limit(5)) == expected[:5]
        assert run(left.order_by(lambda row: r.branch(row["b"] == -4, 0, row["b"])).limit(1)) == expected[:1]
        assert run(left.order_by("b").limit(3).update({"seen": True})["replaced"]) == 3
        assert failure(left.order_by(lambda row: row["text"] + 1))[0] == "ReqlQueryLogicError"

    def test_respects_the_array_limit(self, failure, t):
        assert failure(t.order_by("id"), array_limit=10)[0] == "ReqlResourceLimitError"
        assert failure(t.order_by("id").limit(1), array_limit=10)[0] == "ReqlResourceLimitError"

    def test_top_n_matches_a_full_sort(self, run, t):
        for count in (0, 1, 7, 60, 100):
            assert run(t.order_by("b", r.desc("a")).limit(count)) == run(t.order_by("b", r.desc("a")))[:count]

    def test_needs_a_deterministic_key(self, failure, t):
        assert failure(t.order_by())[1:] == ("Must specify something to order by.", [])
        assert failure(t.order_by(lambda row: r.random())) == (
            "ReqlQueryLogicError",
            "Sorting by a non-deterministic function is not supported.",
            [],
        )


class TestOrderByIndex:
    def test_returns_index_order(self, run, t):
        assert run(t.order_by(index="id")["id"]) == list(range(60))
        assert run(t.order_by(index=r.desc("id"))["id"]) == list(range(59, -1, -1))
        assert run(t.order_by(index="c").count()) == 40

    def test_further_fields_break_ties(self, run, t):
        expected = sorted(ROWS, key=lambda row: (row["a"], -row["id"]))
        assert run(t.order_by(r.desc("id"), index="a")) == expected

    def test_too_many_rows_with_one_value(self, failure, t):
        got = failure(t.order_by("id", index="a"), array_limit=5)
        assert got[:2] == ("ReqlResourceLimitError", "Too many rows (> 5) with the same value for index `a`:")

    def test_needs_a_table_or_slice(self, run, failure, t):
        assert run(t.between(10, 20).order_by(index=r.desc("id")).limit(2)["id"]) == [19, 18]
        assert failure(t.filter({}).order_by(index="id"))[1].startswith("Indexed order_by can only be performed on")
        assert failure(t.between(1, 2).order_by(index="a"))[1:] == (
            "Cannot order by index `a` after calling BETWEEN on index `id`.",
            [0, 0],
        )
        assert failure(t.order_by(index="id").order_by(index="id"))[1:] == (
            "Cannot perform multiple indexed ORDER_BYs on the same table.",
            [0, 0],
        )


class TestDistinct:
    def test_array_result_is_sorted(self, run):
        assert run(r.expr(["b", 1, None, "a", [2], 1.0, {}]).distinct()) == [[2], None, 1, {}, "a", "b"]

    def test_by_index_streams_its_values(self, run, t):
        assert run(t.distinct(index="a")) == [0, 1, 2, 3, 4]
        assert run(t.distinct(index="a").type_of()) == "STREAM"
        assert run(t.order_by(index=r.desc("a")).distinct(index="a")) == [4, 3, 2, 1, 0]
        assert run(t.between(1, 3, index="a").distinct(index="a")) == [1, 2]
        assert run(t.distinct(index="m")) == [0, 1, 2, 3, 4, "x", "y"]
        assert run(t.distinct(index="id").count()) == 60
        assert run(t.distinct().count()) == 60

    def test_by_time_index_keeps_the_time_zone(self, run, t):
        assert {value["timezone"] for value in run(t.distinct(index="when"))} == {"-01:00"}

    def test_index_differs_from_the_slice_index(self, run, failure, t):
        assert run(t.order_by(index="a").distinct()["id"].count()) == 60
        assert failure(t.between(2, 5).distinct(index="a"))[1:] == (
            "Can only perform an indexed distinct on a TABLE.",
            [],
        )


values = st.none() | st.booleans() | st.integers(-3, 3) | st.sampled_from(["", "a", "b"]) | st.just([1])
rows = st.lists(st.fixed_dictionaries({"i": st.integers(0, 99)}, optional={"a": values, "b": values}), max_size=30)
directions = st.lists(st.tuples(st.sampled_from(["a", "b"]), st.booleans()), min_size=1, max_size=3)


class UnusedEnv:
    """An Env for functions that need none."""

    slots: list[object] = []
    pace = never_yield


@given(rows, directions, st.integers(0, 10))
def test_keyed_pairwise_and_top_n_sorts_agree(rows, directions, count):
    comparisons = [SortKey(FieldFunc(UnusedEnv, key, ()), descending) for key, descending in directions]
    expected = sort_pairwise(rows, comparisons)
    assert sort_rows(rows, comparisons) == expected
    leading = Sorter(comparisons, count)
    for at in range(0, len(rows), 4):
        leading.add_rows(rows[at : at + 4], rows[at : at + 4])
    assert leading.rows() == expected[:count]
    texts = Sorter(comparisons, count, d.loads)
    texts.add_rows(rows, list(map(d.dumps, rows)))
    assert list(map(d.loads, texts.rows())) == expected[:count]
    assert list(map(d.loads, sort_pairwise(list(map(d.dumps, rows)), comparisons, d.loads))) == expected
