"""Requests to the source during a cutover: survey, inventory and write block."""

from collections.abc import Iterator
from queue import SimpleQueue
from typing import Any

import pytest
from rethinkdb import r

from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.migration.cutover.worker.connections import POOL_SIZE
from rewinddb.migration.cutover.worker.messages import (
    BlockWrites,
    Connect,
    Flush,
    ReadAdmin,
    ReadInventory,
    RunRequest,
    SourceAdmin,
    Survey,
    UnblockWrites,
)
from rewinddb.migration.cutover.worker.request_handler import SourceRequestHandler
from rewinddb.migration.replication.source_requests import SourceRequests
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.messages import from_wire, to_wire
from tests.migration.fake_remote_server import FakeRemoteServer
from tests.whole_server import WholeServer, in_thread, whole_server

ROWS, PLAIN = r.table("rows"), r.table("plain")


@pytest.fixture
def source(tmp_path: Any) -> Iterator[WholeServer]:
    with whole_server(tmp_path / "source") as server:
        yield server


def requester(source, user="admin"):
    """Returns a function that runs a request in its JSON form, and returns its result or its RewindError."""
    requests = SourceRequests(lambda command: handler.run(from_wire(to_wire(command), RunRequest)))
    handler = SourceRequestHandler(
        ConnectionParams("127.0.0.1", source.port, user),
        lambda result: requests.on_result(from_wire(to_wire(result), type(result))),
        set,
    )

    def run(request):
        outcomes = []
        requests.run(request).addCallbacks(outcomes.append, lambda failure: outcomes.append(failure.value))
        return outcomes[0]

    return run


def hooks_of(run) -> dict[str, Any]:
    return {table.id: table.write_hook for table in run(ReadInventory(counts_rows=False)).tables.values()}


def create_tables(source: WholeServer) -> list[str]:
    """Creates two tables, one with a write hook, and returns their IDs."""
    source.ask(r.table_create("rows"), r.table_create("plain"))
    source.ask(ROWS.set_write_hook(lambda context, old, new: new.merge({"hooked": True})))
    configs = source.ask(r.db("rethinkdb").table("table_config").order_by(r.desc("name")).coerce_to("array"))
    assert [config["name"] for config in configs] == ["rows", "plain"]
    return [config["id"] for config in configs]


@pytest.mark.slow
@in_thread
def test_write_block_rejects_writes_and_original_hooks_are_restored(source):
    ids, run = create_tables(source), requester(source)
    assert run(Connect()) is None
    hooks = hooks_of(run)
    assert [hooks[key] is None for key in ids] == [False, True]
    assert run(BlockWrites(hooks, "new:28015")) is None
    for table in (ROWS, PLAIN):
        refused = source.ask(table.insert({"id": 1}))
        assert refused["errors"] == 1 and "new:28015" in refused["first_error"]
    assert all(table.is_blocked for table in run(ReadInventory(counts_rows=False)).tables.values())
    assert isinstance(run(BlockWrites(hooks, "new:28015")), RewindError)
    assert run(UnblockWrites(hooks, restores_missing=False)) is None
    assert source.ask(ROWS.insert({"id": 1}), ROWS.get(1)) == {"id": 1, "hooked": True}
    assert source.ask(PLAIN.insert({"id": 1}), PLAIN.get(1)) == {"id": 1}
    assert hooks_of(run) == hooks
    assert run(Flush(ids)) is None
    assert "gone" in str(run(Flush([*ids, "gone"])))


@pytest.mark.slow
@in_thread
def test_hook_set_after_write_block_is_kept(source):
    create_tables(source)
    run = requester(source)
    hooks = hooks_of(run)
    run(BlockWrites(hooks, "new:28015"))
    source.ask(PLAIN.set_write_hook(lambda context, old, new: new.merge({"own": True})))
    assert run(UnblockWrites(hooks, restores_missing=False)) is None
    assert source.ask(PLAIN.insert({"id": 1}), PLAIN.get(1)) == {"id": 1, "own": True}


@pytest.mark.slow
@in_thread
def test_direct_clients_are_listed(source):
    create_tables(source)
    with source.connect() as other:
        feed = ROWS.changes().run(other)
        survey = requester(source)(Survey([], 0.1))
        feed.close()
    assert survey.can_block_writes and [client.user for client in survey.clients] == ["admin"]
    assert survey.connections >= 1


@pytest.mark.slow
@in_thread
def test_inventory_has_indexes_row_counts_and_grants(source):
    _, plain_id = create_tables(source)
    source.ask(ROWS.insert([{}, {}]), ROWS.index_create("n"), ROWS.index_wait())
    source.ask(r.db("rethinkdb").table("users").insert({"id": "app", "password": "pw"}))
    source.ask(ROWS.grant("app", {"read": True}), r.db("rethinkdb").table("stats").grant("app", {"read": False}))
    found = requester(source)(ReadInventory(counts_rows=True, uncounted=[plain_id]))
    assert {name: table.rows for name, table in found.tables.items()} == {"test.rows": 2, "test.plain": None}
    assert found.tables["test.rows"].indexes["n"].is_ready
    assert found.users["app"].grants == {"test.rows": {"read": True}, "rethinkdb.stats": {"read": False}}
    assert [found.users[name].has_password for name in ("admin", "app")] == [False, True]


@in_thread
def test_salt_of_admin_is_that_of_its_password(source):
    salt = source.assembly.machine.catalog.documents("users")["admin"]["salt"]
    assert requester(source)(ReadAdmin()) == SourceAdmin(salt, "")


@pytest.mark.slow
@in_thread
def test_refused_write_block_is_an_error(source):
    create_tables(source)
    run = requester(source)
    hooks = hooks_of(run)
    assert run(BlockWrites(hooks, "new:28015")) is None
    assert run(UnblockWrites(hooks, restores_missing=False)) is None
    source.ask(
        r.db("rethinkdb").table("users").insert({"id": "copier", "password": False}),
        r.grant("copier", {"read": True, "write": True}),
        r.db("rethinkdb").grant("copier", {"read": True}),
    )
    refused = requester(source, "copier")(BlockWrites(hooks, "new:28015"))
    assert "`config` permission" in str(refused)
    assert source.ask(PLAIN.insert({"id": 1}))["inserted"] == 1


def test_requests_run_in_order_on_pooled_connections():
    peer, results = FakeRemoteServer(), SimpleQueue()
    handler = SourceRequestHandler(peer, lambda result: results.put((result, len(peer.connections))), set)

    for number, request in enumerate((Connect(), Flush(["unknown"]), Flush([]), Connect())):
        handler.submit(RunRequest(number, request))

    found = [results.get(timeout=30) for _ in range(4)]
    assert [(result.number, result.error is None) for result, _ in found] == [
        (0, True),
        (1, False),
        (2, True),
        (3, True),
    ]
    assert [opened for _, opened in found] == [POOL_SIZE, POOL_SIZE, POOL_SIZE, 2 * POOL_SIZE]
    assert peer.open_connections == POOL_SIZE
