"""An application that keeps writing while a test does something else."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from uuid import uuid4

from integration.kit.waiting import wait_until

PAUSE_S = 0.03


@contextmanager
def steady_writes(connect, table):
    """Inserts rows from before the block until after it, and yields the growing list of acknowledged keys.

    A write that fails also fails the test.
    """
    keys, has_ended = [], threading.Event()

    def write():
        with connect() as conn:
            while not has_ended.wait(PAUSE_S):
                row = {"id": uuid4().hex} | ({"note": None} if len(keys) % 2 else {})
                result = table.insert(row).run(conn)
                assert result["inserted"] == 1, result
                keys.append(row["id"])

    def wait_for_a_write():
        count = len(keys)
        wait_until(lambda: len(keys) > count or writer.done(), "a write")

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            wait_for_a_write()
            yield keys
            wait_for_a_write()
        finally:
            has_ended.set()
            writer.result()
