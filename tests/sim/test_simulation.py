"""Histories of whole servers. `python -m tests.sim --seeds N` runs more of them, `--seed N` replays one."""

import gc
import os
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from tests.sim import command
from tests.sim.plan import COMING_AND_GOING, REFILLS, Plan, plan_of
from tests.sim.simulation import LEAVE_AFTER_S, run_seed
from tests.sim.world import Planned, World

SEEDS = range(1, 1 + int(os.environ.get("REWINDDB_SIM_SEEDS", "12")))


@pytest.mark.parametrize("seed", SEEDS)
def test_history_satisfies_invariants(seed: int) -> None:
    outcome = run_seed(seed)
    assert not outcome.violation, f"{outcome.violation}\nreplay: {outcome.command}"


@pytest.mark.slow
def test_history_satisfies_invariants_with_refills() -> None:
    plan, refills = Plan(fault_every_s=0.4, faults=(*REFILLS, *COMING_AND_GOING, "power_cut", "weather")), 0
    for seed in SEEDS:
        outcome = run_seed(seed, plan)
        assert not outcome.violation, seed
        refills += sum("is refilled" in line for line in outcome.lines)
    assert refills >= len(SEEDS) / 2


@pytest.mark.slow
def test_history_satisfies_invariants_when_snapshots_hit_full_disk() -> None:
    far_behind = Plan(
        keep_entries=5,
        flush_bytes=2 << 10,
        flush_s=1.0,
        segment_bytes=8 << 10,
        failed_installs=0.5,
        follower_reads=False,
        fault_every_s=1.0,
        faults=("kill", "isolate_leader", "partition"),
    )
    outcomes = [run_seed(seed, far_behind) for seed in (1, 2)]
    assert [outcome.violation for outcome in outcomes] == ["", ""]
    assert sum("no room for a snapshot" in line for outcome in outcomes for line in outcome.lines) > 1


@pytest.mark.slow
@pytest.mark.repeated
def test_histories_cover_faults_and_elections() -> None:
    """Elections, operations, state comparisons and most kinds of faults actually occur."""
    outcomes = [run_seed(seed) for seed in (1, 2, 3, 4, 5, 6)]
    assert sum(outcome.elections for outcome in outcomes) > 12
    assert sum(outcome.operations for outcome in outcomes) > 1000
    assert sum(outcome.states_compared for outcome in outcomes) > 500
    assert len({fault for outcome in outcomes for fault in outcome.faults}) > 8


@pytest.mark.slow
def test_a_joint_configuration_at_the_end_is_left_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Repeated requests to leave it would keep changing the membership forever."""
    planned = []
    after = World.after

    def note(world: World, delay: float, call: Callable[..., object], *arguments: Any) -> Planned:
        if delay == LEAVE_AFTER_S:
            planned.append(call)
        return after(world, delay, call, *arguments)

    monkeypatch.setattr(World, "after", note)
    for seed in (117, *range(101, 400)):  # few histories end this way
        assert not run_seed(seed).violation
        if planned:
            break
    assert 1 <= len(planned) <= 2


@pytest.mark.slow
def test_history_is_deterministic() -> None:
    """Also in another process, with a different string hash seed."""
    here = run_seed(5)
    program = "from tests.sim.simulation import run_seed; print(run_seed(5).digest, end='')"
    for hash_seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": "."}
        there = subprocess.run(
            [sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True
        )
        assert there.stdout == here.digest


@pytest.mark.slow
@pytest.mark.repeated
def test_different_seeds_give_different_histories() -> None:
    assert len({run_seed(seed).digest for seed in (1, 2, 3)}) == 3
    assert len({plan_of(seed) for seed in range(50)}) > 40


@pytest.mark.slow
def test_failure_prints_replay_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["--seed", "1", "--tail", "5"]) == 0
    output = capsys.readouterr().out
    assert "seed 1: held" in output
    assert command.main(["--seeds", "1", "--start", "2"]) == 0
    assert "1 histories held, 0 failed" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.repeated
def test_parallel_run_matches_serial_run() -> None:
    counts = []
    for jobs in ("1", "2"):
        arguments = [sys.executable, "-m", "tests.sim", "--seeds", "3", "--start", "2", "--jobs", jobs]
        counts.append(subprocess.check_output(arguments, text=True).rpartition(",")[0])
    assert counts[0] == counts[1]
    assert "3 histories held, 0 failed" in counts[0]


@pytest.mark.slow
def test_history_leaks_no_memory() -> None:
    """Otherwise long runs exhaust memory, since blocked fibers are not garbage collected."""
    run_seed(1)
    gc.collect()
    before = len(gc.get_objects())
    for seed in (4, 12):
        run_seed(seed)
    gc.collect()
    assert len(gc.get_objects()) < before + 1000
