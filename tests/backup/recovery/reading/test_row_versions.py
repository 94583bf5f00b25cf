"""The reader of row versions, checked against the states of a scripted history."""

import random

import pytest

from rewinddb.backup.recovery.reading import key_sorter, row_versions
from rewinddb.backup.recovery.reading.image_rows import VaultRows
from rewinddb.backup.recovery.reading.row_versions import TableFamily, VersionReader
from rewinddb.backup.recovery.reading.row_writes import InPlaceRestore, Write, write_position
from rewinddb.model.log.effect import payload_row_changes
from rewinddb.model.values.keys import key_from_bytes, primary_key_bytes
from tests.backup.scripted_history import (
    HIDDEN,
    HIDE,
    ScriptedHistory,
    delete_row,
    drop_table,
    make_table,
    put_packed,
    put_row,
    rename_table,
    row_of,
)


def span_of(past, last=None):
    return past.source(f"index:{last or past.last_index}").span(last or past.last_index)


def listed(reader):
    return [(row.family, row.key, row.before, [write.row for write in row.writes]) for row in reader]


@pytest.mark.parametrize("seed", range(10))
def test_versions_match_model(tmp_path, monkeypatch, seed):
    rng, past = random.Random(seed), ScriptedHistory(tmp_path)
    monkeypatch.setattr(key_sorter, "MEMORY_BYTES", rng.choice([2000, 1 << 20]))
    monkeypatch.setattr(row_versions, "BATCH_WRITES", rng.choice([1, 3, 100]))
    monkeypatch.setattr(row_versions, "BATCH_BYTES", rng.choice([1, 700, 1 << 20]))
    for value in range(40):
        places = [(rng.randrange(1, 3), rng.randrange(25)) for _ in range(rng.randrange(4))]
        effects = [delete_row(*place) if rng.random() < 0.3 else put_row(*place, value) for place in places]
        past.write(*(effects if value % 9 else [put_packed(1, *sorted(rng.sample(range(25), 5)))]))
    base, first, last = sorted(rng.sample(range(1, past.last_index + 1), 3))
    past.image(base, block_rows=4)
    past.ship()
    before, writes = past.state(first - 1)[1], {}
    for *_, payload in past.log[first - 1 : last]:
        for table_id, key, row in payload_row_changes(payload, (1, 2)):
            writes.setdefault((table_id, key), []).append(row)

    def check(places, **options):
        expected = [(*place, before[place[0]].get(place[1]), writes.get(place, [])) for place in sorted(places)]
        assert listed(VersionReader(span_of(past, last), [1, 2], first, scratch=tmp_path, **options)) == expected

    def is_odd(row):
        return row[-2] % 2

    keys = [primary_key_bytes(number) for number in rng.sample(range(30), 6)]
    check(writes)
    check([(table_id, key) for table_id in (1, 2) for key in keys], keys=keys + keys[:2])
    check([], keys=[])
    for selects in (bool, is_odd):
        stood = {(table_id, key) for table_id in (1, 2) for key, row in before[table_id].items() if selects(row)}
        check(stood | writes.keys(), unwritten=selects)


def test_only_written_keys_are_read_from_the_base_state(tmp_path, monkeypatch):
    past, requested = ScriptedHistory(tmp_path), []
    past.image(past.write(*(put_row(1, number) for number in range(50))))
    past.write(put_row(1, 7, 1), put_row(1, 8, 1))
    first = past.write(put_row(1, 7, 2), delete_row(1, 9))
    past.ship()
    monkeypatch.delattr(VaultRows, "scan")
    monkeypatch.setattr(VaultRows, "find", lambda rows, table, keys, keep: requested.extend(keys) or {})
    assert [key_from_bytes(row.key) for row in VersionReader(span_of(past), [1], first)] == [7, 9]
    assert requested == [primary_key_bytes(9)]


def test_restore_in_place_is_one_write_of_every_row(tmp_path):
    past = ScriptedHistory(tmp_path)
    past.image(past.write(put_row(1, 1), put_row(1, 2)))
    first = past.write(put_row(1, 1, 9), HIDE, make_table(8, "0_orders", HIDDEN))
    past.write(put_row(8, 1, 5), put_row(8, 1), put_row(8, 3))
    restored = past.write(drop_table(1), rename_table(8, "orders"))
    past.write(put_row(8, 3, 4))
    past.ship()
    family = TableFamily(frozenset([1, 8]), (InPlaceRestore(restored, 8),))
    assert [row[2:] for row in listed(VersionReader(span_of(past), {1: family}, first))] == [
        (row_of(1), [row_of(1, 9), row_of(1)]),
        (row_of(2), [None]),
        (None, [row_of(3), row_of(3, 4)]),
    ]
    ends = VersionReader(span_of(past), {1: TableFamily.of(1, 8, past.last_index)}, first)
    assert [row.last() for row in ends] == [row_of(1), None, row_of(3, 4)]


def test_targets_are_marked_and_notes_come_with_their_rows(tmp_path):
    past = ScriptedHistory(tmp_path)
    past.image(1)
    for value in range(3):
        past.write(put_row(1, 1, value), put_row(1, value + 5))
    past.ship()

    def notes(entry):
        return [Write(0, primary_key_bytes(1), write_position(entry.log_index, 0), 1, b"%d" % entry.log_index)]

    reader = VersionReader(span_of(past), [1], 2, is_target=lambda write: write.log_index == 3, notes=notes)
    found = [([one.is_target for one in row.writes], [(one.log_index, one.row) for one in row.notes]) for row in reader]
    assert found[0] == ([False, True, False], [(2, b"2"), (3, b"3"), (4, b"4")])
    assert found[1:] == [([False], []), ([True], []), ([False], [])]
