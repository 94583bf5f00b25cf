"""The read mode of a query comes from its options, never from its data."""

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.proxy.query_analysis import accepts_outdated

STALE = {"read_mode": "outdated"}
PLAIN, OUTDATED = r.table("t"), r.table("t", **STALE)


@pytest.mark.parametrize(
    ("query", "options", "expected"),
    [
        (OUTDATED.count(), {}, True),
        (PLAIN.count(), STALE, True),
        (r.table_list(), STALE, True),
        (r.db("rethinkdb").table("branches", **STALE).insert({}), {}, True),
        (r.table("branches").insert({}), {**STALE, "db": r.db("rethinkdb")}, True),
        (PLAIN.filter({"state": "outdated"}), {}, False),
        (PLAIN.filter(STALE), {}, False),
        (r.table("outdated").count(), {}, False),
        (r.table_list().contains("outdated"), {}, False),
        (PLAIN.wait(wait_for="ready_for_outdated_reads"), {}, False),
        (OUTDATED.union(r.table("other")), {}, False),
        (r.table("t", read_mode="single").count(), STALE, False),
        (PLAIN.insert({}), STALE, False),
    ],
)
def test_only_the_read_mode_option_accepts_outdated_data(query, options, expected):
    assert accepts_outdated(ReQLEncoder().encode([1, query, options]).encode()) is expected


def test_malformed_query_does_not_accept_outdated_data():
    assert not accepts_outdated(b'[1,"outdated"')
