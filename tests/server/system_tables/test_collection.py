"""Behaviour common to all system tables: lookup, reads, writes and changefeeds."""

from collections.abc import Callable
from copy import replace
from itertools import pairwise
from typing import Any

import orjson
import pytest
from rethinkdb import r

from rewinddb.model.errors import NotLeader, ReqlError, ReqlOpFailedError
from rewinddb.model.log.catalog_changes import CHANGED, CREATED, DROPPED
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.server.system_tables import Row, RowChange, SystemTable
from tests.reql.conftest import SmallWorld

SYSTEM = r.db("rethinkdb")
LETTERS = SYSTEM.table("letters")


def letters(written: list[Any]) -> SystemTable:
    """A table of three rows that records its writes."""

    def write(change: RowChange) -> Row | None:
        assert change.catalog is change.env.rows.catalog
        written.append((change.key, change.old, change.new, change.is_key_generated))
        if change.new is not None and change.new.get("bad"):
            raise ReqlOpFailedError("That is bad.")
        return change.new

    rows = [{"id": letter, "at": at} for at, letter in enumerate("cab")]
    return SystemTable("letters", lambda env, identifier_format: rows, write=write)


@pytest.mark.parametrize(
    ("query", "value"),
    [
        (LETTERS.count(), 3),
        (LETTERS.get("a")["at"], 1),
        (LETTERS.get("z"), None),
        (LETTERS.order_by(index="id")["id"], ["a", "b", "c"]),
        (LETTERS.order_by(index=r.desc("id"))["id"], ["c", "b", "a"]),
        (LETTERS.between("b", r.maxval)["id"], ["b", "c"]),
        (LETTERS.between("a", "c")["id"], ["a", "b"]),
        (LETTERS.between("a", "b", left_bound="open", right_bound="closed")["id"], ["b"]),
        (LETTERS.get_all("b", "b", "x")["id"], ["b", "b"]),
        (LETTERS.filter({"at": 2})["id"], ["b"]),
        (LETTERS.info()["doc_count_estimates"], [3]),
        (LETTERS.type_of(), "TABLE"),
        (SYSTEM.table_list().contains("letters"), False),
        (r.expr([{"l": "a"}]).eq_join("l", LETTERS).zip()["at"], [1]),
    ],
)
def test_read_terms_work_on_system_tables(world: SmallWorld, query: Any, value: Any) -> None:
    world.system.add(letters([]))
    assert world.run(query) == value


def test_table_list_has_only_rethinkdb_tables(world: SmallWorld) -> None:
    """Tools compare it."""
    world.system.add(letters([]))
    listed = ["cluster_config", "db_config", "permissions", "server_config", "server_status"]
    assert world.run(SYSTEM.table_list()) == [*listed, "table_config", "table_status", "users"]


@pytest.mark.parametrize("query", [LETTERS, LETTERS.count(), LETTERS.get("a"), LETTERS.get_all("a")])
def test_stale_server_refuses_system_tables(world: SmallWorld, query: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """A partitioned server may not know the latest users and permissions."""

    def prepare_read(mode: str) -> None:
        raise NotLeader("Another server may lead.")

    world.system.add(letters([]))
    monkeypatch.setattr(world.data, "prepare_read", prepare_read)
    with pytest.raises(NotLeader):
        world.run(query)


def test_write_receives_the_old_row_and_key_origin(world: SmallWorld) -> None:
    written: list[Any] = []
    world.system.add(letters(written))
    table = LETTERS
    assert world.run(table.insert({"id": "z"}))["inserted"] == 1
    made = world.run(table.insert({"x": 1}))["generated_keys"][0]
    assert world.run(table.get("a").update({"at": 1}))["unchanged"] == 1
    assert world.run(table.get("a").delete(return_changes=True))["changes"] == [
        {"old_val": {"id": "a", "at": 1}, "new_val": None}
    ]
    assert world.run(table.get("nobody").delete())["skipped"] == 1
    assert written == [
        ("z", None, {"id": "z"}, False),
        (made, None, {"id": made, "x": 1}, True),
        ("a", {"id": "a", "at": 1}, {"id": "a", "at": 1}, False),
        ("a", {"id": "a", "at": 1}, None, False),
        ("nobody", None, None, False),
    ]


def test_unchanged_row_is_returned_only_with_always(world: SmallWorld) -> None:
    world.system.add(letters([]))
    same = {"id": "a", "at": 1}
    for asked, shown in ((True, []), ("always", [{"old_val": same, "new_val": same}])):
        for write in (
            LETTERS.get("a").update({"at": 1}, return_changes=asked),
            LETTERS.get("a").replace(same, return_changes=asked),
        ):
            assert world.run(write)["changes"] == shown
    assert "changes" not in world.run(LETTERS.get("a").update({"at": 2}))


def test_audited_table_records_its_writer(world: SmallWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    noted: list[Any] = []
    world.system.add(replace(letters([]), is_audited=True))
    monkeypatch.setattr(world.data, "note", lambda query, done: noted.append(done))
    writes = [LETTERS.insert({"id": "z"}), LETTERS.get("a").update({"at": 5}), LETTERS.get("b").delete()]
    for write in [*writes, LETTERS.get("a").update({"at": 1}), LETTERS.insert({"id": "y", "bad": True})]:
        world.run(write)
    assert noted == [(CREATED, "letters", "z"), (CHANGED, "letters", "a"), (DROPPED, "letters", "b")]


def test_rejected_write_is_counted_as_an_error(world: SmallWorld) -> None:
    world.system.add(letters([]))
    result = world.run(LETTERS.insert([{"id": "y", "bad": True}, {"id": "z"}], return_changes="always"))
    assert (result["errors"], result["inserted"], result["first_error"]) == (1, 1, "That is bad.")
    assert result["changes"][0]["error"] == "That is bad."


def test_table_without_write_is_read_only(complaint: Callable[..., str]) -> None:
    table = SYSTEM.table("table_status")
    assert complaint(table.insert({"name": "x"})) == "It's illegal to write to the `rethinkdb.table_status` table."


def test_scratch_accepts_any_row(world: SmallWorld) -> None:
    table = SYSTEM.table("_debug_scratch")
    world.run(table.insert([{"id": 1}, {"id": [1, "x"]}]))
    world.run(table.get(1).update({"a": {"b": 1}}))
    assert world.run(table.get(1)) == {"id": 1, "a": {"b": 1}}
    assert world.run(table.insert({"id": 2, "a": r.minval}))["errors"] == 1
    assert world.run(table.delete())["deleted"] == 2


def test_scratch_is_bounded(world: SmallWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rewinddb.server.system_tables.collection.MAX_SCRATCH_ROWS", 2)
    table = SYSTEM.table("_debug_scratch")
    filled = world.run(table.insert([{"id": number} for number in range(3)]))
    assert (filled["inserted"], filled["errors"], filled["first_error"]) == (2, 1, "There are 2 rows already.")
    assert world.run(table.get(1).update({"a": 1}))["replaced"] == 1


class FeedWorld(SmallWorld):
    """A test server with changefeeds."""

    def __init__(self) -> None:
        super().__init__()
        self.feeds = FeedHub(self.machine.watched.add, self.machine.watched.discard, lambda wake: wake())
        self.system.add(letters([]))

    def news(self, answer: Any) -> list[Any]:
        return [orjson.loads(item) for item in answer.cursor.first_batch().items]


def test_feeds_respect_their_selection() -> None:
    world = FeedWorld()
    table = SYSTEM.table("_debug_scratch")
    low = world.start(table.between(1, 5).filter(lambda row: row["a"] > 0).changes())
    point = world.start(table.get(2).changes(include_initial=True))
    some = world.start(table.get_all(2, 7).changes())
    assert [orjson.loads(item) for item in point.items] == [{"new_val": None}]
    world.run(table.insert([{"id": 2, "a": 1}, {"id": 3, "a": 0}, {"id": 7, "a": 1}]))
    assert world.news(low) == [{"old_val": None, "new_val": {"id": 2, "a": 1}}]
    assert world.news(point) == [{"old_val": None, "new_val": {"id": 2, "a": 1}}]
    assert world.news(some) == [{"old_val": None, "new_val": {"id": number, "a": 1}} for number in (2, 7)]
    world.run(table.get(2).update({"a": 0}))
    assert world.news(low) == [{"old_val": {"id": 2, "a": 1}, "new_val": None}]


def test_slow_feed_gets_every_change() -> None:
    world = FeedWorld()
    table = SYSTEM.table("_debug_scratch")
    answer = world.start(table.changes())
    for change in (table.insert({"id": 1}), table.get(1).update({"a": 1}), table.get(1).delete()):
        world.run(change)
    versions = [None, {"id": 1}, {"id": 1, "a": 1}, None]
    steps = [{"old_val": old, "new_val": new} for old, new in pairwise(versions)]
    assert world.news(answer) == steps
    assert world.news(answer) == []


def test_feed_gets_start_and_end_of_an_awaited_job() -> None:
    world, held = FeedWorld(), dict[str, Row]()

    def write(change: RowChange) -> Row | None:
        held[change.key] = {"id": change.key, "state": "runs"}
        change.after = lambda: held.update({change.key: {"id": change.key, "state": "done"}}) or held[change.key]
        return held[change.key]

    world.system.add(SystemTable("work", lambda env, identifier_format: list(held.values()), write=write))
    answer = world.start(SYSTEM.table("work").changes()["new_val"]["state"])
    inserted = world.run(SYSTEM.table("work").insert({"id": "a"}, return_changes=True))
    assert inserted["changes"] == [{"old_val": None, "new_val": {"id": "a", "state": "done"}}]
    assert world.news(answer) == ["runs", "done"]


def test_slow_feed_gets_every_catalog_change() -> None:
    world = FeedWorld()
    world.data.on_catalog_changed = world.feeds.written
    world.machine.on_catalog = lambda effect: world.feeds.poll()
    answer = world.start(SYSTEM.table("db_config").changes().pluck({"new_val": "name", "old_val": "name"}))
    for change in (r.db_create("a"), SYSTEM.table("db_config").filter({"name": "a"}).update({"name": "b"})):
        world.run(change)
    world.run(r.db_drop("b"))
    steps = [
        {"new_val": {"name": "a"}},
        {"new_val": {"name": "b"}, "old_val": {"name": "a"}},
        {"old_val": {"name": "b"}},
    ]
    assert world.news(answer) == steps


def test_unread_changes_are_dropped() -> None:
    world = FeedWorld()
    table = SYSTEM.table("_debug_scratch")
    answer = world.start(table.changes(changefeed_queue_size=3))
    for number in range(5):
        world.run(table.insert({"id": number}))
    assert world.news(answer) == [
        {"error": "Changefeed cache over array size limit, skipped 4 elements."},
        {"old_val": None, "new_val": {"id": 4}},
    ]


@pytest.mark.parametrize(
    ("query", "message"),
    [
        (
            LETTERS.order_by(index="id").limit(1),
            "System tables don't support changefeeds on `.limit()`.",
        ),
        (LETTERS.min(index="id"), "System tables don't support changefeeds on `.limit()`."),
        (LETTERS.order_by("id"), "Cannot call `changes` on an eager stream."),
        (
            LETTERS.map(lambda row: r.random()),
            "Cannot call `changes` after a non-deterministic function.",
        ),
        (LETTERS.get_all("a", index="x"), "Index `x` was not found on table `rethinkdb.letters`"),
        (LETTERS.between("a", "b", index="x"), "Index `x` was not found on table `rethinkdb.letters`"),
    ],
)
def test_unsupported_feeds_are_rejected(query: Any, message: str) -> None:
    with pytest.raises(ReqlError) as caught:
        FeedWorld().start(query.changes())
    assert caught.value.message == message
