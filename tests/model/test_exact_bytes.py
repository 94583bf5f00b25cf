"""Retained values use only the memory that is accounted for, without an encoder's spare capacity."""

import tracemalloc
from collections.abc import Callable

import pytest

from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.log.effect import PUT_ROW, encode
from rewinddb.model.values.datum import dumps
from rewinddb.reql.tables.row_writer import stored_text

HEAD_BYTES = 64  # of a bytes object, including allocator rounding
SIZES = [1, 50, 300, 500, 700, 3000, 10_000]


def kept_bytes(make: Callable[[], bytes]) -> tuple[bytes, int]:
    """Returns the result of `make` and the memory that it retained."""
    make()  # exclude one-time allocations
    tracemalloc.start()
    try:
        before = tracemalloc.get_traced_memory()[0]
        made = make()
        return made, tracemalloc.get_traced_memory()[0] - before
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("size", SIZES)
def test_stored_row_has_no_spare_capacity(size: int) -> None:
    row = {"id": 1, "text": "x" * size}
    text, kept = kept_bytes(lambda: stored_text(row))
    assert kept <= len(text) + HEAD_BYTES


@pytest.mark.parametrize("datum", [1, None, [1.5], {"id": 1}, {"text": "x" * 3000}])
def test_encoded_datum_has_no_spare_capacity(datum) -> None:
    text, kept = kept_bytes(lambda: dumps(datum))
    assert kept <= len(text) + HEAD_BYTES


@pytest.mark.parametrize("size", SIZES)
def test_payload_has_no_spare_capacity(size: int) -> None:
    effects = [(PUT_ROW, 1, b"key", b"x" * size)]
    encode(effects, 0)  # the encoding buffer is allocated once
    payload, kept = kept_bytes(lambda: encode(effects, 0))
    assert kept <= len(payload) + HEAD_BYTES


def test_large_encoding_buffer_is_not_pooled() -> None:
    effects = [(PUT_ROW, 1, b"key", b"x" * (4 << 20))]
    payload, kept = kept_bytes(lambda: encode(effects, 0))
    assert kept <= len(payload) + 1024


def test_copy_is_equal_but_distinct() -> None:
    data = bytes(range(256))
    assert compact_copy(data) == data
    assert compact_copy(data) is not data
    assert compact_copy(b"") == b""
