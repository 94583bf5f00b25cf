"""Secondary index entries always match the rows, also during a build."""

import random
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from rewinddb.model.catalog import Index, Table
from rewinddb.model.errors import Overloaded
from rewinddb.model.index_function import Decode, Fields, IndexFunction, Rows
from rewinddb.model.log.effect import Kind
from rewinddb.storage import sindex as sindex_module
from rewinddb.storage.engine import Engine, WriteSet
from rewinddb.storage.layout import ready_key
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from rewinddb.storage.sindex import (
    CLOCK_CHECK_ROWS,
    SHORT_KEYS,
    SLICE_BYTES,
    SLICE_S,
    TAGS,
    WRITE_ENTRIES,
    entry_keys,
)
from tests.storage.scans import index_entries, stored_entries
from tests.storage.storage_log import AppliedLog, delete, index_function, keys_of_text, new_index, new_table, put


class Clock:
    """A clock that advances by one second on each read."""

    now = 0.0

    def __call__(self) -> float:
        self.now += 1
        return self.now


def entries(log: AppliedLog, index_id: int = 2) -> list[tuple[bytes, bytes]]:
    return stored_entries(log.machine, index_id)


def expected(log: AppliedLog, index_id: int = 2) -> list[tuple[bytes, bytes]]:
    """The expected entries, computed from the rows."""
    store = log.machine.store
    table = store.catalog.tables[1]
    index = next(index for index in table.indexes.values() if index.index_id == index_id)
    function = index_function(table, index)
    return sorted(
        (entry[5:], key)
        for key, row in store.scan(1)
        for entry in entry_keys(b"i0000", keys_of_text(function, row), key)
    )


def test_entries_follow_rows(log: AppliedLog) -> None:
    log.add(new_index(1, 2, "n"))
    log.build()
    log.add(put(1, b"a", id="a", n=5), put(1, b"b", id="b"), put(1, b"c", id="c", n=1))
    assert entries(log) == [(b"N00000001\0c", b"c"), (b"N00000005\0a", b"a")]
    log.add(put(1, b"a", id="a", n=0), put(1, b"b", id="b", n=9), delete(1, b"c"))
    assert entries(log) == [(b"N00000000\0a", b"a"), (b"N00000009\0b", b"b")]
    assert log.machine.engine.get(ready_key(2)) == SHORT_KEYS, "it is read faster than one with long keys"
    low, high = b"N00000005", b"N00000010"
    assert log.machine.store.scan_index_chunk(2, low, high, 10) == ([b"N00000009\0b"], [b"b"])
    assert list(index_entries(log.machine.store, 2, reverse=True)) == entries(log)[::-1]


def test_unchanged_index_does_not_skip_others(log: AppliedLog) -> None:
    log.add(new_index(1, 2, "text"), new_index(1, 3, "n"))
    log.build()
    for text, number in (("a", 1), ("b", 2), ("c", 3)):  # strings have no keys in this test's index language
        log.add(put(1, b"a", id="a", text=text, n=number))
        assert entries(log, 2) == [] and entries(log, 3) == [(b"N%08d\0a" % number, b"a")]


def test_a_multi_index_holds_a_row_once_for_each_equal_key(log: AppliedLog) -> None:
    log.add(new_index(1, 2, "n", multi=True))
    log.build()
    log.add(put(1, b"a", id="a", n=[3, 3, 1, 3]))
    assert [key for key, _ in entries(log)] == [
        b"N00000001\0a",
        b"N00000003\0a",
        b"N00000003\0a\0\1",
        b"N00000003\0a\0\2",
    ]
    log.add(put(1, b"a", id="a", n=[3, 3]), put(1, b"b", id="b", n=[3]))
    assert [key for key, _ in entries(log)] == [b"N00000003\0a", b"N00000003\0a\0\1", b"N00000003\0b"]


def test_duplicate_keys_are_limited_by_tags() -> None:
    assert len(entry_keys(b"i0000", [b"k"] * (TAGS + 5), b"pk")) == TAGS


def test_build_is_sliced_while_rows_change(engine: Engine) -> None:
    clock = Clock()
    machine = Machine(engine, index_function, clock)
    log = AppliedLog(machine)
    log.add((Kind.CREATE_DATABASE, "db-1", "test"), (Kind.CREATE_TABLE, 1, "u", "db-1", "t", "id", {}))
    log.add(*(put(1, b"%04d" % n, id=n, n=n % 10) for n in range(0, 200, 2)))
    ready: list[int] = []
    machine.on_index_ready = ready.append
    log.add(new_index(1, 2, "n"))
    store = machine.store
    progress = [store.index_progress(2)]
    number = 0
    while machine.build_step(1.0):
        assert not store.index_ready(2) and machine.builds.waiting == [2]
        progress.append(store.index_progress(2))
        number += 1
        at_cursor = max((key for _, key in entries(log)), default=b"9999")
        log.add(
            put(1, at_cursor, id=0, n=79),
            put(1, b"%04d" % number, id=number, n=77),  # before the cursor
            put(1, b"%04d" % (200 - number), id=-number, n=78),  # after it
            delete(1, b"%04d" % (number * 2)),
            delete(1, b"%04d" % (200 - 4 * number)),
        )
    assert len(progress) > 5 and progress == sorted(progress) and progress[0] == 0.0
    assert ready == [2] and store.index_ready(2) and store.index_progress(2) == 1.0
    assert entries(log) == expected(log)


def test_build_starts_over_after_restart(engine: Engine) -> None:
    log = AppliedLog(Machine(engine, index_function, Clock()))
    log.add((Kind.CREATE_DATABASE, "db-1", "test"), (Kind.CREATE_TABLE, 1, "u", "db-1", "t", "id", {}))
    log.add(*(put(1, b"%04d" % n, id=n, n=n % 10) for n in range(50)), new_index(1, 2, "n"))
    assert log.machine.build_step(1.0)
    assert entries(log)
    log.machine = Machine(engine, index_function)
    assert not log.machine.store.index_ready(2)
    log.add(delete(1, b"0000"))
    log.build()
    assert entries(log) == expected(log)
    assert Machine(engine, index_function).store.index_ready(2)


def test_stall_delays_build_without_losing_rows(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    log = table_of_rows(Machine(engine, index_function, Clock()), 300)
    log.add(new_index(1, 2, "n"))
    write, calls, ready = engine.write, iter(range(1000)), list[int]()
    log.machine.on_index_ready = ready.append

    def stalling(changes: WriteSet, applied_index: int) -> None:
        if next(calls) % 3:
            raise Overloaded("stalled")
        write(changes, applied_index)

    monkeypatch.setattr(engine, "write", stalling)
    while log.machine.build_step(1.0):
        assert not ready
    assert ready == [2] and next(calls) > 30
    assert entries(log) == expected(log) and len(entries(log)) == 300


@pytest.mark.slow
def test_rows_with_many_keys_each_are_written_a_few_at_a_time(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    """A large write would block other threads."""
    log = table_of_rows(Machine(engine, index_function), 0)
    log.add(
        *(put(1, b"%02d" % at, id=at, n=list(range(at, at + 400))) for at in range(20)),
        new_index(1, 2, "n", multi=True),
    )
    write, sizes = engine.write, list[int]()

    def noted(changes: WriteSet, applied_index: int) -> None:
        sizes.append(len(changes.rows))
        write(changes, applied_index)

    monkeypatch.setattr(engine, "write", noted)
    log.build()
    assert max(sizes) < WRITE_ENTRIES + 400
    assert entries(log) == expected(log) and len(entries(log)) == 20 * 400


def test_large_budget_builds_in_one_step(engine: Engine) -> None:
    log = table_of_rows(Machine(engine, index_function, Clock()), 200)
    log.add(new_index(1, 2, "n"))
    assert not log.machine.build_step(1000.0)
    assert log.machine.store.index_ready(2) and entries(log) == expected(log)


def test_drop_during_build(engine: Engine) -> None:
    log = AppliedLog(Machine(engine, index_function, Clock()))
    log.add((Kind.CREATE_DATABASE, "db-1", "test"), (Kind.CREATE_TABLE, 1, "u", "db-1", "t", "id", {}))
    log.add(*(put(1, b"%04d" % n, id=n, n=n % 10) for n in range(50)), new_index(1, 2, "n"), new_index(1, 3, "id"))
    assert log.machine.build_step(1.0)
    log.add((Kind.DROP_INDEX, 1, 2))
    assert entries(log) == [] and log.machine.builds.waiting == [3]
    assert log.machine.build_step(1.0)
    log.add((Kind.DROP_TABLE, 1))
    assert not log.machine.build_step()
    assert entries(log, 3) == []


def test_build_waits_for_index_functions(engine: Engine) -> None:
    """A restore loads rows in this mode. Nothing is built, and no ready index becomes stale."""
    log = AppliedLog(Machine(engine, index_function))
    log.add((Kind.CREATE_DATABASE, "db-1", "test"), (Kind.CREATE_TABLE, 1, "u", "db-1", "t", "id", {}))
    log.add(put(1, b"a", id=1, n=1), new_index(1, 2, "n"))
    log.build()
    log.machine = Machine(engine)
    assert log.machine.store.index_ready(2)
    log.add(put(1, b"a", id=1, n=2), put(1, b"b", id=2, n=2))
    assert not log.machine.store.index_ready(2)
    assert not log.machine.build_step()
    log.machine = Machine(engine, index_function)
    assert log.machine.builds.waiting == [2]
    log.build()
    assert entries(log) == expected(log) and len(entries(log)) == 2


def test_renaming_leaves_entries_alone(log: AppliedLog) -> None:
    log.add(put(1, b"a", id=1, n=1), new_index(1, 2, "n"))
    log.build()
    before = entries(log)
    log.add((Kind.RENAME_INDEX, 1, 2, "other"))
    assert entries(log) == before and log.machine.store.index_ready(2)
    assert log.machine.store.index_progress(99) == 0.0


@pytest.mark.parametrize("rows", [0, 256, 512])
def test_tables_that_fill_slices_exactly(log: AppliedLog, rows: int) -> None:
    log.add(*(put(1, b"%04d" % n, id=n, n=n) for n in range(rows)))
    log.add(new_index(1, 2, "n"))
    log.build()
    assert len(entries(log)) == rows and log.machine.store.index_ready(2)


def test_index_function_runs_only_for_changed_fields(engine: Engine) -> None:
    requested: list[int] = []
    made: list[int] = []

    def counting(table: Table, index: Index) -> IndexFunction:
        function = index_function(table, index)
        made.append(index.index_id)

        def note(rows: Rows) -> list[list[bytes]]:
            requested.extend(index.index_id for _ in rows)
            return function.keys_of(rows)

        return function._replace(keys_of=note, fields=None if index.index_id == 4 else function.fields)

    log = AppliedLog(Machine(engine, counting))
    log.add((Kind.CREATE_DATABASE, "db-1", "test"), (Kind.CREATE_TABLE, 1, "u", "db-1", "t", "id", {}))
    log.add(new_index(1, 2, "n"), new_index(1, 3, "m"))
    log.build()
    log.add(put(1, b"a", id=1, n=1, m=1, other=1))
    requested.clear()
    log.add(put(1, b"a", id=1, n=1, m=1, other=2))
    assert not requested
    log.add(put(1, b"a", id=1, n=1, m=2, other=2))
    assert set(requested) == {3} and entries(log, 3) == expected(log, 3) != []
    log.add(new_index(1, 4, "other"))  # its fields are unknown
    log.build()
    requested.clear()
    log.add(put(1, b"a", id=1, n=1, m=2, other=3))
    assert set(requested) == {4} and entries(log, 4) == expected(log, 4) != []
    log.add((Kind.DROP_INDEX, 1, 3))
    requested.clear()
    log.add(put(1, b"a", id=1, n=2, m=3, other=3), delete(1, b"b"))
    assert set(requested) == {2, 4} and entries(log) == expected(log) != []
    log.add(delete(1, b"a"))
    assert entries(log) == entries(log, 4) == []
    assert made == [2, 3, 4], "each function is compiled once"


class Reads:
    """Counts the rows that index functions have decoded."""

    rows = 0

    def function(self, table: Table, index: Index) -> IndexFunction:
        function = index_function(table, index)

        def decoder(fields: Fields | None) -> Decode:
            decode = function.decoder(fields)

            def counting(texts: Sequence[bytes]) -> Rows:
                self.rows += len(texts)
                return decode(texts)

            return counting

        return function._replace(decoder=decoder)


def table_of_rows(machine: Machine, rows: int) -> AppliedLog:
    log = AppliedLog(machine)
    log.add((Kind.CREATE_DATABASE, "db-1", "test"), (Kind.CREATE_TABLE, 1, "u", "db-1", "t", "id", {}))
    log.add(*(put(1, b"%04d" % n, id=n, n=n % 10, m=n % 7, tags=[n % 3, n % 5]) for n in range(rows)))
    return log


def test_simultaneous_builds_share_one_scan(engine: Engine) -> None:
    reads = Reads()
    log = table_of_rows(Machine(engine, reads.function, Clock()), 400)
    log.add(new_index(1, 2, "n"))
    assert log.machine.build_step(1.0)  # the first build starts before the others are created
    ahead = log.machine.store.index_progress(2) * 400
    log.add(new_index(1, 3, "m"), new_index(1, 4, "tags", multi=True))
    while log.machine.build_step(1.0):
        if log.machine.store.index_progress(3) * 400 <= ahead:
            assert log.machine.store.index_progress(2) * 400 == ahead
        else:
            assert log.machine.store.index_progress(2) == log.machine.store.index_progress(3)
    assert reads.rows == 400 + ahead < 2 * 400
    for index_id in (2, 3, 4):
        assert entries(log, index_id) == expected(log, index_id) != [] and log.machine.store.index_ready(index_id)
    reads.rows = 0
    log.add(put(1, b"0000", id=0, n=9, m=9, tags=[9]))
    assert reads.rows == 2, "the old row and the new one, for all three indexes"


def test_an_index_that_is_far_ahead_does_not_wait(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sindex_module, "CATCH_UP_ROWS", 30)
    log = table_of_rows(Machine(engine, index_function, Clock()), 200)
    log.add(new_index(1, 2, "n"))
    while log.machine.store.index_progress(2) * 200 <= 30:
        assert log.machine.build_step(1.0)
    log.add(new_index(1, 3, "m"), new_index(1, 4, "n"))
    while not log.machine.store.index_ready(2):
        assert log.machine.store.index_progress(3) == 0.0
        assert log.machine.build_step(1.0)
    log.build()
    for index_id in (2, 3, 4):
        assert entries(log, index_id) == expected(log, index_id) != []


@pytest.mark.costly
@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(20))
def test_staggered_builds_match_rows_up_to_cursor(engine: Engine, seed: int) -> None:
    rng = random.Random(seed)
    machine = Machine(engine, index_function, Clock())
    log = table_of_rows(machine, 150)
    index_id = 1
    while index_id < 6 or machine.builds.waiting:
        if index_id < 6 and rng.random() < 0.4:
            index_id += 1
            field = rng.choice(["n", "m", "tags"])
            log.add(new_index(1, index_id, field, multi=field == "tags"))
        if rng.random() < 0.05 and machine.builds.waiting:
            log.add((Kind.DROP_INDEX, 1, rng.choice(machine.builds.waiting)))
        for _ in range(rng.randrange(4)):
            key = rng.randrange(160)
            if rng.random() < 0.3:
                log.add(delete(1, b"%04d" % key))
            else:
                log.add(put(1, b"%04d" % key, id=key, n=rng.randrange(10), m=rng.randrange(9), tags=[key % 4]))
        machine.build_step(float(rng.randrange(1, 9)))
        waiting = machine.builds.waiting
        for index in machine.catalog.tables[1].indexes.values():
            sindex = machine._sindexes[index.index_id]
            passed = [(e, key) for e, key in expected(log, index.index_id) if sindex.is_ready or key <= sindex.cursor]
            assert entries(log, index.index_id) == passed
            assert sindex.is_ready == (index.index_id not in waiting)


def test_progress_is_fraction_of_rows_capped_at_one(engine: Engine) -> None:
    log = table_of_rows(Machine(engine, index_function, Clock()), 4 * CLOCK_CHECK_ROWS)
    log.add(new_index(1, 2, "n"))
    store = log.machine.store
    for share in (0.25, 0.5):
        assert log.machine.build_step(1.0) and store.index_progress(2) == share
    for left in (1, 0):
        log.add(*(delete(1, b"%04d" % n) for n in range(left, 4 * CLOCK_CHECK_ROWS)))
        assert store.index_progress(2) == 1.0 and not store.index_ready(2)


@pytest.mark.parametrize("fields", [["größe"], ["n", "größe"], ["größe", "n"], ["n", "m"]])
def test_late_or_incomparable_index_is_maintained(log: AppliedLog, fields: list[str]) -> None:
    values = dict.fromkeys(fields, 0)
    for index_id, field in enumerate(fields, 2):
        log.add(new_index(1, index_id, field))
        log.build()
        for changed in fields:
            values[changed] += 1
            log.add(put(1, b"a", **values))
            for each in range(2, index_id + 1):
                assert entries(log, each) == [(b"N%08d\0a" % values[fields[each - 2]], b"a")]


@pytest.fixture
def roomy_engine(tmp_path: Path) -> Iterator[Engine]:
    """One memtable holds all rows of a test, so a slow flush cannot stall its writes."""
    engine = RocksEngine(tmp_path / "db", RocksSettings(cache_bytes=512 << 20))
    yield engine
    engine.close()


@pytest.mark.slow
@pytest.mark.parametrize(("text_bytes", "row_s", "read_s"), [(50_000, 0, 0), (10, 1e-4, 0), (10, 1e-6, 0.1)])
def test_build_reads_each_row_about_once_in_bounded_chunks(
    roomy_engine: Engine, monkeypatch: pytest.MonkeyPatch, text_bytes: int, row_s: float, read_s: float
) -> None:
    """With large rows, with a slow index function, and with a slow disk."""
    engine = roomy_engine
    reads, chunks, scan_chunk = Reads(), list[list[bytes]](), engine.scan_chunk
    machine = Machine(engine, reads.function, lambda: reads.rows * row_s + len(chunks) * read_s)
    log = table_of_rows(machine, 0)
    for first in range(0, 300, 10):
        log.add(*(put(1, b"%04d" % n, n=n, text="x" * text_bytes) for n in range(first, first + 10)))
    log.add(new_index(1, 2, "n"))

    def noted(low: bytes, high: bytes, limit: int, **options: Any) -> tuple[list[bytes], list[bytes]]:
        found = scan_chunk(low, high, limit, **options)
        chunks.append(found[1])
        return found

    monkeypatch.setattr(engine, "scan_chunk", noted)
    is_unfinished = True
    while is_unfinished:
        before = reads.rows
        is_unfinished = machine.build_step(SLICE_S)
        assert (reads.rows - before) * row_s <= 2 * (SLICE_S + CLOCK_CHECK_ROWS * row_s)
    assert sum(map(len, chunks)) <= 330
    assert max(sum(map(len, rows)) for rows in chunks) <= SLICE_BYTES
    monkeypatch.undo()
    assert entries(log) == expected(log)


def test_unchanged_keys_write_no_entries(log: AppliedLog, monkeypatch: pytest.MonkeyPatch) -> None:
    log.add(new_index(1, 2, "n", multi=True), put(1, b"a", n=[1, 2, "no key"]))
    log.build()
    written, write = list[bytes](), log.machine.engine.write
    monkeypatch.setattr(log.machine.engine, "write", lambda *given: (written.extend(given[0].rows), write(*given)))
    log.add(put(1, b"a", n=[1, 2, "nor this"]))
    assert written == [b"r\0\0\0\1a"]


def test_builds_of_several_tables_run_oldest_first(engine: Engine) -> None:
    log = table_of_rows(Machine(engine, index_function, Clock()), 40)
    ready: list[int] = []
    log.machine.on_index_ready = ready.append
    log.add(new_table(5), put(5, b"k", n=1), new_index(1, 2, "n"), new_index(5, 6, "n"), new_index(1, 7, "m"))
    while log.machine.build_step(1.0):
        pass
    assert ready == [2, 7, 6] and entries(log, 6) == [(b"N00000001\0k", b"k")]
    assert entries(log, 7) == expected(log, 7) and len(entries(log, 2)) == 40
