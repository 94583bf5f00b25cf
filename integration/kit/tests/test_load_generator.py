"""The load generator counts what the server has done, and gives no figure for a run with wrong responses."""

import click
import pytest
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode
from benchmarks.load.generator import STAMP, expecting, frames, generate
from benchmarks.scale.serving import Endpoint

pytestmark = [
    pytest.mark.needs("cc"),
    pytest.mark.not_deployed("the load generator cannot be given the certificate and the password"),
]

TABLE = r.table("t")


@pytest.fixture
def replay(server):
    with app_user.connect(server.port) as conn:
        r.table_create("t", durability="soft").run(conn)
    return lambda *files, **options: generate("replay", Endpoint(server.port, server.pid), *files, **options)


def test_each_pipelined_query_is_counted_and_has_a_new_stamp(replay, conn):
    result = replay(frames([encode(TABLE.insert({"id": STAMP}))]), seconds=0.1, connections=3, depth=5)
    assert TABLE.count().run(conn) == result.units >= 15


def test_cursors_and_large_messages_are_read_to_their_end(replay):
    queries = encode(r.range(10).map(lambda _: "row"), max_batch_rows=3), encode(r.expr("row" * 1_000_000))
    result = replay(frames(queries), count=4, depth=4, rows="row")
    assert (result.units, result.rows) == (4, 2_000_020)


def test_zipfian_order_has_a_hot_key(replay, conn):
    replay(
        frames(encode(TABLE.insert({"key": key})) for key in range(1000)), count=2000, depth=50, order="zipfian", seed=1
    )
    assert 200 < max(TABLE.group("key").count().run(conn).values()) < 350  # 1 / zeta(1000, 0.99) is 13 %


@pytest.mark.parametrize(
    ("query", "options", "message"),
    [
        (r.error("no"), {}, "error response"),
        (r.expr({"replaced": 10}), {}, 'without "replaced":1'),
        (r.expr({"replaced": 1}), {"password": "wrong"}, "handshake refused"),
    ],
    ids=["error", "mismatch", "login"],
)
def test_a_wrong_response_fails_the_run(replay, query, options, message):
    with pytest.raises(click.ClickException, match=message):
        replay(expecting(frames([encode(query)]), "replaced", 1), count=1, **options)
