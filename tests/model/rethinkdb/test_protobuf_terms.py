"""Index functions in the protocol buffer format of RethinkDB 1.16 to 2.1."""

import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import UnfitArchive
from rewinddb.model.rethinkdb.function_blob import INDEX_PREFIX, FunctionBlob, decode_index_function, field_function
from rewinddb.model.rethinkdb.protobuf_terms import read_term
from rewinddb.model.rethinkdb.serialization import varint_bytes

VARIABLE = (-19).to_bytes(8, "little", signed=True)


def field(number: int, value: int | float | bytes) -> bytes:
    if isinstance(value, float):
        return varint_bytes(number << 3 | 1) + struct.pack("<d", value)
    if isinstance(value, bytes):
        return varint_bytes(number << 3 | 2) + varint_bytes(len(value)) + value
    return varint_bytes(number << 3) + varint_bytes(value)


def datum(value: Any) -> bytes:
    if value is None:
        return field(1, 1)
    if isinstance(value, bool):
        return field(1, 2) + field(2, int(value))
    if isinstance(value, int | float):
        return field(1, 3) + field(3, float(value))
    if isinstance(value, str):
        return field(1, 4) + field(4, value.encode())
    if isinstance(value, list):
        return field(1, 5) + b"".join(field(5, datum(item)) for item in value)
    pairs = (field(1, key.encode()) + field(2, datum(item)) for key, item in value.items())
    return field(1, 6) + b"".join(field(6, pair) for pair in pairs)


def term(tree: list[Any]) -> bytes:
    """Encodes a term `[type, arguments, options, 0]` as a protocol buffer, with a backtrace."""
    kind = tree[0]
    data = field(1, kind)
    if kind == 1:
        data += field(2, datum(tree[1]))
    for part in tree[1:-1] if kind != 1 else []:
        if isinstance(part, list):
            data += b"".join(field(3, term(item)) for item in part)
        else:
            pairs = (field(1, key.encode()) + field(2, term(item)) for key, item in part.items())
            data += b"".join(field(4, pair) for pair in pairs)
    return data + field(9999, b"a backtrace")


values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**53), 2**53)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=5,
)
terms = st.recursive(
    st.builds(lambda value: [1, value, 0], values),
    lambda inner: st.one_of(
        st.builds(lambda kind, items: [kind, items, 0], st.integers(10, 197), st.lists(inner, min_size=1, max_size=3)),
        st.builds(lambda members: [3, members, 0], st.dictionaries(st.text(), inner, max_size=3)),
        st.builds(
            lambda items, options: [78, items, options, 0],
            st.lists(inner, min_size=1, max_size=2),
            st.dictionaries(st.text(), inner, min_size=1, max_size=2),
        ),
    ),
    max_leaves=8,
)


@pytest.mark.slow
@given(terms)
def test_every_term_is_read(tree: list[Any]) -> None:
    assert read_term(term(tree)) == tree


def blob(cluster: int, tree: bytes, backtrace: bytes) -> bytes:
    head = bytes([cluster, 2, 2, 2]) + bytes(6) + b"\x01" + VARIABLE
    return INDEX_PREFIX + head + len(tree).to_bytes(4, "little") + tree + backtrace + b"\x01\x00"


@pytest.mark.parametrize(("cluster", "backtrace"), [(4, b"\5\0\0\0trace"), (5, bytes(4)), (6, b"\7\0\0\0")])
def test_an_index_on_a_field(cluster: int, backtrace: bytes) -> None:
    tree = term([31, [[10, [[1, -19, 0]], 0], [1, "city", 0]], 0])
    assert decode_index_function(blob(cluster, tree, backtrace)) == field_function("city", multi=True)


def test_a_function_on_several_fields() -> None:
    fields = [[170, [[10, [[1, -19, 0]], 0], [1, name, 0]], 0] for name in ("city", "id")]
    function = decode_index_function(blob(4, term([2, fields, 0]), bytes(4)))
    body = [2, [[170, [[10, [-19]], "city"]], [170, [[10, [-19]], "id"]]]]
    assert function == FunctionBlob(arg_ids=(-19,), body=body, multi=True)


@given(st.binary(max_size=60))
def test_any_bytes_are_read_or_refused(data: bytes) -> None:
    try:
        assert isinstance(read_term(data), list)
    except UnfitArchive:
        return


def test_depth_is_bounded() -> None:
    deep = term([1, 1, 0])
    for _ in range(300):
        deep = field(1, 2) + field(3, deep)
    with pytest.raises(UnfitArchive, match="nested deeper"):
        read_term(deep)
