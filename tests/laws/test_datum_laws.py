"""Properties of datums: canonical form, JSON encoding and merging."""

import copy
import json
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlError
from rewinddb.model.rethinkdb.grisu import digits_of
from rewinddb.model.values.datum import (
    canonical,
    drop_literals,
    dumps,
    has_literals,
    json_text,
    loads,
    merge,
    merge_plain,
    number,
    parse_json,
    print_datum,
)
from rewinddb.model.values.order import equal
from tests.laws.data import data, numbers


@pytest.mark.slow
@given(data)
def test_canonical_is_idempotent(datum):
    before = copy.deepcopy(datum)
    assert repr(canonical(copy.deepcopy(datum))) == repr(before)


@pytest.mark.slow
@given(data)
def test_stored_row_round_trips(datum):
    row = dumps(datum)
    again = loads(row)
    assert repr(canonical(copy.deepcopy(again))) == repr(again)
    assert equal(again, datum)
    assert dumps(again) == row


@pytest.mark.slow
@given(data)
def test_every_text_form_is_json_of_the_same_datum(datum):
    for text in (json_text(datum), print_datum(datum), dumps(datum)):
        assert equal(canonical(json.loads(text)), datum)
        assert equal(parse_json(text), datum)


@given(st.one_of(st.integers(-(2**70), 2**70), st.floats(allow_nan=False, allow_infinity=False)))
def test_exact_whole_numbers_are_ints(value):
    result = number(value)
    assert result == float(value)
    whole = float(value).is_integer() and abs(value) <= 2**53 and str(float(value)) != "-0.0"
    assert type(result) is (int if whole else float) or abs(value) == 2**53 + 1


@given(numbers)
def test_number_text_round_trips(value):
    assert float(json_text(value)) == value


@given(st.floats(min_value=5e-324, allow_nan=False, allow_infinity=False))
def test_numbers_have_at_most_17_digits(value):
    digits, place = digits_of(value)
    assert len(digits) <= 17
    assert digits[0] != "0"
    assert float(f"{digits}e{place}") == value


@pytest.mark.slow
@given(data, data)
def test_merge_does_not_mutate_arguments(left, right):
    before = copy.deepcopy((left, right))
    with suppress(ReqlError):  # an invalid time or geometry is rejected
        merge(left, right)
    assert (left, right) == before


@pytest.mark.slow
@given(st.dictionaries(st.text("abc", max_size=2), data, max_size=4), data)
def test_a_literal_replaces_and_an_empty_one_removes(left, value):
    assert merge(left, {"a": {"$reql_type$": "LITERAL", "value": value}})["a"] == value
    assert "a" not in merge(left, {"a": {"$reql_type$": "LITERAL"}})


@pytest.mark.slow
@given(data, data)
def test_without_literals_a_plain_merge_is_the_same(left, right):
    assert not has_literals(right)
    with suppress(ReqlError):
        assert dumps(merge_plain(left, right)) == dumps(merge(left, right))


@given(data)
def test_without_literals_nothing_is_dropped(datum):
    assert drop_literals(datum) is datum
