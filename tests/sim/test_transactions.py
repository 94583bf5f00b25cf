"""Atomic queries are strictly serializable under faults. `python -m tests.sim --atomic --seeds N` runs more."""

from copy import replace

import pytest

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.server.data.log_snapshot import LogSnapshot
from rewinddb.server.data.read_set import ReadSet
from rewinddb.server.data.replica import Replica
from tests.sim.plan import Plan, plan_of
from tests.sim.simulation import run_seed
from tests.sim.transactions import QueryServer, TransactionSimulation

CONTENDED = Plan(clients=8, keys=1, busy_s=4.0, fault_every_s=1.0, faults=("isolate_leader", "transfer", "slow_disk"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 7))
def test_history_is_serializable(seed):
    simulation = TransactionSimulation(seed, replace(plan_of(seed), busy_s=6.0))
    assert not simulation.run().violation


@pytest.mark.slow
def test_history_without_an_atomic_answer_is_a_violation(monkeypatch):
    def refuse(server, program):
        raise ReqlOpFailedError("refused")

    monkeypatch.setattr(QueryServer, "execute", refuse)
    plan = replace(CONTENDED, servers=1, clients=1, busy_s=1.0)
    assert "no atomic query is answered" in run_seed(1, plan, TransactionSimulation).violation


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "method"),
    [(ReadSet, "add_key"), (ReadSet, "add_range"), (ReadSet, "add_count"), (Replica, "confirm"), (LogSnapshot, "get")],
)
def test_checker_notices_a_missing_step(owner, method, monkeypatch):
    def read_latest(snapshot, table_id, key):
        return snapshot._pending.get(table_id, key)

    monkeypatch.setattr(owner, method, read_latest if owner is LogSnapshot else lambda *arguments: None)
    assert any("program" in run_seed(seed, CONTENDED, TransactionSimulation).violation for seed in range(1, 6))
