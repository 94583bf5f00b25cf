"""When suspected damage is checked again."""

from unittest.mock import MagicMock

import pytest
from twisted.internet.task import Clock

from rewinddb.model.errors import StorageDamaged
from rewinddb.server.integrity.check import CheckResult
from rewinddb.server.integrity.health import StorageHealth
from rewinddb.server.jobs.sleeper import Sleeper

HUNG_S = 30


@pytest.mark.parametrize(("paused_s", "rechecked_s"), [(0, 32), (99, 100), (None, 330)])
def test_slow_check_postpones_the_next_only_while_the_node_applies_its_log(paused_s, rechecked_s):
    """A volume hangs before it fails the first check, and works afterwards."""
    clock, server, runner, began_s = Clock(), MagicMock(), MagicMock(), []
    server.launcher.seconds, server.node.damage, runner.sleep = clock.seconds, None, Sleeper(clock).sleep
    health = StorageHealth(server, MagicMock(damage=None), runner, MagicMock(), lambda: None)
    failure = StorageDamaged("Input/output error", "", "000012.sst")

    async def check(only_files):
        began_s.append(clock.seconds())
        if len(began_s) == 1:
            await runner.sleep(HUNG_S)
            raise OSError("Input/output error")
        return CheckResult()

    health.check = check
    health.suspect(failure.file)
    for second in range(400):
        if second == paused_s:
            server.node.damage = failure
        clock.advance(second - clock.seconds())
    assert began_s == [0, rechecked_s]
    assert health.passed_failure is server.node.damage
