"""A restore that has changed data is reported as successful, however late it is cancelled."""

import pytest
from rethinkdb import r

from rewinddb.model.errors import RewindError
from rewinddb.model.values.keys import primary_key_bytes


@pytest.mark.parametrize("scope", [{"replace": True}, {"keys": [1]}], ids=["table", "document"])
def test_cancellation_after_the_commit_does_not_fail_the_restore(world, monkeypatch, scope):
    world.ask(r.table_create("t"))
    world.ask(r.table("t").insert({"id": 1, "version": "old"}))
    target = f"index:{world.machine.applied_index}"
    world.ask(r.table("t").update({"version": "new"}))
    propose, cancelled = world.log.propose, []

    def propose_and_cancel(payload):
        position = propose(payload)
        table = world.machine.catalog.databases["test"].tables["t"]
        if not cancelled and b"old" in world.machine.store.get(table.table_id, primary_key_bytes(1)):
            world.history_service.restore_queue.running.cancel(RewindError("It was cancelled."))
            cancelled.append(True)
        return position

    monkeypatch.setattr(world.log, "propose", propose_and_cancel)
    job = world.do("restores", id="late", table="test.t", to=target, **scope)
    assert cancelled == [True]
    assert world.rows("t") == [{"id": 1, "version": "old"}]
    assert job["state"] == "successful"
