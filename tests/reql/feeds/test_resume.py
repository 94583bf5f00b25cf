"""A resumed changefeed misses no change and repeats none (rethinkdb#3471)."""

import json
import random
from collections import Counter
from contextlib import suppress
from itertools import count
from typing import Any

import orjson
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rethinkdb import r

from rewinddb.consensus.messages import Entry
from rewinddb.model.errors import ReqlOpFailedError, ReqlQueryLogicError, Unfinished
from rewinddb.model.log.effect import Kind, encode
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.feeds import old_rows, resumable, resume
from tests.example_counts import examples
from tests.reql.feeds.log_kit import FeedWorld, erase


@pytest.fixture
def world() -> FeedWorld:
    return FeedWorld()


def write(world: FeedWorld, step: Any) -> None:
    if step[0] == "entry":
        table_id = world.data.catalog.databases["test"].tables["t"].table_id
        world.apply(
            *[
                (Kind.DELETE_ROW, table_id, primary_key_bytes(key))
                if value is None
                else (Kind.PUT_ROW, table_id, primary_key_bytes(key), orjson.dumps({"id": key, "v": value}))
                for key, value in step[1]
            ]
        )
        return
    name, key, value = step
    if name == "put":
        world.run(r.table("t").insert({"id": key, "v": value}, conflict="replace"))
    elif name == "delete":
        world.run(r.table("t").get(key).delete())
    else:
        world.run(r.table("t").insert([{"id": key, "v": value}, {"id": key + 1, "v": value}], conflict="replace"))


EFFECTS = st.lists(st.tuples(st.integers(0, 2), st.none() | st.integers(0, 2)), min_size=1, max_size=6)
STEPS = st.lists(
    st.tuples(st.sampled_from(["put", "delete", "many"]), st.integers(0, 4), st.integers(0, 3))
    | st.tuples(st.just("entry"), EFFECTS),  # may write a row several times, or leave it unchanged
    max_size=25,
)


@settings(max_examples=examples(60))
@given(steps=STEPS, cut=st.integers(0, 40), known_from=st.integers(0, 40))
def test_resuming_at_any_position_returns_the_remaining_changes(steps: list[Any], cut: int, known_from: int) -> None:
    """This holds however many overwritten rows the storage engine still has."""
    world = FeedWorld()
    cursor, _ = world.open(r.table("t").changes(include_positions=True))
    for step in steps:
        write(world, step)
    changes = world.read_changes(cursor)
    if not changes:
        return
    cut %= len(changes)
    replaced = world.data.replaced

    def forgetful(table_id: int, log_index: int) -> tuple[int, dict[tuple[int, bytes], bytes]]:
        _, rows = replaced(table_id, log_index)
        return known_from, {key: row for key, row in rows.items() if key[0] >= known_from}

    world.data.replaced = forgetful  # type: ignore[method-assign]
    again, first = world.open(r.table("t").changes(resume_after=changes[cut]["position"]))
    assert first + world.read_changes(again) == changes[cut + 1 :]


def test_live_changes_follow_replayed_ones_without_a_gap(world: FeedWorld) -> None:
    cursor, _ = world.open(r.table("t").changes(include_positions=True))
    write(world, ("put", 1, 1))
    [first] = world.read_changes(cursor)
    write(world, ("put", 1, 2))
    again, missed = world.open(r.table("t").changes(resume_after=first["position"]))
    write(world, ("put", 1, 3))
    values = [change["new_val"]["v"] for change in missed + world.read_changes(again)]
    assert values == [2, 3]


@pytest.mark.slow
def test_only_the_log_after_the_position_is_read(world: FeedWorld) -> None:
    """Searching earlier entries for old values could read the whole log."""
    cursor, _ = world.open(r.table("t").changes(include_positions=True))
    for key in range(300):
        write(world, ("put", key, 1))
    last = world.read_changes(cursor)[-1]["position"]
    write(world, ("put", 5, 2))
    write(world, ("put", 500, 1))
    write(world, ("delete", 7, 0))
    read: list[int] = []
    entries = world.history.entries

    def reading(low: int, high: int, max_bytes: int) -> list[Entry]:
        found = entries(low, high, max_bytes)
        read.extend(entry.index for entry in found)
        return found

    world.history.entries = reading  # type: ignore[method-assign]
    _, missed = world.open(r.table("t").changes(resume_after=last))
    assert [(change["old_val"], change["new_val"]) for change in missed] == [
        ({"id": 5, "v": 1}, {"id": 5, "v": 2}),
        (None, {"id": 500, "v": 1}),
        ({"id": 7, "v": 1}, None),
    ]
    assert len(read) == 4


def test_filters_apply_to_replayed_changes(world: FeedWorld) -> None:
    query = r.table("t").filter(r.row["v"] > 1).pluck("v")
    cursor, _ = world.open(query.changes(include_positions=True))
    write(world, ("put", 1, 2))
    [first] = world.read_changes(cursor)
    write(world, ("put", 2, 1))
    write(world, ("put", 1, 3))
    write(world, ("put", 1, 0))
    _, missed = world.open(query.changes(resume_after=first["position"]))
    assert [(change["old_val"], change["new_val"]) for change in missed] == [({"v": 2}, {"v": 3}), ({"v": 3}, None)]


def test_position_older_than_the_log_is_rejected(world: FeedWorld) -> None:
    cursor, _ = world.open(r.table("t").changes(include_positions=True))
    write(world, ("put", 1, 1))
    [first] = world.read_changes(cursor)
    for value in range(5):
        write(world, ("put", 1, value + 2))
    world.history.first = world.machine.applied_index - 1
    with pytest.raises(ReqlOpFailedError, match=f"entry {world.history.first} "):
        world.open(r.table("t").changes(resume_after=first["position"]))


@pytest.mark.parametrize("text", ["", "x", "00:1", "ff:1-0"])
def test_malformed_or_foreign_position_is_rejected(world: FeedWorld, text: str) -> None:
    with pytest.raises(ReqlQueryLogicError, match="position"):
        world.open(r.table("t").changes(resume_after=text))


def test_limit_feed_rejects_positions(world: FeedWorld) -> None:
    with pytest.raises(ReqlQueryLogicError, match="include_positions"):
        world.open(r.table("t").order_by(index="id").limit(2).changes(include_positions=True))


def test_erased_row_is_replayed_only_as_deletion_of_its_key(world: FeedWorld) -> None:
    cursor, _ = world.open(r.table("t").changes(include_positions=True))
    write(world, ("put", 0, 0))
    [first] = world.read_changes(cursor)
    world.run(r.table("t").insert([{"id": 1, "v": 1}, {"id": 2, "v": 1}]))
    write(world, ("put", 1, 2))
    erase(world, 1)
    write(world, ("put", 1, 3))
    live = world.read_changes(cursor)

    _, missed = world.open(r.table("t").changes(resume_after=first["position"]))
    assert missed == [live[1], {**live[3], "old_val": {"id": 1}}, live[4]]
    assert [change["new_val"] for change in missed] == [{"id": 2, "v": 1}, None, {"id": 1, "v": 3}]


T, U = r.table("t"), r.table("u")
REFUSED = "^Cannot resume the changefeed"
QUERIES = {
    "table": T,
    "filter": T.filter(r.row["v"] > 0),
    "index": T.get_all(1, 2, index="v"),
    "duplicates": T.get_all(1, 1, 2, 1),
    "union": T.union(U),
    "union of one table": T.between(0, 2).union(T.between(2, 9).filter({"v": 1})),
}


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("squash", [False, True])
@pytest.mark.parametrize("name", QUERIES)
def test_subscriber_that_stops_anywhere_ends_with_the_rows_of_the_query(world, monkeypatch, name, squash, seed):
    """The rows are older than the log. Without `squash`, each change also arrives exactly once."""
    rng, query = random.Random(seed), QUERIES[name]
    monkeypatch.setattr(old_rows, "MAX_BYTES", rng.choice([0, 1 << 20]))
    monkeypatch.setattr(old_rows, "SEARCH_ENTRIES", 4)
    monkeypatch.setattr(resume, "BATCH_BYTES", rng.choice([1, 1 << 20]))
    world.make_table("u", [{"id": 10, "v": 1}])
    world.run(T.insert([{"id": key, "v": key % 3} for key in range(6)]))
    world.run(T.index_create("v"))
    world.trim_log()
    cursor, items = world.open(query.changes(include_initial=True, heartbeat=1, squash=squash))
    copy, position = Counter(), None

    def process(items):
        nonlocal position
        for item in items:
            old, new = item.get("old_val"), item.get("new_val")
            if squash and (old or new):
                for row in [row for row in copy if row[0] == (old or new)["id"]]:
                    del copy[row]
            elif old:
                assert copy[old["id"], old["v"]] > 0
                copy[old["id"], old["v"]] -= 1
            if new:
                copy[new["id"], new["v"]] += 1
            position = item.get("position", position)

    for _ in range(12):
        if position is None or rng.random() < 0.5:
            process(items)
            items = []
        for _ in range(rng.randrange(4)):
            write(world, ("entry", [(rng.randrange(6), rng.choice([None, 0, 1, 2])) for _ in range(rng.randint(1, 4))]))
            world.run(U.insert({"id": rng.randint(10, 12), "v": rng.randrange(3)}, conflict="replace"))
        world.clock.advance(rng.random() * 2)
        items += world.read_changes(cursor)
        process(items[: rng.randint(0, len(items))])
        cursor.close()
        if rng.random() < 0.6:
            world.forget_replaced_rows()
        cursor, items = world.open(query.changes(resume_after=position, heartbeat=1, squash=squash))
    process(items)
    rows = [(row["id"], row["v"]) for row in world.run(query)]
    assert +copy == Counter(set(rows) if squash else rows)


@pytest.fixture
def position_without_history(world):
    """After it, row 1 is deleted, 2 updated and 3 inserted. Nothing has the earlier rows."""
    world.run(T.insert([{"id": 1, "v": 1}, {"id": 2, "v": 1}]))
    world.run(T.index_create("v"))
    world.trim_log()
    position = world.position(T)
    for step in ("delete", 1, 0), ("put", 2, 0), ("put", 3, 1):
        write(world, step)
    world.forget_replaced_rows()
    world.has_history = False
    return position


def test_unknown_old_row_is_reported_by_its_key(world, position_without_history):
    expected = [({"id": 1}, None), ({"id": 2}, {"id": 2, "v": 0}), (None, {"id": 3, "v": 1})]
    assert world.missed(T, position_without_history) == expected
    assert world.missed(T.pluck("id", "v"), position_without_history) == expected
    assert world.missed(T.get(2), position_without_history) == expected[1:2]
    assert world.missed(T.between(3, 9).filter({"v": 1}), position_without_history) == expected[2:]


@pytest.mark.parametrize(
    "query", [T.filter({"v": 1}), T.has_fields("v"), T.get_all(1, index="v"), T.pluck("v")], ids=str
)
def test_feed_that_needs_an_unknown_old_row_fails(world, position_without_history, query):
    with pytest.raises(ReqlOpFailedError, match=REFUSED):
        world.missed(query, position_without_history)


@pytest.mark.parametrize("query", [T.filter({"v": 1}), T.get_all(1, index="v").pluck("id", "v")], ids=str)
def test_erasure_reaches_a_feed_that_selects_by_value(world, query):
    world.run(T.index_create("v"))
    write(world, ("put", 1, 1))
    position = world.position(query)
    write(world, ("put", 1, 2))
    erase(world, 1)
    assert world.missed(query, position) == [({"id": 1}, None)]


def apply_as_documented(items, copies, position):
    """The loop of docs/javascript.md. Returns the position."""
    for item in items:
        if (old := item.get("old_val")) or item.get("new_val"):
            kept = copies.setdefault((old or item["new_val"])["id"], [])
            if old in kept:
                kept.remove(old)
            elif old:
                kept.clear()
            kept += [item["new_val"]] if item["new_val"] else []
        position = item.get("position", position)
    return position


UNIONS = {
    "indexes": T.get_all(1, index="v").union(T.get_all(2, index="v")),
    "overlapping filters": T.filter(r.row["v"] < 2).union(T.filter(r.row["v"] > 0)),
    "nested": T.get_all(0, index="v").union(T.filter({"v": 1}).union(T.between(1, 3))),
}


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("name", UNIONS)
def test_union_keeps_rows_that_are_erased_and_written_again(world, name, seed):
    """The subscriber stops anywhere: in a replay, or between the live changes of two parts."""
    rng, query = random.Random(seed), UNIONS[name]
    world.run(T.index_create("v"))
    copies, position = {}, None

    def open_feed():
        nonlocal position
        with suppress(ReqlOpFailedError):
            if position is not None:
                return world.open(query.changes(resume_after=position, heartbeat=1))
        copies.clear()
        cursor, items = world.open(query.changes(include_initial=True, heartbeat=1))
        position = apply_as_documented(items, copies, None)
        return cursor, []

    def change_rows():
        for _ in range(rng.randrange(5)):
            if rng.random() < 0.4:
                erase(world, rng.randrange(2))
            write(world, ("put", rng.randrange(2), rng.randrange(3)))

    for _ in range(15):
        cursor, items = open_feed()
        change_rows()
        items += world.read_changes(cursor)
        count = rng.choice([len(items), rng.randint(0, len(items))])
        position = apply_as_documented(items[:count], copies, position)
        if count == len(items):
            assert {key: kept[-1] for key, kept in copies.items() if kept} == {
                one["id"]: one for one in world.run(query)
            }
        cursor.close()
        change_rows()


def test_parts_of_a_union_are_replayed_in_log_order(world):
    world.run(T.index_create("v"))
    write(world, ("put", 1, 1))
    position = world.position(UNIONS["indexes"])
    erase(world, 1)
    for number in range(1, 7):
        write(world, ("put", number, 2 - number % 2))
    inserts = [(None, {"id": number, "v": 2 - number % 2}) for number in range(1, 7)]
    assert world.missed(UNIONS["indexes"], position) == [({"id": 1}, None)] * 2 + inserts


@pytest.mark.slow
def test_part_that_ends_does_not_hold_up_the_replay(world):
    position = world.position(T)
    for number in range(300):
        write(world, ("put", number, 1))
    feed = T.changes(resume_after=position)
    cursor, items = world.open(feed.limit(2).union(feed))
    assert len(items + world.read_changes(cursor)) == 302


def test_position_of_a_replaced_table_or_index_is_refused(world):
    world.make_table("u", [])
    world.run(T.index_create("v"))
    write(world, ("put", 1, 1))
    of_table, of_index = world.position(T), world.position(T.get_all(1, index="v"))
    write(world, ("put", 2, 1))

    world.run(T.index_drop("v"))
    world.run(T.index_create("v", r.row["id"]))
    with pytest.raises(ReqlOpFailedError, match=REFUSED):
        world.missed(T.get_all(1, index="v"), of_index)

    world.run(T.config().update({"name": "renamed"}))
    world.run(U.config().update({"name": "t"}))
    assert len(world.missed(r.table("renamed"), of_table)) == 1
    with pytest.raises(ReqlOpFailedError, match=REFUSED):
        world.missed(T, of_table)


def test_position_within_a_trimmed_entry_is_refused(world):
    cursor, _ = world.open(T.changes(include_positions=True))
    write(world, ("many", 1, 1))
    world.trim_log()
    with pytest.raises(ReqlOpFailedError, match=REFUSED):
        world.missed(T, world.read_changes(cursor)[0]["position"])


def test_replay_fails_if_the_log_is_trimmed_under_it(world, monkeypatch):
    position = world.position(T)
    for key in range(100):
        write(world, ("put", key, 1))
    read = world.history.entries
    monkeypatch.setattr(world.history, "entries", lambda *bounds: (read(*bounds), world.trim_log())[0])
    with pytest.raises(ReqlOpFailedError, match=REFUSED):
        world.missed(T, position)


def test_heartbeat_keeps_the_position_of_a_quiet_table_valid(world):
    plain, _ = world.open(T.changes(include_positions=True))
    cursor, _ = world.open(T.changes(heartbeat=5, include_types=True))
    world.make_table("u", [{"id": 1}])
    assert world.read_changes(cursor) == []
    world.clock.advance(5)
    [heartbeat] = world.read_changes(cursor)
    assert heartbeat["type"] == "heartbeat"
    assert world.read_changes(plain) == []
    cursor.close()
    assert not world.clock.getDelayedCalls()
    world.trim_log()
    write(world, ("put", 1, 1))
    assert world.missed(T, heartbeat["position"]) == [(None, {"id": 1, "v": 1})]


@pytest.mark.parametrize("query", [T.get(0), T.filter({"v": 0}), T.get_all(0).union(T.filter({"v": -1}))], ids=str)
def test_subscriber_that_reconnects_at_each_heartbeat_of_a_long_replay_catches_up(world, monkeypatch, query):
    monkeypatch.setattr(resume, "BATCH_WORK", 50)
    position = world.position(query)
    for number in range(1, 60):
        write(world, ("put", number, number) if number % 20 else ("put", 0, 0 if number == 20 else -1))
    expected, received, positions = world.missed(query, position), [], [position]
    monkeypatch.setattr(world, "seconds", count().__next__)
    while positions.count(positions[-1]) == 1:
        cursor, elements = world.open(query.changes(heartbeat=1, resume_after=positions[-1]))
        cursor.close()
        received += [(one["old_val"], one["new_val"]) for one in elements if "new_val" in one]
        positions.append(elements[-1]["position"])
    assert received == expected != [] and len(positions) > 5


@pytest.mark.parametrize("query", [T, T.filter(r.row["id"] > 5).union(T.get_all(-1))], ids=str)
def test_replay_that_delivers_changes_has_no_heartbeat_however_slow_its_subscriber_is(world, monkeypatch, query):
    monkeypatch.setattr(resumable, "REPLAY_CHANGES", 2)
    position, clock_s = world.position(query), 0
    for number in range(60):
        write(world, ("put", number % 12, number))
    expected = world.missed(query, position)
    monkeypatch.setattr(world, "seconds", lambda: clock_s)
    response, elements = world.start(query.changes(heartbeat=1, resume_after=position), max_batch_rows=1), []
    while all("new_val" in one for one in elements):
        clock_s += 10
        elements += map(json.loads, response.items)
        response = response.cursor.next_batch() if len(elements) <= len(expected) else response
    assert len(elements) == len(expected) + 1 and list(elements[-1]) == ["position"]


def test_heartbeats_of_a_silent_replay_are_marked(world, monkeypatch):
    monkeypatch.setattr(resume, "BATCH_WORK", 50)
    position = world.position(T.get(0))
    for number in range(1, 60):
        write(world, ("put", number, number))
    monkeypatch.setattr(world, "seconds", count().__next__)
    _, [heartbeat] = world.open(T.get(0).changes(heartbeat=1, resume_after=position))
    assert heartbeat["replaying"] is True and heartbeat["position"] != position


def test_ready_state_has_the_position_after_the_initial_values(world):
    write(world, ("put", 1, 1))
    _, items = world.open(T.changes(include_initial=True, include_states=True, include_positions=True))
    assert [sorted(item) for item in items] == [["state"], ["new_val"], ["position", "state"]]
    write(world, ("delete", 1, 0))
    assert world.missed(T, items[-1]["position"]) == [({"id": 1, "v": 1}, None)]


def test_feed_that_opens_within_a_large_entry_misses_none_of_it(world):
    machine = world.machine
    [table_id], machine.time_slice_s = machine.catalog.tables, 0
    effects = [(Kind.PUT_ROW, table_id, primary_key_bytes(key), b'{"id":%d}' % key) for key in range(1100)]
    entry = machine.applied_index + 1, encode(effects, 0)

    def apply_one_slice(*_):
        with suppress(Unfinished):
            machine.apply([entry])

    world.pause, machine.build_step = apply_one_slice, lambda *_: False
    apply_one_slice()
    assert machine.has_partial_entry
    cursor, items = world.open(T.changes(include_initial=True))
    while machine.has_partial_entry:
        apply_one_slice()
    assert [item["new_val"]["id"] for item in items + world.read_changes(cursor)] == list(range(1100))
