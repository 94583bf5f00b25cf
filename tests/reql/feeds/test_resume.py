"""A resumed changefeed misses no change and repeats none (rethinkdb#3471)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import orjson
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rethinkdb import r

from rewinddb.consensus.messages import Entry
from rewinddb.model.effect import DELETE_ROW, Kind
from rewinddb.model.erasure import ERASURE_LIST, Erasure, KeyDigests
from rewinddb.model.errors import ReqlOpFailedError, ReqlQueryLogicError
from rewinddb.model.keys import primary_key_bytes
from rewinddb.reql.feeds.hub import FeedHub
from tests.example_counts import examples
from tests.reql.conftest import SmallWorld


class Log:
    """The applied entries, readable from `first` on."""

    def __init__(self, world: SmallWorld) -> None:
        self.kept: list[Entry] = []
        self.first = 1
        apply = world.machine.apply

        def record(entries: Sequence[tuple[int, bytes]]) -> None:
            self.kept += [Entry(index, 1, data=payload) for index, payload in entries]
            apply(entries)

        world.machine.apply = record  # type: ignore[method-assign]

    def first_index(self) -> int:
        return self.first

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        return [entry for entry in self.kept if max(low, self.first) <= entry.index < high]


class FeedWorld(SmallWorld):
    """A world with changefeeds and a log."""

    def __init__(self) -> None:
        super().__init__()
        self.history = Log(self)
        self.data.past = self.history
        hub = FeedHub(self.machine.watched.add, self.machine.watched.discard, lambda wake: wake())
        self.feeds = hub
        self.machine.on_changes = hub.on_changes
        self.make_table("t", [])

    def open(self, query: Any) -> Any:
        answer = self.start(query)
        return answer.cursor, [orjson.loads(item) for item in answer.items]

    def read_changes(self, cursor: Any) -> list[Any]:
        """Returns the changes that are available now."""
        return [orjson.loads(item) for item in cursor.first_batch().items]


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
    [table_id], key = world.machine.catalog.tables, primary_key_bytes(1)
    erasure = Erasure(
        id="e",
        name="test.t",
        cluster_id="",
        log_index=world.machine.applied_index + 1,
        tables=((table_id, ""),),
        keys=KeyDigests.of("secret", [key]),
    )
    world.apply((DELETE_ROW, table_id, key), ERASURE_LIST.put(world.machine.catalog, "e", erasure))
    write(world, ("put", 1, 3))
    live = world.read_changes(cursor)

    _, missed = world.open(r.table("t").changes(resume_after=first["position"]))
    assert missed == [live[1], {**live[3], "old_val": {"id": 1}}, live[4]]
    assert [change["new_val"] for change in missed] == [{"id": 2, "v": 1}, None, {"id": 1, "v": 3}]
