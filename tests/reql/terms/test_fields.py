"""A field name in place of a function, as in `sum("n")`."""

import gc

from rethinkdb import r

from rewinddb.reql.context.env import Env


def test_query_is_freed_without_the_garbage_collector(world):
    """A query that outlives its response keeps its point in time open, and a user may have only eight."""

    def queries():
        return sum(type(one) is Env for one in gc.get_objects())

    gc.disable()
    try:
        before = queries()
        assert world.run(r.expr([{"n": 1}, {}, {"n": 2}]).sum("n")) == 3
        assert queries() == before
    finally:
        gc.enable()
