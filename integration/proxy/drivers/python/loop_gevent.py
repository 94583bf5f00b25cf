"""Runs the scenario with gevent, whose calls appear to block: python loop_gevent.py PORT."""

import gevent.monkey

gevent.monkey.patch_all()

import sys  # noqa: E402
from typing import Any  # noqa: E402

import gevent  # noqa: E402
from loop_plain import BlockingRunner, value_of  # noqa: E402
from rethinkdb import r  # noqa: E402
from scenario import full_scenario  # noqa: E402


class GeventRunner(BlockingRunner):
    def run_concurrently(self, queries: list[Any]) -> list[Any]:
        tasks = [gevent.spawn(lambda query=query: value_of(query.run(self._conn))) for query in queries]
        gevent.joinall(tasks, raise_error=True)
        return [task.value for task in tasks]


if __name__ == "__main__":
    r.set_loop_type("gevent")
    GeventRunner(int(sys.argv[1])).run(full_scenario())
