"""Paged reads of the applied state concatenate to the whole table or index, in both directions."""

import hashlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from rewinddb.model.log.effect import Kind
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rows import sum_of_digests
from tests.storage.scans import index_entries
from tests.storage.storage_log import SMALL, AppliedLog, delete, new_index, new_table, put, row

KEYS = [b"%03d" % number for number in range(200)]
ROWS = {key: row(id=key.decode(), n=int(key) // 3) for key in KEYS}
BY_INDEX = [(b"N%08d\0%b" % (int(key) // 3, key), key) for key in KEYS]


@pytest.fixture
def filled(log: AppliedLog) -> AppliedLog:
    """A table with an index, between two other tables with rows."""
    log.add(new_index(1, 5, "n"), new_table(2), new_index(2, 6, "n"), new_table(7))
    log.build()
    log.add(*((Kind.PUT_ROW, 1, key, text) for key, text in ROWS.items()), put(2, b"0", n=1), put(7, b"0", n=1))
    return log


Page = tuple[list[Any], bytes]
"""A page's contents and the key to continue from, or b"" after the last page."""


def pages(read: Callable[[bytes, bytes], Page], low: bytes, high: bytes, reverse: bool) -> list[Any]:
    found: list[Any] = []
    while True:
        page, last = read(low, high)
        found += page
        if not last:
            return found
        low, high = (low, last) if reverse else (last + b"\0", high)


@pytest.mark.sampled
@pytest.mark.parametrize("limit", [1, 7, 50, 100, 200, 500])
@pytest.mark.parametrize("reverse", [False, True])
def test_pages_concatenate_to_whole_range(filled: AppliedLog, limit: int, reverse: bool) -> None:
    store, order = filled.machine.store, -1 if reverse else 1

    def chunk(low: bytes, high: bytes) -> Page:
        keys, rows = store.scan_chunk(1, low or None, high, limit, reverse)
        return list(zip(keys, rows, strict=True)), keys[-1] if len(keys) == limit else b""

    def index_chunk(low: bytes, high: bytes) -> Page:
        index_keys, keys = store.scan_index_chunk(5, low or None, high, limit, reverse)
        return list(zip(index_keys, keys, strict=True)), index_keys[-1] if len(keys) == limit else b""

    def index_rows(low: bytes, high: bytes) -> Page:
        rows, count, last = store.scan_index_rows(5, 1, low, high, limit, reverse)
        assert count == len(rows) <= limit
        return rows, last

    assert pages(chunk, b"", b"\xff", reverse) == list(ROWS.items())[::order]
    assert (
        pages(lambda low, high: store.scan_rows(1, low, high, limit, reverse), b"", b"\xff", reverse)
        == (list(ROWS.values())[::order])
    )
    assert pages(index_chunk, b"", b"\xff", reverse) == BY_INDEX[::order]
    assert pages(index_rows, b"", b"\xff", reverse) == [ROWS[key] for _, key in BY_INDEX][::order]


@pytest.mark.parametrize("reverse", [False, True])
def test_open_bound_stops_at_table_or_index_end(filled: AppliedLog, reverse: bool) -> None:
    store, order = filled.machine.store, -1 if reverse else 1
    assert store.scan_rows(1, None, None, 1000, reverse) == (list(ROWS.values())[::order], b"")
    assert store.scan_chunk(1, None, None, 1000, reverse)[0] == KEYS[::order]
    assert store.scan_index_chunk(5, None, None, 1000, reverse)[1] == KEYS[::order]
    assert list(store.scan(1, b"100", None, reverse)) == list(ROWS.items())[100:][::order]
    assert list(store.scan(1, None, b"100", reverse)) == list(ROWS.items())[:100][::order]
    assert list(index_entries(store, 5, b"N00000020", b"N00000030", reverse)) == BY_INDEX[60:90][::order]


def test_view_freezes_catalog_counts_and_ready_indexes(filled: AppliedLog) -> None:
    store = filled.machine.store
    first = store.view()
    filled.add(new_table(20), new_index(1, 21, "id"), delete(1, b"000"))
    second = store.view()
    filled.build()
    third = store.view()
    assert [20 in view.catalog.tables for view in (first, second, third)] == [False, True, True]
    assert [view.count(1) for view in (first, second, third)] == [200, 199, 199]
    assert [view.index_ready(21) for view in (first, second, third)] == [False, False, True]
    assert first.index_ready(5) and first.get(1, b"000") == ROWS[b"000"] and second.get(1, b"000") is None
    assert second.catalog is third.catalog, "one copy for all views until something changes"
    for view in (first, second, third):
        view.close()


def test_closed_view_releases_resources(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "db", SMALL)
    store = Machine(engine).store
    one, other = store.view(), store.view()
    one.close()
    assert engine.has_views
    other.close()
    assert not engine.has_views
    engine.close()


def test_row_digests_match_earlier_versions() -> None:
    digests = [hashlib.blake2b(text, digest_size=32).hexdigest() for text in (b"\0\0\0\1a{}", b"\0\0\0\2bc[1]")]
    assert sum_of_digests([b"a", b"bc"], [b"{}", b"[1]"]) == sum(int(digest, 16) for digest in digests)
    assert sum_of_digests([], []) == 0
