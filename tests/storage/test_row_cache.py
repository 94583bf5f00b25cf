"""Values kept in memory: always those of the engine, and never too many."""

import random
from itertools import pairwise, product

import pytest

from rewinddb.storage.cache_buffer import CacheBuffer
from rewinddb.storage.row_cache import LOOKUP_KEYS, MAX_ABSENT, OVERHEAD_BYTES, SMALL_BYTES, RowCache


class Source:
    """A dict that counts how often it is asked."""

    def __init__(self):
        self.values = {}
        self.asked = 0

    def read(self, key):
        self.asked += 1
        return self.values.get(key)

    def read_many(self, keys):
        return [self.read(key) for key in keys]


def recent_values(source, limit_bytes, buffer_bytes=None):
    buffer = CacheBuffer(buffer_bytes) if buffer_bytes is not None else None
    return RowCache(source.read, source.read_many, limit_bytes, buffer)


def held_bytes(recent):
    held = [*recent._evicted.items(), *recent._old.items(), *recent._young.items()]
    return sum(OVERHEAD_BYTES + len(key) + len(value or b"") for key, value in held)


@pytest.mark.parametrize("buffer_bytes", [None, 16_000, 1 << 20])
@pytest.mark.parametrize("limit_bytes", [0, 1000, 20_000, 60_000, 1 << 20])  # some are full again and again
@pytest.mark.parametrize("seed", range(5))
def test_what_is_read_is_what_was_written(seed, limit_bytes, buffer_bytes):
    """After any mix of reads, writes, changes that are only told as such, and other limits."""
    rng = random.Random(seed)
    source = Source()
    buffer = CacheBuffer(buffer_bytes) if buffer_bytes is not None else None
    recent = RowCache(source.read, source.read_many, limit_bytes, buffer)
    for step in range(400):
        first, count = rng.randrange(150), rng.choice((1, 5, 40, 150))
        keys = [b"%03d" % (key % 150) for key in range(first, first + count)]
        kind = rng.choice(("get", "get many", "get", "get many", "write", "write", "delete", "change"))
        if kind == "get":
            assert list(map(recent.get, keys)) == list(map(source.values.get, keys))
        elif kind == "get many":
            assert recent.get_many(keys) == list(map(source.values.get, keys))
        else:
            size = rng.choice((rng.randrange(100), SMALL_BYTES + 100))
            rows = dict.fromkeys(keys, b"%d" % step + bytes(size) if kind != "delete" else None)
            source.values.update(rows)
            if kind == "change":  # nobody says of which keys
                if buffer is not None:
                    buffer.forget()
                recent.forget()
            else:
                recent.written(rows)
        if rng.random() < 0.01:
            if buffer is not None:
                buffer.clear(buffer_bytes)
            recent.shrink(limit_bytes, buffer)
        assert held_bytes(recent) <= limit_bytes * 3 // 2  # what leaves has not left yet


def test_a_write_that_fills_it_leaves_nothing_of_before_behind():
    source = Source()
    keys = [b"%03d" % number for number in range(150)]
    source.values.update(dict.fromkeys(keys, b"old"))
    recent = recent_values(source, 20_000, 1 << 20)
    for key in keys[:90]:
        recent.get(key)
    rows = dict.fromkeys(keys[::-1], b"new" * 30)
    source.values.update(rows)
    recent.written(rows)
    for _ in range(2):
        assert [recent.get(key) for key in keys] == recent.get_many(keys) == list(rows.values())


def test_what_was_read_or_missed_is_not_asked_for_again():
    source = Source()
    source.values[b"a"] = b"1"
    recent = recent_values(source, 1 << 20)
    assert [recent.get(key) for key in (b"a", b"b", b"a", b"b")] == [b"1", None, b"1", None]
    assert source.asked == 2
    recent.written({b"a": b"2", b"c": b"3"})
    assert [recent.get(key) for key in (b"a", b"c")] == [b"2", None]  # the source has no c: it was asked
    assert source.asked == 3


def test_new_values_do_not_push_out_what_is_read():
    source = Source()
    source.values[b"read"] = b"1"
    recent = recent_values(source, 1 << 20)
    recent.get(b"read")
    for number in range(10_000):
        key, value = b"%d" % number, bytes(1000)
        assert recent.get(key) is None  # as whoever inserts has to look
        source.values[key] = value
        recent.written({key: value})
    assert held_bytes(recent) < 1000
    source.asked = 0
    assert recent.get(b"read") == b"1" and source.asked == 0
    assert recent.get(b"7") == recent.get(b"7") == bytes(1000) and source.asked == 1


def test_of_many_those_that_are_not_known_are_asked_for_together():
    source = Source()
    source.values.update({b"a": b"1", b"b": b"2"})
    recent = recent_values(source, 1 << 20)
    asked = []
    recent._read_many = lambda keys: asked.append(list(keys)) or source.read_many(keys)
    assert recent.get_many([b"a", b"x"]) == [b"1", None]
    assert recent.get_many([b"x", b"b", b"a", b"b"]) == [None, b"2", b"1", b"2"]
    assert recent.get(b"b") == b"2"
    assert recent.get_many([b"a", b"b", b"x"]) == [b"1", b"2", None]
    assert asked == [[b"a", b"x"], [b"b", b"b"]]


def test_a_key_that_is_asked_for_twice_at_once_comes_back_from_the_old_generation_twice():
    source = Source()
    source.values.update({b"%d" % number: bytes(100) for number in range(1000)})
    recent = recent_values(source, 20_000)
    number = 0
    while b"0" not in recent._old:
        recent.get(b"%d" % number)
        number += 1
    assert recent.get_many([b"0", b"0"]) == [bytes(100)] * 2
    source.asked = 0
    assert recent.get_many([b"0"]) == [recent.get(b"0")] == [bytes(100)] and not source.asked


def test_what_has_left_is_in_the_buffer():
    source = Source()
    source.values.update({b"%d" % number: bytes(100) for number in range(1000)})
    recent = recent_values(source, 20_000, 1 << 20)
    for number in range(1000):
        recent.get(b"%d" % number)
    assert source.asked == 1000 and held_bytes(recent) <= 20_000
    assert recent.get_many([b"0", b"1", b"0"]) == [bytes(100)] * 3
    assert [recent.get(b"%d" % number) for number in range(1000)] == [bytes(100)] * 1000
    assert source.asked < 1200  # what is about to leave is nowhere else
    recent.written({b"500": b"new", b"501": None})
    source.values.update({b"500": b"new", b"501": None})
    assert recent.get(b"500") == recent.get_many([b"500"])[0] == b"new"
    assert recent.get(b"501") is recent.get_many([b"501"])[0] is None


def test_large_values_are_in_the_buffer_once_they_have_left():
    source = Source()
    source.values.update({b"%d" % number: bytes(SMALL_BYTES + 100) for number in range(1000)})
    recent = recent_values(source, 60_000, 2 << 20)
    for _ in range(2):
        assert [recent.get(key) for key in source.values] == list(source.values.values())
    assert source.asked < 1200


def test_once_it_was_full_many_are_asked_for_in_the_buffer():
    source = Source()
    source.values.update({b"%d" % number: bytes(100) for number in range(1000)})
    recent = recent_values(source, 20_000, 1 << 20)
    keys = list(source.values)
    for at in range(0, 1000, 10):
        recent.get_many(keys[at : at + 10])
    young = list(recent._young)
    for at in range(0, 1000, 10):
        assert recent.get_many(keys[at : at + 10] * 2) == [bytes(100)] * 20
    assert source.asked < 1200
    assert list(recent._young) == young  # to take each in would push out what is asked for one by one
    assert recent.get_many([b"none", b"0"]) == [None, bytes(100)]


def test_a_generation_leaves_bit_by_bit():
    source = Source()
    source.values.update({b"%03d" % number: bytes(100) for number in range(1000)})
    recent = recent_values(source, 20_000)
    left = []
    for number in range(1000):
        recent.get(b"%03d" % number)
        left.append(len(recent._evicted))
    assert max(left) > 10
    assert all(before - after <= 1 for before, after in pairwise(left))


def test_what_is_asked_for_again_outlives_what_is_not():
    source = Source()
    recent = recent_values(source, 20_000)
    source.values.update({b"%d" % number: bytes(100) for number in range(1000)})
    for number in range(1, 1000):
        recent.get(b"0")
        recent.get(b"%d" % number)
    assert source.asked == 1000
    recent.get(b"500")
    assert source.asked == 1001


def test_one_that_shrinks_frees_what_is_too_much_while_others_are_read():
    source = Source()
    recent = recent_values(source, 200_000)
    source.values.update({b"%d" % number: bytes(100) for number in range(2000)})
    for number in range(600):
        recent.get(b"%d" % number)
    recent.shrink(40_000, None)
    source.asked = 0
    assert recent.get(b"599") == bytes(100) and source.asked == 0
    for number in range(600, 2000):
        recent.get(b"%d" % number)
    assert held_bytes(recent) <= 40_000 * 3 // 2


def test_a_large_value_does_not_push_the_others_out():
    source = Source()
    source.values.update({b"small": b"1", b"large": bytes(10_000)})
    recent = recent_values(source, 100_000)
    for key in (b"small", b"large", b"small", b"large"):
        recent.get(key)
    assert source.asked == 3


@pytest.mark.parametrize("count", [LOOKUP_KEYS, LOOKUP_KEYS + 1])
def test_who_inserts_many_looks_for_them_once(count):
    source = Source()
    recent = recent_values(source, 1 << 20)
    keys = [b"%d" % number for number in range(count)]
    assert recent.get_many(keys) == recent.get_many(keys) == [None] * count  # to decide, and to apply it
    assert source.asked == count
    rows = dict.fromkeys(keys, b"1")
    source.values.update(rows)
    recent.written(rows)
    assert recent.get_many(keys) == [b"1"] * count


def test_of_all_that_is_absent_not_too_much_is_kept():
    source = Source()
    recent = recent_values(source, 1 << 20)
    for at in range(0, 3 * MAX_ABSENT, 1000):
        recent.get_many([b"%d" % number for number in range(at, at + 1000)])
        assert len(recent._absent) <= MAX_ABSENT


def test_what_may_have_changed_is_forgotten():
    source = Source()
    recent = recent_values(source, 1 << 20)
    recent.get(b"a")
    source.values[b"a"] = b"1"
    recent.forget()
    assert recent.get(b"a") == b"1"


def read_by(recent, way, keys):
    return list(map(recent.get, keys)) if way == "get" else recent.get_many(keys)


@pytest.mark.parametrize("buffer_bytes", [None, 1 << 20])
@pytest.mark.parametrize("size", [10, SMALL_BYTES + 100])
@pytest.mark.parametrize(("first", "second"), list(product(["get", "get many"], repeat=2)))
def test_a_row_is_read_from_the_engine_once_and_an_index_entry_each_time(first, second, size, buffer_bytes):
    """Whoever writes entries does not tell this cache of them. Only the first letter says what a key is of."""
    source, rows, entries = Source(), [b"ri", b"r2", b"ri none, i"], [b"i1", b"i none"]
    source.values.update({b"ri": b"1" * size, b"r2": b"2" * size, b"i1": b"3" * size})
    recent = recent_values(source, 1 << 20, buffer_bytes)
    for way, asked in ((first, 5), (second, 7), (first, 9)):
        assert read_by(recent, way, rows + entries) == [b"1" * size, b"2" * size, None, b"3" * size, None]
        assert source.asked == asked
    changed = {b"ri": b"4" * size, b"r2": None, b"i1": None, b"i none": b"5"}
    source.values.update(changed)
    recent.written(changed)
    assert read_by(recent, second, [b"ri"]) == [b"4" * size] and source.asked == 9
    assert read_by(recent, second, rows + entries) == [b"4" * size, None, None, None, b"5"]


@pytest.mark.parametrize("way", ["get", "get many"])
@pytest.mark.parametrize("forgets", [False, True])
def test_as_many_rows_as_there_is_room_for_stay_however_often_they_are_written(way, forgets):
    source, keys = Source(), [b"r%03d" % number for number in range(100)]
    source.values.update(dict.fromkeys(keys, bytes(96)))
    recent = recent_values(source, 100 * (OVERHEAD_BYTES + 100))
    if forgets:
        read_by(recent, way, keys[:30])
        recent.forget()
        source.asked = 0
    for at in (0, 50):
        read_by(recent, way, keys[at : at + 50] + keys[at : at + 5] * (way == "get"))
    for _ in range(200):
        recent.written({keys[-1]: bytes(96)})
    assert read_by(recent, way, keys[50:]) == [bytes(96)] * 50
    recent.written({keys[0]: b"of the older ones"})
    assert read_by(recent, way, keys[:1]) == [b"of the older ones"] and source.asked == 100


def test_a_scan_is_not_kept_and_does_not_hide_rows_behind_one_that_is_absent():
    source, keys = Source(), [b"r%03d" % number for number in range(LOOKUP_KEYS + 1)]
    source.values.update(dict.fromkeys(keys[1:], b"1"))
    recent = recent_values(source, 1 << 20)
    for times in (1, 2):
        assert recent.get_many(keys) == [None] + [b"1"] * LOOKUP_KEYS
        assert source.asked == times * len(keys)
    assert recent.get_many(keys[1:]) == recent.get_many(keys[1:]) == [b"1"] * LOOKUP_KEYS
    assert recent.get(keys[0]) is None and source.asked == 2 * len(keys) + LOOKUP_KEYS


def test_a_row_moves_to_where_it_is_found_fastest_and_is_not_read_again_on_the_way():
    """Small rows, and those that are asked for together, lie in the buffer; large ones are objects."""
    source, buffer, large = Source(), CacheBuffer(1 << 20), bytes(SMALL_BYTES + 100)
    source.values.update({b"small": b"1", b"alone": large, b"together": large})
    recent = RowCache(source.read, source.read_many, 1 << 20, buffer)
    assert recent.get(b"small") == buffer.get(b"small") == b"1" and held_bytes(recent) == 0
    assert recent.get(b"alone") == large and buffer.get(b"alone") is None
    assert recent.get_many([b"alone", b"together"]) == [buffer.get(b"alone"), buffer.get(b"together")] == [large] * 2
    assert recent.get(b"together") is recent.get(b"together")
    assert source.asked == 3
