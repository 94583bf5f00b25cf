"""The leader's side of reverse replication: saving the worker's state, retries and passwords."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from rewinddb.migration.cutover.reverse_replication import (
    MAX_RETRY_S,
    SAVE_INTERVAL_S,
    SOURCE_TIMEOUT_S,
    ReverseReplicationService,
)
from rewinddb.migration.replication.ownership import OWNED, OWNERSHIP, REVERSE_STATE, UNFENCING, put_ownership
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import RewindError
from rewinddb.proxy.auth import make_credential
from rewinddb.server.jobs.documents import put_effect


class Leader:
    """A server whose log answers when the test says so."""

    def __init__(self) -> None:
        self.catalog = catalog = Catalog()
        catalog.apply(put_ownership({"state": OWNED, "source": {"url": "", "password_file": "", "tls_ca_file": ""}}))
        catalog.apply(put_effect(OWNERSHIP, REVERSE_STATE, {"index": 3, "passwords": {}}))
        self.now_s, self.puts, self.launcher = 0.0, [], []
        records = SimpleNamespace(is_leader=lambda: True, documents=catalog.documents, update=self.put)
        launcher = SimpleNamespace(seconds=lambda: self.now_s, start=self.start)
        self.log = state = SimpleNamespace(first_index=1, archivable_index=0, folder="", terms=lambda low, high: [])
        self.write_back = ReverseReplicationService(lambda: catalog, records, launcher, state, str)
        self.write_back.tick()

    def put(self, collection, key, document):
        self.puts.append((document, Deferred()))
        return self.puts[-1][1]

    def start(self, job, hear):
        orders, ends = [], []
        self.launcher.append(
            SimpleNamespace(
                job=job,
                orders=orders,
                ends=ends,
                send=orders.append,
                kill=ends.append,
                done=Deferred(),
                last_output_s=0.0,
            )
        )
        self.hear = hear
        return self.launcher[-1]

    def written(self, **fields) -> None:
        self.hear({"event": "written", "index": 4, "rows": 1, **fields})


def test_state_is_acknowledged_once_saved():
    leader = Leader()
    [child] = leader.launcher
    leader.written(state={"indexes": {"1": "a"}})
    [(document, kept)] = leader.puts
    assert (document, child.orders) == ({"index": 4, "passwords": {}, "indexes": {"1": "a"}}, [])
    kept.callback(None)
    leader.written()
    leader.now_s += SAVE_INTERVAL_S
    leader.write_back.tick()
    leader.puts[1][1].callback(None)
    assert (child.orders, child.ends) == ([{"kept": True}, {"audit": True}], [])


def test_failed_save_restarts_worker_from_saved_state():
    leader = Leader()
    leader.written(state={})
    leader.puts[0][1].errback(RewindError("Not now."))
    leader.write_back.tick()
    first, second = leader.launcher
    assert (len(first.ends), first.orders, second.job["document"]) == (1, [], {"index": 3, "passwords": {}})


@pytest.mark.parametrize("outcome", [None, RewindError("Not now.")])
def test_acknowledgement_is_not_sent_to_next_worker(outcome):
    leader = Leader()
    leader.written(state={})
    leader.write_back.stop()
    leader.write_back.tick()
    (leader.puts[0][1].errback if outcome else leader.puts[0][1].callback)(outcome)
    assert (leader.launcher[1].orders, leader.launcher[1].ends) == ([], [])


def test_nothing_is_sent_after_rollback():
    leader = Leader()
    leader.catalog.apply(put_ownership({"state": UNFENCING}))
    leader.log.archivable_index, leader.now_s = 9, 60.0
    leader.write_back.tick()
    assert leader.launcher[0].orders == []


def test_error_stays_until_the_failed_entry_is_written():
    leader = Leader()
    leader.log.archivable_index = 9
    leader.write_back.tick()
    leader.launcher[0].done.errback(RewindError("Refused."))
    leader.now_s += MAX_RETRY_S
    leader.write_back.tick()
    leader.written(index=8)
    assert leader.write_back.error
    leader.written(index=9)
    assert not leader.write_back.error


def test_silent_source_is_reported():
    leader = Leader()
    leader.now_s = 5.0
    leader.write_back.tick()
    leader.now_s += SOURCE_TIMEOUT_S + 1
    assert leader.write_back.error
    leader.written(trouble="")
    assert not leader.write_back.error


def test_password_is_resent_until_applied_and_never_stored():
    leader, credential = Leader(), make_credential("secret", 1)
    salt = credential.to_document()["salt"]
    leader.write_back.note_password(credential, "secret")
    leader.write_back.stop()
    leader.write_back.tick()
    assert [child.orders for child in leader.launcher] == [[{"passwords": {salt: "secret"}}]] * 2
    leader.written(state={"passwords": {"app": salt}})
    leader.puts[0][1].callback(None)
    leader.write_back.stop()
    leader.write_back.tick()
    assert leader.launcher[2].orders == [] and "secret" not in str(leader.puts)
