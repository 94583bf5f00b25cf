"""A source, a RewindDB that proxies and replicates it, and applications that write continuously."""

import threading
from collections import Counter
from time import monotonic

from rethinkdb import r

from integration.kit.replication import SHOP, follow, in_sync
from integration.kit.vaults import SYSTEM, add_vault, done
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

CUT_OVERS = SYSTEM.table("cut_overs")


class Front(ServerProcess):
    """A server that proxies a source. It can be restarted on the same port."""

    def __init__(self, directory, source, port=0, settings="", **options):
        directory.mkdir(exist_ok=True)
        file = directory / "settings.yaml"
        file.write_text(f"driver: {{upstream: {{servers: '127.0.0.1:{source.port}'}}}}\n{settings}")
        super().__init__(directory / "data", "--config", str(file), "--driver-port", str(port), **options)


def prepared(conn, source, directory, *tables):
    """Meets the preconditions of a cutover: replicates, compares and takes a backup."""
    follow(conn, source, full_speed=True)
    in_sync(conn, *tables)
    add_vault(conn, f"file://{directory}/vault")
    done(conn)
    compare(conn, *tables)


def compare(conn, *tables):
    """Compares the replicated tables with the source, and asserts that they are equal."""
    in_sync(conn, *tables)
    source = SYSTEM.table("sources").get("main")
    source.update({"compare": ["*"]}).run(conn)
    wait_until(lambda: source["compare"].run(conn) is None)
    compared = {table["table"]: table["compared"] for table in source["tables"].run(conn)}
    assert all(found is not None and found["different"] == 0 for found in compared.values()), compared


def cut_over(conn, **row):
    """Runs a cutover job and returns its row."""
    result = CUT_OVERS.insert({"accept": True, "wait": True, **row}, return_changes="always").run(conn)
    assert not result["errors"], result["first_error"]
    return result["changes"][0]["new_val"]


class Writers:
    """Threads that insert rows and increment counters, and record every acknowledged write.

    With `are_patient`, a writer reconnects after an error and records the write's outcome as unknown. `rest_s` is the
    pause between writes, which leaves CPU time for the servers.
    """

    def __init__(self, port, count=16, are_patient=False, rest_s=0.0):
        self._rest_s = rest_s
        self._port = port
        self._are_patient = are_patient
        self._is_over = threading.Event()
        self.inserted = [[] for _ in range(count)]
        self.counted = Counter()
        self.doubtful_rows, self.doubtful_counts = set(), Counter()
        self.longest_s = 0.0
        self.errors = []
        self._lock = threading.Lock()
        self._threads = [threading.Thread(target=self._run, args=(number,)) for number in range(count)]
        for thread in self._threads:
            thread.start()

    def _run(self, number):
        sequence = 0
        while not self._is_over.is_set():
            try:
                with r.connect("127.0.0.1", self._port) as conn:
                    while not self._is_over.is_set():
                        sequence += 1
                        self._write(conn, number, sequence)
                        self._is_over.wait(self._rest_s)
            except Exception as error:  # reported by `stop`
                self.errors.append(error)
                if not self._are_patient:
                    return
                self._is_over.wait(0.05)

    def _write(self, conn, number, sequence):
        begun_s = monotonic()
        key, counter = f"{number}-{sequence}", sequence % 7
        self.doubtful_rows.add(key)
        answer = SHOP.table("rows").insert({"id": key, "by": number}).run(conn)
        assert answer["inserted"] == 1, answer
        self.inserted[number].append(key)
        with self._lock:
            self.doubtful_counts[counter] += 1
        answer = SHOP.table("counters").get(counter).update({"count": r.row["count"] + 1}).run(conn)
        assert answer["replaced"] == 1, answer
        with self._lock:
            self.counted[counter] += 1
            self.longest_s = max(self.longest_s, monotonic() - begun_s)

    def await_progress(self, writes=50):
        """Returns when so many more inserts are acknowledged, or a writer has failed."""
        goal = sum(map(len, self.inserted)) + writes
        wait_until(lambda: self.errors or sum(map(len, self.inserted)) >= goal)

    def stop(self):
        """Stops the writers, and asserts that they had no errors."""
        self._is_over.set()
        for thread in self._threads:
            thread.join()
        assert self._are_patient or not self.errors, self.errors[0]

    def check(self, conn):
        """Asserts that every acknowledged write was applied exactly once."""
        there = {row["id"] for row in SHOP.table("rows").run(conn)}
        acknowledged = {key for keys in self.inserted for key in keys}
        assert acknowledged <= there <= (self.doubtful_rows if self._are_patient else acknowledged)
        counts = {row["id"]: row["count"] for row in SHOP.table("counters").run(conn)}
        for counter, count in counts.items():
            upper = self.doubtful_counts[counter] if self._are_patient else self.counted[counter]
            assert self.counted[counter] <= count <= upper, (counter, self.counted[counter], count, upper)


def make_shop(there):
    """Creates the writers' tables."""
    r.db_create("shop").run(there)
    SHOP.table_create("rows").run(there)
    SHOP.table_create("counters").run(there)
    SHOP.table("counters").insert([{"id": number, "count": 0} for number in range(7)]).run(there)
