"""The tables, their writers, and the states that they have committed."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from rethinkdb import r

ROWS, OWNERS, TAGS = 1000, 20, 10
KEYS = ROWS * 5 // 4
MAX_DUE = 1000 * KEYS
LONG = "k" * 1100  # such index keys are stored in parts
DATABASE = "one_state"
TASKS, BUDGETS, COPY = (r.db(DATABASE).table(name) for name in ("tasks", "budgets", "copy"))


def new_task(rng, key, padding):
    """A row whose `due` is unique. It lies near the origin if `is_near`."""
    is_near, due = rng.random() < 0.6, rng.randrange(1000) * KEYS + key
    task = {"id": key, "due": due, "owner": rng.randrange(OWNERS), "tags": rng.sample(range(TAGS), 2)}
    task |= {"text": "x" * padding}
    task |= {"amount": rng.randrange(1000), "is_near": is_near, "place": [rng.random() + 40 * (not is_near), 1]}
    return task | ({"code": f"{LONG}{due:08}"} if rng.random() < 0.3 else {})


class History:
    """`states` has {table: {key: row}} after each write that was sent, of which `acknowledged` is the newest done."""

    def __init__(self, conn, seed, is_atomic=True, padding=0):
        """Creates the tables. Without `is_atomic`, each write changes one row, and needs no run option."""
        self._rng = rng = random.Random(seed)
        self._max_rows = 40 if is_atomic else 1
        self._padding = padding
        self._lock = threading.Lock()
        tasks = {key: new_task(rng, key, padding) for key in rng.sample(range(KEYS), ROWS)}
        budgets = {key: {"id": key, "limit": 500} for key in range(OWNERS)}
        self.states, self.acknowledged = [{"tasks": tasks, "budgets": budgets}], 0
        if DATABASE in r.db_list().run(conn):
            r.db_drop(DATABASE).run(conn)
        r.db_create(DATABASE).run(conn)
        for name in ("tasks", "budgets", "copy"):
            r.db(DATABASE).table_create(name).run(conn)
        for name in ("due", "owner", "code"):
            TASKS.index_create(name).run(conn)
        TASKS.index_create("tags", multi=True).run(conn)
        TASKS.index_create("owner_due", [r.row["owner"], r.row["due"]]).run(conn)
        TASKS.index_create("place", r.point(r.row["place"][0], r.row["place"][1]), geo=True).run(conn)
        TASKS.index_wait().run(conn)
        r.expr([TASKS.insert(list(tasks.values())), BUDGETS.insert(list(budgets.values()))]).run(conn)

    @contextmanager
    def writing(self, connect, writers=2):
        """Writes through several connections, in turns, so that the order of the states is known."""
        stop = threading.Event()

        def write():
            with connect() as conn:
                while not stop.is_set():
                    with self._lock:
                        self._write(conn)

        with ThreadPoolExecutor(writers) as pool:
            running = [pool.submit(write) for _ in range(writers)]
            try:
                yield
            finally:
                stop.set()
            for writer in running:
                writer.result()

    def _write(self, conn):
        rng, state = self._rng, {name: dict(rows) for name, rows in self.states[-1].items()}
        steps = []
        for _ in range(min(self._max_rows, rng.choice([1, 1, 3, 8, 40]))):
            if rng.random() < 0.2:
                name, table, key = "budgets", BUDGETS, rng.randrange(OWNERS)
                row = {"id": key, "limit": rng.randrange(1000)}
            else:
                name, table, key = "tasks", TASKS, rng.randrange(KEYS)
                row = new_task(rng, key, self._padding) if rng.random() < ROWS / KEYS else None
            state[name].pop(key, None)
            state[name] |= {key: row} if row else {}
            steps.append(table.get(key).replace(row))
        self.states.append(state)
        options = {"atomic": True} if len(steps) > 1 else {}
        (r.expr(steps) if options else steps[0]).run(conn, durability=rng.choice(["hard", "soft"]), **options)
        self.acknowledged = len(self.states) - 1

    def check(self, query, conn):
        """Runs a `queries.Query`. Returns whether it saw one of its states, and how many there were."""
        query.prepare(conn)
        first = 0 if query.is_outdated else self.acknowledged
        answer = query.answer(conn)
        states = self.states[first:]
        return any(query.expected(state) == answer for state in reversed(states)), len(states)
