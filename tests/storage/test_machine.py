"""The effect of applying entries on rows, counts, catalog and listeners, on both engines."""

from itertools import pairwise
from pathlib import Path

import pytest

from rewinddb.model.errors import Corrupt, Overloaded, ReqlOpFailedError
from rewinddb.model.log.effect import Effect, Kind, encode
from rewinddb.storage import machine as machine_module
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.machine import AppliedChange, Machine
from tests.memory_engine import MemoryEngine
from tests.state_hash import state_hash, table_hash
from tests.storage.scans import index_entries, stored_entries, stored_rows
from tests.storage.storage_log import NEW_DATABASE, AppliedLog, delete, index_function, new_index, new_table, put, row


def test_rows_and_counts(log: AppliedLog) -> None:
    store = log.machine.store
    log.add(put(1, b"a", id="a"), put(1, b"b", id="b"), put(1, b"a", id="a", n=1))
    assert store.count(1) == 2
    assert store.get(1, b"a") == row(id="a", n=1)
    log.add(delete(1, b"a"), delete(1, b"never"), delete(1, b"a"))
    assert store.count(1) == 1
    assert store.get_many(1, [b"b", b"a"]) == [row(id="b"), None]
    assert list(store.scan(1)) == [(b"b", row(id="b"))]
    assert store.applied_index == 3


def test_an_entry_is_applied_once(log: AppliedLog) -> None:
    first = log.add(put(1, b"a", id="a"))
    log.add(delete(1, b"a"))
    log.machine.apply([(first, encode([put(1, b"a", id="again")], 1))])
    assert log.machine.store.get(1, b"a") is None


def test_cached_effects_need_identical_payload_and_index(log: AppliedLog) -> None:
    """Another leader may have written the entry, even with equal bytes."""
    machine = log.machine

    def payload(number: int) -> bytes:
        return encode([put(1, b"a", id="decoded", n=number)], 5)

    def note(log_index: int, known: bytes) -> None:
        machine.note_proposed(log_index, known, (5, [put(1, b"a", id="noted", n=log_index)]))

    def applied(log_index: int, given: bytes) -> bytes | None:
        machine.apply([(log_index, given)])
        return machine.store.get(1, b"a")

    payloads = [payload(number) for number in range(10)]
    for index in (2, 3, 5, 6, 7):
        note(index, payloads[index])
    assert applied(2, payloads[2]) == row(id="noted", n=2)
    assert applied(3, payload(3)) == row(id="decoded", n=3)
    assert applied(4, payloads[5]) == row(id="decoded", n=5)
    assert applied(5, payloads[5]) == row(id="noted", n=5)
    note(6, payloads[8])  # after another leader's term
    assert applied(6, payloads[8]) == row(id="noted", n=6)
    assert applied(7, payloads[7]) == row(id="decoded", n=7)
    assert not machine._proposed


def test_a_gap_in_the_log_is_refused(log: AppliedLog) -> None:
    with pytest.raises(Corrupt, match=r"entry 5 .* entry 1"):
        log.machine.apply([(5, b"")])


def test_empty_payload_only_advances_index(log: AppliedLog) -> None:
    before = state_hash(log.machine.store)
    log.machine.apply([(2, b""), (3, b"")])
    assert log.machine.applied_index == 3
    assert state_hash(log.machine.store) == before


def test_replaced_rows_are_kept_for_changefeeds(log: AppliedLog) -> None:
    first = log.add(new_table(2), put(1, b"a", id=1), put(2, b"a", id=1)) + 1
    log.add(put(1, b"a", id=1), put(1, b"b", id=2))  # an equal row counts, too
    log.add(put(1, b"a", id=3), put(1, b"a", id=4), delete(1, b"b"), delete(1, b"c"), delete(2, b"a"))
    known = {(first, b"a"): [row(id=1)], (first + 1, b"a"): [row(id=1), row(id=3)], (first + 1, b"b"): [row(id=2)]}
    replaced = log.machine.store.replaced
    assert replaced(1, first)[1] == known
    assert replaced(1, 1)[1] == known
    assert replaced(2, first + 1)[1] == {(first + 1, b"a"): [row(id=1)]}
    assert replaced(1, first + 2)[1] == {}


def test_rows_of_a_dropped_table_are_gone_and_later_ones_ignored(log: AppliedLog) -> None:
    log.add(new_table(2), new_index(1, 3, "n"), put(2, b"k", id=1), put(1, b"k", id=1, n=1))
    log.build()
    log.add(put(1, b"l", id=2, n=1), (Kind.DROP_TABLE, 1), put(1, b"m", id=3), new_index(1, 9, "n"))
    log.add(put(1, b"n", id=4), (Kind.DROP_TABLE, 1), (Kind.DROP_INDEX, 1, 3))
    store = log.machine.store
    assert stored_rows(log.machine, 1) == stored_entries(log.machine, 3) == [] and not store.index_ready(3)
    assert list(store.scan(2)) == [(b"k", row(id=1))]
    assert 1 not in store.catalog.tables


@pytest.mark.parametrize(
    "read",
    [
        lambda store: store.get(1, b"k"),
        lambda store: store.get_many(1, [b"k"]),
        lambda store: store.count(1),
        lambda store: list(store.scan(1)),
        lambda store: store.scan_rows(1, None, None, 9),
        lambda store: store.scan_chunk(1, None, None, 9),
        lambda store: store.scan_index_chunk(3, None, None, 9),
        lambda store: store.scan_index_rows(3, 1, b"", b"\xff", 9),
    ],
)
def test_read_of_a_dropped_table_fails_except_in_an_earlier_view(log: AppliedLog, read) -> None:
    log.add(new_index(1, 3, "n"), put(1, b"k", id=1, n=1))
    log.build()
    store = log.machine.store
    before, earlier = read(store), store.view()
    log.add((Kind.DROP_TABLE, 1))
    later = store.view()
    assert read(earlier) == before
    for state in (store, later):
        with pytest.raises(ReqlOpFailedError):
            read(state)
    earlier.close()
    later.close()


def test_dropping_a_database_drops_its_tables(log: AppliedLog) -> None:
    log.add(put(1, b"k", id=1))
    log.add((Kind.DROP_DATABASE, "db-1"))
    assert stored_rows(log.machine, 1) == []
    assert not log.machine.catalog.databases and not log.machine.catalog.tables
    reopened = Machine(log.machine.engine).catalog
    assert not reopened.databases and not reopened.tables


def test_catalog_survives_reopening(log: AppliedLog) -> None:
    log.add(new_table(2), new_table(7), new_index(2, 5, "n"), (Kind.CREATE_DATABASE, "db-2", "other"))
    log.add((Kind.ALTER_TABLE, 2, {"name": "renamed", "database": "db-2", "durability": "soft"}))
    log.add((Kind.SET_WRITE_HOOK, 2, {"function": [1, [2]]}), (Kind.RENAME_INDEX, 2, 5, "newer"))
    log.add((Kind.PUT_SYSTEM, "users", "admin", {"salt": b"x", "n": [1]}), (Kind.PUT_SYSTEM, "users", "bob", {}))
    log.add((Kind.DELETE_SYSTEM, "users", "bob"), (Kind.RENAME_DATABASE, "db-1", "first"), (Kind.DROP_TABLE, 7))
    log.add(put(2, b"k", id=1))
    machine = log.machine
    again = Machine(machine.engine, index_function)
    for found in (again.catalog, again.store.view().catalog, machine.store.view().catalog):
        assert found.databases == machine.catalog.databases
        assert found.tables == machine.catalog.tables
        assert found.system == machine.catalog.system != {}
        assert found.next_id == machine.catalog.next_id
    assert again.catalog.next_id == machine.catalog.next_id == 8
    assert again.catalog.tables[2].indexes["newer"].index_id == 5
    assert again.store.count(2) == 1
    assert state_hash(again.store) == state_hash(machine.store)


def test_ids_are_not_reused_after_drop(log: AppliedLog) -> None:
    log.add(new_table(9))
    log.machine.store.view().close()
    log.add((Kind.DROP_TABLE, 9))
    assert Machine(log.machine.engine).catalog.next_id == 10
    log.add(new_index(1, 12, "n"))
    log.add((Kind.DROP_INDEX, 1, 12))
    reopened = Machine(log.machine.engine).catalog
    assert reopened.next_id == 13 and not reopened.tables[1].indexes
    view = log.machine.store.view()
    assert view.catalog.next_id == 13 and 9 not in view.catalog.tables
    view.close()


def test_repeated_catalog_effects_change_nothing(log: AppliedLog) -> None:
    log.add(new_index(1, 3, "n"), put(1, b"k", id=1, n=1))
    log.build()
    before = state_hash(log.machine.store)
    log.add(NEW_DATABASE, new_table(1), new_index(1, 3, "n"))
    assert state_hash(log.machine.store) == before
    assert log.machine.store.index_ready(3)


@pytest.mark.parametrize(
    "effect",
    [
        (Kind.DROP_DATABASE, "gone"),
        (Kind.RENAME_DATABASE, "gone", "other"),
        (Kind.CREATE_TABLE, 9, "uuid-9", "gone", "late", "id", {}),
        (Kind.ALTER_TABLE, 9, {"name": "late"}),
        (Kind.ALTER_TABLE, 1, {"database": "gone"}),
        (Kind.SET_WRITE_HOOK, 9, {"function": 1}),
        (Kind.DROP_TABLE, 9),
        (Kind.DROP_INDEX, 1, 9),
        (Kind.RENAME_INDEX, 1, 9, "late"),
        (Kind.DROP_INDEX, 9, 3),
        new_index(9, 10, "n"),
    ],
)
def test_change_of_dropped_object_is_ignored(log: AppliedLog, effect: Effect) -> None:
    log.add(new_index(1, 3, "n"), put(1, b"k", id=1, n=1))
    before, received = state_hash(log.machine.store), list[object]()
    log.machine.on_catalog = received.append
    log.add(effect)
    assert state_hash(log.machine.store) == before and not received
    assert state_hash(Machine(log.machine.engine).store) == before


def test_an_unknown_effect_stops_the_machine(log: AppliedLog) -> None:
    with pytest.raises(Corrupt, match="unknown kind 99"):
        log.add((99, 1))


def test_listeners_get_watched_changes_after_write(log: AppliedLog) -> None:
    machine = log.machine
    log.add(new_table(2), put(1, b"a", id="a"))
    received: list[object] = []

    def on_changes(log_index: int, time_ms: int, changes: list[AppliedChange]) -> None:
        assert machine.applied_index >= log_index
        received.append((log_index, time_ms, changes))

    machine.on_changes = on_changes
    machine.on_catalog = received.append
    machine.watched.add(1)
    index = log.add(put(1, b"a", id="A"), put(1, b"a", id="A"), put(2, b"x", id=1), delete(1, b"b"))
    log.add((Kind.DROP_TABLE, 2), (Kind.DROP_TABLE, 2))
    unchanged = [AppliedChange(1, b"a", row(id="A"), row(id="A")), AppliedChange(1, b"b", None, None)]
    assert received == [
        (index, 1000 + index, [AppliedChange(1, b"a", row(id="a"), row(id="A")), *unchanged]),
        (Kind.DROP_TABLE, 2),
    ]


def test_before_catalog_listener_sees_old_catalog(log: AppliedLog) -> None:
    machine, received = log.machine, list[object]()
    machine.before_catalog = lambda *results: received.append((*results, 1 in machine.catalog.tables))
    drop = (Kind.DROP_TABLE, 1)
    for there in (True, False):  # an obsolete change is reported too
        index = log.add(put(1, b"a", id=1), drop)
        assert received.pop() == (index, 1000 + index, drop, there)
    assert not received


@pytest.mark.slow
def test_large_entry_survives_crash_between_parts(tmp_path: Path) -> None:
    class Crashing(MemoryEngine):
        writes = 0

        def write(self, changes: WriteSet, applied_index: int) -> None:
            assert len(changes.rows) <= 1000
            super().write(changes, applied_index)
            self.writes += 1
            if self.writes == 4:
                self.flush()

    engine = Crashing()
    log = AppliedLog(Machine(engine, index_function))
    log.add(NEW_DATABASE, new_table(1), new_index(1, 2, "n"))
    log.build()
    log.add(*(put(1, b"%05d" % n, id=n, n=n % 7) for n in range(5000)))
    assert engine.writes > 5
    whole = log.machine.store
    engine_hash, count = state_hash(whole), whole.count(1)
    entries = list(index_entries(whole, 2))
    engine.crash()
    again = Machine(engine, index_function)
    assert again.applied_index == 1 and 0 < again.store.count(1) < 5000
    again.apply(log.entries)
    assert (state_hash(again.store), again.store.count(1)) == (engine_hash, count)
    assert list(index_entries(again.store, 2)) == entries


@pytest.mark.parametrize("in_one_entry", [True, False])
def test_large_rows_are_written_a_few_at_a_time(
    log: AppliedLog, monkeypatch: pytest.MonkeyPatch, in_one_entry: bool
) -> None:
    """A large write would block other threads."""
    monkeypatch.setattr(machine_module, "PART_BYTES", 10_000)
    machine, sizes = log.machine, list[int]()
    write = machine.engine.write

    def noted(changes: WriteSet, applied_index: int) -> None:
        sizes.append(sum(len(value or b"") for value in changes.rows.values()))
        write(changes, applied_index)

    monkeypatch.setattr(machine.engine, "write", noted)
    effects = [put(1, b"%02d" % n, id=n, text="x" * 1000) for n in range(60)]
    entries = [effects] if in_one_entry else [[effect] for effect in effects]
    machine.apply([(index, encode(entry, 1)) for index, entry in enumerate(entries, 2)])
    assert max(sizes) < 12_000 and len(sizes) < 20
    assert machine.store.count(1) == 60 == len(list(machine.store.scan(1)))


def test_many_small_entries_are_written_in_parts(log: AppliedLog, monkeypatch: pytest.MonkeyPatch) -> None:
    machine, sizes = log.machine, list[int]()
    write = machine.engine.write

    def noted(changes: WriteSet, applied_index: int) -> None:
        sizes.append(len(changes.rows))
        write(changes, applied_index)

    monkeypatch.setattr(machine.engine, "write", noted)
    machine.apply([(index, encode([put(1, b"%04d" % index, id=index)], 1)) for index in range(2, 2502)])
    assert len(sizes) < 6 and max(sizes) <= 1000
    assert machine.store.count(1) == 2500


def test_large_entry_yields_between_steps(log: AppliedLog) -> None:
    yields = list[int]()
    log.machine.between_steps = lambda: yields.append(len(stored_rows(log.machine, 1)))
    log.add(*(put(1, b"%04d" % n, id=n) for n in range(3000)))
    assert len(yields) >= 7 and yields[0] == 0 and yields == sorted(yields)
    assert all(after - before <= 1000 for before, after in pairwise([*yields, 3000]))


@pytest.mark.slow
def test_later_effects_see_staged_changes(log: AppliedLog) -> None:
    """This holds across the parts of one entry, and after a drop that is not written yet."""
    many = [put(1, b"%04d" % n, id=n) for n in range(2000)]
    log.add(*many, *many, *(delete(1, b"%04d" % n) for n in range(1999)))
    assert log.machine.store.count(1) == 1 == len(list(log.machine.store.scan(1)))
    log.add((Kind.DROP_TABLE, 1), new_table(1), put(1, b"1999", id=1999))
    assert log.machine.store.count(1) == 1 == len(list(log.machine.store.scan(1)))
    log.add((Kind.DROP_TABLE, 1), new_table(1), *(put(1, b"%04d" % n, id=n) for n in range(1990, 2000)))
    assert log.machine.store.count(1) == 10 == len(list(log.machine.store.scan(1)))


def test_large_entry_sees_earlier_and_own_changes(log: AppliedLog) -> None:
    log.add(NEW_DATABASE, new_table(1), *(put(1, b"k%04d" % n, v=0) for n in range(10)))
    results: list[AppliedChange] = []
    log.machine.watched.add(1)
    log.machine.on_changes = lambda index, time_ms, changes: results.extend(changes)
    before = [put(1, b"k0009", v=1), put(1, b"new", v=1), delete(1, b"k0008")]
    many = [put(1, b"m%04d" % n, v=0) for n in range(2000)]  # which seal what was staged
    again = [put(1, b"k0009", v=2), put(1, b"new", v=2), put(1, b"k0008", v=2), put(1, b"k0009", v=3)]
    at = log.machine.applied_index
    log.machine.apply([(at + 1, encode(before, 0)), (at + 2, encode([*many, *again], 0))])
    assert log.machine.store.count(1) == 10 + 1 + 2000
    olds = [(change.key, change.old) for change in results if change.key in (b"k0008", b"k0009", b"new")]
    assert olds == [
        (b"k0009", row(v=0)), (b"new", None), (b"k0008", row(v=0)),
        (b"k0009", row(v=1)), (b"new", row(v=1)), (b"k0008", None), (b"k0009", row(v=2)),
    ]  # fmt: skip


def test_between_steps_hook_is_called(log: AppliedLog) -> None:
    steps: list[int] = []
    log.machine.between_steps = lambda: steps.append(log.machine.applied_index)
    log_index = log.add(*(put(1, b"%04d" % n, id=n) for n in range(2000)))
    assert len(steps) >= 6, "before decoding, prefetching, staging, and each of three writes"
    assert set(steps) == {log_index - 1}
    assert log.machine.store.count(1) == 2000


def test_a_stall_loses_nothing() -> None:
    class Stalling(MemoryEngine):
        stalls = 0

        def write(self, changes: WriteSet, applied_index: int) -> None:
            if self.stalls:
                self.stalls -= 1
                raise Overloaded("stalled")
            super().write(changes, applied_index)

    engine = Stalling()
    machine = Machine(engine, index_function)
    log = AppliedLog(machine)
    log.add(NEW_DATABASE, new_table(1))
    received: list[int] = []
    machine.watched.add(1)
    machine.on_changes = lambda log_index, time_ms, changes: received.append(log_index)
    entries = [(n, encode([put(1, b"%d" % n, id=n)], n)) for n in range(2, 10)]
    engine.stalls = 2
    for _ in range(2):
        with pytest.raises(Overloaded):
            machine.apply(entries[:4])
        assert machine.applied_index == 1 and machine.store.count(1) == 0 and not received
        assert machine.build_step()
        with pytest.raises(Overloaded):
            machine.checkpoint(Path("nowhere"))
    assert machine.has_partial_entry
    machine.apply(entries)
    assert machine.applied_index == 9 and machine.store.count(1) == 8 and not machine.has_partial_entry
    assert received == list(range(2, 10))


def test_views_are_snapshots(log: AppliedLog) -> None:
    log.add(put(1, b"a", id=1), new_index(1, 2, "n"))
    view = log.machine.store.view()
    log.add(put(1, b"a", id=2), put(1, b"b", id=3), new_table(5), (Kind.DROP_INDEX, 1, 2))
    assert list(view.scan(1)) == [(b"a", row(id=1))]
    assert view.count(1) == 1 and 5 not in view.catalog.tables and "index2" in view.catalog.tables[1].indexes
    assert view.applied_index == 2 and view.view() is view
    view.close()


def test_flush_returns_covered_index(log: AppliedLog) -> None:
    index = log.add(put(1, b"a", id=1))
    assert log.machine.flush() == index


def test_state_hash_covers_each_kind_of_change(log: AppliedLog) -> None:
    seen = {state_hash(log.machine.store)}
    changes: list[Effect] = [
        put(1, b"a", id=1),
        put(1, b"a", id=2),
        put(1, b"b", id=2),
        delete(1, b"a"),
        new_table(2),
        put(2, b"b", id=2),
        new_index(1, 3, "n"),
        (Kind.RENAME_DATABASE, "db-1", "other"),
        (Kind.ALTER_TABLE, 1, {"durability": "soft"}),
        (Kind.PUT_SYSTEM, "users", "ann", {}),
    ]
    for number, effect in enumerate(changes, 2):
        log.add(effect)
        seen.add(state_hash(log.machine.store))
        assert len(seen) == number


def test_hashes_ignore_history_and_see_rows(log: AppliedLog) -> None:
    store = log.machine.store
    log.add(put(1, b"a", id=1), put(1, b"b", id=2), new_table(2))
    first = table_hash(store, 1)
    log.add(put(2, b"b", id=2))
    log.add(put(2, b"a", id=7))
    log.add(put(2, b"a", id=1))
    assert table_hash(store, 2) == first
    log.add(delete(2, b"a"))
    assert table_hash(store, 2) != first
