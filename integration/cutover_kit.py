"""A source and a RewindDB in front of it that is ready to take its place, and applications that write all the while."""

import threading
from collections import Counter
from time import monotonic

from rethinkdb import r

from integration.backup_kit import SYSTEM, add_vault, done, until
from integration.replication_kit import SHOP, follow, in_step
from rewinddb.app.server_process import ServerProcess

CUT_OVERS = SYSTEM.table("cut_overs")


class Front(ServerProcess):
    """In front of a source, which it can also follow. It may be started again on its port."""

    def __init__(self, folder, source, port=0, **options):
        folder.mkdir(exist_ok=True)
        settings = folder / "settings.yaml"
        settings.write_text(f"driver: {{upstream: {{servers: '127.0.0.1:{source.port}'}}}}\n")
        super().__init__(folder / "data", "--config", str(settings), "--driver-port", str(port), **options)


def prepared(conn, source, folder, *tables):
    """Follows, compares and backs up, as a cut-over wants it."""
    follow(conn, source, full_speed=True)
    in_step(conn, *tables)
    add_vault(conn, f"file://{folder}/vault")
    done(conn)
    compare(conn, *tables)


def compare(conn, *tables):
    """Has the copies compared with the source; they have to be equal."""
    in_step(conn, *tables)
    source = SYSTEM.table("sources").get("main")
    source.update({"compare": ["*"]}).run(conn)
    until(lambda: source["compare"].run(conn) is None)
    compared = {table["table"]: table["compared"] for table in source["tables"].run(conn)}
    assert all(found is not None and found["different"] == 0 for found in compared.values()), compared


def cut_over(conn, **row):
    """Asks for it and waits for its end; its row."""
    asked = CUT_OVERS.insert({"accept": True, "wait": True, **row}, return_changes="always").run(conn)
    assert not asked["errors"], asked["first_error"]
    return asked["changes"][0]["new_val"]


class Writers:
    """Applications that insert rows and count, each over one connection. Every acknowledged write is noted.

    are_patient: an error is no failure; they connect again, and note that nobody knows what became of the write.
    rest_s: between writes, which leaves CPU time to the servers.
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
        turn = 0
        while not self._is_over.is_set():
            try:
                with r.connect("127.0.0.1", self._port) as conn:
                    while not self._is_over.is_set():
                        turn += 1
                        self._write(conn, number, turn)
                        self._is_over.wait(self._rest_s)
            except Exception as error:  # told at the end
                self.errors.append(error)
                if not self._are_patient:
                    return
                self._is_over.wait(0.05)

    def _write(self, conn, number, turn):
        begun_s = monotonic()
        key, counter = f"{number}-{turn}", turn % 7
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
        until(lambda: self.errors or sum(map(len, self.inserted)) >= goal)

    def stop(self):
        """Ends them; none may have had an error."""
        self._is_over.set()
        for thread in self._threads:
            thread.join()
        assert self._are_patient or not self.errors, self.errors[0]

    def check(self, conn):
        """Every acknowledged write is there once."""
        there = {row["id"] for row in SHOP.table("rows").run(conn)}
        noted = {key for keys in self.inserted for key in keys}
        assert noted <= there <= (self.doubtful_rows if self._are_patient else noted)
        counts = {row["id"]: row["count"] for row in SHOP.table("counters").run(conn)}
        for counter, count in counts.items():
            most = self.doubtful_counts[counter] if self._are_patient else self.counted[counter]
            assert self.counted[counter] <= count <= most, (counter, self.counted[counter], count, most)


def make_shop(there):
    """The tables of the writers."""
    r.db_create("shop").run(there)
    SHOP.table_create("rows").run(there)
    SHOP.table_create("counters").run(there)
    SHOP.table("counters").insert([{"id": number, "count": 0} for number in range(7)]).run(there)
