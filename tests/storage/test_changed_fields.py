"""Field comparison never misses a changed field."""

from __future__ import annotations

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.storage.changed_fields import can_be_compared, field_comparer, union

NAMES = ["a", "b", "id", "a b", "A", "a.b", "field0"]
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-3, 3) | st.floats(allow_nan=False) | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(NAMES), inner, max_size=2),
    max_leaves=4,
)
ROWS = st.dictionaries(st.sampled_from([*NAMES, "ä", 'quo"te', "back\\slash"]), VALUES, max_size=6)


@pytest.mark.slow
@given(ROWS, ROWS, st.sets(st.sampled_from(NAMES)))
def test_unreported_fields_are_equal(old: dict, new: dict, fields: set[str]) -> None:
    found = field_comparer(frozenset(fields))(orjson.dumps(old), orjson.dumps(new))
    texts = [{name: orjson.dumps(row[name]) for name in fields if name in row} for row in (old, new)]
    assert set(found) == {name for name in fields if texts[0].get(name) != texts[1].get(name)}


def test_equal_numbers_of_different_types_differ() -> None:
    """True and 1 are equal in Python, but are different keys."""
    compare = field_comparer(frozenset(["n"]))
    assert list(compare(b'{"n":1}', b'{"n":true}')) == ["n"]
    assert list(compare(b'{"n":1}', b'{"n":1.0}')) == ["n"]
    assert list(compare(b'{"n":1}', b'{"n":1,"m":2}')) == []
    assert list(compare(b'{"n":1}', b"{}")) == ["n"]


@pytest.mark.parametrize("text", [b"", b"[1]", b"{", b'{"n":\xff}'])
def test_undecodable_row_differs_in_all_fields(text: bytes) -> None:
    assert set(field_comparer(frozenset(["n", "m"]))(b'{"n":1,"m":1}', text)) == {"n", "m"}


def test_names_needing_escapes_are_not_compared() -> None:
    assert can_be_compared(frozenset(NAMES)) and can_be_compared(frozenset())
    for name in ["", "ä", 'quo"te', "back\\slash", "line\n", "\x7f"]:
        assert not can_be_compared(frozenset(["a", name])), name
    plain = frozenset(chr(code) for code in range(32, 127) if chr(code) not in '"\\')
    row = orjson.dumps(dict.fromkeys(plain, 1))
    assert can_be_compared(plain) and set(field_comparer(plain)(row, b"{}")) == plain


def test_union() -> None:
    assert union([frozenset("ab"), None, frozenset("bc")]) == frozenset("abc")
    assert union([None]) == frozenset()
