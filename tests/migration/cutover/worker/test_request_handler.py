"""Requests to the source during a cutover: survey, inventory and fence."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from queue import SimpleQueue
from typing import Any

import pytest
from rethinkdb import r

from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.migration.cutover.worker.connections import POOL_SIZE
from rewinddb.migration.cutover.worker.request_handler import SourceRequestHandler
from tests.backup.small_peer import SmallPeer
from tests.whole_server import WholeServer, in_thread, whole_server

ROWS, PLAIN = r.table("rows"), r.table("plain")


@pytest.fixture
def source(tmp_path: Any) -> Iterator[WholeServer]:
    with whole_server(tmp_path / "source") as server:
        yield server


class Asking:
    """Gives the answer to each question, or its error as a text."""

    def __init__(self, source: WholeServer, user: str = "admin") -> None:
        self.heard: SimpleQueue[dict[str, Any]] = SimpleQueue()
        self.number = 0
        target = ConnectionParams("127.0.0.1", source.port, user)
        self.questions = SourceRequestHandler(
            target, lambda event, **told: self.heard.put({"event": event, **told}), set
        )

    def __call__(self, name: str, **fields: Any) -> Any:
        self.number += 1
        self.questions.ask({"ask": name, "number": self.number, **fields})
        answer = self.heard.get(timeout=30)
        assert (answer["event"], answer["number"]) == ("answer", self.number)
        return answer["result"] if "result" in answer else answer["error"]


def hooks_of(ask: Asking) -> dict[str, Any]:
    return {table["id"]: table["write_hook"] for table in ask("inventory", counted=[])["tables"].values()}


def create_tables(source: WholeServer) -> list[str]:
    """Creates two tables, one with a write hook, and returns their IDs."""
    source.ask(r.table_create("rows"), r.table_create("plain"))
    source.ask(ROWS.set_write_hook(lambda context, old, new: new.merge({"hooked": True})))
    configs = source.ask(r.db("rethinkdb").table("table_config").order_by(r.desc("name")).coerce_to("array"))
    assert [config["name"] for config in configs] == ["rows", "plain"]
    return [config["id"] for config in configs]


@in_thread
def test_fence_rejects_writes_and_original_hooks_are_restored(source):
    ids, ask = create_tables(source), Asking(source)
    assert ask("connect") is None
    hooks = hooks_of(ask)
    assert [hooks[key] is None for key in ids] == [False, True]
    assert ask("fence", former=hooks, where="new:28015") is None
    for table in (ROWS, PLAIN):
        refused = source.ask(table.insert({"id": 1}))
        assert refused["errors"] == 1 and "served by RewindDB at new:28015: write there" in refused["first_error"]
    assert all(table["is_fenced"] for table in ask("inventory", counted=[])["tables"].values())
    assert "was changed just now" in ask("fence", former=hooks, where="new:28015")
    assert ask("remove fence", former=hooks, restores_missing=False) is None
    assert source.ask(ROWS.insert({"id": 1}), ROWS.get(1)) == {"id": 1, "hooked": True}
    assert source.ask(PLAIN.insert({"id": 1}), PLAIN.get(1)) == {"id": 1}
    assert hooks_of(ask) == hooks
    assert ask("flush", tables=ids) is None
    assert "gone" in ask("flush", tables=[*ids, "gone"])
    assert ask("end") is None


@in_thread
def test_hook_set_after_fence_is_kept(source):
    create_tables(source)
    ask = Asking(source)
    hooks = hooks_of(ask)
    ask("fence", former=hooks, where="new:28015")
    source.ask(PLAIN.set_write_hook(lambda context, old, new: new.merge({"own": True})))
    assert ask("remove fence", former=hooks, restores_missing=False) is None
    assert source.ask(PLAIN.insert({"id": 1}), PLAIN.get(1)) == {"id": 1, "own": True}


@in_thread
def test_direct_clients_are_listed(source):
    create_tables(source)
    with source.connect() as other:
        feed = ROWS.changes().run(other)
        told = Asking(source)("survey", ports=[], look_s=0.1)
        feed.close()
    assert told["can_fence"] and [client["user"] for client in told["clients"]] == ["admin"]
    assert told["connections"] >= 1


@in_thread
def test_inventory_has_indexes_row_counts_and_grants(source):
    rows_id, _ = create_tables(source)
    source.ask(ROWS.insert([{}, {}]), ROWS.index_create("n"), ROWS.index_wait())
    source.ask(r.db("rethinkdb").table("users").insert({"id": "app", "password": "pw"}))
    source.ask(ROWS.grant("app", {"read": True}), r.db("rethinkdb").table("stats").grant("app", {"read": False}))
    found = Asking(source)("inventory", counted=[rows_id])
    assert {name: table["rows"] for name, table in found["tables"].items()} == {"test.rows": 2, "test.plain": None}
    assert found["tables"]["test.rows"]["indexes"]["n"]["is_ready"]
    assert found["users"]["app"]["grants"] == {"test.rows": {"read": True}, "rethinkdb.stats": {"read": False}}
    assert [found["users"][name]["has_password"] for name in ("admin", "app")] == [False, True]


@in_thread
def test_salt_of_admin_is_that_of_its_password(source):
    salt = source.assembly.machine.catalog.documents("users")["admin"]["salt"]
    assert Asking(source)("admin") == {"salt": salt, "password": ""}


@in_thread
def test_refused_fence_is_an_error(source):
    create_tables(source)
    ask = Asking(source)
    hooks = hooks_of(ask)
    assert ask("fence", former=hooks, where="new:28015") is None
    assert ask("remove fence", former=hooks, restores_missing=False) is None
    source.ask(
        r.db("rethinkdb").table("users").insert({"id": "copier", "password": False}),
        r.grant("copier", {"read": True, "write": True}),
        r.db("rethinkdb").grant("copier", {"read": True}),
    )
    refused = Asking(source, "copier")("fence", former=hooks, where="new:28015")
    assert "`config` permission" in refused
    assert source.ask(PLAIN.insert({"id": 1}))["inserted"] == 1


def test_requests_run_in_order_on_pooled_connections():
    peer, heard = SmallPeer(), SimpleQueue[Any]()

    def tell(event, **answer):
        heard.put((threading.current_thread(), answer, peer.open_connections, len(peer.connections)))

    questions, before = SourceRequestHandler(peer, tell, set), set(threading.enumerate())
    names = ("end", "connect", "flush", "end", "end", "connect")
    for number, name in enumerate(names):
        questions.ask({"ask": name, "number": number, "tables": []})
    threads, answers, still_open, opened = zip(*(heard.get(timeout=30) for _ in names), strict=True)
    assert [(answer["number"], "error" in answer) for answer in answers] == [(at, False) for at in range(len(names))]
    assert still_open == (0, POOL_SIZE, POOL_SIZE, 0, 0, POOL_SIZE)
    assert opened == (0, *[POOL_SIZE] * 4, 2 * POOL_SIZE)
    assert {thread for thread in set(threading.enumerate()) - before if thread.name == "questions"} == {threads[0]}
