"""Replication end to end, from an assembled server into a test server."""

import pytest
from rethinkdb import r

from rewinddb.migration.replication.ownership import write_refusals
from rewinddb.migration.replication.service import ReplicationService
from rewinddb.migration.replication.sources_table import sources_table
from rewinddb.migration.replication.worker.messages import Delays
from rewinddb.model.errors import ReqlError
from tests.backup.service.fake_server import SYSTEM, FakeServer
from tests.whole_server import in_thread, whole_server

SHOP = r.db("shop")
USERS = SHOP.table("users")
RAW = {"time_format": "raw", "binary_format": "raw"}
ODD_KEYS = [0, -1.5, 2**53, "", "ü\x7f", "k" * 120, True, [1, ["a", 2.5]], r.binary(b"\1\2\xff"), r.epoch_time(1.25)]


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("source") / "data") as server:
        yield server


class Replica(FakeServer):
    def __init__(self, path, monkeypatch, source, **fields):
        super().__init__(path, monkeypatch)
        scan = self.machine.store.scan_chunk
        documents = self.service.documents
        self.replication = ReplicationService(
            data=self.data,
            scan=scan,
            fibers=self.fibers,
            launcher=self.service.launcher,
            documents=documents,
            server_ids=list,
        )
        self.replication.delays = Delays(absence_s=1.0)
        self.system.add(sources_table(self.replication.statuses, documents.now_ms))
        self.machine.on_catalog = self._protect
        row = {"id": "main", "url": f"rethinkdb://127.0.0.1:{source.port}", **fields}
        assert self.ask(SYSTEM.table("sources").insert(row))["inserted"] == 1

    def _protect(self, effect):
        self.data.admission.read_only = write_refusals(self.data.catalog)
        self.replication.stop_if_removed()

    def turn(self, wait_s=0.01):
        super().turn(wait_s)
        if self._turns % 10 == 0:
            self.replication.tick()

    def source_row(self):
        return self.ask(SYSTEM.table("sources").get("main"))

    def wait_in_sync(self, *names):
        self.until(
            lambda: (row := self.source_row())["in_step"] and {table["table"] for table in row["tables"]} == set(names)
        )

    def all_rows(self, table):
        return self.ask(table.order_by(index="id").coerce_to("array"))


@pytest.fixture
def follow(tmp_path, monkeypatch, source):
    replicas = []

    def begin(**fields):
        replicas.append(Replica(tmp_path, monkeypatch, source, **fields))
        return replicas[-1]

    yield begin
    for replica in replicas:
        replica.stop()


def fill(source):
    source.ask(
        r.db_list().set_difference(["rethinkdb", "test"]).for_each(lambda name: r.db_drop(name)),
        r.db_create("shop"),
        SHOP.table_create("users"),
        SHOP.table_create("logs"),
        USERS.index_create("n"),
        USERS.insert([{"id": key, "n": at} for at, key in enumerate(ODD_KEYS)]),
        USERS.insert(r.range(2000).map(lambda at: {"id": at.add(10), "n": at})),
    )


def source_rows(source):
    return source.ask(USERS.order_by(index="id").coerce_to("array"), **RAW)


@pytest.mark.slow
@in_thread
def test_rows_and_changes_are_replicated(source, follow):
    fill(source)
    here = follow(only="shop.users")
    here.wait_in_sync("shop.users")
    assert here.all_rows(USERS) == source_rows(source) and len(source_rows(source)) == 2010
    assert here.ask(SHOP.table_list()) == ["users"]
    assert here.ask(USERS.index_list()) == ["n"]
    source.ask(
        USERS.between(100, 200).delete(),
        USERS.get(5).update({"n": "new"}),
        USERS.insert({"id": "x"}),
        USERS.get(3).delete(),
    )
    here.until(lambda: here.all_rows(USERS) == source_rows(source))
    with pytest.raises(ReqlError, match=r"shop\.users"):
        here.ask(USERS.insert({"id": "mine"}))


@pytest.mark.slow
@in_thread
def test_tables_are_created_renamed_and_dropped(source, follow, monkeypatch):
    fill(source)
    here = follow()
    here.wait_in_sync("shop.users", "shop.logs")
    source.ask(USERS.config().update({"name": "people"}), SHOP.table("people").insert({"id": "later"}))
    source.ask(SHOP.table_create("more"), SHOP.table("more").insert({"id": 1}))
    here.wait_in_sync("shop.people", "shop.logs", "shop.more")
    assert here.ask(SHOP.table("people").get("later")) == {"id": "later"}
    assert here.all_rows(SHOP.table("more")) == [{"id": 1}]
    source.ask(SHOP.table_drop("logs"))
    here.wait_in_sync("shop.people", "shop.more")
    assert here.ask(SHOP.table_list()) == ["more", "people"]


@pytest.mark.slow
@in_thread
def test_changes_during_outage_are_found_by_digest(source, follow, tmp_path, monkeypatch):
    fill(source)
    here = follow(only="shop.users")
    here.wait_in_sync("shop.users")
    [child] = here.launcher.of("follow")
    child.kill("The connection was lost.")
    source.ask(USERS.between(300, 1200).delete(), USERS.get(1500).update({"n": None}), USERS.insert({"id": "x"}))
    here.wait_in_sync("shop.users")
    here.until(lambda: here.all_rows(USERS) == source_rows(source))
    assert len(here.launcher.of("follow")) == 2
