"""After a process is killed while applying, replaying the log restores the same state."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from rewinddb.model.log.effect import Effect, Kind, encode
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.memory_engine import MemoryEngine
from tests.state_hash import state_hash
from tests.storage.scans import index_entries
from tests.storage.storage_log import SMALL, delete, index_function, new_index, new_table, put

ENTRIES = 6_000


def history(seed: int) -> list[tuple[int, bytes]]:
    """A deterministic log for the seed."""
    rng = Random(seed)
    first: list[Effect] = [(Kind.CREATE_DATABASE, "db-1", "test"), new_table(1), new_table(2), new_index(1, 3, "n")]
    log = [(1, encode(first, 1))]
    for index in range(2, ENTRIES):
        effects: list[Effect] = []
        for _ in range(rng.choice((1, 1, 1, 3, 40))):
            table, key = rng.randint(1, 2), b"%05d" % rng.randrange(3000)
            if rng.random() < 0.2:
                effects.append(delete(table, key))
            else:
                effects.append(put(table, key, id=key.decode(), n=rng.randrange(50), text="x" * rng.randrange(200)))
        if rng.random() < 0.001:
            effects += [(Kind.DROP_INDEX, 1, index - 1), (Kind.DROP_TABLE, 2), new_table(2)]
        log.append((index, encode(effects, index)))
    return log


def child(directory: str, seed: str) -> None:
    """Applies the whole history, with flushes and index builds in between, and reports progress."""
    machine = Machine(RocksEngine(Path(directory), SMALL), index_function)
    log = history(int(seed))
    for start in range(0, ENTRIES, 20):
        machine.apply(log[start : start + 20])
        machine.build_step(0.001)
        if start % 500 == 0:
            machine.flush()
        sys.stdout.write(f"{machine.applied_index}\n")
        sys.stdout.flush()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_kill_and_replay(tmp_path: Path, seed: int) -> None:
    code = f"from tests.laws.test_kill_and_replay import child; child({str(tmp_path / 'db')!r}, '{seed}')"
    root = {"PYTHONPATH": str(Path(__file__).parents[2])}
    process = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, env=os.environ | root)
    assert process.stdout is not None
    reached = 0
    kill_at = Random(seed).randrange(500, 4_000)
    while reached < kill_at:
        reached = int(process.stdout.readline())
    process.send_signal(signal.SIGKILL)
    process.wait()
    process.stdout.close()

    log = history(seed)
    engine = RocksEngine(tmp_path / "db", SMALL)
    machine = Machine(engine, index_function)
    assert 0 < machine.applied_index <= reached + 100
    whole = Machine(MemoryEngine(), index_function)
    whole.apply(log[: machine.applied_index])
    assert state_hash(machine.store) == state_hash(whole.store)
    assert [machine.store.count(table) for table in (1, 2)] == [whole.store.count(table) for table in (1, 2)]

    end = kill_at + 1_000
    machine.apply(log[:end])
    whole.apply(log[:end])
    for one in (machine, whole):
        while one.build_step(1.0):
            pass
    assert state_hash(machine.store) == state_hash(whole.store)
    assert list(index_entries(machine.store, 3)) == list(index_entries(whole.store, 3))
    assert [machine.store.count(table) for table in (1, 2)] == [len(list(whole.store.scan(table))) for table in (1, 2)]
    engine.close()
