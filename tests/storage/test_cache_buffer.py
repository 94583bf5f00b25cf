"""A ring of values: what it gives is what was put there, however full it is and however alike the keys are."""

import mmap

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.storage.cache_buffer import (
    LAST_POSITION,
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    MIN_BYTES,
    NEIGHBOURS,
    CacheBuffer,
)

ROOM = MIN_BYTES * 16
KEYS = st.one_of(
    st.sampled_from([b"", b"a", b"aa", b"aaa", b"a" * 64, b"a" * 65, b"a" * MAX_KEY_BYTES, b"a" * 256]),
    st.integers(0, 200).map(lambda number: b"%d" % number),  # a few for each place
)
VALUES = st.one_of(st.binary(max_size=4), st.integers(0, 1100).map(lambda size: b"a" * size))
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("put"), KEYS, VALUES),
        st.tuples(st.just("get"), KEYS, st.none()),
        st.tuples(st.just("discard"), KEYS, st.none()),
        st.tuples(st.just("replace"), KEYS, VALUES),
        st.tuples(st.just("clear"), st.none(), st.sampled_from([0, MIN_BYTES, ROOM])),
        st.tuples(st.just("forget"), st.none(), st.none()),
    ),
    max_size=300,
)


@given(STEPS, st.sampled_from([0, MIN_BYTES, ROOM]), st.integers(0, 2000))
def test_what_is_found_is_what_was_put(steps, limit_bytes, left):
    buffer = CacheBuffer(limit_bytes)
    buffer._advance(LAST_POSITION - left)  # so that positions are used up on the way
    put = {}
    for what, key, value in steps:
        if what == "put":
            buffer.put(key, put.setdefault(key, value))  # of a key that is here, the value is the same
        elif what == "get":
            assert buffer.get(key) in (None, put.get(key))
        elif what == "discard":
            buffer.discard(key)
            put.pop(key, None)
            assert buffer.get(key) is None
        elif what == "replace":
            was_here = buffer.get(key) is not None
            buffer.replace(key, value)
            put[key] = value
            assert was_here or buffer.get(key) is None
        elif what == "clear":
            buffer.clear(value)
            put.clear()
        else:
            buffer.forget()
            put.clear()
        assert all(buffer.get(key) in (None, value) for key, value in put.items())


def test_all_that_has_room_is_found():
    buffer = CacheBuffer(ROOM)
    keys = [b"%d" % number for number in range(1000)]
    keys = list({group_of(key, ROOM): key for key in keys}.values())[:60]  # not more than four of one group
    assert len(keys) == 60
    for key in keys:
        buffer.put(key, key * 10)
    assert [buffer.get(key) for key in keys] == [key * 10 for key in keys]
    buffer.discard(keys[7])
    assert [buffer.get(key) for key in keys[6:9]] == [keys[6] * 10, None, keys[8] * 10]
    buffer.forget()
    assert not any(map(buffer.get, keys))
    buffer.put(b"a", b"1")
    buffer.clear(MIN_BYTES)
    assert buffer.get(b"a") is None
    buffer.put(b"a", b"2")
    assert buffer.get(b"a") == b"2"


@pytest.mark.parametrize("buffer_bytes", [MIN_BYTES, ROOM])
def test_in_each_place_a_value_is_replaced_and_discarded(buffer_bytes):
    buffer = CacheBuffer(buffer_bytes)
    for number in range(10 * buffer_bytes // 128):  # as many keys as places, ten times
        key = b"%d" % number
        buffer.put(key, b"old")
        buffer.replace(key, b"new")
        assert buffer.get(key) == b"new"
        buffer.discard(key)
        assert buffer.get(key) is None


def test_a_key_that_was_not_put_is_not_found_however_many_are_like_it():
    buffer = CacheBuffer(MIN_BYTES)
    for number in range(5000):
        key = b"%04d" % number
        assert buffer.get(key) is None
        buffer.put(key, key)
        assert buffer.get(key) == key


def group_of(key, buffer_bytes):
    """Which four places a key has."""
    return hash(key) % (buffer_bytes // 128) // len(NEIGHBOURS)


def test_the_oldest_make_room_and_what_is_asked_for_stays():
    buffer = CacheBuffer(ROOM)
    asked_for = b"asked for"
    others = (b"%d" % number for number in range(3 * ROOM // 512))
    others = [key for key in others if group_of(key, ROOM) != group_of(asked_for, ROOM)]
    buffer.put(asked_for, b"1")
    for key in others:
        buffer.put(key, bytes(500))
        assert buffer.get(key) == bytes(500) and buffer.get(asked_for) == b"1"
    assert buffer.get(others[0]) is None


def test_where_all_places_of_a_key_are_taken_the_oldest_gives_way():
    buffer = CacheBuffer(MIN_BYTES)
    of_one = [key for key in (b"%d" % number for number in range(3000)) if group_of(key, MIN_BYTES) == 0][:5]
    for key in of_one:
        buffer.put(key, b"")
    assert [buffer.get(key) for key in of_one] == [None, b"", b"", b"", b""]


def test_what_is_large_is_not_kept():
    buffer = CacheBuffer(ROOM)
    for key, value in ((b"a" * (MAX_KEY_BYTES + 1), b"1"), (b"value", bytes(ROOM // 64)), (b"both", bytes(ROOM))):
        buffer.put(key, value)
        assert buffer.get(key) is None


def test_once_all_positions_are_used_up_it_begins_anew():
    buffer = CacheBuffer(ROOM)
    buffer.put(b"before", b"1")
    buffer._advance(LAST_POSITION - 1)
    buffer.put(b"last", b"2")
    assert buffer.get(b"before") is None
    for key in (b"before", b"last", b"next"):
        buffer.put(key, key)
    assert [buffer.get(key) for key in (b"before", b"last", b"next")] == [b"before", b"last", b"next"]


def test_a_kernel_without_huge_pages_has_a_ring_too(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(mmap, "MADV_NOHUGEPAGE", 9999, raising=False)  # which no kernel knows
    with pytest.raises(OSError):
        mmap.mmap(-1, MIN_BYTES).madvise(9999)
    buffer = CacheBuffer(ROOM)
    buffer.put(b"a", b"1")
    assert buffer.get(b"a") == b"1"


def hashed(key, number):
    """The key, with this hash. Keys with equal hashes have the same places, tag and fingerprint."""
    return type("Key", (bytes,), {"__hash__": lambda _: number})(key)


@pytest.mark.parametrize("number", [0, 0x7A5B_0000_0000_0007, -2])
def test_keys_with_one_hash_are_told_apart_also_where_one_begins_with_another(number):
    buffer = CacheBuffer(ROOM)
    keys = [hashed(key, number) for key in (b"aa", b"a", b"ab", b"aaa")]
    values = [b"aaaa", b"aaa", b"", b"a"]
    for count, (key, value) in enumerate(zip(keys, values, strict=True)):
        assert [buffer.get(each) for each in keys] == values[:count] + [None] * (4 - count)
        buffer.put(key, value)
        buffer.put(key, value)
    for count, key in enumerate(keys):
        assert [buffer.get(each) for each in keys] == [None] * count + values[count:]
        buffer.discard(key)
    assert [buffer.get(each) for each in keys] == [None] * 4


@pytest.mark.parametrize("limit_bytes", [ROOM, 2 * ROOM - 1])
@pytest.mark.parametrize(("entry_bytes", "kept"), [(128, 512), (129, 341), (1024, 64)])
def test_it_keeps_the_newest_entries_that_fit_and_no_more(limit_bytes, entry_bytes, kept):
    """An entry takes whole units, and the size is rounded down to a power of two."""
    keys = [hashed(b"%04d" % number, number * 0x0801_0000_0000_0001 % (1 << 61)) for number in range(2 * kept + 7)]
    for asked, is_kept in ((keys[-kept - 1], False), (keys[-kept], True), (keys[-1], True)):
        buffer = CacheBuffer(limit_bytes)
        for key in keys:
            buffer.put(key, key.ljust(entry_bytes - 4, b"."))
        assert buffer.get(asked) == (asked.ljust(entry_bytes - 4, b".") if is_kept else None)


def test_to_read_new_entries_pushes_out_no_old_ones():
    buffer = CacheBuffer(ROOM)
    keys = [hashed(b"%04d" % number, number // 2 * 4) for number in range(60)]  # every other one in a second place
    for key in keys:
        buffer.put(key, bytes(1020))
    for key in keys[20:] * 3 + keys[:1]:
        assert buffer.get(key) == bytes(1020)


def test_the_longest_key_and_the_longest_value_are_kept_and_a_longer_one_takes_the_old_value_away():
    buffer, key = CacheBuffer(64 << 20), b"k" * MAX_KEY_BYTES
    value = b"v" * (MAX_VALUE_BYTES - len(key))
    buffer.put(key, value)
    assert buffer.get(key) == value
    buffer.replace(key, value.upper())
    assert buffer.get(key) == value.upper()
    buffer.replace(key, b"v" * (MAX_VALUE_BYTES + 1))
    assert buffer.get(key) is None
    buffer.put(key, b"v" * (MAX_VALUE_BYTES + 1))
    assert buffer.get(key) is None
