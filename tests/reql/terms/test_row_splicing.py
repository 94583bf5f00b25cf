"""Splicing rows as JSON text matches merging their values, or falls back."""

from __future__ import annotations

from typing import Final

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from rethinkdb import r

from rewinddb.model.datum import dumps, loads, merge
from rewinddb.reql.terms.row_splicing import MAX_FALSE_MATCHES, MAX_VERIFIED_FIELDS, plan_splice
from rewinddb.reql.terms.text_merge import JoinMerger, split_fields

NAMES = st.sampled_from(["$a", "A", "a", "b", "c", "id", "n", "z", "%b", "é", 'x"y', "a\\b", "", "\n", ","])
VALUES = st.recursive(
    st.one_of(
        st.none(),
        st.booleans(),
        st.integers(-5, 5),
        st.floats(-1, 1),
        st.sampled_from(["", "é", ",", "}", '","n":1', '{"n":', ',"n":', "\\", '"', "%b"]),
    ),
    lambda inner: st.one_of(st.lists(inner, max_size=2), st.dictionaries(NAMES, inner, max_size=3)),
    max_leaves=5,
)
ROW = st.dictionaries(NAMES, VALUES, max_size=8)


def fields(row):
    (found,) = split_fields([dumps(row)])
    return found


def alike(row):
    """Rows that mostly have the same field names as `row`."""
    same = st.fixed_dictionaries(dict.fromkeys(sorted(row), VALUES))
    return st.one_of(same, same, ROW.map(lambda other: {**other, **row}), ROW)


NONE = "-"  # no row has a field of that name


@pytest.mark.slow
@given(st.data(), ROW, ROW)
def test_splice_matches_merge_or_falls_back(data, base, others):
    found = plan_splice(list(loads(dumps(base))), list(fields(others)), NONE)
    if found is None:
        return
    for _ in range(4):
        text, other = data.draw(alike(base)), data.draw(alike(others))
        parts = fields(other)
        if tuple(parts) != found.others:
            continue
        joined = found.join(dumps(text), parts)
        assert joined is None or joined == dumps(merge(other, text))


@pytest.mark.slow
@given(ROW, ROW)
def test_sample_pair_is_spliced_unless_objects_collide(base, others):
    found = plan_splice(list(loads(dumps(base))), list(fields(others)), NONE)
    if found is not None:
        joined = found.join(dumps(base), fields(others))
        clash = any(type(others[name]) is dict for name in set(base) & set(others))
        has_false_markers = dumps(base).count(b",") > len(base)  # possibly too many
        assert clash or has_false_markers or joined is not None
        assert not clash or joined is None


class TestJoin:
    ROW: Final = {"a": {"n": 1, "k": 2}, "b": "x", "n": 3, "z": 4}

    def test_ignores_markers_in_nested_values(self):
        plan = plan_splice(["a", "b", "n", "z"], ["m"], NONE)
        other = fields({"m": 0})
        assert plan.join(dumps({**self.ROW, "a": 1}), other) == b'{"a":1,"b":"x","m":0,"n":3,"z":4}'
        assert plan.join(dumps(self.ROW), other) == b'{"a":{"k":2,"n":1},"b":"x","m":0,"n":3,"z":4}'
        for misleading in ({"b": 0, "n": 1}, {"a": {"b": 0, "n": 1}}, [{"a": 1, "n": 2}] * 2, '","n":', "{,"):
            for name in ("a", "b"):
                row = {**self.ROW, name: misleading}
                assert plan.join(dumps(row), other) == dumps({**row, "m": 0})

    def test_falls_back_after_too_many_false_matches(self):
        plan = plan_splice(["a", "n"], ["m"], NONE)
        assert plan.join(dumps({"a": [self.ROW] * (MAX_FALSE_MATCHES + 1), "n": 0}), fields({"m": 0})) is None

    @pytest.mark.parametrize("more", [{"m": 9}, {"c": 1}, {"aa": 1}, {"": 0}])
    def test_rejects_extra_fields_before_the_cut(self, more):
        plan = plan_splice(["a", "b", "n", "z"], ["m"], NONE)
        assert plan.join(dumps({**self.ROW, **more}), fields({"m": 0})) is None

    @pytest.mark.parametrize("missing", ["a", "b", "n"])
    def test_rejects_missing_fields_before_the_cut(self, missing):
        plan = plan_splice(["a", "b", "n", "z"], ["m"], NONE)
        row = {name: value for name, value in self.ROW.items() if name != missing}
        assert plan.join(dumps(row), fields({"m": 0})) is None

    def test_ignores_text_after_the_last_cut(self):
        plan = plan_splice(["a", "b", "n", "z"], ["m"], NONE)
        row = {"a": 1, "b": 2, "n": 3, "y": {"m": 1}, "zz": [{"n": 1}]}
        assert plan.join(dumps(row), fields({"m": 0})) == dumps({**row, "m": 0})

    def test_shared_fields_keep_the_base_value(self):
        plan = plan_splice(["a", "b", "n", "z"], ["b", "n", "zz"], NONE)
        assert plan.join(dumps({**self.ROW, "a": 1}), fields({"b": 1, "n": 2, "zz": 3})) == (
            b'{"a":1,"b":"x","n":3,"z":4,"zz":3}'
        )

    def test_colliding_objects_fall_back(self):
        plan = plan_splice(["a", "b", "n", "z"], ["a"], NONE)
        assert plan.join(dumps(self.ROW), fields({"a": {"x": 1}})) is None

    def test_guaranteed_field_is_not_located(self):
        plan = plan_splice(["a", "id"], ["c", "id"], "id")
        assert plan.join(b'{"a":1,"id":2}', fields({"c": 3, "id": 4})) == b'{"a":1,"c":3,"id":2}'


class TestPlanSplice:
    @pytest.mark.parametrize(
        ("base", "others"),
        [
            (["$reql_type$", "a"], ["b"]),
            (["a"], ["$reql_type$"]),
            (["a"], ["$a"]),
            (["a"], []),
            ([], ["a"]),
            (["", "a"], ["b"]),
            (["b", "a"], ["c"]),
            (["é"], ["z", "ü"]),
            (['"'], ["a"]),
            ([f"a{at:03}" for at in range(MAX_VERIFIED_FIELDS + 1)], ["b"]),
        ],
    )
    def test_no_plan_if_it_cannot_be_verified(self, base, others):
        assert plan_splice(base, others, NONE) is None

    def test_no_plan_if_nothing_is_added(self):
        assert plan_splice(["a", "id"], ["id"], "id") is None


ROWS = st.lists(st.dictionaries(NAMES, VALUES, max_size=4), min_size=1, max_size=3)


@pytest.mark.slow
@given(ROWS, ROWS, st.lists(st.tuples(st.integers(0, 2), st.integers(0, 2)), min_size=10, max_size=40))
@example([{"a": {"x": 1}}], [{"a": {"y": 2}}], [(0, 0)] * 20)
@example([{"a": 1}], [{"b": {"x": 2}, "c": "long"}], [(0, 0)] * 20)
@example([{"a": 1, "c": "long"}, {"a": 2}], [{"b": {"x": 2}}, {"c": 1}], [(0, 0)] * 20 + [(1, 1)] * 20)
def test_merger_matches_merging_the_values(left_rows, right_rows, pairs):
    merger = JoinMerger("id")
    names = [f"{at % len(right_rows)}" for _, at in pairs]
    rows = [{**left_rows[at % len(left_rows)], "id": number} for number, (at, _) in enumerate(pairs)]
    for row in right_rows:
        row.pop("id", None)
    matches = {str(at): [dumps({**row, "id": at}), dumps({"id": at})] for at, row in enumerate(right_rows)}
    expected = [merge(row, loads(text)) for row, name in zip(rows, names, strict=True) for text in matches[name]]
    given_rows = [dumps(row) for row in rows]
    got = []
    for at in range(0, len(rows), 8):
        chunk = slice(at, at + 8)
        split = split_fields(given_rows[chunk])
        texts = split and merger.texts(split, names[chunk], matches)
        expected_chunk = expected[2 * at : 2 * at + 16]
        assert texts is None or [loads(text) for text in texts] == expected_chunk
        assert texts is None or texts == [dumps(row) for row in expected_chunk]
        got += texts or []
    plain = all(type(value) is not dict for row in right_rows for value in row.values())
    assert not plain or len(got) == len(expected)


class TestMerger:
    LONG = "x" * 100

    def joined(self, left_rows, right_rows, chunks=3):
        """Merges some chunks, checks the results, and returns the merger."""
        merger = JoinMerger("id")
        for at in range(chunks):
            rows = [{**left, "id": number} for number, left in enumerate(left_rows)]
            matches = {name: [dumps({**right, "id": name})] for name, right in enumerate(right_rows)}
            names = [at % len(right_rows) for at in range(len(rows))]
            got = merger.texts(split_fields([dumps(row) for row in rows]), names, matches)
            assert got == [
                dumps({**row, **right_rows[name], "id": name}) for row, name in zip(rows, names, strict=True)
            ]
        return merger

    def test_splices_after_the_first_chunk(self):
        merger = self.joined([{"doc": "1"}] * 8, [{"a": self.LONG, "x": 1}])
        like_it = b'{"a":0,"id":1,"x":not even parsed}'
        assert merger.texts(split_fields([b'{"doc":2,"id":9}']), ["r"], {"r": [like_it]}) == [
            b'{"a":0,"doc":2,"id":1,"x":not even parsed}'
        ]

    def test_merges_irregular_rows(self):
        small, large = {"doc": "1"}, {"a": self.LONG, "x": 1}
        odd = {"b": 1}
        for left_rows, right_rows in (
            ([small] * 7 + [odd], [large]),
            ([large] * 7 + [odd], [small]),
            ([small] * 8, [large, large, large, {**large, "b": 1}]),
            ([large] * 8, [small, small, small, odd]),
        ):
            self.joined(left_rows, right_rows)

    def test_replans_when_the_fields_change(self):
        merger = JoinMerger("id")
        for name in ("a", "b", "c", "d", "e", "f"):
            rows = [dumps({name: at, "id": at}) for at in range(8)]
            got = merger.texts(split_fields(rows), ["r"] * 8, {"r": [dumps({"id": 1, "long": self.LONG})]})
            assert got == [dumps({name: at, "id": 1, "long": self.LONG}) for at in range(8)]

    def test_falls_back_for_non_objects(self):
        small, large = {"doc": "1"}, {"a": self.LONG, "x": 1}
        time = b'{"$reql_type$":"TIME","epoch_time":1,"timezone":"+00:00"}'
        left = split_fields([dumps(small)])
        for merger in (JoinMerger("id"), self.joined([small] * 8, [large])):
            for odd in (time, b"5", b"[]", b'"x"', b'{"a":', b"null"):
                assert merger.texts(left, [1], {1: [odd]}) is None


def test_zip_of_irregular_rows_matches_merging_the_values(world_of_module):
    world = world_of_module
    for name in ("left", "right"):
        if name in world.machine.catalog.databases["test"].tables:
            world.run(r.table_drop(name))
    long = "x" * 300
    few = [
        {"id": at, "name": f"n{at}", "both": {"right": at} if at % 5 == 4 else at, **({"odd": at} if at % 3 else {})}
        for at in range(40)
    ]
    many = [
        {"id": at, "ref": at * 7 % 43, "text": long, "both": {"left": at} if at % 4 else at, f"f{at % 2}": [at]}
        for at in range(400)
    ]
    world.make_table("left", many)
    world.make_table("right", few)
    for left, right, by in (("left", "right", "ref"), ("right", "left", "id")):
        rows = r.table(left).order_by(index="id")
        texts = rows.eq_join(by, r.table(right)).zip()
        data = rows.map(lambda row: row).eq_join(by, r.table(right)).zip()
        assert world.start(texts).items == world.start(data).items
