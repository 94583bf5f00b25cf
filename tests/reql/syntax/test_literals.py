"""Constant folding of the plain JSON that the loaders send."""

import orjson
from hypothesis import example, given
from hypothesis import strategies as st

from rewinddb.model import datum as d
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import literal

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
