"""Simulated clients that read and write registers, one operation at a time, and record the history."""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

from rewinddb.model.errors import ReqlOpFailedError, ReqlOpIndeterminateError, RewindError
from rewinddb.model.log.effect import Effect, Kind
from rewinddb.reql.context.responses import ATOM, DeferredResponse, Response
from tests import commit_kit
from tests.sim.linearizability import Act, Operation, Value
from tests.sim.server import SimServer

if TYPE_CHECKING:
    from tests.sim.simulation import Simulation

TABLE = 1
SET_UP: list[Effect] = [
    (Kind.CREATE_DATABASE, "db-uuid", "test"),
    (Kind.CREATE_TABLE, TABLE, "table-uuid", "db-uuid", "registers", "id", {}),
]
TIMEOUT_S = 0.8
SOFT_KEY = b"soft"  # not a register: soft writes may be lost
SOFT_WRITE_CHANCE = 0.05


class Request:
    """One operation running in a server's fiber."""

    def __init__(self, server: SimServer, operation: Operation, key: bytes, mode: str) -> None:
        self.server = server
        self.operation = operation
        self.key = key
        self.mode = mode
        self.fiber: object = None

    def perform(self) -> Value | bool | DeferredResponse:
        """Runs the operation like a driver's query: synchronously, in a fiber.

        A blind write returns a promise, as such queries do. One that reads first waits in its fiber.
        """
        act = self.operation.act
        if act is Act.READ:
            return self._read()
        replica, operation = self.server.replica, self.operation
        if act is Act.CAS:
            replica.prepare_read("single")
            if _value(replica.get_pending(TABLE, self.key)) != operation.expected:
                replica.confirm()
                return False
        effects: list[Effect] = [(Kind.PUT_ROW, TABLE, self.key, str(operation.value).encode())]
        if act is Act.WRITE:
            begin = commit_kit.promise(replica, effects, "hard")
            assert begin is not None
            return DeferredResponse(Response(ATOM, [b"true"]), begin)
        commit_kit.commit(replica, effects, "hard")
        return True

    def _read(self) -> Value:
        server = self.server
        if server.plan.follower_reads and not server.node.can_serve:
            _check_read_index(server)
            server.fibers.wait_for(partial(server.node.follower_reads.confirm, needs_quorum=self.mode == "majority"))
        else:
            server.replica.prepare_get(self.mode, TABLE, self.key)
        return _value(server.machine.store.get(TABLE, self.key))


def _check_read_index(server: SimServer) -> None:
    """Checks the core's ReadIndex, with which a new member waits until it has caught up."""
    newest = max(one.node.applied_index for one in (server, *server.others()))

    def check(error: Exception | None) -> None:
        if error is None and server.node.applied_index < newest:
            server.world.fail(f"server {server.id} gets a read index before entry {newest}, which was applied")

    server.node.read_index(check)


def _value(row: bytes | None) -> Value:
    return None if row is None else int(row)


class Client:
    """A client that sends each operation to the presumed leader and waits for the result."""

    def __init__(self, simulation: Simulation, name: str) -> None:
        self._simulation = simulation
        self._world = simulation.world
        self.name = name
        self._believed_leader = 0
        self._loyalty = self._world.rng.choice([0.3, 0.6, 0.95])

    def work(self) -> None:
        """Runs operations one after another until the workload ends."""
        simulation, world = self._simulation, self._world
        if not simulation.is_busy:
            return
        rng = world.rng
        leader = simulation.leader()
        if leader is not None and simulation.plan.follower_reads and world.chance(SOFT_WRITE_CHANCE):
            leader.clock.arrive("clients", self._write_soft, leader)
        key = rng.randrange(simulation.plan.keys)
        act = rng.choice([Act.READ, Act.READ, Act.WRITE, Act.CAS])
        operation = Operation(act, 0.0, client=self.name)
        if act is not Act.READ:
            operation.value = simulation.new_value()
        if act is Act.CAS:
            operation.expected = rng.choice(simulation.recent_values(key))
        self.send(operation, key, self._work_later)

    def _write_soft(self, leader: SimServer) -> None:
        """Proposes a soft write without waiting for it, and at once reads it on every follower."""
        value = self._simulation.new_value()
        if not leader.node.can_serve and TABLE not in leader.machine.catalog.tables:
            return  # just elected, and still applying its log; the evaluator would hold the query
        try:
            commit_kit.commit(leader.replica, [(Kind.PUT_ROW, TABLE, SOFT_KEY, b"%d" % value)], "soft")
        except RewindError:
            return
        for server in leader.others():
            check = partial(self._check_soft_write, server, leader.node.core.raft_term, value)
            server.clock.arrive("clients", server.node.follower_reads.confirm, check)

    def _check_soft_write(self, server: SimServer, raft_term: int, value: int, error: Exception | None) -> None:
        """A read must see the write or a later one, unless it was lost with its leader."""
        if error is None and server.node.core.raft_term == raft_term:
            found = _value(server.machine.store.get(TABLE, SOFT_KEY)) or 0
            if found < value:
                self._world.fail(f"server {server.id} reads {found} after the soft write of {value}")

    def _work_later(self) -> None:
        self._world.after(self._world.rng.expovariate(25.0), self.work)

    def read_everywhere(self, key: int) -> None:
        """Reads from every server directly after a write: any that answers must return the acknowledged value."""
        for server in self._simulation.running():
            self.send(Operation(Act.READ, 0.0, client=f"{self.name}, probing"), key, lambda: None, server=server)

    def _choose_server(self) -> SimServer | None:
        servers = self._simulation.running()
        believed = [server for server in servers if server.id == self._believed_leader]
        if believed and self._world.chance(self._loyalty):
            return believed[0]
        return self._world.rng.choice(servers) if servers else None

    def send(
        self,
        operation: Operation,
        key: int,
        then: Callable[[], None],
        mode: str | None = None,
        server: SimServer | None = None,
    ) -> None:
        """Sends an operation to a server. `then` is called when it completes or times out."""
        simulation, world = self._simulation, self._world
        server = server or self._choose_server()
        if server is None:
            world.after(0.2, then)
            return
        mode = mode or world.rng.choice(["majority", "single"])
        operation.called = world.now
        call = _Call(simulation, self, operation, key, then)
        request = Request(server, operation, b"r%d" % key, mode)
        world.after(world.rng.uniform(0.0002, 0.004), call.reach, request)
        world.after(TIMEOUT_S, call.give_up)

    def learn(self, server: SimServer, has_failed: bool) -> None:
        if has_failed:
            self._believed_leader = (server.node.leader_id or 0) if server.is_running else 0
        else:
            self._believed_leader = server.id


class _Call:
    """An operation in progress."""

    def __init__(
        self, simulation: Simulation, client: Client, operation: Operation, key: int, then: Callable[[], None]
    ) -> None:
        self._simulation = simulation
        self._client = client
        self._operation = operation
        self._key = key
        self._then: Callable[[], None] | None = then
        self._arrived = False

    def reach(self, request: Request) -> None:
        """Delivers the operation if the server is running. A paused server handles it later."""
        if request.server.is_running:
            request.server.clock.arrive("clients", self._arrive, request)
        else:
            self._end()

    def _arrive(self, request: Request) -> None:
        if self._then is None or not request.server.is_running:
            self._end()
            return
        self._arrived = True
        self._simulation.history(self._key).append(self._operation)
        self._operation.client += f" at server {request.server.id}"
        if self._operation.act is Act.READ:
            self._operation.client += f" ({request.mode})"
        request.server.fibers.run(Request.perform, request, self._begun)

    def _begun(self, request: Request, result: Any, error: BaseException | None) -> None:
        if type(result) is DeferredResponse:
            request.server.fibers.promise(
                request,
                result,
                lambda _item, promised, error: self._answer(request.server, promised is not None, error),
            )
        else:
            self._answer(request.server, result, error)

    def _answer(self, server: SimServer, result: Value | bool, error: BaseException | None) -> None:
        world = self._simulation.world
        if error is not None and not isinstance(error, ReqlOpFailedError | ReqlOpIndeterminateError):
            world.fail(f"an operation ends with {error!r}", error if isinstance(error, Exception) else None)
        world.after(world.rng.uniform(0.0002, 0.004), self._on_result, server, result, error)

    def _on_result(self, server: SimServer, result: Value | bool, error: BaseException | None) -> None:
        if self._then is None:
            return
        self._client.learn(server, error is not None)
        operation = self._operation
        if error is None:
            operation.result = result
            operation.returned = self._simulation.world.now
            self._simulation.note_value(self._key, operation)
            if operation.act is not Act.READ and result and self._simulation.world.chance(0.3):
                self._client.read_everywhere(self._key)
        elif isinstance(error, ReqlOpFailedError):
            self._forget(operation)
        self._end()

    def _forget(self, operation: Operation) -> None:
        """Removes an operation that definitely failed from the history."""
        history = self._simulation.history(self._key)
        at = len(history) - 1
        while history[at] is not operation:
            at -= 1
        del history[at]

    def give_up(self) -> None:
        """Times out, leaving the outcome unknown."""
        if self._then is not None:
            self._client.learn(self._simulation.any_server(), has_failed=True)
            self._operation.returned = inf
            self._end()

    def _end(self) -> None:
        then, self._then = self._then, None
        if then is not None:
            then()
