"""Pending writes shadow the applied state until they are applied or discarded."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import PUT_ROWS, Effect, Kind, decode, encode
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.storage.machine import Machine
from rewinddb.storage.pending_writes import PendingWrites
from tests.memory_engine import MemoryEngine
from tests.state_hash import state_hash
from tests.storage.storage_log import NEW_DATABASE, AppliedLog, delete, new_index, new_table, put, row


def is_dropped(pending: PendingWrites, table_id: int) -> bool:
    """Whether both kinds of read fail."""
    failures = 0
    for read in (lambda: pending.get(table_id, b"a"), lambda: pending.get_many(table_id, [b"b"])):
        try:
            read()
        except ReqlOpFailedError:
            failures += 1
    return failures == 2


def machine_with_table() -> Machine:
    machine = Machine(MemoryEngine())
    AppliedLog(machine).add(NEW_DATABASE, new_table(1), put(1, b"a", id=0))
    return machine


def test_staged_rows_hide_applied_ones_until_settled() -> None:
    machine = machine_with_table()
    pending = PendingWrites(machine.store)
    assert pending.get(1, b"a") == row(id=0)
    pending.stage(2, [put(1, b"a", id=1), put(1, b"b", id=2)])
    pending.stage(3, [delete(1, b"a")])
    assert [pending.staged_at(1, key) for key in (b"a", b"b", b"c")] == [3, 2, 0]
    assert pending.get(1, b"a") is None and pending.get(1, b"b") == row(id=2)
    machine.apply([(2, encode([put(1, b"a", id=1), put(1, b"b", id=2)], 0))])
    pending.settle(2)
    assert pending.get(1, b"a") is None and pending.get(1, b"b") == row(id=2)
    machine.apply([(3, encode([delete(1, b"a")], 0))])
    pending.settle(3)
    assert pending.get(1, b"a") is None and not pending.staged_at(1, b"a")


def test_batched_rows_shadow_staged_rows() -> None:
    pending = PendingWrites(machine_with_table().store)
    keys = [b"a", b"b", b"c"]
    pending.batched[1, b"a"] = None
    pending.batched[1, b"b"] = row(id=2)
    assert pending.get_many(1, keys) == [pending.get(1, key) for key in keys] == [None, row(id=2), None]
    pending.batched.clear()
    pending.stage(2, [delete(1, b"a"), put(1, b"b", id=2)])
    pending.batched[1, b"b"] = row(id=3)
    assert pending.get_many(1, keys) == [pending.get(1, key) for key in keys] == [None, row(id=3), None]
    pending.batched.clear()
    assert pending.get_many(1, keys) == [pending.get(1, key) for key in keys] == [None, row(id=2), None]
    pending.batched[1, b"b"] = row(id=4)
    pending.drop()
    assert pending.get_many(1, keys) == [pending.get(1, key) for key in keys] == [row(id=0), None, None]


def test_drop_discards_pending_writes() -> None:
    pending = PendingWrites(machine_with_table().store)
    pending.stage(2, [put(1, b"a", id=9), (Kind.DROP_TABLE, 1)])
    assert is_dropped(pending, 1) and pending.staged_at(1, b"any row of a table that goes") == 2
    pending.drop()
    assert pending.get(1, b"a") == row(id=0)
    assert 1 in pending.catalog.tables
    pending.stage(2, [put(1, b"b", id=3)])  # leadership has changed
    pending.settle(1)
    assert pending.get(1, b"b") == row(id=3)
    pending.settle(2)
    assert pending.get(1, b"b") is None


def test_pending_packed_rows_lifecycle() -> None:
    machine = machine_with_table()
    pending = PendingWrites(machine.store)
    rows = (PUT_ROWS, 1, pack_rows([b"a", b"b"], [row(id=1), row(id=2)]))
    pending.stage(2, [rows])
    pending.stage(3, [put(1, b"b", id=3)])
    assert pending.staged_at(1, b"a") and pending.get(1, b"a") == row(id=1) and pending.get(1, b"b") == row(id=3)
    pending.stage(4, [rows])
    pending.stage(5, [(Kind.DROP_TABLE, 1)])
    assert is_dropped(pending, 1)
    pending.drop()
    assert pending.get(1, b"a") == row(id=0) and not pending.staged_at(1, b"b")


def test_any_read_unpacks_packed_rows() -> None:
    rows = (PUT_ROWS, 1, pack_rows([b"a", b"b"], [row(id=1), row(id=2)]))
    for access in ("many", "index", "write"):
        pending = PendingWrites(machine_with_table().store)
        pending.stage(2, [rows])
        if access == "many":
            assert pending.get_many(1, [b"b", b"a", b"c"]) == [row(id=2), row(id=1), None]
        elif access == "index":
            assert [pending.staged_at(1, key) for key in (b"a", b"b", b"c")] == [2, 2, 0]
        else:
            pending.stage(3, [delete(1, b"a")])
            assert pending.get_many(1, [b"b", b"a"]) == [row(id=2), None]


def test_packed_rows_are_seen_until_their_own_entry_is_applied() -> None:
    pending = PendingWrites(machine_with_table().store)
    for log_index, number in ((2, 1), (3, 2)):
        pending.stage(log_index, [(PUT_ROWS, 1, pack_rows([b"%d" % number], [row(id=number)]))])
    pending.settle(2)
    assert (pending.get(1, b"1"), pending.get(1, b"2")) == (None, row(id=2))
    pending.settle(3)
    assert pending.get(1, b"2") is None


def test_unread_packed_rows_are_dropped_with_leadership() -> None:
    pending = PendingWrites(machine_with_table().store)
    pending.stage(2, [(PUT_ROWS, 1, pack_rows([b"b"], [row(id=1)]))])
    pending.drop()
    pending.stage(2, [put(1, b"a", id=2)])
    assert pending.get(1, b"b") is None


def test_pending_drop_hides_rows_and_names() -> None:
    machine = machine_with_table()
    pending = PendingWrites(machine.store)
    pending.stage(2, [put(1, b"b", id=2)])
    pending.stage(3, [(Kind.DROP_TABLE, 1), new_table(2, "table1")])
    assert is_dropped(pending, 1)
    assert pending.catalog.databases["test"].tables["table1"].table_id == 2 and pending.catalog.next_id == 3
    assert machine.catalog.databases["test"].tables["table1"].table_id == 1
    machine.apply([(2, encode([put(1, b"b", id=2)], 0))])
    pending.settle(2)
    assert is_dropped(pending, 1)
    machine.apply([(3, encode([(Kind.DROP_TABLE, 1), new_table(2, "table1")], 0))])
    assert pending.catalog.databases["test"].tables["table1"].table_id == 2
    pending.settle(3)
    assert pending.catalog is machine.catalog
    assert not pending.staged_at(1, b"b") and not pending.staged_at(1, b"a")


def test_pending_tables_are_visible_to_next_change() -> None:
    """Otherwise two tables could get the same name or ID."""
    machine = machine_with_table()
    pending = PendingWrites(machine.store)
    for table_id in (2, 3, 4):
        pending.stage(table_id, [new_table(table_id)])
        assert set(pending.catalog.tables) == set(range(1, table_id + 1)) and pending.catalog.next_id == table_id + 1
    assert pending.catalog is pending.catalog, "it is made once"
    for table_id in (2, 3, 4):
        machine.apply([(table_id, encode([new_table(table_id)], 0))])
        pending.settle(table_id)
        assert set(pending.catalog.tables) == {1, 2, 3, 4}
    pending.stage(5, [new_table(5)])
    assert 5 in pending.catalog.tables
    pending.drop()
    pending.stage(5, [new_table(6)])
    assert set(pending.catalog.tables) == {1, 2, 3, 4, 6}


def test_pending_database_drop_hides_tables_of_same_entry() -> None:
    pending = PendingWrites(machine_with_table().store)
    effects: list[Effect] = [new_table(2), new_index(1, 3, "n"), put(2, b"k", id=1), (Kind.DROP_DATABASE, "db-1")]
    pending.stage(2, effects)
    assert is_dropped(pending, 2) and is_dropped(pending, 1) and not pending.catalog.tables


WRITES = st.lists(st.tuples(st.sampled_from(b"abc"), st.integers(0, 3)), max_size=4)


@pytest.mark.slow
@given(st.lists(st.tuples(st.booleans(), st.booleans(), st.sampled_from(["", "a", "abc"]), WRITES)))
def test_overlay_equals_fully_applied_state(
    steps: list[tuple[bool, bool, str, list[tuple[int, int]]]],
) -> None:
    """Any interleaving of staging, applying and settling matches a machine that applies immediately.

    Packed rows are unpacked on first access, which may be after later writes were staged, or never.
    """
    late, early = machine_with_table(), machine_with_table()
    pending = PendingWrites(late.store)
    waiting: list[tuple[int, bytes]] = []
    for index, (is_applied_now, is_packed, accessed, writes) in enumerate(steps, 2):
        effects = [put(1, b"%c" % key, id=value) if value else delete(1, b"%c" % key) for key, value in writes]
        if is_packed:
            effects = [(PUT_ROWS, 1, pack_rows([b"%c" % key for key, _ in writes], [row(id=n) for _, n in writes]))]
        entry = (index, encode(effects, 0))
        early.apply([entry])
        pending.stage(index, effects)
        waiting.append(entry)
        if is_applied_now:
            late.apply(waiting)
            waiting = []
            pending.settle(index)
        for key in accessed:
            assert pending.get(1, key.encode()) == early.store.get(1, key.encode())
            assert pending.get_many(1, [key.encode()]) == [early.store.get(1, key.encode())]
            assert pending.get(1, key.encode()) == late.store.get(1, key.encode()) or pending.staged_at(1, key.encode())
    late.apply(waiting)
    pending.settle(len(steps) + 1)
    assert state_hash(late.store) == state_hash(early.store)
    assert not any(pending.staged_at(1, key) for key in (b"a", b"b", b"c"))


def test_get_many_matches_get() -> None:
    machine = machine_with_table()
    pending = PendingWrites(machine.store)
    keys = [b"a", b"b", b"c"]
    assert pending.get_many(1, keys) == [row(id=0), None, None]
    pending.stage(2, [put(1, b"b", id=2), delete(1, b"a")])
    assert pending.get_many(1, keys) == [pending.get(1, key) for key in keys] == [None, row(id=2), None]
    pending.stage(3, [(Kind.DROP_TABLE, 1)])
    assert is_dropped(pending, 1)
    pending.drop()
    pending.stage(2, [(Kind.DROP_TABLE, 1)])
    assert is_dropped(pending, 1)


def some_effects(rng: random.Random, tables: list[int], number: int) -> list[Effect]:
    """Random effects that a leader with these tables might append."""
    what = rng.random()
    if what < 0.2 or not tables:
        return [new_table(number), put(number, b"a", id=number)]
    table_id, keys = rng.choice(tables), rng.sample([b"a", b"b", b"c"], 2)
    if what < 0.3:
        return [(Kind.DROP_TABLE, table_id)]
    if what < 0.6:
        return [(PUT_ROWS, table_id, pack_rows(keys, [row(id=number)] * 2))]
    return [put(table_id, keys[0], id=number), delete(rng.choice(tables), keys[1])]


@pytest.mark.parametrize("seed", range(10))
def test_overlay_matches_log_model(seed: int) -> None:
    rng, machine = random.Random(seed), machine_with_table()
    pending, entries, keys = PendingWrites(machine.store), list[tuple[int, bytes]](), [b"a", b"b", b"c"]
    for number in range(2, 30):
        effects = some_effects(rng, list(pending.catalog.tables), number)
        entries.append((len(entries) + 2, encode(effects, 0)))
        pending.stage(entries[-1][0], effects)
        what = rng.random()
        if what < 0.4:
            machine.apply(entries[: rng.randint(machine.applied_index - 1, len(entries))])
            pending.settle(machine.applied_index)
        elif what < 0.5:
            pending.drop()
            del entries[machine.applied_index - 1 :]
        if rng.random() < 0.5:
            continue
        ahead = machine_with_table()
        ahead.apply(entries)
        assert pending.catalog.tables == ahead.catalog.tables
        last: dict[tuple[int, bytes], int] = {}
        for index, payload in entries[machine.applied_index - 1 :]:
            for kind, table_id, *rest in decode(payload).effects:
                touched = keys if kind == Kind.DROP_TABLE else [] if kind == Kind.CREATE_TABLE else rest[:1]
                last |= {(table_id, key): index for key in touched}
        for table_id in range(1, number + 1):
            if table_id not in ahead.catalog.tables:
                assert is_dropped(pending, table_id)
            elif table_id in machine.catalog.tables:  # no query can name a table whose creation is pending
                expected = ahead.store.get_many(table_id, keys)
                assert pending.get_many(table_id, keys) == [pending.get(table_id, key) for key in keys] == expected
            for key in keys:
                assert pending.staged_at(table_id, key) == last.get((table_id, key), 0)


def test_drop_of_missing_database_hides_nothing() -> None:
    pending = PendingWrites(machine_with_table().store)
    pending.stage(2, [(Kind.DROP_DATABASE, "gone")])
    assert pending.get(1, b"a") == row(id=0) and 1 in pending.catalog.tables
