"""The real evaluator, replica and fibers, with a test that decides when queries run and when entries are applied."""

from types import SimpleNamespace

import orjson
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder
from twisted.internet.task import Clock

from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.responses import ATOM
from rewinddb.server.data.attempt import AtomicLimits
from rewinddb.server.data.replica import Replica
from rewinddb.server.data.transactions import FREE_ATTEMPTS
from tests.reql.conftest import LaggingLog, SmallWorld

T, OTHER = r.table("t"), r.table("other")
PAUSE = r.range(3).map(lambda n: n).count()  # yields to other queries
FOREVER = r.range().filter(lambda n: n < 0).limit(1).coerce_to("array")


def increment(row):
    return {"n": row["n"] + 1}


class Turns:
    """Timers that run one call at a time, so that a test decides what happens between two time slices."""

    def __init__(self):
        self.calls = []

    def callLater(self, delay, call, *arguments):
        self.calls.append((call, arguments))
        return self


class RecordingLog(LaggingLog):
    def __init__(self, machine):
        super().__init__(machine)
        self.payloads = []

    def propose(self, payload):
        self.payloads.append(payload)
        return super().propose(payload)


def serial_world(rows, machine=None):
    world = SmallWorld(machine)
    world.make_table("t", rows)
    world.make_table("other", [{"id": 0, "n": 0}])
    world.run(T.index_create("n"))
    world.run(T.index_create("tags", multi=True))
    world.run(T.count())
    return world


class Server:
    """Runs queries concurrently. Each is suspended at every yield point."""

    def __init__(self, initial=({"id": 0, "n": 0}, {"id": 1, "n": 0}), machine=None, **limits):
        machine = serial_world(list(initial), machine).machine
        self.clock, self.turns, self.log = Clock(), Turns(), RecordingLog(machine)
        self.pool = FiberPool(self.turns, self.clock.seconds, slice_s=0)
        self.world = world = SmallWorld(machine, self.log, self.pool)
        world.data = self.data = Replica(
            self.log,
            machine.store,
            self.log.pending,
            self.pool,
            lambda: round(self.clock.seconds() * 1000),
            require_feature=lambda feature: None,
            atomic_limits=AtomicLimits(**limits),
            seconds=self.clock.seconds,
        )
        self.log.settle = self.data.settle
        self.transactions = self.data.transactions
        self.counters = self.transactions.counters

    def start(self, query, user="admin", **options):
        body = ReQLEncoder().encode([1, query, options]).encode()
        call = SimpleNamespace(is_done=False, value=None, error=None)

        def done(item, response, error):
            call.is_done, call.error = True, error
            if error is None:
                values = orjson.loads(b"[%b]" % b",".join(response.items))
                call.value = values[0] if response.kind == ATOM else values

        self.pool.run(lambda item: self.world.evaluator.start(body, self.world.context(user)), call, done)
        return call

    def step(self):
        if self.turns.calls:
            call, arguments = self.turns.calls.pop(0)
            call(*arguments)

    def run_until(self, condition, applies=True):
        for _ in range(20_000):
            if condition():
                return
            self.step()
            if applies:
                self.log.catch_up()
        raise AssertionError("the condition never held")

    def finish(self, call):
        self.run_until(lambda: call.is_done)
        if call.error is not None:
            raise call.error
        return call.value

    def run(self, query, **options):
        return self.finish(self.start(query, **options))

    def start_paused(self, query):
        """Starts an atomic query, and returns when its first attempt has read something."""
        call = self.start(query, atomic=True)
        self.run_until(lambda: any(attempt.reads.tables for attempt in self.transactions.running))
        return call

    def reserve_forever(self):
        """Starts a query that conflicts until it holds a reservation, and then never ends."""
        query = r.branch(T.get(0)["n"] < FREE_ATTEMPTS, r.expr([PAUSE] * 9 + [T.insert({})]), FOREVER)
        call = self.start_paused(query)
        for conflicts in range(1, FREE_ATTEMPTS + 1):
            self.run(T.get(0).update(increment))
            self.run_until(lambda: self.counters.conflicts == conflicts)  # noqa: B023
        return call
