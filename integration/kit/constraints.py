"""A table with constraints, and the commands that act on it."""

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.vaults import SYSTEM

T, CLOCK = r.table("t"), r.table("clock")
PAST, FUTURE = r.epoch_time(1), r.epoch_time(1 << 33)
RUNNING, PAUSED = ({"unique_indexes": ["u"], "expiry": {"index": "at", "paused": paused}} for paused in (False, True))


def constraints(conn, table=T):
    return table.config().pluck("unique_indexes", "expiry").run(conn)


def create(conn, table=T, name="t"):
    r.expr([r.table_create(name), table.index_create("u", unique=True), table.index_create("at")]).run(conn)
    assert table.config().update(RUNNING).run(conn)["replaced"] == 1


def newest_query(conn, user="admin"):
    lines = SYSTEM.table("writes").get(["-5m", "latest", {"each": True, "user": user}])["writes"].run(conn)
    return max((line for line in lines if line["deleted"] or line["changed"]), key=lambda line: line["time"])["query"]


@pytest.fixture
def cli(server):
    return lambda *words, **options: run_cli(*words, "-c", f"127.0.0.1:{server.port}", **options)
