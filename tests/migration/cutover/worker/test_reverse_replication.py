"""The reverse replication worker applies the log to the source, and can repeat entries after a crash."""

from collections.abc import Iterator
from copy import deepcopy
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from rethinkdb import r

from rewinddb.migration.cutover.worker import reverse_replication as module
from rewinddb.migration.cutover.worker.messages import (
    Applied,
    ApplyLog,
    Connect,
    LocalCatalog,
    ReplicateToSource,
    RequestResult,
    ReverseState,
    RunRequest,
    StateSaved,
)
from rewinddb.migration.cutover.worker.reverse_replication import (
    MAX_BATCH_BYTES,
    MAX_BATCH_ROWS,
    ReverseReplication,
    write_back,
)
from rewinddb.model.documents import replace
from rewinddb.model.errors import ToolFailed
from rewinddb.wal.log_tail import Known
from tests.backup.service.fake_server import FakeServer
from tests.migration.fake_remote_server import FakeRemoteServer
from tests.whole_server import WholeServer, in_thread, whole_server

NOTHING = ReverseState(index=0)
SHOP = r.db("shop")


class ScriptEnded(Exception):
    pass


class Pipe:
    """A server that sends the given commands, and saves every state."""

    def __init__(self, *commands):
        self._commands = iter(commands)
        self.events = []
        self.saved = []

    def next_command(self, timeout_s):
        if unsaved := [event for event in self.events if getattr(event, "state", None)][len(self.saved) :]:
            self.saved.append(unsaved[0])
            return StateSaved()
        try:
            return next(self._commands)
        except StopIteration:
            raise ScriptEnded from None

    def send(self, event):
        self.events.append(deepcopy(event))


def whole_log(here):
    last = here.log.applied_index
    return ApplyLog(Known(1, last, here.log.store.term_runs(1, last)))


def request_for(here, state, url=""):
    directory = Path(here.log.store.directory)
    return ReplicateToSource(url=url, log_directory=directory, state=state, catalog=LocalCatalog(), address="new:28015")


@pytest.fixture
def there(tmp_path: Path) -> Iterator[WholeServer]:
    with whole_server(tmp_path / "there") as server:
        yield server


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeServer]:
    world = FakeServer(tmp_path, monkeypatch)
    yield world
    world.stop()


def run_worker(there, here, state, user="admin", ends_with=ScriptEnded):
    """Applies the log after `state` to a real server, and returns the worker's events."""
    pipe = Pipe(whole_log(here))
    with pytest.raises(ends_with):
        write_back(request_for(here, state, f"rethinkdb://{user}@127.0.0.1:{there.port}"), pipe)
    return pipe.events


def contents(ask: Any) -> dict[str, Any]:
    """Everything that an application sees of the database `shop`."""
    return {
        name: (
            ask(SHOP.table(name).order_by("id").coerce_to("array")),
            ask(SHOP.table(name).index_status().pluck("index", "multi", "geo", "query")),
            ask(SHOP.table(name).config().pluck("durability", "primary_key")),
        )
        for name in ask(SHOP.table_list())
    }


def make_changes(here: FakeServer) -> None:
    """One change of each kind, and rows for more than one batch."""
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


@pytest.mark.slow
@in_thread
def test_every_kind_of_change_is_applied(there, here):
    make_changes(here)
    events = run_worker(there, here, NOTHING)
    assert events[-1].index == here.log.applied_index
    assert sum(event.rows for event in events) == 2 * MAX_BATCH_ROWS + 5 + 2 + 10 + 3 + 1
    state = next(event.state for event in reversed(events) if event.state is not None)
    assert sorted(state.indexes.values()) == ["at", "n", "new", "tags"]
    assert [hook is None for hook in state.hooks.values()].count(False) == 1
    assert state.hooks.keys() == set(state.tables.values()), "a dropped table has no hook to restore"
    expected = contents(here.ask)
    assert sorted(expected) == ["items", "notes"] and contents(there.ask) == expected
    assert sorted(there.ask(r.db_list())) == ["rethinkdb", "shop", "test"]
    refused = there.ask(SHOP.table("items").insert({"id": "direct"}))
    assert "new:28015" in refused["first_error"]

    here.ask(SHOP.table("items").get(0).update({"n": 5}))
    [event] = run_worker(there, here, replace(state, index=here.log.applied_index - 1))
    assert (event.rows, event.state is not None) == (1, False)
    assert there.ask(SHOP.table("items").get(0)) == {"id": 0, "n": 5}


@pytest.mark.slow
@in_thread
def test_different_cluster_is_not_written(there, here):
    here.ask(r.db_create("shop"))
    run_worker(there, here, replace(NOTHING, servers={"another server": True}), ends_with=ToolFailed)
    assert "shop" not in there.ask(r.db_list())
    [server] = there.ask(r.db("rethinkdb").table("server_config")["id"])
    run_worker(there, here, replace(NOTHING, servers={"another server": True, server: True}))
    assert "shop" in there.ask(r.db_list())


@pytest.mark.slow
@in_thread
def test_table_with_other_primary_key_is_not_written(there, here):
    there.ask(r.db_create("shop"), SHOP.table_create("notes", primary_key="number"))
    for query in (r.db_create("shop"), SHOP.table_create("notes"), SHOP.table("notes").insert({"id": 1})):
        here.ask(query)
    run_worker(there, here, NOTHING, ends_with=ToolFailed)
    assert there.ask(SHOP.table("notes").count()) == 0


@pytest.mark.slow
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
    run_worker(there, here, NOTHING)
    assert len(here.ask(SHOP.table("notes").coerce_to("array"))) == MAX_BATCH_ROWS + 5
    assert contents(there.ask) == contents(here.ask)
    assert sorted(there.ask(r.db_list())) == ["rethinkdb", "shop", "test"]


@pytest.mark.slow
@in_thread
def test_failed_entry_is_retried_by_next_worker(there, here):
    for query in (r.db_create("shop"), SHOP.table_create("notes"), SHOP.table("notes").insert({"id": 1})):
        here.ask(query)
    there.ask(
        r.db("rethinkdb").table("users").insert({"id": "copier", "password": False}),
        r.grant("copier", {"read": True, "config": True}),
        r.db("rethinkdb").grant("copier", {"read": True, "write": True}),
    )
    events = run_worker(there, here, NOTHING, "copier", ToolFailed)
    assert not any(event.rows or event.index == here.log.applied_index for event in events)
    assert run_worker(there, here, NOTHING)[-1].index == here.log.applied_index
    assert contents(there.ask) == contents(here.ask)


@pytest.mark.slow
@in_thread
def test_rejected_rows_do_not_advance_position(there, here, monkeypatch):
    """The write block rejects them, because the worker assumes a version without write hooks."""
    monkeypatch.setattr(module, "has_write_hooks", lambda version: False)
    for query in (r.db_create("shop"), SHOP.table_create("notes"), SHOP.table("notes").insert({"id": 1})):
        here.ask(query)
    events = run_worker(there, here, NOTHING, ends_with=ToolFailed)
    assert events[-1].index < here.log.applied_index


@pytest.mark.slow
@in_thread
def test_empty_entries_are_skipped(there, here):
    """Every new leader appends one."""
    for query in (r.db_create("shop"), SHOP.table_create("notes"), SHOP.table("notes").insert({"id": 1})):
        here.ask(query)
    here.log.propose(b"")
    here.ask(SHOP.table("notes").insert({"id": 2}))
    assert run_worker(there, here, NOTHING)[-1].index == here.log.applied_index
    assert there.ask(SHOP.table("notes")["id"].order_by(r.row).coerce_to("array")) == [1, 2]


class Stream(Pipe):
    """A server that changes data while the worker runs. Each step is a list of queries, which it announces at once."""

    def __init__(self, here, *steps):
        super().__init__(*steps)
        self._here = here

    def next_command(self, timeout_s):
        step = super().next_command(timeout_s)
        if not isinstance(step, list):
            return step
        for query in step:
            self._here.ask(query)
        return whole_log(self._here)


def run_steps(peer, here, *steps):
    pipe = Stream(here, *steps)
    with pytest.raises(ScriptEnded):
        ReverseReplication(request_for(here, ReverseState(index=here.log.applied_index)), pipe, peer).run()
    return pipe.events


@pytest.mark.slow
def test_crash_at_any_point_converges(here):
    """The next worker continues from the saved state. The changes reuse names, so they cannot all be repeated."""
    items, first = SHOP.table("items"), ReverseState(index=here.log.applied_index)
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
    expected = contents(here.ask)

    def run(state, pipe):
        with pytest.raises(ScriptEnded):
            ReverseReplication(request_for(here, state), pipe, peer).run()

    def step(value):
        if next(steps_done) == killed_at:
            raise ScriptEnded
        return value

    for killed_at in count():
        peer, pipe, steps_done = FakeRemoteServer(), Pipe(whole_log(here)), count()
        peer.rewrite_result = lambda query, value: step(value)
        pipe.next_command = lambda timeout_s, pipe=pipe: Pipe.next_command(pipe, step(timeout_s))
        run(first, pipe)
        if next(steps_done) <= killed_at:
            break
        saved = replace(pipe.saved[-1].state, index=pipe.saved[-1].index) if pipe.saved else first
        run(saved, Pipe(whole_log(here)))
        assert contents(peer.run) == expected, killed_at
    assert killed_at > 30


def test_commands_received_during_save_run_afterwards(here, monkeypatch):
    early, peer = [RunRequest(1, Connect())], FakeRemoteServer()
    in_turn = Stream.next_command
    monkeypatch.setattr(
        Stream,
        "next_command",
        lambda pipe, timeout_s: early.pop() if pipe.events and early else in_turn(pipe, timeout_s),
    )
    events = run_steps(peer, here, [r.db_create("shop"), SHOP.table_create("items")])
    assert list(map(type, events))[-2:] == [Applied, RequestResult]
    assert contents(peer.run) == contents(here.ask)


@pytest.mark.parametrize(("max_rows", "max_bytes", "queries"), [(3, 1000, 3), (100, 2 * len('{"id":0}'), 4), (9, 1, 7)])
def test_batches_are_bounded_by_rows_and_bytes(here, monkeypatch, max_rows, max_bytes, queries):
    for name, value in (("MAX_BATCH_ROWS", max_rows), ("MAX_BATCH_BYTES", max_bytes), ("CLIENTS", 2)):
        monkeypatch.setattr(module, name, value)
    peer, items = FakeRemoteServer(), SHOP.table("items")
    rows = [{"id": at} for at in range(7)]
    run_steps(peer, here, [r.db_create("shop"), SHOP.table_create("items"), items.insert(rows)])
    assert peer.run(items.order_by("id")) == rows
    inserts = [query for query in peer.queries_ending_in("insert") if "conflict" in query.optargs]
    assert [query.optargs["durability"].data for query in inserts] == ["hard"] * queries


def test_write_failure_raises_and_local_tables_are_skipped(here, monkeypatch):
    peer = FakeRemoteServer()
    here.ask(r.table_create("own"))
    [events] = run_steps(peer, here, [r.table("own").insert({"id": 1})])
    assert (events.rows, peer.queries_ending_in("insert")) == (0, [])
    peer.should_disconnect = lambda query: "conflict" in str(query)
    with pytest.raises(ToolFailed, match=r"shop\.items.*Connection is closed"):
        run_steps(peer, here, [r.db_create("shop"), SHOP.table_create("items"), SHOP.table("items").insert({})])
