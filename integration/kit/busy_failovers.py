"""Clients that keep working while their cluster fails over."""

import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from rethinkdb import errors

from integration.kit.waiting import wait_until

UNKNOWN_OUTCOME = (errors.ReqlAvailabilityError, errors.ReqlDriverError, OSError)


def run(cluster, query, **options):
    with cluster.leader().connect() as conn:
        return query.run(conn, **options)


@contextmanager
def clients(cluster, works):
    """Calls each `work(conn)` over and over, on random members, and reconnects when one fails."""
    stop = threading.Event()

    def repeat(work):
        while not stop.is_set():
            try:
                with random.choice(cluster.members).connect() as conn:
                    while not stop.is_set():
                        work(conn)
            except UNKNOWN_OUTCOME:
                stop.wait(0.05)

    with ThreadPoolExecutor(len(works)) as pool:
        futures = [pool.submit(repeat, work) for work in works]
        try:
            yield
        finally:
            stop.set()
            for future in futures:
                future.result()


def fail_over_twice(cluster, done, goals):
    """Kills the leader, and then pauses its successor. Before and after each, `done` must grow by `goals`."""

    def wait_for_work():
        before = Counter(dict(done))
        wait_until(lambda: not goals - (Counter(dict(done)) - before), f"{goals} more")

    wait_for_work()
    (killed := cluster.leader()).kill()
    wait_for_work()
    killed.start()
    cluster.wait_for_voters(3)
    (paused := cluster.leader()).pause()
    cluster.leader()
    paused.resume()
    wait_for_work()
