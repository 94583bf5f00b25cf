"""The ring buffer cache returns only what was stored, however full it is and whatever the hash collisions."""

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
    st.integers(0, 200).map(lambda number: b"%d" % number),  # a few per slot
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


@pytest.mark.slow
@given(STEPS, st.sampled_from([0, MIN_BYTES, ROOM]), st.integers(0, 2000))
def test_get_returns_what_was_put(steps, limit_bytes, left):
    buffer = CacheBuffer(limit_bytes)
    buffer._advance(LAST_POSITION - left)  # so that the position counter wraps
    put = {}
    for what, key, value in steps:
        if what == "put":
            buffer.put(key, put.setdefault(key, value))  # a cached key keeps its value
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


def test_entries_within_capacity_are_found():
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
def test_replace_and_discard_work_in_every_slot(buffer_bytes):
    buffer = CacheBuffer(buffer_bytes)
    for number in range(10 * buffer_bytes // 128):  # as many keys as slots, ten times
        key = b"%d" % number
        buffer.put(key, b"old")
        buffer.replace(key, b"new")
        assert buffer.get(key) == b"new"
        buffer.discard(key)
        assert buffer.get(key) is None


def test_absent_key_misses_despite_collisions():
    buffer = CacheBuffer(MIN_BYTES)
    for number in range(5000):
        key = b"%04d" % number
        assert buffer.get(key) is None
        buffer.put(key, key)
        assert buffer.get(key) == key


def group_of(key, buffer_bytes):
    """The key's group of four slots."""
    return hash(key) % (buffer_bytes // 128) // len(NEIGHBOURS)


def test_oldest_entries_are_evicted_unless_read():
    buffer = CacheBuffer(ROOM)
    asked_for = b"asked for"
    others = (b"%d" % number for number in range(3 * ROOM // 512))
    others = [key for key in others if group_of(key, ROOM) != group_of(asked_for, ROOM)]
    buffer.put(asked_for, b"1")
    for key in others:
        buffer.put(key, bytes(500))
        assert buffer.get(key) == bytes(500) and buffer.get(asked_for) == b"1"
    assert buffer.get(others[0]) is None


def test_full_slot_group_evicts_oldest():
    buffer = CacheBuffer(MIN_BYTES)
    of_one = [key for key in (b"%d" % number for number in range(3000)) if group_of(key, MIN_BYTES) == 0][:5]
    for key in of_one:
        buffer.put(key, b"")
    assert [buffer.get(key) for key in of_one] == [None, b"", b"", b"", b""]


def test_large_entry_is_not_cached():
    buffer = CacheBuffer(ROOM)
    for key, value in ((b"a" * (MAX_KEY_BYTES + 1), b"1"), (b"value", bytes(ROOM // 64)), (b"both", bytes(ROOM))):
        buffer.put(key, value)
        assert buffer.get(key) is None


def test_position_overflow_resets_cache():
    buffer = CacheBuffer(ROOM)
    buffer.put(b"before", b"1")
    buffer._advance(LAST_POSITION - 1)
    buffer.put(b"last", b"2")
    assert buffer.get(b"before") is None
    for key in (b"before", b"last", b"next"):
        buffer.put(key, key)
    assert [buffer.get(key) for key in (b"before", b"last", b"next")] == [b"before", b"last", b"next"]


def test_works_without_huge_page_support(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(mmap, "MADV_NOHUGEPAGE", 9999, raising=False)  # an advice value that no kernel supports
    with pytest.raises(OSError):
        mmap.mmap(-1, MIN_BYTES).madvise(9999)
    buffer = CacheBuffer(ROOM)
    buffer.put(b"a", b"1")
    assert buffer.get(b"a") == b"1"


def hashed(key, number):
    """A key with a chosen hash. Keys with equal hashes share slots, tag and fingerprint."""
    return type("Key", (bytes,), {"__hash__": lambda _: number})(key)


@pytest.mark.parametrize("number", [0, 0x7A5B_0000_0000_0007, -2])
def test_colliding_keys_are_distinguished_even_as_prefixes(number):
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
def test_keeps_exactly_the_newest_entries_that_fit(limit_bytes, entry_bytes, kept):
    """An entry takes whole units, and the size is rounded down to a power of two."""
    keys = [hashed(b"%04d" % number, number * 0x0801_0000_0000_0001 % (1 << 61)) for number in range(2 * kept + 7)]
    for requested, is_kept in ((keys[-kept - 1], False), (keys[-kept], True), (keys[-1], True)):
        buffer = CacheBuffer(limit_bytes)
        for key in keys:
            buffer.put(key, key.ljust(entry_bytes - 4, b"."))
        assert buffer.get(requested) == (requested.ljust(entry_bytes - 4, b".") if is_kept else None)


def test_reading_new_entries_evicts_nothing():
    buffer = CacheBuffer(ROOM)
    keys = [hashed(b"%04d" % number, number // 2 * 4) for number in range(60)]  # every other one in its second slot
    for key in keys:
        buffer.put(key, bytes(1020))
    for key in keys[20:] * 3 + keys[:1]:
        assert buffer.get(key) == bytes(1020)


def test_size_limits_and_oversized_replacement():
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
