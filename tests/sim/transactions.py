"""Histories of atomic queries under faults, checked for strict serializability against the committed log.

Clients run random ReQL programs on the real evaluator, atomically or as plain single-row writes. Queries are suspended
at random, also within reads of the store. Every program that writes stamps its rows with its own number, so the log
shows where it took effect. The checker then runs the programs one at a time on a dictionary, in log order:

- A program that wrote must produce exactly its effects and its answer from the state just before them.
- Any other answer must match a state that was current at some time between the request and the response.
- A program that was acknowledged has taken effect, and one that failed definitely has not.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

import orjson
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlOpFailedError, ReqlOpIndeterminateError, ReqlResourceLimitError, ReqlUserError
from rewinddb.model.log.effect import PUT_ROW, Kind, decode
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.reql.context.responses import QueryContext
from rewinddb.reql.execution.evaluator import ReqlEvaluator
from rewinddb.reql.syntax.ids import Term
from tests.reql.conftest import SmallWorld
from tests.sim.clients import SET_UP, TIMEOUT_S
from tests.sim.server import SimServer
from tests.sim.simulation import SETTLE_S, Simulation
from tests.sim.world import Violation

KEYS = 6  # per table
VALUES = 4
SUSPEND_CHANCE = 0.15
TABLES = {11: "a", 13: "b"}  # by ID; the ID of the index `n` follows
BY_N = {"function": [Term.FUNC, [[Term.MAKE_ARRAY, [1]], [Term.BRACKET, [[Term.VAR, [1]], "n"]]]], "multi": False}
REFUSED = "refused"

State = dict[tuple[str, int], dict[str, int]]
"""Rows by table name and key."""

Step = tuple[Any, Callable[[State], Any]]
"""A ReQL term and its model, which returns the same value and may change the state."""


def random_read(rng: Random) -> Step:
    """A read by key, range, index or count, whose result is a number."""
    name, key, n = rng.choice("ab"), rng.randrange(KEYS), rng.randrange(VALUES)
    table, keys = r.table(name), (key, key + 1)

    def rows(state: State) -> list[dict[str, int]]:
        return [row for (of, _), row in state.items() if of == name]

    steps: list[Step] = [
        (table.get(key)["by"].default(0), lambda state: state.get((name, key), {}).get("by", 0)),
        (table.count(), lambda state: len(rows(state))),
        (
            table.between(key, key + 2).sum("by"),
            lambda s: sum(row["by"] for row in rows(s) if row["id"] in keys),
        ),
        (table.get_all(n, index="n").count(), lambda state: sum(row["n"] == n for row in rows(state))),
        (table.get_all(n, index="n").sum("by"), lambda state: sum(row["by"] for row in rows(state) if row["n"] == n)),
    ]
    return rng.choice(steps)


def random_write(rng: Random, number: int, kinds: int = 4) -> Step:
    """A write that stamps rows with `number`. The first kind always writes a row, the second at most one."""
    name, key, n = rng.choice("ab"), rng.randrange(KEYS), rng.randrange(VALUES)
    table, new = r.table(name), {"id": key, "n": n, "by": number}

    def rotate(row: Any) -> Any:
        return {"n": (row["n"] + 1) % VALUES, "by": number}

    def update(state: State, matches: Callable[[dict[str, int]], bool]) -> None:
        state.update({at: row | rotate(row) for at, row in state.items() if at[0] == name and matches(row)})

    steps: list[Step] = [
        (table.insert(new, conflict="replace"), lambda state: state.update({(name, key): new})),
        (table.get(key).update(rotate), lambda state: update(state, lambda row: row["id"] == key)),
        (table.get(key).delete(), lambda state: state.pop((name, key), None)),
        (table.get_all(n, index="n").update(rotate), lambda state: update(state, lambda row: row["n"] == n)),
    ]
    term, model = rng.choice(steps[:kinds])
    return term.do(lambda _: 0), lambda state: (model(state), 0)[1]


@dataclass
class Program:
    """One query and what its client observed.

    Attributes:
        refuses: It ends with an error if its first step yields an even number.
        oldest, newest: The bounds of the log index at which it must appear to have run.
        answer: None while its outcome is unknown.
    """

    number: int
    steps: list[Step]
    is_atomic: bool
    refuses: bool = False
    oldest: int = 0
    newest: int = 0
    answer: Any = None
    has_failed: bool = False
    fiber: Any = field(default=None, repr=False)

    @classmethod
    def random(cls, rng: Random, number: int) -> Program:
        kind = rng.random()
        if kind < 0.25:
            return cls(number, [random_write(rng, number, kinds=2)], is_atomic=False)
        steps = [random_read(rng) for _ in range(rng.randint(1, 3))]
        if kind < 0.45:
            return cls(number, steps, is_atomic=True)
        steps += [random_write(rng, number) for _ in range(rng.randint(0, 2))]
        steps += [random_read(rng), random_write(rng, number, kinds=1)]  # its stamp identifies the entry
        return cls(number, steps, is_atomic=True, refuses=rng.random() < 0.2)

    def body(self) -> bytes:
        query = r.expr([term for term, _ in self.steps])
        if self.refuses:
            query = query.do(lambda values: r.branch(values[0] % 2 == 0, r.error(REFUSED), values))
        return ReQLEncoder().encode([1, query, {"atomic": self.is_atomic}]).encode()

    def run_alone(self, state: State) -> tuple[Any, State]:
        """Returns the answer and the next state."""
        after = dict(state)
        values = [model(after) for _, model in self.steps]
        return (REFUSED, state) if self.refuses and values[0] % 2 == 0 else (values, after)


class QueryServer(SimServer):
    """A server with an evaluator and secondary indexes, whose queries take random time."""

    def _build_state(self) -> None:
        super()._build_state()
        self.machine.index_function = index_function
        while self.machine.build_step():
            pass

    def _build_queries(self) -> None:
        super()._build_queries()
        fibers, store, get = self.fibers, self.machine.store, self.machine.store.get

        def suspend() -> None:
            if fibers.current is not None and self.world.chance(SUSPEND_CHANCE):
                fibers.sleep(self.world.rng.expovariate(200.0))

        def slow_get(table_id: int, key: bytes) -> bytes | None:
            if fibers.current is not None and getattr(fibers.current.item, "is_atomic", False):
                suspend()
            return get(table_id, key)

        fibers.maybe_yield, store.get = suspend, slow_get  # type: ignore[method-assign]
        services = SmallWorld()
        services.data = self.replica
        self.evaluator = ReqlEvaluator(services)

    def apply(self, entries: Any) -> None:
        super().apply(entries)
        while self.machine.build_step():  # at once, so that equal log indexes mean equal states
            pass

    def execute(self, program: Program) -> Any:
        self.replica.writers.discard(self.fibers.current)
        if not self.node.can_serve:
            raise ReqlOpFailedError("not the leader")
        response = self.evaluator.start(program.body(), QueryContext("admin", ("", 0), 0, self.fibers))
        return orjson.loads(response.items[0])  # type: ignore[union-attr]


class TransactionSimulation(Simulation):
    """Adds clients that run programs to the registers' clients."""

    server_class = QueryServer
    set_up = (
        *SET_UP,
        *((Kind.CREATE_TABLE, table_id, name, "db-uuid", name, "id", {}) for table_id, name in TABLES.items()),
        *((Kind.CREATE_INDEX, table_id, table_id + 1, "n", BY_N) for table_id in TABLES),
    )

    def _live(self) -> None:
        self.programs: list[Program] = []
        self._acknowledged_index = 0
        for _ in range(self.plan.clients):
            self.world.after(self.world.rng.random(), self._send_program)
        super()._live()
        if not self.world.run_until(self._has_atomic_answer, SETTLE_S) and self._can_elect():
            raise Violation(f"no atomic query is answered {SETTLE_S:.0f} s after the cluster has settled")
        check_serializable(self.programs, self.checkers.committed_payloads())

    def _has_atomic_answer(self) -> bool:
        return any(program.is_atomic and program.answer for program in self.programs)

    def _send_program(self) -> None:
        if not self.is_busy and self._has_atomic_answer():  # faults can prevent a quorum until they are repaired
            return
        world, leader = self.world, self.leader()
        server: Any = leader if leader is not None and world.chance(0.8) else self.any_server()
        timeout = world.after(TIMEOUT_S, self._send_program)
        if not server.is_running or not server.machine.catalog.tables:
            return
        program = Program.random(world.rng, len(self.programs) + 1)
        program.oldest = self._acknowledged_index
        self.programs.append(program)

        def done(program: Program, answer: Any, error: Any) -> None:
            program.newest = server.node.applied_index
            if error is None or isinstance(error, ReqlUserError):
                program.answer = REFUSED if error else answer
                self._acknowledged_index = max(self._acknowledged_index, program.newest)
            elif isinstance(error, ReqlOpFailedError | ReqlResourceLimitError):  # a pause can exceed the time limit
                program.has_failed = True
            elif not isinstance(error, ReqlOpIndeterminateError):
                world.fail(f"program {program.number} ends with {error!r}")
            if timeout.active():
                timeout.cancel()
                world.after(world.rng.expovariate(25.0), self._send_program)

        server.clock.arrive("programs", lambda: server.fibers.run(server.execute, program, done))


def check_serializable(programs: list[Program], payloads: list[bytes]) -> None:
    """Raises Violation unless the programs agree with the committed log, whose first entry has the index 1."""
    states: list[State] = [{}]
    committed: set[int] = set()
    for log_index, payload in enumerate(payloads, 1):
        state = states[-1]
        for number, changes in _changes_by_program(payload):
            program = programs[number - 1]
            answer, expected = program.run_alone(state)
            state = {at: row for at, row in (state | changes).items() if row is not None}
            if state != expected or program.answer not in (None, answer):
                raise Violation(f"program {number} is not serializable at {log_index}: {program.answer}, not {answer}")
            if program.has_failed or number in committed or log_index <= program.oldest:
                raise Violation(f"program {number} must not have taken effect at {log_index}")
            committed.add(number)
        states.append(state)
    for program in programs:
        if program.answer is not None and program.number not in committed:
            window = states[program.oldest : program.newest + 1]
            if not any(program.run_alone(state) == (program.answer, state) for state in window):
                raise Violation(f"program {program.number} answered {program.answer}, which no state explains")


def _changes_by_program(payload: bytes) -> list[tuple[int, dict[Any, Any]]]:
    """Splits an entry at its origin marks, since single-row writes share entries."""
    parts: list[dict[Any, Any]] = []
    for effect in decode(payload).effects if payload else ():
        if effect[1] in TABLES and effect[0] in (PUT_ROW, Kind.DELETE_ROW):
            row = orjson.loads(effect[3]) if effect[0] == PUT_ROW else None
            if len(effect) > (3 if row is None else 4):
                parts.append({})
            parts[-1][TABLES[effect[1]], key_from_bytes(effect[2])] = row
    return [(next(row["by"] for row in part.values() if row), part) for part in parts]
