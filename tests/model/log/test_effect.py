"""Log entry payloads: packed rows decode as single rows, and invalid payloads are rejected."""

from compression import zstd

import msgspec
import pytest

from rewinddb.model.documents import put_effect
from rewinddb.model.errors import Corrupt
from rewinddb.model.log.effect import (
    DELETE_ROW,
    PUT_ROW,
    PUT_ROWS,
    Batch,
    decode,
    decode_for_tables,
    decode_stored,
    encode,
    has_row_effects,
    is_packed,
    time_of,
)
from rewinddb.model.log.packed_rows import MAX_UNPACKED_BYTES, pack_rows, unpack_keys, unpack_rows

KEYS, ROWS = [b"a", b"b"], [b'{"id":1}', b'{"id":2}']


def packed(content: object) -> bytes:
    return zstd.compress(msgspec.msgpack.encode(content))


def test_packed_rows_decode_as_single_rows() -> None:
    rows = pack_rows(KEYS, ROWS)
    payload = encode([(PUT_ROWS, 7, rows)], 5)
    assert decode(payload) == Batch(5, [(PUT_ROW, 7, b"a", ROWS[0]), (PUT_ROW, 7, b"b", ROWS[1])])
    assert decode_stored(payload) == Batch(5, [(PUT_ROWS, 7, rows)])
    assert time_of(payload) == 5
    assert decode_for_tables(payload, {7}) == decode(payload) and decode_for_tables(payload, {8}) == Batch(5, [])
    assert decode_for_tables(encode([(PUT_ROW, 7, b"a", b"{}")], 5), {8}) == Batch(5, [(PUT_ROW, 7, b"a", b"{}")])


def test_only_entries_of_packed_rows_have_the_new_format() -> None:
    """An older reader then rejects only those entries, with a clear error."""
    assert msgspec.msgpack.decode(encode([(PUT_ROWS, 7, b"")], 5))[0] == 2
    assert msgspec.msgpack.decode(encode([(PUT_ROW, 7, b"a", b"{}")], 5))[0] == 1
    assert msgspec.msgpack.decode(encode([], 5))[0] == 1
    assert is_packed(encode([(PUT_ROWS, 7, b"")], 5))
    assert not any(is_packed(encode(effects, 5)) for effects in ([], [(PUT_ROW, 7, b"a", b"{}")]))
    with pytest.raises(Corrupt, match="batch format 4"):
        decode(msgspec.msgpack.encode((4, 5, [])))


@pytest.mark.parametrize(
    "effects", [[], [(PUT_ROW, 7, b"a", b"{}")], [(PUT_ROWS, 7)], [()], [(PUT_ROWS, 7, b""), (PUT_ROW, 7, b"a", b"{}")]]
)
def test_the_new_format_holds_packed_rows_alone(effects: object) -> None:
    with pytest.raises(Corrupt):
        decode(msgspec.msgpack.encode((2, 5, effects)))


@pytest.mark.parametrize(
    "rows",
    [
        b"",
        b"no frame",
        packed([]),
        packed([KEYS, ROWS, []]),
        packed([KEYS, ROWS[:1]]),
        packed([["text"], ROWS[:1]]),
        packed({"keys": []}),
        packed([KEYS, ROWS])[:-3],
        zstd.compress(msgspec.msgpack.encode((KEYS, ROWS)), options={zstd.CompressionParameter.content_size_flag: 0}),
        zstd.compress(b"\x91" * 100_000),
    ],
)
def test_invalid_packed_rows_are_rejected(rows: bytes) -> None:
    with pytest.raises(Corrupt):
        unpack_rows(rows)


@pytest.mark.slow
def test_oversized_packed_rows_are_not_decompressed() -> None:
    bomb = zstd.compress(bytes(MAX_UNPACKED_BYTES + 1))
    assert len(bomb) < 100_000
    with pytest.raises(Corrupt, match="the limit"):
        unpack_rows(bomb)


def test_empty_packed_rows() -> None:
    assert unpack_rows(pack_rows([], [])) == ([], [])


@pytest.mark.parametrize("count", [1, 20, 70_000])
def test_entry_with_a_document_before_or_after_its_rows_is_not_skipped_as_rows(count: int) -> None:
    rows, document = [(DELETE_ROW, 1, b"k")] * count, put_effect("jobs", "j", {})
    entries = (rows, [(PUT_ROWS, 1, pack_rows(KEYS, ROWS))], [*rows, document], [document, *rows], [])
    assert [has_row_effects(encode(effects, 0)) for effects in entries] == [True, True, False, False, False]


def test_keys_are_unpacked_without_the_rows() -> None:
    keys, rows = [b"%06d" % number for number in range(20_000)], [b"%0200d" % number**9 for number in range(20_000)]
    whole = pack_rows(keys, rows)
    assert unpack_keys(whole) == unpack_keys(whole[: len(whole) // 2]) == keys
    for invalid in (b"", b"no frame", whole[:100], packed(5), packed([["text"], []]), packed([{}, []])):
        with pytest.raises(Corrupt):
            unpack_keys(invalid)
