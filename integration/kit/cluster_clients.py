"""Clients that run random operations on any server of a cluster, and record a history for the linearizability check.

`ReqlOpFailedError` means that an operation had no effect, which is checked. Any other error leaves it indeterminate.
"""

import random
import secrets
import threading
import time
from collections import defaultdict
from itertools import count

from rethinkdb import errors, r

from integration import DEADLINE_S
from tests.sim.linearizability import Act, Operation, check

OPERATIONS_PER_KEY = 60
INDETERMINATE_ERRORS = (
    errors.ReqlDriverError,
    errors.ReqlTimeoutError,
    errors.ReqlOpIndeterminateError,
    OSError,
    EOFError,
)
DB = r.db("test")
SYSTEM = r.db("rethinkdb")
SLOW_ONE = r.range(15_000).map(lambda n: n.coerce_to("string").count()).min()
"""Takes so long that an update function yields, and reserves its row."""
RENAMED = "renamed_"
"""With a number, the name of a table that is renamed all the time. That number is a register."""
PERMISSIONS = ("read", "write", "config")


TABLES = ("registers", "counters", "sets", "rows")


def prepare(conn):
    for name in TABLES:
        DB.table_create(name).run(conn)
        DB.table(name).wait().run(conn)
    DB.table_create(f"{RENAMED}0").run(conn)


def bits(members):
    """Encodes a set of small numbers as a bit mask."""
    return sum(1 << member for member in members)


START = {"registers": None, "counters": 0, "sets": 0, "grants": None, "names": 0}
READS = {
    "registers": lambda row: row and row["v"],
    "counters": lambda row: row["n"] if row else 0,
    "sets": lambda row: bits(row["members"]) if row else 0,
    "grants": lambda given: given and bits(n for n, name in enumerate(PERMISSIONS) if given[name]),
    "names": lambda name: int(name.removeprefix(RENAMED)),
}
"""By kind of object: extracts its value from the result of `lookup`."""


def lookup(kind, key):
    """The query that reads an object."""
    if kind == "grants":
        return SYSTEM.table("permissions").filter({"user": key}).nth(0)["permissions"].default(None)
    if kind == "names":
        return DB.table_list().filter(lambda name: name.match(RENAMED)).nth(0)
    return DB.table(kind).get(key)


class History:
    """The operations and outcomes of all clients of a run."""

    def __init__(self):
        self.lock = threading.Lock()
        self.name = secrets.token_hex(3)
        self.histories = defaultdict(list)
        self.values = count(1)
        self.done = 0
        self.failed = 0
        self.unknown = 0
        self.repeated = 0
        self.problems = []
        self.added = set()
        self.not_added = set()

    def check(self, conn):
        """Checks the history against the final state of the database. Raises AssertionError."""
        assert not self.problems, self.problems[:3]
        for (table, key), history in self.histories.items():
            now = time.monotonic()
            held = READS[table](lookup(table, key).run(conn, read_mode="majority"))
            last = Operation(Act.READ, now, returned=now + 1, result=held, client="the end")
            verdict = check([*history, last], START[table])
            assert verdict.is_linearizable, f"{table} {key}: {verdict}"
        found = {row["id"] for row in DB.table("rows", read_mode="majority").run(conn)}
        assert self.added <= found, f"acknowledged and lost: {sorted(self.added - found)[:5]}"
        assert not self.not_added & found, f"reported as failed, but applied: {sorted(self.not_added & found)[:5]}"

    def __str__(self):
        return f"{self.done} operations done, {self.failed} failed, {self.unknown} unknown, {self.repeated} repeated"


class Client(threading.Thread):
    """One client with its own RNG. It connects to a random server after each failure."""

    def __init__(self, number, members, history, seed, soft_share):
        super().__init__(name=f"client {number}", daemon=True)
        self.number = number
        self.members = members
        self.history = history
        self.rng = random.Random(f"{seed} {number}")
        self.ended = threading.Event()
        self.conn = None
        self.soft_share = soft_share
        self.last_added = None
        # Shared by half of the clients: a few objects per table, replaced once their histories are long.
        self.generations = {table: [0, 0, 0] for table in START}

    def run(self):
        while not self.ended.is_set():
            try:
                if self.conn is None:
                    member = self.rng.choice(self.members)
                    self.conn = member.connect(timeout_s=5)
                self.step()
                if self.rng.random() < 0.01:
                    self.close()
            except errors.ReqlDriverError, errors.ReqlTimeoutError, OSError:
                self.close()
                self.ended.wait(0.05)
            except Exception as error:
                self.history.problems.append(repr(error))
                return
        self.close()

    def close(self):
        conn, self.conn = self.conn, None
        if conn is not None:
            try:
                conn.close(noreply_wait=False)
            except errors.ReqlDriverError, OSError:
                return

    def step(self):
        steps = self.register, self.count, self.collect, self.add, self.add_again, self.sync
        self.rng.choices(steps, (6, 2, 2, 1, 0.5, 0.2))[0]()

    def run_query(self, query, **options):
        """Returns (result, outcome). The outcome is True for success, False for no effect, None if unknown."""
        if self.rng.random() < self.soft_share:
            options["durability"] = "soft"
        try:
            answer = query.run(self.conn, **options)
        except errors.ReqlOpFailedError:
            with self.history.lock:
                self.history.failed += 1
            return None, False
        except INDETERMINATE_ERRORS as error:
            with self.history.lock:
                self.history.unknown += 1
            if not isinstance(error, errors.ReqlOpIndeterminateError):
                self.close()
            return None, None
        with self.history.lock:
            self.history.done += 1
        if isinstance(answer, dict) and answer.get("errors"):
            raise AssertionError(answer)
        return answer, True

    def register(self):
        key = self._key("registers")
        row = DB.table("registers").get(key)
        act = self.rng.choices((Act.READ, Act.WRITE, Act.CAS), (4, 2, 4))[0]
        if act is Act.READ:
            self._read("registers", key)
        elif act is Act.WRITE:
            value = next(self.history.values)
            query = DB.table("registers").insert({"id": key, "v": value}, conflict="replace")
            self._do("registers", key, act, query, lambda answer: None, value)
        else:
            value, expected = next(self.history.values), self._likely(key)
            query = row.update(r.branch(r.row["v"].eq(expected), {"v": value}, {}))
            self._do("registers", key, act, query, lambda answer: answer["replaced"] == 1, value, expected)

    def count(self):
        key = self._key("counters")
        if self.rng.random() < 0.4:
            self._read("counters", key)
            return
        one = SLOW_ONE if self.rng.random() < 0.3 else 1
        changed = r.row.default({"id": key, "n": 0}).merge(lambda row: {"n": row["n"] + one})
        self._change("counters", key, Act.ADD, changed, 1)

    def collect(self):
        key = self._key("sets")
        act = self.rng.choice((Act.READ, Act.INSERT, Act.INSERT, Act.DELETE))
        if act is Act.READ:
            self._read("sets", key)
            return
        member = self.rng.randrange(8)
        members = r.row["members"].default([])
        members = members.set_insert(member) if act is Act.INSERT else members.set_difference([member])
        self._change("sets", key, act, {"id": key, "members": members}, 1 << member)

    def _read(self, table, key):
        row = DB.table(table, read_mode=self.rng.choice(("single", "majority"))).get(key)
        self._do(table, key, Act.READ, row, READS[table])

    def _change(self, table, key, act, changed, value):
        """Runs a write that returns the object's new value."""
        query = DB.table(table).get(key).replace(changed, return_changes="always")
        self._do(table, key, act, query, lambda answer: READS[table](answer["changes"][0]["new_val"]), value)

    def _do(self, table, key, act, query, result_of, value=None, expected=None, **options):
        """Runs an operation and records it, unless it certainly had no effect."""
        operation = Operation(act, time.monotonic(), value=value, expected=expected, client=self.name)
        answer, outcome = self.run_query(query, **options)
        if outcome is False or (outcome is None and act is Act.READ):
            return
        if outcome:
            operation.returned = time.monotonic()
            operation.result = result_of(answer)
        with self.history.lock:
            self.history.histories[table, key].append(operation)

    def _key(self, table):
        generations = self.generations[table]
        at = self.rng.randrange(len(generations))
        with self.history.lock:
            while True:
                key = f"{self.history.name}-{self.number % 2}-{at}-{generations[at]}"
                if len(self.history.histories[table, key]) < OPERATIONS_PER_KEY:
                    return key
                generations[at] += 1

    def _likely(self, key):
        """A value that the register may hold now."""
        with self.history.lock:
            recent = [op.value for op in self.history.histories["registers", key][-6:] if op.act is not Act.READ]
        return self.rng.choice(recent) if recent else 0

    def add(self):
        name = f"{self.history.name}-{self.number}-{next(self.history.values)}"
        _, outcome = self.run_query(DB.table("rows").insert({"id": name}))
        with self.history.lock:
            if outcome:
                self.history.added.add(name)
                self.last_added = name
            elif outcome is False:
                self.history.not_added.add(name)

    def add_again(self):
        """A write that must change nothing, since its row was acknowledged."""
        if self.last_added is not None:
            answer, outcome = self.run_query(DB.table("rows").insert({"id": self.last_added}, conflict="update"))
            assert not outcome or answer["unchanged"] == 1, f"acknowledged and lost: {self.last_added}"

    def sync(self):
        answer, outcome = self.run_query(DB.table("rows").sync())
        assert not outcome or answer == {"synced": 1}


class RepeatingClient(Client):
    """Repeats each query under an idempotency key until it is answered, so none of its outcomes is unknown.

    Now and then it also repeats a write that was answered, and must get the same result.
    """

    def run_query(self, query, **options):
        options["idempotency_key"] = f"{self.history.name}-{self.number}-{next(self.history.values)}"
        if self.rng.random() < self.soft_share:
            options["durability"] = "soft"
        answer = self._run_until_answered(query, options)
        if isinstance(answer, dict) and (answer.get("inserted") or answer.get("replaced")) and self.rng.random() < 0.2:
            self.close()
            assert self._run_until_answered(query, options) == answer
        with self.history.lock:
            self.history.done += 1
        if isinstance(answer, dict) and answer.get("errors"):
            raise AssertionError(answer)
        return answer, True

    def _run_until_answered(self, query, options):
        while True:
            try:
                self.conn = self.conn or self.rng.choice(self.members).connect(timeout_s=5)
                return query.run(self.conn, **options)
            except (errors.ReqlOpFailedError, *INDETERMINATE_ERRORS) as error:
                assert "idempotency" not in str(error).partition(" in:")[0], error
                with self.history.lock:
                    self.history.repeated += 1
                self.close()
                time.sleep(0.05)


class Administrator(Client):
    """Changes and reads the catalog through one member.

    It rests between its steps, so that it is not yet waiting for its member when that is replaced as the leader.
    """

    def step(self):
        self.ended.wait(self.rng.choice((0, 0.05, 0.3, 2)))
        self.rng.choice((self.grant, self.rename, self.list_grants, self.list_tables))()

    def grant(self):
        """Few values, so that many grants change nothing."""
        user, value = self._key("grants"), self.rng.choice((1, 3, 7))
        permissions = {name: bool(value >> n & 1) for n, name in enumerate(PERMISSIONS)}
        created = SYSTEM.table("users").insert({"id": user, "password": False})
        self._do("grants", user, Act.WRITE, created.do(lambda _: DB.grant(user, permissions)), lambda _: None, value)

    def rename(self):
        value = next(self.history.values)
        renamed = (
            SYSTEM.table("table_config").filter(r.row["name"].match(RENAMED)).update({"name": f"{RENAMED}{value}"})
        )
        operation = Operation(Act.WRITE, time.monotonic(), value=value, client=self.name)
        count, outcome = self.run_query(renamed["replaced"])
        if count:  # otherwise the result has an error, as on a full disk
            operation.returned = time.monotonic()
        if outcome is not False:
            with self.history.lock:
                self.history.histories["names", RENAMED].append(operation)

    def list_grants(self):
        self._read("grants", self._key("grants"))

    def list_tables(self):
        self._read("names", RENAMED)

    def _read(self, table, key):
        """Without a read mode, a member that has no leader would answer from its own catalog."""
        mode = self.rng.choice(("single", "majority"))
        self._do(table, key, Act.READ, lookup(table, key), READS[table], read_mode=mode)


def run_clients(number, members, seed, repeating=0):
    """Starts clients, and as many more as `repeating` says that use idempotency keys.

    Returns their history and a function that stops them.
    """
    history = History()
    clients = [Client(n, members, history, seed, n % 3 / 2) for n in range(number)]
    clients += [Administrator(number + n, [member], history, seed, 0) for n, member in enumerate(members * 2)]
    clients += [RepeatingClient(len(clients) + n, members, history, seed, n % 2 / 2) for n in range(repeating)]
    for client in clients:
        client.start()

    def end():
        for client in clients:
            client.ended.set()
        for client in clients:
            client.join(DEADLINE_S)
            assert not client.is_alive(), f"{client.name} hangs"

    return history, end
