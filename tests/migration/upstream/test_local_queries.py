"""Which queries run locally while this server proxies an upstream cluster."""

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

import rewinddb  # noqa: F401 - adds backup() to the driver
from rewinddb.migration.upstream.local_queries import LocalQueryFilter

SYSTEM = r.db("rethinkdb")


def body(query, options="{}"):
    return f"[1,{ReQLEncoder().encode(query.build())},{options}]".encode()


@pytest.mark.parametrize(
    ("query", "options", "is_local_query"),
    [
        (SYSTEM.table("vaults"), "{}", True),
        (SYSTEM.table("vaults").changes(), "{}", True),
        (r.db("shop").backup(), "{}", True),
        (SYSTEM.table("jobs"), "{}", False),
        (SYSTEM.table("no_such_table"), "{}", False),
        (SYSTEM.table("_debug_scratch"), "{}", False),
        (r.db("shop").table("vaults"), "{}", False),
        (r.db("shop").table("t").insert({"text": "rethinkdb", "vaults": 1}), "{}", False),
        (r.db("shop").table("t"), '{"at":"2026-03-01T12:00:00Z"}', True),
        (r.db("shop").table("t").filter({"at": 1}), "{}", False),
    ],
)
def test_local_system_tables_and_time_travel_run_locally(query, options, is_local_query):
    assert (
        LocalQueryFilter({"vaults", "backups", "jobs", "_debug_scratch"}.__contains__)(body(query, options))
        is is_local_query
    )


def test_unparsable_query_is_forwarded():
    assert LocalQueryFilter(lambda name: True)(b'[1,"rethinkdb"') is False
