"""`rewinddb index-rebuild`: selection, concurrency, and that queries always have an index."""

import pytest
from rethinkdb.errors import ReqlOpFailedError

from rewinddb.cli import dump
from rewinddb.dump.driver_client import r
from rewinddb.dump.index_rebuild import TEMPORARY_PREFIX
from tests.dump.fake_server import FakeServer, fail_query

T = r.table("t")


def with_indexes():
    server = FakeServer()
    for table, indexes in (("t", "abc"), ("u", "d")):
        server.make_table(table, [{"id": 1, "a": [1, 2]}])
        for name in indexes:
            server.run(r.table(table).index_create(name, multi=name == "a"))
    return server


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        ([], "2 indexes: `test.t:b`, `test.u:d`"),
        (["-r", "test.u"], "1 index: `test.u:d`"),
        (["-r", "test.t", "--force"], "3 indexes: `test.t:a`, `test.t:b`, `test.t:c`"),
    ],
)
def test_outdated_indexes_of_selected_tables_are_rebuilt(flags, said):
    server = with_indexes()
    before = server.run(T.index_status())
    server.after = lambda recorded, answer: (
        [index | {"outdated": index["index"] in "bd"} for index in answer] if recorded.kind == "IndexStatus" else answer
    )
    assert server.command(dump.index_rebuild, *flags).stdout.splitlines()[0] == f"Rebuilding {said}"
    assert server.kinds().count("IndexRename") == int(said[0]) and server.pauses == []
    assert server.run(T.index_status()) == before


@pytest.mark.parametrize(("at_once", "pauses"), [(1, 3), (2, 2), (5, 1)])
def test_concurrency_is_limited_and_only_ready_indexes_replace(at_once, pauses):
    server, seen, counts = with_indexes(), set(), []

    def slowly(recorded, answer):
        counts.append(len(server.run(T.index_list())) - 3)
        if recorded.kind != "Nth" or answer["index"] in seen:
            return answer
        seen.add(answer["index"])
        return {"ready": False}

    server.after = slowly
    assert server.json_output(dump.index_rebuild, "-r", "test.t", "--force", "-n", at_once)["indexes"] == 3
    assert (min(counts), max(counts), counts[-1]) == (0, min(at_once, 3), 0)
    assert server.pauses == [0.1] * pauses


def test_any_query_failure_keeps_index_and_next_run_cleans_up():
    server, flags = with_indexes(), ("-r", "test.u", "--force")
    server.command(dump.index_rebuild, *flags)
    for number in range(len(server.queries)):
        server.before = fail_query(number, ReqlOpFailedError("Not now."))
        assert "Not now." in server.command(dump.index_rebuild, *flags, code=1).stderr
        assert set(server.run(r.table("u").index_list())) - {TEMPORARY_PREFIX + "d"} == {"d"}
        server.command(dump.index_rebuild, "-r", "test.u")
        assert server.run(r.table("u").index_list()) == ["d"]
