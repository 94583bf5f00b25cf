"""The leader's side of reverse replication: saving the worker's state, retries and passwords."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from rewinddb.migration.cutover.reverse_replication import (
    MAX_RETRY_S,
    SAVE_INTERVAL_S,
    SOURCE_TIMEOUT_S,
    ReverseReplicationService,
)
from rewinddb.migration.cutover.worker.messages import AddPasswords, Applied, Audit, Connect, ReverseState, StateSaved
from rewinddb.migration.replication.ownership import (
    OWNED,
    OWNERSHIP,
    UNBLOCKING,
    first_unreplicated_index,
    reverse_state,
)
from rewinddb.model.documents import put_effect
from rewinddb.model.errors import RewindError
from rewinddb.proxy.auth import make_credential
from tests.server.jobs.kit import LateLog


class Leader(LateLog):
    """A leader after a cutover, with fake workers."""

    def __init__(self):
        super().__init__()
        self.workers = []
        self.set_ownership(OWNED)
        self.apply(put_effect(OWNERSHIP.name, "written", {"index": 3}))
        self.log = SimpleNamespace(first_index=1, archivable_index=0, folder="", terms=lambda low, high: [])
        self.service = ReverseReplicationService(
            documents=self.documents, launcher=self, log_state=self.log, address=str
        )
        self.service.tick()

    def set_ownership(self, state):
        document = {"state": state, "attempt": "job", "source": {"id": "main", "url": ""}}
        self.apply(put_effect(OWNERSHIP.name, "state", document))

    def start(self, request, on_event):
        worker = SimpleNamespace(request=request, commands=[], kills=[], done=Deferred(), last_output_s=self.seconds())
        worker.send, worker.kill, worker.report = worker.commands.append, worker.kills.append, on_event
        self.workers.append(worker)
        return worker

    def applied(self, index=4, **fields):
        self.workers[-1].report(Applied(index, 1, **fields))

    def tick(self, after_s=0):
        self.now_ms += 1000 * after_s
        self.service.tick()


def test_state_is_acknowledged_once_saved():
    leader = Leader()
    [worker] = leader.workers
    leader.applied(state=ReverseState(index=3, indexes={"1": "a"}))
    assert worker.commands == []

    leader.apply_all()
    assert reverse_state(leader.catalog) == ReverseState(index=4, indexes={"1": "a"})
    leader.applied(5)
    leader.tick(SAVE_INTERVAL_S)
    leader.apply_all()

    assert (worker.commands, worker.kills, first_unreplicated_index(leader.catalog)) == ([StateSaved(), Audit()], [], 6)


def test_failed_save_restarts_worker_from_saved_state():
    leader = Leader()
    leader.is_full = True
    leader.applied(state=ReverseState(index=3))

    leader.tick()

    first, second = leader.workers
    assert (len(first.kills), first.commands, second.request.state) == (1, [], ReverseState(index=3))


@pytest.mark.parametrize("is_saved", [True, False])
def test_acknowledgement_is_not_sent_to_next_worker(is_saved):
    leader = Leader()
    leader.applied(state=ReverseState(index=3))
    leader.service.stop()
    leader.tick()

    if is_saved:
        leader.apply_all()
    else:
        leader.in_flight.pop()[1].errback(RewindError("Lost."))

    assert (leader.workers[1].commands, leader.workers[1].kills) == ([], [])


def test_nothing_is_replicated_or_blocked_after_rollback():
    leader = Leader()
    leader.set_ownership(UNBLOCKING)
    leader.log.archivable_index = 9

    leader.tick(60)
    leader.service.run(Connect())

    assert [command.request for command in leader.workers[0].commands] == [Connect()]


def test_error_stays_until_the_failed_entry_is_written():
    leader, errors = Leader(), []
    leader.log.archivable_index = 9
    leader.tick()
    leader.service.run(Connect()).addErrback(errors.append)
    leader.workers[0].done.errback(RewindError("Refused."))
    leader.tick(MAX_RETRY_S)

    leader.applied(8)
    assert leader.service.error == str(errors[0].value) == "Refused."
    leader.applied(9)
    assert not leader.service.error


def test_silent_source_is_reported():
    leader = Leader()
    leader.tick(5)
    leader.tick(SOURCE_TIMEOUT_S + 1)
    assert leader.service.error

    leader.applied(audit_error="")

    assert not leader.service.error


def test_password_is_resent_until_applied_and_never_stored():
    leader, credential = Leader(), make_credential("secret", 1)
    salt = credential.to_document().salt
    leader.service.note_password(credential, "secret")
    leader.service.stop()
    leader.tick()
    assert [worker.commands for worker in leader.workers] == [[AddPasswords({salt: "secret"})]] * 2

    leader.applied(state=ReverseState(index=3, passwords={"app": salt}))
    leader.apply_all()
    leader.service.stop()
    leader.tick()

    assert leader.workers[2].commands == [] and "secret" not in str(dict(leader.stored(OWNERSHIP)))
