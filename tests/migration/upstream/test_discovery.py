"""However a query reads `server_status` through the proxy, it gets the proxy's address."""

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.migration.upstream.discovery import ProxyAddress, advertise_proxy
from tests.migration.fake_remote_server import FakeRemoteServer

STATUS = r.db("rethinkdb").table("server_status")


def rewritten(query, **options):
    body = ReQLEncoder().encode([1, query, options]).encode()
    return advertise_proxy(body, lambda: ProxyAddress("proxy", ["10.0.0.1"], 1234, 1235))


@pytest.mark.parametrize(
    "row",
    [
        lambda key: STATUS.nth(0),
        lambda key: STATUS.get(key),
        lambda key: STATUS.get_all(key).nth(0),
        lambda key: STATUS.filter(lambda row: row["network"]["reql_port"] == 1234).nth(0),
        lambda key: STATUS.union(["separator"], interleave=False).nth(0),
        lambda key: r.expr({"all": STATUS.coerce_to("array")})["all"][0],
        lambda key: r.table("server_status").nth(0),
    ],
)
def test_rows_have_the_address_of_the_proxy_and_are_otherwise_unchanged(row):
    source = FakeRemoteServer()
    [original] = source.run(STATUS)
    address = {"hostname": "proxy", "reql_port": 1234, "canonical_addresses": [{"host": "10.0.0.1", "port": 1235}]}
    found = source.value_of(rewritten(row(original["id"]), db=r.db("rethinkdb")))
    assert found["network"] == {
        **source.value_of(b'[1,[15,[[14,["rethinkdb"]],"server_status"]]]')[0]["network"],
        **address,
    }
    assert found["id"] == original["id"]


def test_missing_row_stays_null():
    assert FakeRemoteServer().value_of(rewritten(STATUS.get("nobody"))) is None


@pytest.mark.parametrize(
    "query", [r.table("server_status"), r.table("t").insert({"name": "server_status"}), STATUS.info(), STATUS.delete()]
)
def test_other_queries_are_forwarded_unchanged(query):
    assert rewritten(query) is None
