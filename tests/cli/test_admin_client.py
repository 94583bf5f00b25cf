"""Ctrl-C reports a job as cancelled only if it was."""

import pytest
from rethinkdb import r

from rewinddb.cli.admin_client import AdminClient
from rewinddb.cli.system_tables import RESTORES
from rewinddb.model.errors import ToolFailed
from tests.backup.service.conftest import world  # noqa: F401  (a fixture)


@pytest.mark.parametrize("is_in_time", [True, False])
def test_interrupt_cancels_only_a_job_without_effect(world, is_in_time):  # noqa: F811
    world.ask(r.table_create("t"))
    client, interrupts = AdminClient.__new__(AdminClient), [KeyboardInterrupt]
    client.run = lambda query, action="": world.ask(query)
    wait = client._wait_for_job

    def interrupted_wait(table, job_id, *how):
        if not is_in_time:
            world.until(lambda: client.row(table, job_id)["finished"])
        if interrupts:
            raise interrupts.pop()
        return wait(table, job_id, *how)

    client._wait_for_job = interrupted_wait
    request = {"to": "latest", "as": {"test.t": "test.copy"}}
    if is_in_time:
        with pytest.raises(ToolFailed, match="Cancelled"):
            client.run_job(RESTORES, request, "", quiet=True)
    else:
        assert client.run_job(RESTORES, request, "", quiet=True)["state"] == "successful"
    world.until(lambda: world.history_service.restore_queue.running is None)
    assert ("copy" in world.ask(r.table_list())) != is_in_time
