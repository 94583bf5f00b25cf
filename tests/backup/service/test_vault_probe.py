"""A silent worker is killed only if its vault does not respond to a probe either."""

import pytest

from rewinddb.backup.service.vault_probe import kill_if_vault_hangs
from rewinddb.backup.vault_requests import ListVault
from tests.backup.service.kit import ScriptedServer, outcome_of


def watched_worker():
    server = ScriptedServer()
    server.add_vault()
    worker = server.context.launcher.start(ListVault(vault=server.vault().ref))
    outcome_of(worker.done)
    kill_if_vault_hangs(server.context.launcher, worker, server.vault().ref)
    return server, worker


def test_slow_start_of_the_probe_does_not_count():
    server, worker = watched_worker()
    for second in range(1, 60):
        server.advance(1)
        if second == 40:
            server.workers[-1].report(None)
        assert worker.is_killed == (second >= 55)


@pytest.mark.parametrize("sign_of_life", [None, "response", "error", "output"])
def test_worker_is_killed_after_twenty_seconds_without_a_sign_of_life(sign_of_life):
    server, worker = watched_worker()
    for second in range(1, 60):
        server.advance(1)
        if (probe := server.workers[-1]) is not worker:
            probe.report(None)
        assert worker.is_killed == (sign_of_life is None and second >= 20)
        if second % 15 == 0:
            if sign_of_life == "response":
                server.workers[-1].done.callback(None)
            elif sign_of_life == "error":
                server.workers[-1].fail("Access denied")
            elif sign_of_life == "output":
                worker.last_output_s = second
    worker.kill("The job was cancelled.")
    server.advance(1)
    assert all(one.done.called for one in server.workers) and not server.clock.getDelayedCalls()
