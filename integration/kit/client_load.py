"""A load for the Python clients in which a lost or repeated write, or another caller's response, is an error.

Each worker increments a counter of its own, and checks every result against the number of its increments.
"""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from rethinkdb import errors, r

from integration.kit.python_clients import run_briefly, url_of

COUNTERS = r.table("counters")


class Worker:
    """Attributes: `failures` are the errors that reached it, and `longest_s` is its slowest call."""

    def __init__(self, client, name, *, cancels=False):
        self.name = name
        self.count = self.calls = self.cancelled = 0
        self.failures, self.longest_s = [], 0.0
        self._client, self._cancels = client, cancels
        self._rng = random.Random(name)
        COUNTERS.insert({"id": name, "count": 0}).run(client)

    def work(self, is_done):
        while not is_done():
            try:
                self._increment()
                row = self._timed(COUNTERS.get(self.name))
                assert row == {"id": self.name, "count": self.count}, (row, self.count)
            except errors.ReqlError as error:
                self.failures.append(error)
                self.count = COUNTERS.get(self.name)["count"].run(self._client)
            time.sleep(0.01)

    def _increment(self):
        query = COUNTERS.get(self.name).update(lambda row: {"count": row["count"] + 1}, return_changes=True)
        options = {}
        if self._cancels:  # as a request that times out, and that its sender repeats
            options["idempotency_key"] = f"{self.name} {self.count}"
            self.cancelled += not run_briefly(query, self._client, self._rng.uniform(0.0002, 0.01), **options)
        [change] = self._timed(query, **options)["changes"]
        self.count += 1
        assert change["new_val"] == {"id": self.name, "count": self.count}, (change, self.count)

    def _timed(self, query, **options):
        started_s = time.monotonic()
        self.calls += 1
        try:
            return query.run(self._client, **options)
        finally:
            self.longest_s = max(self.longest_s, time.monotonic() - started_s)


@contextmanager
def working(workers):
    """Runs each worker in a thread during the block, and raises what any of them has found."""
    done = threading.Event()
    with ThreadPoolExecutor(len(workers)) as pool:
        futures = [pool.submit(worker.work, done.is_set) for worker in workers]
        try:
            yield
        finally:
            done.set()
            for future in futures:
                future.result()


def cluster_client(open_client, cluster, ports):
    return open_client(url_of(*ports), password=cluster.login["password"], ca_file=cluster.ca_file)
