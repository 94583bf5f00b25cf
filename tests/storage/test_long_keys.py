"""Index keys around the size limit: every kind of read returns full keys in order."""

import random
from collections import Counter

import pytest

from rewinddb.model.catalog import Index, Table
from rewinddb.model.index_function import IndexFunction
from rewinddb.storage import long_keys
from rewinddb.storage.engine import scan
from rewinddb.storage.layout import PREFIX_BYTES
from rewinddb.storage.long_keys import MAX_KEY_BYTES, long_entries
from rewinddb.storage.machine import Machine
from rewinddb.storage.rows import Store
from tests.memory_engine import MemoryEngine
from tests.storage.scans import index_entries
from tests.storage.storage_log import NEW_DATABASE, AppliedLog, decoder, delete, new_index, new_table, put, row

KEYS = sorted(
    [b"a\0", b"z\0"]
    + [
        letter * (MAX_KEY_BYTES + more) + end + b"\0"
        for letter in (b"m", b"n")
        for more in (-3, -2, -1, 0, 9)
        for end in (b"a", b"z")
    ]
)
ROW_KEYS = [b"%d\0" % number for number in range(9)] + [b"p" * 300 + b"\0"]


def by_number(table: Table, index: Index) -> IndexFunction:
    """A row refers to its index keys by position in KEYS."""
    return IndexFunction(lambda rows: [[KEYS[at] for at in each["n"]] for each in rows], frozenset("n"), decoder)


def entries_of(rows: dict[bytes, list[int]]) -> list[tuple[bytes, bytes]]:
    return sorted(
        (KEYS[at] + key + (tag.to_bytes(2, "big") if tag else b""), key)
        for key, numbers in rows.items()
        for at, times in Counter(numbers).items()
        for tag in range(times)
    )


def compare(rng: random.Random, store: Store, rows: dict[bytes, list[int]]) -> None:
    whole = entries_of(rows)
    edges = [*KEYS, *(key[:-1] for key in KEYS), *(key for key, _ in whole)]
    for reverse in (False, True):
        order = -1 if reverse else 1
        assert list(index_entries(store, 2, reverse=reverse)) == whole[::order]
        for _ in range(6):
            low, high = sorted(rng.choices(edges, k=2))
            inside, limit = [entry for entry in whole if low <= entry[0] < high][::order], rng.choice([0, 1, 4, 99])
            assert list(index_entries(store, 2, low, high, reverse)) == inside
            keys, row_keys = [key for key, _ in inside[:limit]], [key for _, key in inside[:limit]]
            assert store.scan_index_chunk(2, low, high, limit, reverse) == (keys, row_keys)
            assert store.scan_index_rows(2, 1, low, high, limit, reverse) == (
                [row(n=rows[key]) for key in row_keys],
                len(keys),
                keys[-1] if keys and len(keys) == limit else b"",
            )


@pytest.mark.parametrize("read_entries", [1, 3, 256])
@pytest.mark.parametrize("rows_first", [False, True])
def test_reads_return_full_keys_in_order(rows_first: bool, read_entries: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_keys, "READ_ENTRIES", read_entries)
    rng, log = random.Random(read_entries), AppliedLog(Machine(MemoryEngine(), by_number))
    log.add(NEW_DATABASE, new_table(1), new_index(1, 2, "n"))
    if not rows_first:
        log.build()
    rows: dict[bytes, list[int]] = {}
    for _ in range(4):
        for key in rng.sample(ROW_KEYS, 7):
            rows[key] = rng.choices(range(len(KEYS)), k=rng.choice([0, 1, 1, 3])) * rng.choice([1, 1, 3])
            log.add(put(1, key, n=rows[key]))
        log.build()
        gone = rng.choice(list(rows))
        del rows[gone]
        log.add(delete(1, gone))
        for store in (log.machine.store, log.machine.store.view(), Machine(log.machine.engine).store):
            compare(rng, store, rows)


@pytest.mark.parametrize("rows_first", [False, True])
@pytest.mark.parametrize("others", [[], [0], [-2]])
@pytest.mark.parametrize("length", [MAX_KEY_BYTES, MAX_KEY_BYTES + 1])
def test_builder_and_writer_truncate_keys_alike(length: int, others: list[int], rows_first: bool) -> None:
    """Otherwise a row change would not remove the entry that the builder made."""
    at = [len(key) for key in KEYS].index(length)
    log = AppliedLog(Machine(MemoryEngine(), by_number))
    log.add(NEW_DATABASE, new_table(1), new_index(1, 2, "n"))
    if not rows_first:
        log.build()
    log.add(put(1, b"k", n=[at, *others]))
    log.build()
    stored = {key[PREFIX_BYTES:]: value for key, value in scan(log.machine.engine, b"i", b"j")}
    assert len(stored) == 1 + len(others)
    assert stored[KEYS[at][:MAX_KEY_BYTES] + b"k"] == (b"k" if length == MAX_KEY_BYTES else b"\xff\0\1k%bk" % KEYS[at])
    log.add(delete(1, b"k"))
    assert list(scan(log.machine.engine, b"i", b"j")) == []


def test_truncated_keys_of_one_row_are_limited_by_tags(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_keys, "TAGS", 3)
    whole = [b"m" * MAX_KEY_BYTES + b"%d" % number for number in range(5)]
    assert [key[MAX_KEY_BYTES:] for key, _ in long_entries(whole, b"k")] == [b"k", b"k\0\1", b"k\0\2"]
