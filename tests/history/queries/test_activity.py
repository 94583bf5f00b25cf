"""The per-minute activity summary."""

import random

import pytest

from rewinddb.backup.vaults.format.access import access_for_url
from rewinddb.backup.vaults.format.erasure_list import add_erasures
from rewinddb.backup.vaults.format.vault_contents import list_segments
from rewinddb.history.queries.activity import MAX_STEPS
from rewinddb.model.erasure import Erasure, KeyDigests
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Kind
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import find_activity
from tests.backup.random_history import History
from tests.backup.scripted_history import (
    HIDDEN,
    HIDE,
    ScriptedHistory,
    delete_row,
    drop_table,
    make_table,
    put_row,
    second,
)
from tests.backup.vault_kit import OfflineVault
from tests.history.queries.kit import Server

MINUTE = 60_000


@pytest.fixture
def past(tmp_path):
    """An archived history with one entry per second, and a function that reports its activity."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = History(tmp_path, random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.write((int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    history.image(vault)

    def ask(to_minute=4, **more):
        history.ship(vault)
        access = access_for_url(f"file://{tmp_path}/vault").as_plain()
        job = {
            "from_ms": 0,
            "to_ms": to_minute * MINUTE,
            "step_ms": MINUTE,
            "vault": access,
        }
        return find_activity({**job, **more}, None)

    history.ask = ask
    yield history
    history.close()


def put(history, number):
    history.write((PUT_ROW, 1, primary_key_bytes(number), b'{"id":%d}' % number))


def test_each_entry_is_counted_once(past):
    for number in range(100):
        put(past, number)
    first = past.ask()
    assert first["written"] == [57, 43, 0, 0]  # the first entries made the table
    assert first["since"] == "1970-01-01T00:00:02.000Z"
    past.write((DELETE_ROW, 1, primary_key_bytes(3)))
    for number in range(30):
        put(past, number)
    second = past.ask()
    assert (second["written"], second["deleted"]) == ([57, 59, 14, 0], [0, 1, 0, 0])
    assert past.ask() == second
    assert past.ask(step_ms=4 * MINUTE)["written"] == [130]


def test_writes_to_erased_rows_are_not_counted(past, tmp_path):
    for number in (1, 1, 1, 2):
        put(past, number)
    log_index = past.write((DELETE_ROW, 1, primary_key_bytes(1)))
    keys = KeyDigests.of("secret", [primary_key_bytes(1)])
    erasure = Erasure(id="e", name="shop.orders", cluster_id="", log_index=log_index, tables=((1, "t1"),), keys=keys)
    add_erasures(OfflineVault(f"file://{tmp_path}/vault"), [erasure])
    reported = past.ask(to_minute=1)
    assert (reported["written"], reported["deleted"]) == ([1], [1])


def test_per_second_counts(past):
    for number in range(100):
        put(past, number)
    reported = past.ask(from_ms=30_000, to_ms=90_000, step_ms=1000)
    assert reported["written"] == [1] * 60
    assert past.ask(from_ms=90_000, to_ms=120_000, step_ms=10_000)["written"] == [10, 3, 0]
    past.write((DELETE_ROW, 1, primary_key_bytes(3)))
    assert past.ask(from_ms=100_000, to_ms=106_000, step_ms=3000)["deleted"] == [0, 1]
    later = past.ask(from_ms=600_000, to_ms=606_000, step_ms=3000)
    assert later["written"] == [0, 0]


def test_drops_are_reported_with_table_names(past):
    put(past, 1)
    past.write((int(Kind.ALTER_TABLE), 1, {"name": "old_orders"}))
    past.ask()
    past.write((int(Kind.DROP_TABLE), 1), (int(Kind.DROP_DATABASE), "d"))
    [drop] = past.ask()["drops"]
    assert (drop["table"], drop["log_index"], drop["uuid"]) == ("shop.old_orders", 5, "t1")


def test_packed_rows_are_counted_individually(past):
    keys = [primary_key_bytes(number) for number in range(7)]
    past.write((PUT_ROWS, 1, pack_rows(keys, [b'{"id":%d}' % number for number in range(7)])))
    assert past.ask()["written"] == [7, 0, 0, 0]
    assert past.ask(step_ms=1000, to_ms=5000)["written"] == [0, 0, 0, 7, 0]


def test_lost_log_is_reported_as_gap(past, tmp_path):
    for number in range(10):
        put(past, number)
    assert past.ask()["gaps"] == []
    vault, known = OfflineVault(f"file://{tmp_path}/vault"), past.last_index
    for number in range(10):
        put(past, number)
    past.ship(vault)
    past.image(vault)
    lost = {chunk.name: vault.get_stored(chunk.name) for chunk in list_segments(vault) if chunk.last_index > known}
    for name in lost:
        vault.delete(name)
    for number in range(5):
        put(past, number)
    reported = past.ask()
    assert reported["gaps"] == [["1970-01-01T00:00:12.000Z", "1970-01-01T00:00:22.000Z"]]
    assert reported["written"] == [15, 0, 0, 0]
    assert past.ask(from_ms=23_000)["gaps"] == []
    for name, stored in lost.items():
        vault.put_stored(name, stored)
    found = past.ask()
    assert (found["gaps"], found["written"]) == ([], [25, 0, 0, 0]), "the table was restored"


def test_local_log_alone_gives_time_range(tmp_path):
    server = Server(tmp_path)
    job = {"from_ms": 0, "to_ms": MINUTE, "step_ms": MINUTE, "vault": None}
    reported = find_activity({**job, "log": server.own_log(tmp_path / "log")}, None)
    assert (reported["since"], reported["until"]) == ("1970-01-01T00:00:01.000Z", "1970-01-01T00:00:03.000Z")


def test_times_are_corrected_by_clock_steps(past):
    """The clock was a minute behind."""
    for number in range(100):
        put(past, number)
    assert past.ask()["written"] == [57, 43, 0, 0]
    step = {"first_index": 1, "doubted_index": 1, "last_index": 102, "by_ms": MINUTE}
    log = {"folder": "-", "first_index": 103, "last_index": 102, "terms": [], "databases": [], "now_ms": 0}
    log["clock_steps"] = [step]
    assert past.ask(log=log)["written"] == [0, 57, 43, 0]
    assert past.ask(log=log, from_ms=90_000, to_ms=150_000, step_ms=1000)["written"] == [1] * 60


@pytest.fixture
def small(tmp_path):
    return ScriptedHistory(tmp_path)


def activity_of(small, from_ms=0, to_ms=4 * MINUTE, step_ms=MINUTE, **source):
    times = {"from_ms": from_ms, "to_ms": to_ms, "step_ms": step_ms}
    return find_activity({**times, **(source or {"vault": small.access})}, None)


def write_at(small, time_ms, *effects):
    small.later_ms = time_ms - 1000 * (small.last_index + 1)
    return small.write(*effects)


def test_drop_has_time_of_its_own_entry(small):
    """The console restores the table to one millisecond earlier, which must be after its last write."""
    small.image(1)
    small.write(put_row(1, 1))
    write_at(small, 3 * MINUTE, drop_table(1))
    small.ship()
    drop = {"log_index": 3, "time": second(180), "table": "shop.orders", "uuid": "t1"}
    assert activity_of(small)["drops"] == activity_of(small, 3 * MINUTE, 3 * MINUTE + 1)["drops"] == [drop]
    assert activity_of(small, to_ms=3 * MINUTE)["drops"] == activity_of(small, 3 * MINUTE + 1)["drops"] == []
    step = {"first_index": 3, "doubted_index": 3, "last_index": 3, "by_ms": -MINUTE}
    corrected = activity_of(small, log={**small.own_log(), "clock_steps": [step]})
    assert corrected["drops"] == [{**drop, "time": second(120)}]


def test_database_drop_lists_its_tables_but_not_scratch_tables(small):
    small.image(1)
    small.write(HIDE, make_table(8, "0_orders", HIDDEN), make_table(9, "1_notes", HIDDEN))
    small.write(drop_table(8), (int(Kind.DROP_DATABASE), HIDDEN), (int(Kind.DROP_DATABASE), "d"))
    small.write((int(Kind.CREATE_DATABASE), "e", "other"))
    small.ship()
    assert [(drop["log_index"], drop["table"]) for drop in activity_of(small)["drops"]] == [
        (3, "shop.orders"),
        (3, "shop.notes"),
    ]


def test_each_step_counts_rows_in_its_time_range(small):
    """Steps of a minute or more cover whole minutes; shorter ones are exact."""
    small.image(1)
    times = [59_999, 60_000, 60_001, 61_000, 119_999, 120_000, 240_000, 299_000]
    for number, time_ms in enumerate(times, 1):
        write_at(small, time_ms, *[put_row(1, 1)] * (number % 4), *[delete_row(1, 2)] * number)
        small.write()
    small.ship((2, 3), (4, 4), (5, 12), (13, 17))
    for from_ms, to_ms, step_ms, steps in (
        (0, 5 * MINUTE, MINUTE, 5),
        (MINUTE, 2 * MINUTE, MINUTE, 1),
        (MINUTE, 2 * MINUTE + 1, MINUTE, 2),
        (90_000, 4 * MINUTE, 2 * MINUTE, 2),
        (MINUTE, MINUTE, MINUTE, 1),
        (0, 1 << 40, MINUTE, MAX_STEPS),
        (59_999, 60_002, 1, 3),
        (60_001, 61_000, 333, 3),
        (MINUTE, 2 * MINUTE, 30_000, 2),
        (100_000, 300_000, 59_999, 4),
        (180_000, 200_000, 10_000, 2),
    ):
        written, deleted = [0] * steps, [0] * steps
        for number, time_ms in enumerate(times, 1):
            if step_ms >= MINUTE:
                minute_ms = time_ms - time_ms % MINUTE
                time_ms = from_ms if minute_ms <= from_ms < minute_ms + MINUTE else minute_ms
            if (place := (time_ms - from_ms) // step_ms) in range(steps):
                written[place] += number % 4
                deleted[place] += number
        reported = activity_of(small, from_ms, to_ms, step_ms)
        assert (reported["written"], reported["deleted"]) == (written, deleted), (
            from_ms,
            step_ms,
        )
        assert (reported["since"], reported["until"], reported["log_index"]) == (second(1), second(299), 17)


def test_only_the_available_log_is_counted(small):
    small.fill(6)
    for first, last, written, since in ((4, 6, 3, 4), (4, 5, 2, 4), (3, 5, 3, 3), (5, 6, 2, 5)):
        reported = activity_of(small, log=small.own_log(first, last))
        assert (reported["written"][0], reported["log_index"], reported["since"], reported["gaps"]) == (
            written,
            last,
            second(since),
            [],
        )


def test_log_without_timestamps_has_no_time_range(small):
    reported = activity_of(small, log=small.own_log(small.write()))
    assert (reported["since"], reported["until"], reported["written"]) == (None, None, [0] * 4)


def test_table_names_survive_a_gap(small):
    """The vault ends with entry 3, and the server's log begins with 7."""
    small.image(1)
    small.fill(3).ship()
    small.fill(7).write(drop_table(2))
    both = {"vault": small.access, "log": small.own_log(7)}
    reported = activity_of(small, **both)
    assert (reported["written"][0], [drop["table"] for drop in reported["drops"]]) == (3, ["shop.notes"])
    assert activity_of(small, 0, 9000, 1000, **both)["written"] == [0, 0, 1, 1, 0, 0, 0, 1, 0]
    for from_ms, to_ms, is_reported in ((0, 3000, False), (0, 3001, True), (6999, 9000, True), (7000, 9000, False)):
        assert activity_of(small, from_ms, to_ms, **both)["gaps"] == [[second(3), second(7)]] * is_reported


def test_large_write_is_tracked_across_runs(small):
    small.image(1)
    query = WritingQuery("anna", "10.0.0.1", "clean")
    for deleted in ([], [30], [45]):
        index = small.by(query, *(delete_row(2, number) for number in range(15)))
        small.ship((index, index))
        large = activity_of(small)["large"]
        assert [(one["query"], one["time"], one["user"], one["tables"], one["deleted"]) for one in large] == [
            ("2", second(2), "anna", ["shop.notes"], rows) for rows in deleted
        ]
    assert activity_of(small, from_ms=2001)["large"] == []


def test_empty_catalog_is_not_counted_twice(small):
    small.image(1)
    small.fill(2).write(drop_table(1), drop_table(2), (int(Kind.DROP_DATABASE), "d"))
    small.ship()
    before = activity_of(small)
    small.write((int(Kind.CREATE_DATABASE), "e", "shop"))
    small.ship((4, 4))
    assert activity_of(small) == {**before, "log_index": 4, "until": second(4)}


def test_tables_older_than_local_log_are_named_from_checkpoint(small):
    small.fill(4).write(drop_table(2))
    small.by(WritingQuery("anna", "10.0.0.1", "clean"), *(delete_row(1, number) for number in range(30)))
    reported = activity_of(small, log=small.own_log(3, checkpoints=[4]))
    assert [drop["table"] for drop in reported["drops"]] == ["shop.notes"]
    assert [one["tables"] for one in reported["large"]] == [["shop.orders"]]
    assert (reported["written"][0], reported["deleted"][0], reported["gaps"]) == (2, 30, [])


def test_per_second_counts_across_checkpoints(small):
    small.fill(2).write()
    log = small.fill(6).own_log(checkpoints=[4])
    assert activity_of(small, 0, 7000, 1000, log=log)["written"] == [0, 0, 1, 0, 1, 1, 1]
