"""Constant folding of the plain JSON that the loaders send."""

import orjson
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rewinddb.model.values import datum as d
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import MIN_UNWALKED_MEMBERS, literal, literal_of_text

NUMBERS = st.sampled_from([0, -0.0, 1.0, 1.5, 2**53, 2**53 + 1, -(2**63), 9e15, 1e16, 1e300])
TIMES = st.just({"$reql_type$": "TIME", "epoch_time": 1.00049, "timezone": "Z"})
VALUES = st.recursive(
    NUMBERS | TIMES | st.floats(allow_nan=False, allow_infinity=False) | st.sampled_from([None, True, "1.0,", "a"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from("abc"), inner),
    max_leaves=4,
)


@given(VALUES)
@example({"a": [1.0]})
@example({"a": {"b": 2**53 + 1}})
def test_datum_is_canonical_and_its_source_unchanged(value):
    text = orjson.dumps(value)
    raw = [Term.DATUM, orjson.loads(text)]
    assert repr(literal(raw)) == repr(d.canonical(orjson.loads(text)))
    assert orjson.dumps(raw[1]) == text


TRICKY_STRINGS = st.sampled_from(["", "[2,[", "]]", "[", '"', "\\", '"[2,[1]]"', "$reql_type$"])
TERMS = st.recursive(
    NUMBERS | TIMES | TRICKY_STRINGS | st.sampled_from([2, None, [], [1], [99, ["2020-01-01T00:00:00Z"]]]),
    lambda inner: (
        st.lists(inner, max_size=3).flatmap(lambda items: st.sampled_from([[2, items], [2, items, {}], [1, items]]))
        | st.dictionaries(TRICKY_STRINGS, inner, max_size=2)
    ),
    max_leaves=5,
)
PADDING = b"".join(b'"m%d":0,' % number for number in range(MIN_UNWALKED_MEMBERS))


@given(TERMS)
@example([2, [2, [2, [2, []]]]])
@example([2, [2, [1]]])
@example([2, [[2, [1], [2, [1]]]]])
@example({"a": "[2,[", "b": "]]"})
@example({'"': '[2,[1]]"', "b": 1})
@example([2, [1.0]])
def test_text_gives_the_datum_that_the_walk_does(term):
    text = b'{%b"term":%b}' % (PADDING, orjson.dumps(term))
    assert repr(literal_of_text(text)) == repr(literal(orjson.loads(text)))


@pytest.mark.parametrize("term", [b"[2,[1]", b"[2,[1]]]", b'[2,[1],"b":[2,[2]]]', b"[1]]"])
def test_unbalanced_arrays_are_not_repaired(term):
    with pytest.raises(orjson.JSONDecodeError):
        literal_of_text(b'{%b"term":%b}' % (PADDING, term))
