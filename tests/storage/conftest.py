"""Fixtures that run a test on each engine."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from rewinddb.storage.engine import Engine
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.memory_engine import MemoryEngine
from tests.storage.storage_log import NEW_DATABASE, SMALL, AppliedLog, index_function, new_table


@pytest.fixture(params=["memory", "rocks"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    made: Engine = MemoryEngine() if request.param == "memory" else RocksEngine(tmp_path / "db", SMALL)
    yield made
    made.close()


@pytest.fixture
def log(engine: Engine) -> AppliedLog:
    machine = Machine(engine, index_function)
    made = AppliedLog(machine)
    made.add(NEW_DATABASE, new_table(1))
    return made
