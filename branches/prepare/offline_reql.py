"""Runs ReQL directly on a storage directory that no server has open. Writes are applied at once, without a log.

Durability is not needed: if the process dies, the directory is discarded.
"""

import os
import random
import time
from collections.abc import Callable
from time import thread_time
from typing import Any, Final
from uuid import uuid4

import orjson

from rewinddb.branches.prepare.audit import WriteAudit
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.operating_system.os_calls import monotonic_seconds, wall_seconds
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.data import Data
from rewinddb.reql.context.disk import NO_DISK
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.no_fibers import NoFiber
from rewinddb.reql.context.permissions import ADMIN, PermissionsCache
from rewinddb.reql.context.query_stats import NO_STATS
from rewinddb.reql.context.responses import ATOM, DoneCallback, QueryContext, Response
from rewinddb.reql.context.traffic import TableCounters
from rewinddb.reql.execution.evaluator import ReqlEvaluator
from rewinddb.reql.runtime.values import Func
from rewinddb.reql.syntax.ids import Term
from rewinddb.server import VERSION
from rewinddb.server.data.replica import Replica
from rewinddb.server.data.unique_builds import unfinished_builds
from rewinddb.server.system_tables import ServerInfo, SystemTables
from rewinddb.storage.machine import Machine
from rewinddb.storage.pending_writes import PendingWrites

NO_ADDRESS: Final = ("127.0.0.1", 0)


class ImmediateLog:
    """The `ReplicatedLog` port: an entry is applied as soon as it is proposed."""

    can_serve = accepts_proposals = commits_alone = True

    def __init__(self, machine: Machine, pending: PendingWrites) -> None:
        self._machine = machine
        self._pending = pending

    @property
    def last_index(self) -> int:
        return self._machine.applied_index

    @property
    def applied_index(self) -> int:
        return self._machine.applied_index

    def can_read(self, log_index: int = 0) -> bool:
        return True

    def propose(self, payload: bytes) -> tuple[int, int]:
        log_index = self._machine.applied_index + 1
        self._machine.apply([(log_index, payload)])
        return log_index, 1

    def before_iteration(self, call: Callable[[], object]) -> None:
        call()

    def when_applied(self, log_index: int, raft_term: int, done: Callable[[Exception | None], None]) -> None:
        self._pending.settle(log_index)
        done(None)

    def read_index(self, done: Callable[[Exception | None], None]) -> None:
        done(None)


class InlineFibers(NoFiber):
    """Allows waiting for operations that complete immediately, as those of `ImmediateLog` do."""

    def wait_for(self, begin: Callable[[DoneCallback], object], timeout_s: float | None = None) -> Any:
        answers: list[tuple[BaseException | None, Any]] = []
        begin(lambda error=None, value=None: answers.append((error, value)))
        if not answers:
            return self.wait(None)
        error, value = answers[0]
        if error is not None:
            raise error
        return value


class OfflineWorld:
    """The `World` port."""

    feeds = http = javascript = threads = None
    disk = NO_DISK
    runs_write_hooks = False
    plans_filters = True
    query_stats = NO_STATS
    server_name = cluster_id = ""
    array_limit = 100_000
    durability = "soft"
    now_s = staticmethod(wall_seconds)
    seconds = staticmethod(monotonic_seconds)
    cpu_seconds = staticmethod(thread_time)

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._fibers: Any = InlineFibers(lambda: ReqlOpFailedError("This cannot be done while a branch is prepared."))
        pending = PendingWrites(machine.store)
        log: Any = ImmediateLog(machine, pending)
        self.data: Data = Replica(
            log,
            machine.store,
            pending,
            self._fibers,
            lambda: round(1000 * time.time()),
            require_feature=lambda feature: None,  # a branch is a single server of this version
        )
        self.server_uuid = str(uuid4())
        self.system: Any = SystemTables(
            ServerInfo(self.server_uuid, "", "", VERSION, os.getpid(), (), time.time(), 0.0)
        )
        self.permissions = PermissionsCache(self)
        self._rng = random.SystemRandom()
        self._traffic = TableCounters()

    def run(self, query: Any, audit: WriteAudit | None = None) -> Any:
        """Returns the answer to a raw query, or the number of items if that is a stream. Raises ReqlError."""
        while self._machine.build_step():  # the query may use any index
            pass
        context = QueryContext(ADMIN, NO_ADDRESS, 0, self._fibers)
        evaluator = ReqlEvaluator(self, Compiler if audit is None else audit.compiler)
        answer = evaluator.start(orjson.dumps([1, query, {}]), context)
        assert isinstance(answer, Response)
        if answer.kind == ATOM:
            return orjson.loads(answer.items[0])
        if audit is not None:
            audit.is_stream = True
        count = len(answer.items)
        while answer.cursor is not None:
            answer = answer.cursor.next_batch()
            count += len(answer.items)
        return count

    def function(self, raw: Any, parent: Term = Term.MAP) -> Func:
        """Returns the value of a raw FUNC term, compiled as the second argument of `parent`. Raises ReqlError."""
        compiler = Compiler()
        node = compiler.child(raw, (), parent, first=False, literal_ok=parent is Term.UPDATE)
        function = node.run(Env(self, self._fibers, ADMIN, compiler.slot_count))
        assert isinstance(function, Func)
        return function

    def random(self) -> random.Random:
        return self._rng

    def new_uuid(self) -> str:
        return str(uuid4())

    def traffic(self, table_id: int) -> TableCounters:
        return self._traffic

    def noted_time_s(self, env: Env) -> float:
        return self.now_s()  # no client receives it

    def pause(self, env: Env, seconds: float) -> None:
        while self._machine.build_step():  # a query can only be waiting for an index
            pass
        for table_id, index_id in unfinished_builds(self._machine.catalog):  # no leader is there to resume them
            self.data.writer.admin.finish_unique(table_id, index_id, env.query, lambda seconds: None, may_read=True)

    def data_at(self, env: Env, view: str) -> Any:
        raise ReqlOpFailedError(f"View `{view}` does not exist.")

    def past_data(self, env: Env, at: Any) -> Any:
        raise ReqlOpFailedError("Time-travel queries are not available while a branch is being prepared.")
