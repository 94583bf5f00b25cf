"""An in-memory world for query tests: the real evaluator over a real state machine, without a network.

Indexes are built before the next query starts, so no test has to wait. `SmallWorld` applies each log entry as it is
proposed. The `world` fixture applies entries late, as a real log does: while a query waits, or after it has ended.

    def test_something(run, table):
        table("t", [{"id": 1}])
        assert run(r.table("t").count()) == 1
"""

import random
from collections.abc import Callable
from typing import Any

import orjson
import pytest
from rethinkdb.ast import ReQLEncoder, RqlQuery

from rewinddb.model.errors import ReqlError, ReqlNonExistenceError, ReqlOpFailedError
from rewinddb.model.log.effect import Kind, encode
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.reql.context.disk import NO_DISK
from rewinddb.reql.context.permissions import PermissionsCache
from rewinddb.reql.context.query_stats import QueryStats
from rewinddb.reql.context.responses import ATOM, PARTIAL, QueryContext, Response
from rewinddb.reql.execution.evaluator import ReqlEvaluator
from rewinddb.server.data.replica import Replica
from rewinddb.server.data.views import Views, views_table
from rewinddb.server.monitoring.rates import TrafficTotals
from rewinddb.server.system_tables import ServerInfo, SystemTables
from rewinddb.storage.machine import Machine
from rewinddb.storage.pending_writes import PendingWrites
from tests.memory_engine import MemoryEngine

DATABASE = "d1000000-0000-4000-8000-000000000000"


class InstantLog:
    """A single-server log that applies each proposal immediately."""

    can_serve = True
    accepts_proposals = True
    commits_alone = True
    has_lease = True

    def can_read(self, log_index: int = 0) -> bool:
        return self.can_serve and self.has_lease and self.applied_index >= log_index

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.pending = PendingWrites(machine.store)
        self.settle: Callable[[int], None] = self.pending.settle  # a world replaces it with its replica's

    @property
    def applied_index(self) -> int:
        return self.machine.applied_index

    @property
    def last_index(self) -> int:
        return self.machine.applied_index

    def propose(self, payload: bytes) -> tuple[int, int]:
        log_index = self.machine.applied_index + 1
        self.machine.apply([(log_index, payload)])
        return log_index, 1

    def before_iteration(self, call: Callable[[], object]) -> None:
        call()

    def when_applied(self, log_index: int, raft_term: int, done: Callable[[Exception | None], None]) -> None:
        self.settle(log_index)
        done(None)

    def read_index(self, done: Callable[[Exception | None], None]) -> None:
        done(None)


class InstantFibers:
    """Implements `Fibers` for operations that complete immediately."""

    current: Any = None

    def wait(self, deferred: Any, timeout_s: float | None = None) -> Any:
        raise AssertionError("nothing to wait for")

    def wait_for(self, begin: Callable[[Any], object], timeout_s: float | None = None) -> Any:
        answers: list[tuple[Exception | None, Any]] = []
        begin(lambda error, value=None: answers.append((error, value)))
        assert answers, "nothing to wait for"
        error, value = answers[0]
        if error is not None:
            raise error
        return value

    def maybe_yield(self) -> None:
        """Does nothing: no other query is running."""

    def run_s(self) -> float:
        return 0.0


class SmallWorld:
    """Implements `World` with one database `test`, a fixed clock and a seeded RNG."""

    feeds: Any = None
    http: Any = None
    javascript: Any = None
    threads: Any = None
    disk: Any = NO_DISK
    runs_write_hooks = True
    plans_filters = True

    def __init__(
        self,
        machine: Machine | None = None,
        log: InstantLog | None = None,
        fibers: Any = None,
        now_ms: Callable[[], int] = lambda: 0,
    ) -> None:
        """`now_ms` provides the timestamps of log entries."""
        self.machine = machine or Machine(MemoryEngine(), index_function)
        self.log = log = log or InstantLog(self.machine)
        self.fibers = fibers or InstantFibers()
        self.data = Replica(
            log, self.machine.store, log.pending, self.fibers, now_ms, require_feature=lambda feature: None
        )
        log.settle = self.data.settle
        server_info = ServerInfo(
            "51000000-0000-4000-8000-000000000000", "small", "host", "rethinkdb 2.4.4", 1, (), 0.0, 0.0
        )
        self.system = SystemTables(server_info)
        self.system.add(views_table(Views(self.machine.store.view, self.now_s, self.now_s)))
        self.traffic = TrafficTotals(self.now_s, lambda: (0, 0)).traffic
        self.server_name, self.server_uuid = server_info.name, server_info.server_id
        self.cluster_id = "00"
        self.array_limit, self.durability = 100_000, "hard"
        self.permissions = PermissionsCache(self)
        self.query_stats = QueryStats(1 << 20, lambda: self.data.catalog)
        self.evaluator = ReqlEvaluator(self)
        self.user = "admin"  # the user who runs queries
        self._rng = random.Random(7)
        self._uuids = 0
        if DATABASE not in self.machine.catalog.databases_by_uuid:  # it exists if the machine is reused
            self.apply((Kind.CREATE_DATABASE, DATABASE, "test"))

    def apply(self, *effects: Any) -> None:
        """Applies effects directly, without a query."""
        self.log.propose(encode(list(effects), 0))

    def make_table(self, name: str, rows: list[dict[str, Any]], primary_key: str = "id") -> None:
        """Creates a table with these rows in the database `test`."""
        table_id = self.machine.catalog.next_id
        uuid = f"7ab1e000-0000-4000-8000-{table_id:012}"
        self.apply((Kind.CREATE_TABLE, table_id, uuid, DATABASE, name, primary_key, {}))
        self.apply(
            *[
                (
                    Kind.PUT_ROW,
                    table_id,
                    primary_key_bytes(row[primary_key]),
                    orjson.dumps(row, option=orjson.OPT_SORT_KEYS),
                )
                for row in rows
            ]
        )

    def now_s(self) -> float:
        return 1_000_000.0

    def seconds(self) -> float:
        return self.now_s()

    def cpu_seconds(self) -> float:
        return self.now_s()

    def random(self) -> random.Random:
        return self._rng

    def new_uuid(self) -> str:
        self._uuids += 1
        return f"00000000-0000-4000-8000-{self._uuids:012}"

    def noted_time_s(self, env: Any) -> float:
        return self.now_s()

    def pause(self, env: Any, seconds: float) -> None:
        while self.machine.build_step():
            pass

    def data_at(self, env: Any, view: str) -> Any:
        raise ReqlOpFailedError(f"View `{view}` does not exist.")

    def start(self, query: RqlQuery | list[Any], accepts_deferred: bool = False, **optargs: Any) -> Response:
        """Returns the first response to a driver query or a raw term."""
        while self.machine.build_step():
            pass
        body = ReQLEncoder().encode([1, query, optargs]).encode()
        return self.evaluator.start(body, self.context(self.user, accepts_deferred))

    def context(self, user: str, accepts_deferred: bool = False) -> QueryContext:
        fibers: Any = self.fibers
        return QueryContext(user, ("127.0.0.1", 0), 1, fibers, accepts_deferred=accepts_deferred)

    def run(self, query: RqlQuery | list[Any], **optargs: Any) -> Any:
        """Returns a query's result. A stream is read to its end and returned as a list."""
        answer = self.start(query, **optargs)
        items = list(answer.items)
        while answer.kind == PARTIAL:
            assert answer.cursor is not None
            answer = answer.cursor.next_batch()
            items += answer.items
        values = [orjson.loads(item) for item in items]
        return values[0] if answer.kind == ATOM else values  # an array response holds its elements


class LaggingLog(InstantLog):
    """A log whose proposals stay pending until `catch_up`."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        self._proposed: list[tuple[int, bytes]] = []
        self._waiters: list[tuple[int, Callable[[Exception | None], None]]] = []

    @property
    def last_index(self) -> int:
        return self.applied_index + len(self._proposed)

    def propose(self, payload: bytes) -> tuple[int, int]:
        log_index = self.applied_index + len(self._proposed) + 1
        self._proposed.append((log_index, payload))
        return log_index, 1

    def when_applied(self, log_index: int, raft_term: int, done: Callable[[Exception | None], None]) -> None:
        if log_index <= self.applied_index:
            super().when_applied(log_index, raft_term, done)
        else:
            self._waiters.append((log_index, done))

    def catch_up(self) -> None:
        while self._proposed:
            entries, self._proposed = self._proposed, []
            self.machine.apply(entries)
            self.settle(self.applied_index)
            waiters, self._waiters = self._waiters, []
            for log_index, done in waiters:
                self.when_applied(log_index, 1, done)


class LaggingFibers(InstantFibers):
    """Lets the log catch up only when a query has to wait."""

    def __init__(self, log: LaggingLog) -> None:
        self._log = log

    def wait_for(self, begin: Callable[[Any], object], timeout_s: float | None = None) -> Any:
        def begin_and_catch_up(done: Any) -> None:
            begin(done)
            self._log.catch_up()

        return super().wait_for(begin_and_catch_up)


class LaggingWorld(SmallWorld):
    """A world in which a query's proposals are applied only while it waits, or after it has ended."""

    log: LaggingLog

    def __init__(self) -> None:
        log = LaggingLog(Machine(MemoryEngine(), index_function))
        super().__init__(log.machine, log, LaggingFibers(log))

    def apply(self, *effects: Any) -> None:
        super().apply(*effects)
        self.log.catch_up()

    def start(self, query: RqlQuery | list[Any], accepts_deferred: bool = False, **optargs: Any) -> Response:
        try:
            return super().start(query, accepts_deferred, **optargs)
        finally:
            self.log.catch_up()


@pytest.fixture
def world() -> SmallWorld:
    return LaggingWorld()


@pytest.fixture(scope="module")
def world_of_module() -> SmallWorld:
    """One world per module, for read-only and Hypothesis tests."""
    return SmallWorld()


@pytest.fixture
def run(world: SmallWorld) -> Callable[..., Any]:
    """run(query, **optargs) -> the query's value."""
    return world.run


@pytest.fixture
def table(world: SmallWorld) -> Callable[..., None]:
    """table(name, rows, primary_key="id") creates a table."""
    return world.make_table


@pytest.fixture
def failure(world: SmallWorld) -> Callable[..., tuple[str, str, list[int | str]]]:
    """failure(query, **optargs) -> (class, first line of the message, backtrace) of the query's error."""

    def find(query: RqlQuery | list[Any], **optargs: Any) -> tuple[str, str, list[int | str]]:
        with pytest.raises(ReqlError) as caught:
            world.run(query, **optargs)
        error = caught.value
        kind = "ReqlNonExistenceError" if isinstance(error, ReqlNonExistenceError) else type(error).__name__
        return kind, error.message.partition("\n")[0], list(error.path or ())

    return find
