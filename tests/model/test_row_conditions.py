"""Conditions are read like keys, and select a row only if no version of it is somebody else's."""

from itertools import product

import pytest

from rewinddb.model.errors import BadSetting
from rewinddb.model.row_conditions import Condition, Owners, Ownership, RowMatcher, choose_readings, parse_conditions
from rewinddb.model.values import datum as d


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("tenant=t7", Condition("tenant", ('"t7"',))),
        ("app.tenants:id=7", Condition("id", ("7", '"7"'), "app.tenants")),
        ('owner.id="7"', Condition("owner.id", ('"7"',))),
        ("n=7.0 ", Condition("n", ("7",))),
        ("url=a=b:c", Condition("url", ('"a=b:c"',))),
        ("note=null", Condition("note", ('"null"',))),
    ],
)
def test_text_is_parsed_and_printed(text, expected):
    assert Condition.parse(text) == expected == Condition.parse(str(expected))


@pytest.mark.parametrize("value", [7, "7", True, "t 7 ", '"', [1, "a"], "null"])
def test_value_of_a_driver_keeps_its_type(value):
    [condition] = parse_conditions([{"a.b:c": value}])
    assert Condition.parse(str(condition)) == Condition("c", (d.dumps(value).decode(),), "a.b")


@pytest.mark.parametrize(
    "given", ["tenant", "tenant=", "=t7", "", {}, {"tenant": None}, {"tenant": ""}, 5, "a=" + "x" * 999]
)
def test_empty_or_malformed_condition_is_refused(given):
    with pytest.raises(BadSetting):
        parse_conditions([given])


@pytest.mark.parametrize(
    ("condition", "row", "ownership"),
    [
        ("t=1 ", {"t": 1}, "SELECTED"),
        ("t=1 ", {"t": True}, "OTHER"),
        ("t=1 ", {"t": 12}, "OTHER"),
        ("t=1 ", {"x": {"t": 1}}, "NOBODY"),
        ("t=1 ", {"t": None}, "NOBODY"),
        ("x.t=ü\n", {"x": {"t": "ü\n"}}, "SELECTED"),
        ("x.t=a", {"x.t": "a"}, "SELECTED"),
        ("x.0=a", {"x": ["a"]}, "SELECTED"),
        ("t=[1,2] ", {"t": [1, 2]}, "SELECTED"),
        ("a.other:t=a", {"t": "a"}, "NOBODY"),
        ("t=a", {"t": ["a", None, "a"]}, "SELECTED"),
        ("t=a", {"t": ["b", "a"]}, "MOVED"),
        ("t=a", {"t": ["b"]}, "OTHER"),
        ("t=a", {"t": []}, "NOBODY"),
        ("x.t=a", {"x": [{"t": "a"}, {}]}, "SELECTED"),
        ("x.t=a", {"x": [{"t": "b"}, {"t": ["a"]}]}, "MOVED"),
    ],
)
def test_one_version(condition, row, ownership):
    matcher = RowMatcher([Condition.parse(condition)], "a.b")
    assert matcher.ownership(d.dumps(row)) is Ownership[ownership]
    assert bool(matcher.matches(d.dumps(row))) == (ownership in ("SELECTED", "MOVED"))


@pytest.mark.parametrize(
    ("condition", "value", "described", "is_covered"),
    [
        ("t=ärger@x", "ÄrGer@x", '"ÄrGer@x", differs from the given value in its letter case', True),
        ("t=A", ["b", "a"], '"a", differs', True),
        ('t="7"', 7, ", 7, differs from the given value in its type", False),
        ("t=true ", "True", '"True", differs from the given value in its type', False),
        ("t=a", {"id": "a"}, "is an object", False),
        ("t=a", "ab", None, True),
    ],
)
def test_similar_value_is_named_and_not_selected(condition, value, described, is_covered):
    conditions, similar, row = [Condition.parse(condition)], set(), d.dumps({"t": value})
    matcher = RowMatcher(conditions, "a.b", similar=similar)
    assert (matcher.matches(row) or None, matcher.covers(row)) == (None, is_covered)
    assert [described in one.describe(conditions, shows_value=True) for one in similar] == [True] * bool(described)


def test_every_series_of_versions():
    matcher = RowMatcher([Condition.parse("t=a")])
    for owners in product(["a", "b", None, "gone"], repeat=6):
        versions = [None if owner == "gone" else d.dumps({"t": owner}) for owner in owners]
        expected = "NOBODY" if "a" not in owners else "MOVED" if "b" in owners else "SELECTED"
        judged = Owners(matcher)
        for version in versions:
            judged.add(version)
        assert judged.ownership is Ownership[expected]


def test_reading_is_the_one_that_rows_have_had():
    typed = Condition.parse("t=7")
    assert choose_readings([typed], {(typed, '"7"')}, "") == [Condition.parse('t="7"')]
    for seen, why in (((), "No row"), (typed.readings, "ambiguous")):
        with pytest.raises(BadSetting, match=why):
            choose_readings([typed], {(typed, reading) for reading in seen}, "")


def test_integer_that_would_be_rounded_is_only_a_string():
    assert Condition.parse("tenant=9007199254740993").readings == ('"9007199254740993"',)
    assert len(Condition.parse("tenant=9007199254740992").readings) == 2
