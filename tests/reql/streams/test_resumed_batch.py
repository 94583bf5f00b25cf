"""A batch whose scan was stopped to be divided, and has then continued, knows whether rows are left."""

from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from tests.reql.conftest import SmallWorld

ROWS = 1000
TABLE = r.table("t")


class StopsOnce:
    """A `ScanStrategy` that finds no other process to help."""

    now_s, log_index = None, 0

    def read(self, env, stream, consumer):
        stream.scan.ends = lambda: True
        consumer.read(env, stream)
        stream.scan.ends = None
        consumer.read(env, stream)


def count_rows(world, batch_rows):
    options = {"max_batch_rows": batch_rows, "first_batch_scaledown_factor": 1}
    body = ReQLEncoder().encode([1, TABLE.eq_join("id", TABLE)["left"], options]).encode()
    response = world.evaluator.run(body, world.context("admin"), StopsOnce())
    rows = len(response.items)
    while response.cursor is not None:
        response = response.cursor.next_batch()
        rows += len(response.items)
    return rows


def test_join_returns_the_rows_of_the_last_chunk():
    world = SmallWorld()
    world.make_table("t", [{"id": n} for n in range(ROWS)])
    assert {count_rows(world, batch_rows) for batch_rows in range(ROWS - 200, ROWS, 2)} == {ROWS}
