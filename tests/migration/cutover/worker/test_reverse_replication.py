"""The reverse replication worker applies the log to the source, and can repeat entries after a crash."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from rethinkdb import r

from rewinddb.migration.cutover.worker import reverse_replication as module
from rewinddb.migration.cutover.worker.reverse_replication import (
    MAX_BATCH_BYTES,
    MAX_BATCH_ROWS,
    ReverseReplication,
    write_back,
)
from rewinddb.model.errors import ToolFailed
from tests.backup.service.fake_server import FakeServer
from tests.backup.small_peer import SmallPeer
from tests.whole_server import WholeServer, in_thread, whole_server

NOTHING: dict[str, Any] = {"index": 0, "databases": {}, "tables": {}, "indexes": {}, "hooks": {}, "problems": {}}
SHOP = r.db("shop")


class Over(Exception):
    """The server says no more."""


class Pipe:
    """A server that gives some orders, and whose log takes each state."""

    def __init__(self, *orders: dict[str, Any]) -> None:
        self._orders = iter(orders)
        self.told: list[dict[str, Any]] = []
        self.kept: list[dict[str, Any]] = []

    def next_command(self, timeout_s: float) -> dict[str, Any]:
        if unkept := [event for event in self.told if "state" in event][len(self.kept) :]:
            self.kept.append(unkept[0])
            return {"kept": True}
        try:
            return next(self._orders)
        except StopIteration:
            raise Over from None

    def send_event(self, event: str, **fields: Any) -> None:
        self.told.append(deepcopy({"event": event, **fields}))


@pytest.fixture
def there(tmp_path: Path) -> Iterator[WholeServer]:
    with whole_server(tmp_path / "there") as server:
        yield server


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeServer]:
    world = FakeServer(tmp_path, monkeypatch)
    yield world
    world.stop()


def written(
    there: WholeServer,
    here: FakeServer,
    document: dict[str, Any],
    user: str = "admin",
    ends_with: type[Exception] = Over,
) -> list[dict[str, Any]]:
    """What the child says when it has written all that the log has behind a document."""
    store, last = here.log.store, here.log.applied_index
    pipe = Pipe({"first_index": 1, "last_index": last, "terms": store.term_runs(1, last)})
    place = {
        "url": f"rethinkdb://{user}@127.0.0.1:{there.port}",
        "password_file": "",
        "tls_ca_file": "",
        "where": "new:28015",
    }
    with pytest.raises(ends_with):
        write_back({"log": store.directory, "document": document, "catalog": {}, **place}, pipe)  # type: ignore[arg-type]
    return pipe.told


def shown(ask: Any) -> dict[str, Any]:
    """All that an application sees of the database `shop`."""
    return {
        name: (
            ask(SHOP.table(name).order_by("id").coerce_to("array")),
            ask(SHOP.table(name).index_status().pluck("index", "multi", "geo", "query")),
            ask(SHOP.table(name).config().pluck("durability", "primary_key")),
        )
        for name in ask(SHOP.table_list())
    }


def steps(here: FakeServer) -> None:
    """One change of each kind, and rows for more than one query."""
    items, notes = SHOP.table("items"), SHOP.table("notes")
    for query in (
        r.db_create("store"),
        r.db("store").table_create("articles"),
        r.db("store").table_create("notes", durability="soft"),
        r.db("store").config().update({"name": "shop"}),
        SHOP.table("articles").insert(r.range(2 * MAX_BATCH_ROWS + 5).map(lambda at: {"id": at, "n": at})),
        SHOP.table("articles").index_create("n"),
        SHOP.table("articles").index_create("old"),
        SHOP.table("articles").index_create("gone"),
        SHOP.table("articles").index_create("tags", multi=True),
        SHOP.table("articles").index_create("at", geo=True),
        SHOP.table("articles").index_rename("old", "new"),
        SHOP.table("articles").index_drop("gone"),
        SHOP.table("articles").config().update({"name": "items"}),
        items.get_all(3, 7).update({"n": -1}),
        items.between(10, 20).delete(),
        notes.insert([{"id": at, "text": "x" * (MAX_BATCH_BYTES // 2)} for at in range(3)]),
        notes.get(1).delete(),
        SHOP.table_create("short"),
        SHOP.table("short").insert({"id": 1}),
        SHOP.table_drop("short"),
        r.db_create("brief"),
        r.db_drop("brief"),
        items.set_write_hook(lambda context, old, new: new),
    ):
        here.ask(query)


@in_thread
def test_every_kind_of_change_is_applied(there, here):
    steps(here)
    told = written(there, here, NOTHING)
    assert told[-1]["index"] == here.log.applied_index
    assert sum(event["rows"] for event in told) == 2 * MAX_BATCH_ROWS + 5 + 2 + 10 + 3 + 1
    state = next(event["state"] for event in reversed(told) if "state" in event)
    assert sorted(state["indexes"].values()) == ["at", "n", "new", "tags"]
    assert [hook is None for hook in state["hooks"].values()].count(False) == 1
    assert state["hooks"].keys() == set(state["tables"].values()), "a dropped table gets no hook back"
    want = shown(here.ask)
    assert sorted(want) == ["items", "notes"] and shown(there.ask) == want
    assert sorted(there.ask(r.db_list())) == ["rethinkdb", "shop", "test"]
    refused = there.ask(SHOP.table("items").insert({"id": "direct"}))
    assert "served by RewindDB at new:28015" in refused["first_error"]

    here.ask(SHOP.table("items").get(0).update({"n": 5}))
    [event] = written(there, here, {**state, "index": here.log.applied_index - 1})
    assert (event["rows"], "state" in event) == (1, False)
    assert there.ask(SHOP.table("items").get(0)) == {"id": 0, "n": 5}


@in_thread
def test_different_cluster_is_not_written(there, here):
    here.ask(r.db_create("shop"))
    written(there, here, {**NOTHING, "servers": {"another server": True}}, ends_with=ToolFailed)
    assert "shop" not in there.ask(r.db_list())
    [server] = there.ask(r.db("rethinkdb").table("server_config")["id"])
    written(there, here, {**NOTHING, "servers": {"another server": True, server: True}})
    assert "shop" in there.ask(r.db_list())


@in_thread
def test_table_with_other_primary_key_is_not_written(there, here):
    there.ask(r.db_create("shop"), SHOP.table_create("notes", primary_key="number"))
    for query in (r.db_create("shop"), SHOP.table_create("notes"), SHOP.table("notes").insert({"id": 1})):
        here.ask(query)
    written(there, here, NOTHING, ends_with=ToolFailed)
    assert there.ask(SHOP.table("notes").count()) == 0


@in_thread
def test_restored_table_is_replicated(there, here):
    here.add_vault()
    for query in (
        r.db_create("shop"),
        SHOP.table_create("notes"),
        SHOP.table("notes").index_create("n"),
        SHOP.table("notes").insert(r.range(MAX_BATCH_ROWS + 5).map(lambda at: {"id": at, "n": at})),
    ):
        here.ask(query)
    here.do("backups")
    here.ask(SHOP.table_drop("notes"))
    assert here.do("restores", to="before-drop:shop.notes", table="shop.notes")["state"] == "successful"
    written(there, here, NOTHING)
    assert len(here.ask(SHOP.table("notes").coerce_to("array"))) == MAX_BATCH_ROWS + 5
    assert shown(there.ask) == shown(here.ask)
    assert sorted(there.ask(r.db_list())) == ["rethinkdb", "shop", "test"]


@in_thread
def test_failed_entry_is_retried_by_next_worker(there, here):
    """The server starts another child, which goes on with the same entries."""
    for query in (r.db_create("shop"), SHOP.table_create("notes"), SHOP.table("notes").insert({"id": 1})):
        here.ask(query)
    there.ask(
        r.db("rethinkdb").table("users").insert({"id": "copier", "password": False}),
        r.grant("copier", {"read": True, "config": True}),
        r.db("rethinkdb").grant("copier", {"read": True, "write": True}),
    )
    told = written(there, here, NOTHING, "copier", ToolFailed)
    assert not any(event["rows"] or event["index"] == here.log.applied_index for event in told)
    assert written(there, here, NOTHING)[-1]["index"] == here.log.applied_index
    assert shown(there.ask) == shown(here.ask)


@in_thread
def test_rejected_rows_do_not_advance_position(there, here, monkeypatch):
    """Here by the lock on its tables, since the child takes it for a version without write hooks."""
    monkeypatch.setattr(module, "has_write_hooks", lambda version: False)
    for query in (r.db_create("shop"), SHOP.table_create("notes"), SHOP.table("notes").insert({"id": 1})):
        here.ask(query)
    told = written(there, here, NOTHING, ends_with=ToolFailed)
    assert told[-1]["index"] < here.log.applied_index


@in_thread
def test_empty_entries_are_skipped(there, here):
    """Each new leader makes one."""
    for query in (r.db_create("shop"), SHOP.table_create("notes"), SHOP.table("notes").insert({"id": 1})):
        here.ask(query)
    here.log.propose(b"")
    here.ask(SHOP.table("notes").insert({"id": 2}))
    assert written(there, here, NOTHING)[-1]["index"] == here.log.applied_index
    assert there.ask(SHOP.table("notes")["id"].order_by(r.row).coerce_to("array")) == [1, 2]


class Stream(Pipe):
    """A server that makes changes while the child runs. steps: queries, of which it tells at once, or an order."""

    def __init__(self, here: FakeServer, *steps: Any) -> None:
        super().__init__(*steps)
        self._here = here

    def next_command(self, timeout_s: float) -> dict[str, Any]:
        step = super().next_command(timeout_s)
        if isinstance(step, dict):
            return step
        for query in step:
            self._here.ask(query)
        last = self._here.log.applied_index
        return {"first_index": 1, "last_index": last, "terms": self._here.log.store.term_runs(1, last)}


def streamed(peer: SmallPeer, here: FakeServer, monkeypatch: pytest.MonkeyPatch, *steps: Any) -> list[dict[str, Any]]:
    pipe, document = Stream(here, *steps), {**NOTHING, "index": here.log.applied_index}
    job = {"log": here.log.store.directory, "document": document, "url": "", "where": "new:28015"}
    with pytest.raises(Over):
        ReverseReplication({**job, "catalog": {}}, pipe, peer).run()
    return pipe.told


@pytest.mark.slow
def test_crash_at_any_point_converges(here, monkeypatch):
    """The next one goes on from what the log has kept. The changes here use names a second time."""
    items, first = SHOP.table("items"), here.log.applied_index
    for query in (
        r.db_create("shop"),
        SHOP.table_create("new"),
        SHOP.table("new").config().update({"name": "items"}),
        items.insert({"id": 1}),
        items.index_create("a"),
        items.index_create("b"),
        items.index_rename("a", "b", overwrite=True),
        items.index_create("a", multi=True),
    ):
        here.ask(query)
    last, want = here.log.applied_index, shown(here.ask)
    entries = {"first_index": 1, "last_index": last, "terms": here.log.store.term_runs(1, last)}

    def run(document: dict[str, Any], pipe: Pipe) -> None:
        with pytest.raises(Over):
            job = {"log": here.log.store.directory, "document": document, "url": "", "where": "new:28015"}
            ReverseReplication({**job, "catalog": {}}, pipe, peer).run()

    def step(value: Any) -> Any:
        if next(steps_done) == killed_at:
            raise Over
        return value

    for killed_at in count():
        peer, pipe, steps_done = SmallPeer(), Pipe(entries), count()
        peer.tells = lambda query, value: step(value)
        pipe.next_command = lambda timeout_s, pipe=pipe: Pipe.next_command(pipe, step(timeout_s))
        run({**NOTHING, "index": first}, pipe)
        if next(steps_done) <= killed_at:
            break
        kept = pipe.kept[-1] if pipe.kept else {"state": NOTHING, "index": first}
        run({**kept["state"], "index": kept["index"]}, pipe := Pipe(entries))
        assert shown(peer.run) == want, killed_at
    assert killed_at > 30


def test_commands_received_during_save_run_afterwards(here, monkeypatch):
    early, peer = [{"question": {"ask": "connect", "number": 1}}], SmallPeer()
    in_turn = Stream.next_command
    monkeypatch.setattr(
        Stream, "next_command", lambda pipe, timeout_s: early.pop() if pipe.told and early else in_turn(pipe, timeout_s)
    )
    told = streamed(peer, here, monkeypatch, [r.db_create("shop"), SHOP.table_create("items")])
    assert [event["event"] for event in told][-2:] == ["written", "answer"]
    assert shown(peer.run) == shown(here.ask)


@pytest.mark.parametrize(
    ("most_rows", "most_bytes", "queries"), [(3, 1000, 3), (100, 2 * len('{"id":0}'), 4), (9, 1, 7)]
)
def test_batches_are_bounded_by_rows_and_bytes(here, monkeypatch, most_rows, most_bytes, queries):
    for name, value in (("MAX_BATCH_ROWS", most_rows), ("MAX_BATCH_BYTES", most_bytes), ("CLIENTS", 2)):
        monkeypatch.setattr(module, name, value)
    peer, items = SmallPeer(), SHOP.table("items")
    rows = [{"id": at} for at in range(7)]
    streamed(peer, here, monkeypatch, [r.db_create("shop"), SHOP.table_create("items"), items.insert(rows)])
    assert peer.run(items.order_by("id")) == rows
    inserts = [query for query in peer.asked_of("insert") if "conflict" in query.optargs]
    assert [query.optargs["durability"].data for query in inserts] == ["hard"] * queries


def test_write_failure_raises_and_local_tables_are_skipped(here, monkeypatch):
    peer = SmallPeer()
    here.ask(r.table_create("own"))
    [told] = streamed(peer, here, monkeypatch, [r.table("own").insert({"id": 1})])
    assert (told["rows"], peer.asked_of("insert")) == (0, [])
    peer.loses = lambda query: "conflict" in str(query)
    with pytest.raises(ToolFailed, match=r"shop\.items cannot be written to: Connection is closed"):
        streamed(
            peer, here, monkeypatch, [r.db_create("shop"), SHOP.table_create("items"), SHOP.table("items").insert({})]
        )
