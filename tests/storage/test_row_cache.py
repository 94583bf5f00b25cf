"""The row cache always matches the engine and stays within its limit."""

import random
from itertools import pairwise, product

import pytest

from rewinddb.storage.cache_buffer import CacheBuffer
from rewinddb.storage.row_cache import LOOKUP_KEYS, MAX_ABSENT, OVERHEAD_BYTES, SMALL_BYTES, RowCache


class Source:
    """A dict that counts its reads."""

    def __init__(self):
        self.values = {}
        self.requested = 0

    def read(self, key):
        self.requested += 1
        return self.values.get(key)

    def read_many(self, keys):
        return [self.read(key) for key in keys]


def new_cache(source, limit_bytes, buffer_bytes=None):
    buffer = CacheBuffer(buffer_bytes) if buffer_bytes is not None else None
    return RowCache(source.read, source.read_many, limit_bytes, buffer)


def held_bytes(cache):
    held = [*cache._evicted.items(), *cache._old.items(), *cache._young.items()]
    return sum(OVERHEAD_BYTES + len(key) + len(value or b"") for key, value in held)


@pytest.mark.sampled
@pytest.mark.parametrize("buffer_bytes", [None, 16_000, 1 << 20])
@pytest.mark.parametrize("limit_bytes", [0, 1000, 20_000, 60_000, 1 << 20])  # some sizes fill up repeatedly
@pytest.mark.parametrize("seed", range(5))
def test_reads_match_writes(seed, limit_bytes, buffer_bytes):
    """After any mix of reads, writes, invalidations and resizes."""
    rng = random.Random(seed)
    source = Source()
    buffer = CacheBuffer(buffer_bytes) if buffer_bytes is not None else None
    cache = RowCache(source.read, source.read_many, limit_bytes, buffer)
    for step in range(400):
        first, count = rng.randrange(150), rng.choice((1, 5, 40, 150))
        keys = [b"%03d" % (key % 150) for key in range(first, first + count)]
        kind = rng.choice(("get", "get many", "get", "get many", "write", "write", "delete", "change"))
        if kind == "get":
            assert list(map(cache.get, keys)) == list(map(source.values.get, keys))
        elif kind == "get many":
            assert cache.get_many(keys) == list(map(source.values.get, keys))
        else:
            size = rng.choice((rng.randrange(100), SMALL_BYTES + 100))
            rows = dict.fromkeys(keys, b"%d" % step + bytes(size) if kind != "delete" else None)
            source.values.update(rows)
            if kind == "change":  # the changed keys are unknown
                if buffer is not None:
                    buffer.forget()
                cache.forget()
            else:
                cache.written(rows)
        if rng.random() < 0.01:
            if buffer is not None:
                buffer.clear(buffer_bytes)
            cache.resize(limit_bytes, buffer)
        assert held_bytes(cache) <= limit_bytes * 3 // 2  # evicted values are freed gradually


def test_write_that_rotates_generations_leaves_no_stale_value():
    source = Source()
    keys = [b"%03d" % number for number in range(150)]
    source.values.update(dict.fromkeys(keys, b"old"))
    cache = new_cache(source, 20_000, 1 << 20)
    for key in keys[:90]:
        cache.get(key)
    rows = dict.fromkeys(keys[::-1], b"new" * 30)
    source.values.update(rows)
    cache.written(rows)
    for _ in range(2):
        assert [cache.get(key) for key in keys] == cache.get_many(keys) == list(rows.values())


def test_hits_and_misses_are_cached():
    source = Source()
    source.values[b"a"] = b"1"
    cache = new_cache(source, 1 << 20)
    assert [cache.get(key) for key in (b"a", b"b", b"a", b"b")] == [b"1", None, b"1", None]
    assert source.requested == 2
    cache.written({b"a": b"2", b"c": b"3"})
    assert [cache.get(key) for key in (b"a", b"c")] == [b"2", None]  # c is absent, so the source was read
    assert source.requested == 3


def test_inserts_do_not_evict_read_rows():
    source = Source()
    source.values[b"read"] = b"1"
    cache = new_cache(source, 1 << 20)
    cache.get(b"read")
    for number in range(10_000):
        key, value = b"%d" % number, bytes(1000)
        assert cache.get(key) is None  # an insert looks up its row first
        source.values[key] = value
        cache.written({key: value})
    assert held_bytes(cache) < 1000
    source.requested = 0
    assert cache.get(b"read") == b"1" and source.requested == 0
    assert cache.get(b"7") == cache.get(b"7") == bytes(1000) and source.requested == 1


def test_get_many_batches_misses():
    source = Source()
    source.values.update({b"a": b"1", b"b": b"2"})
    requested = []
    cache = RowCache(source.read, lambda keys: requested.append(list(keys)) or source.read_many(keys), 1 << 20, None)
    assert cache.get_many([b"a", b"x"]) == [b"1", None]
    assert cache.get_many([b"x", b"b", b"a", b"b"]) == [None, b"2", b"1", b"2"]
    assert cache.get(b"b") == b"2"
    assert cache.get_many([b"a", b"b", b"x"]) == [b"1", b"2", None]
    assert requested == [[b"a", b"x"], [b"b", b"b"]]


def test_duplicate_key_is_found_in_old_generation():
    source = Source()
    source.values.update({b"%d" % number: bytes(100) for number in range(1000)})
    cache = new_cache(source, 20_000)
    number = 0
    while b"0" not in cache._old:
        cache.get(b"%d" % number)
        number += 1
    assert cache.get_many([b"0", b"0"]) == [bytes(100)] * 2
    source.requested = 0
    assert cache.get_many([b"0"]) == [cache.get(b"0")] == [bytes(100)] and not source.requested


def test_evicted_rows_move_to_buffer():
    source = Source()
    source.values.update({b"%d" % number: bytes(100) for number in range(1000)})
    cache = new_cache(source, 20_000, 1 << 20)
    for number in range(1000):
        cache.get(b"%d" % number)
    assert source.requested == 1000 and held_bytes(cache) <= 20_000
    assert cache.get_many([b"0", b"1", b"0"]) == [bytes(100)] * 3
    assert [cache.get(b"%d" % number) for number in range(1000)] == [bytes(100)] * 1000
    assert source.requested < 1200  # rows pending eviction are not searched
    cache.written({b"500": b"new", b"501": None})
    source.values.update({b"500": b"new", b"501": None})
    assert cache.get(b"500") == cache.get_many([b"500"])[0] == b"new"
    assert cache.get(b"501") is cache.get_many([b"501"])[0] is None


def test_large_values_reach_buffer_after_eviction():
    source = Source()
    source.values.update({b"%d" % number: bytes(SMALL_BYTES + 100) for number in range(1000)})
    cache = new_cache(source, 60_000, 2 << 20)
    for _ in range(2):
        assert [cache.get(key) for key in source.values] == list(source.values.values())
    assert source.requested < 1200


def test_get_many_uses_buffer_once_cache_was_full():
    source = Source()
    source.values.update({b"%d" % number: bytes(100) for number in range(1000)})
    cache = new_cache(source, 20_000, 1 << 20)
    keys = list(source.values)
    for at in range(0, 1000, 10):
        cache.get_many(keys[at : at + 10])
    young = list(cache._young)
    for at in range(0, 1000, 10):
        assert cache.get_many(keys[at : at + 10] * 2) == [bytes(100)] * 20
    assert source.requested < 1200
    assert list(cache._young) == young  # promoting them would evict rows that are read singly
    assert cache.get_many([b"none", b"0"]) == [None, bytes(100)]


def test_generation_is_freed_gradually():
    source = Source()
    source.values.update({b"%03d" % number: bytes(100) for number in range(1000)})
    cache = new_cache(source, 20_000)
    left = []
    for number in range(1000):
        cache.get(b"%03d" % number)
        left.append(len(cache._evicted))
    assert max(left) > 10
    assert all(before - after <= 1 for before, after in pairwise(left))


def test_reread_rows_outlive_others():
    source = Source()
    cache = new_cache(source, 20_000)
    source.values.update({b"%d" % number: bytes(100) for number in range(1000)})
    for number in range(1, 1000):
        cache.get(b"0")
        cache.get(b"%d" % number)
    assert source.requested == 1000
    cache.get(b"500")
    assert source.requested == 1001


def test_shrunk_cache_frees_excess_during_reads():
    source = Source()
    cache = new_cache(source, 200_000)
    source.values.update({b"%d" % number: bytes(100) for number in range(2000)})
    for number in range(600):
        cache.get(b"%d" % number)
    cache.resize(40_000, None)
    source.requested = 0
    assert cache.get(b"599") == bytes(100) and source.requested == 0
    for number in range(600, 2000):
        cache.get(b"%d" % number)
    assert held_bytes(cache) <= 40_000 * 3 // 2


def test_large_value_does_not_evict_others():
    source = Source()
    source.values.update({b"small": b"1", b"large": bytes(10_000)})
    cache = new_cache(source, 100_000)
    for key in (b"small", b"large", b"small", b"large"):
        cache.get(key)
    assert source.requested == 3


@pytest.mark.parametrize("count", [LOOKUP_KEYS, LOOKUP_KEYS + 1])
def test_bulk_insert_looks_up_keys_once(count):
    source = Source()
    cache = new_cache(source, 1 << 20)
    keys = [b"%d" % number for number in range(count)]
    assert cache.get_many(keys) == cache.get_many(keys) == [None] * count  # at evaluation and at apply
    assert source.requested == count
    rows = dict.fromkeys(keys, b"1")
    source.values.update(rows)
    cache.written(rows)
    assert cache.get_many(keys) == [b"1"] * count


def test_absent_keys_are_limited():
    source = Source()
    cache = new_cache(source, 1 << 20)
    for at in range(0, 3 * MAX_ABSENT, 1000):
        cache.get_many([b"%d" % number for number in range(at, at + 1000)])
    source.requested = 0
    cache.get_many([b"%d" % number for number in range(MAX_ABSENT)])
    assert source.requested == MAX_ABSENT  # the oldest have been dropped


def test_clearing_invalidates_rows():
    source = Source()
    cache = new_cache(source, 1 << 20)
    cache.get(b"a")
    source.values[b"a"] = b"1"
    cache.forget()
    assert cache.get(b"a") == b"1"


def read_by(cache, way, keys):
    return list(map(cache.get, keys)) if way == "get" else cache.get_many(keys)


@pytest.mark.parametrize("buffer_bytes", [None, 1 << 20])
@pytest.mark.parametrize("size", [10, SMALL_BYTES + 100])
@pytest.mark.parametrize(("first", "second"), list(product(["get", "get many"], repeat=2)))
def test_index_entries_are_not_cached(first, second, size, buffer_bytes):
    """Index entry writes are not reported to this cache. The first byte identifies the kind of key."""
    source, rows, entries = Source(), [b"ri", b"r2", b"ri none, i"], [b"i1", b"i none"]
    source.values.update({b"ri": b"1" * size, b"r2": b"2" * size, b"i1": b"3" * size})
    cache = new_cache(source, 1 << 20, buffer_bytes)
    for way, requested in ((first, 5), (second, 7), (first, 9)):
        assert read_by(cache, way, rows + entries) == [b"1" * size, b"2" * size, None, b"3" * size, None]
        assert source.requested == requested
    changed = {b"ri": b"4" * size, b"r2": None, b"i1": None, b"i none": b"5"}
    source.values.update(changed)
    cache.written(changed)
    assert read_by(cache, second, [b"ri"]) == [b"4" * size] and source.requested == 9
    assert read_by(cache, second, rows + entries) == [b"4" * size, None, None, None, b"5"]


@pytest.mark.parametrize("way", ["get", "get many"])
@pytest.mark.parametrize("forgets", [False, True])
def test_rewrites_do_not_reduce_capacity(way, forgets):
    source, keys = Source(), [b"r%03d" % number for number in range(100)]
    source.values.update(dict.fromkeys(keys, bytes(96)))
    cache = new_cache(source, 100 * (OVERHEAD_BYTES + 100))
    if forgets:
        read_by(cache, way, keys[:30])
        cache.forget()
        source.requested = 0
    for at in (0, 50):
        read_by(cache, way, keys[at : at + 50] + keys[at : at + 5] * (way == "get"))
    for _ in range(200):
        cache.written({keys[-1]: bytes(96)})
    assert read_by(cache, way, keys[50:]) == [bytes(96)] * 50
    cache.written({keys[0]: b"of the older ones"})
    assert read_by(cache, way, keys[:1]) == [b"of the older ones"] and source.requested == 100


def test_scan_is_cached_only_until_a_write_and_handles_absent_rows():
    source, keys = Source(), [b"r%03d" % number for number in range(LOOKUP_KEYS + 1)]
    source.values.update(dict.fromkeys(keys[1:], b"1"))
    cache = new_cache(source, 1 << 20)
    for times in (1, 2):
        assert cache.get_many(keys) == cache.get_many(keys) == [None] + [b"1"] * LOOKUP_KEYS
        assert source.requested == times * len(keys)
        cache.written({b"other": b"2"})
    assert cache.get_many(keys[1:]) == cache.get_many(keys[1:]) == [b"1"] * LOOKUP_KEYS
    assert cache.get(keys[0]) is None and source.requested == 2 * len(keys) + LOOKUP_KEYS


def test_row_moves_between_tiers_without_rereading():
    """Small rows and rows read in bulk are in the buffer. Large ones are cached as objects."""
    source, buffer, large = Source(), CacheBuffer(1 << 20), bytes(SMALL_BYTES + 100)
    source.values.update({b"small": b"1", b"alone": large, b"together": large})
    cache = RowCache(source.read, source.read_many, 1 << 20, buffer)
    assert cache.get(b"small") == buffer.get(b"small") == b"1" and held_bytes(cache) == 0
    assert cache.get(b"alone") == large and buffer.get(b"alone") is None
    assert cache.get_many([b"alone", b"together"]) == [buffer.get(b"alone"), buffer.get(b"together")] == [large] * 2
    assert cache.get(b"together") is cache.get(b"together")
    assert source.requested == 3
