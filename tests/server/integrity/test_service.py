"""Reopening sound rows, on a real replica whose log applies entries only when told to."""

from unittest.mock import MagicMock

from rethinkdb import r
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from rewinddb.server.integrity.service import IntegrityService
from tests.stepping_kit import Server


def test_node_pauses_for_a_drop_only_after_the_writes_in_progress():
    server, clock, service = Server([]), Clock(), MagicMock()
    node = MagicMock(is_paused=False, is_installing=False)
    node.flusher.flush = Deferred
    service._server, service._reopening.is_running = MagicMock(replica=server.data, reactor=clock, node=node), False
    entries = len(server.log.payloads)
    server.start(r.table("t").insert({"id": 1}))
    server.run_until(lambda: len(server.log.payloads) > entries, applies=False)

    Deferred.fromCoroutine(IntegrityService.reopen_without(service, []))
    clock.advance(1)
    assert not node.pause_applying.called
    server.log.catch_up()
    server.run_until(lambda: not server.turns.calls)
    clock.advance(1)
    assert node.pause_applying.called and not server.data.admission.is_held
