"""Every query sees one committed state, wherever it runs. See `one_state`."""

import os
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import orjson
import pytest

from integration.kit.clusters import Cluster
from integration.kit.faults.slow_disk import SlowDisk
from integration.kit.raw_driver import encode
from integration.kit.readers import BY_READERS, wait_for_readers
from integration.kit.waiting import wait_until
from integration.reql.one_state.history import TASKS, History
from integration.reql.one_state.queries import Query
from rewinddb.reql import terms as _terms  # noqa: F401  (fills the registry
from rewinddb.reql.syntax.query_parser import iter_terms
from rewinddb.reql.syntax.registry import TERMS
from rewinddb.reql.syntax.traits import ADMINISTERS, READS_NO_ROWS

pytestmark = pytest.mark.not_deployed("it chooses the process that reads")

QUERIES_PER_ROUND = 15
CLIENTS = 2

READ_NO_TABLE = """
    add and append april august between_deprecated binary bit_and bit_not bit_or bit_sal bit_sar bit_xor branch ceil
    change_at circle config date datum day day_of_week day_of_year db_list december delete_at difference distance div
    downcase during epoch_time error february fill floor format friday geojson get_write_hook gt hours http in_timezone
    includes insert_at intersects iso8601 january javascript json july june keys le line literal make_obj march match
    may minutes mod monday month not november now object october or polygon_sub prepend random round saturday seconds
    september set_difference set_insert set_intersection set_union splice_at split status sub sunday table_list thursday
    time time_of_day timezone to_epoch_time to_geojson to_iso8601 to_json_string tuesday type_of upcase uuid values
    wednesday year
"""
STAY_LIVE = "changes"


def test_every_term_that_reads_a_table_takes_part():
    """Add a new term to `one_state/queries`, or to `READ_NO_TABLE` if it takes neither a table nor a stream."""
    rng = random.Random(1)
    used = {term[0] for _ in range(400) for term in iter_terms(orjson.loads(encode(Query(rng).term))[1])}
    others = (
        spec for spec in TERMS.values() if spec.id not in used and not spec.traits & (ADMINISTERS | READS_NO_ROWS)
    )
    assert {spec.id.name.lower() for spec in others} <= {*READ_NO_TABLE.split(), STAY_LIVE}


def check_queries(history, writer, reader, rng, rounds):
    """Returns the queries that saw no committed state."""

    def read(seed, may_write):
        own, wrong, overlaps = random.Random(seed), [], 0
        with reader.connect() as conn:
            TASKS.count().run(conn)  # even an outdated read now has the first state
            for _ in range(QUERIES_PER_ROUND * rounds):
                query = Query(own, may_write=may_write)
                is_right, states = history.check(query, conn)
                wrong += [] if is_right else [query]
                overlaps += states > 2
        assert overlaps > QUERIES_PER_ROUND * rounds // 4
        return wrong

    with history.writing(writer.connect), ThreadPoolExecutor(CLIENTS) as clients:
        runs = [clients.submit(read, rng.random(), may_write=not number) for number in range(CLIENTS)]
        return [query for run in runs for query in run.result()]


def new_history(server, rng, padding=0):
    with server.connect() as conn:
        history = History(conn, rng.random(), padding=padding)
        for _ in range(2):  # the second scan loads the column cache
            TASKS.pluck("id", "amount", "due", "owner", "code").count().run(conn)
        return history


def test_on_a_leader(start, rng, rounds):
    server = start("--readers", "0")
    assert check_queries(new_history(server, rng), server, server, rng, rounds) == []


def test_on_a_follower(tmp_path, rng, rounds):
    with closing(Cluster(tmp_path)) as cluster:
        [follower] = cluster.grow(2).followers()
        history = new_history(follower, rng)
        assert check_queries(history, cluster.leader(), follower, rng, rounds) == []


@pytest.mark.parametrize("command", [{}, {"command": BY_READERS}], ids=["parallel scans", "in readers"])
def test_with_readers(start, rng, rounds, command):
    server = start("--readers", "2", **command)
    history = new_history(server, rng)
    wait_for_readers(server, 2)
    assert check_queries(history, server, server, rng, rounds) == []


@pytest.mark.needs("cc")
def test_on_a_cold_disk(start, tmp_path, rng, rounds):
    server = start("--readers", "0")
    history = new_history(server, rng, padding=8000)
    server.stop()
    disk = SlowDisk(tmp_path)
    disk.set_latency(1)
    server = start("--readers", "0", "--cache-bytes", str(8 << 20), environment={**os.environ, **disk.environment})
    assert check_queries(history, server, server, rng, max(1, rounds // 3)) == []


def test_model_notices_a_query_of_two_states(start, rng):
    server = start("--readers", "0")
    history, query = new_history(server, rng), Query(rng)
    query.is_outdated, query.prepare = False, lambda conn: None
    query.expected = lambda state: 2 * [sum(task["due"] for task in state["tasks"].values())]
    query.answer = lambda conn: [TASKS.sum("due").run(conn) for _ in range(2)]
    with history.writing(server.connect), server.connect() as conn:
        wait_until(lambda: not history.check(query, conn)[0], "a write between two queries")
