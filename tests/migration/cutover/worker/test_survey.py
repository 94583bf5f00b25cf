"""What the source says of its clients, without this server's own connections."""

from types import SimpleNamespace

import pytest

from rewinddb.migration.cutover.worker import survey as module
from rewinddb.migration.cutover.worker.survey import SAMPLE_INTERVAL_S, survey
from rewinddb.model.errors import ToolFailed
from rewinddb.server.system_tables import SystemTable
from tests.backup.small_peer import ADDRESS, SmallPeer

LOOKS = 3
LOOK_S = (LOOKS - 0.5) * SAMPLE_INTERVAL_S


@pytest.fixture(autouse=True)
def _clock(monkeypatch):
    """Time passes only in rests, and there are LOOKS of those."""
    rests = []
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: sum(rests), sleep=rests.append))


def source(*queries, connections=None, version="2.4.4"):
    """queries: (address, port, user) of those that run. connections: of each server; None if it does not tell."""
    peer = SmallPeer(version)
    jobs = [{"id": ["index", 0], "type": "index_construction", "info": {}}]
    for at, (address, port, user) in enumerate(queries):
        info = {"client_address": address, "client_port": port, **({} if user is None else {"user": user})}
        jobs.append({"id": ["query", at], "type": "query", "info": info})
    peer.system.add(SystemTable("jobs", lambda env, form: jobs))
    if connections is not None:
        figures = [(["cluster"], 99), *((["server", at], each) for at, each in enumerate(connections))]
        rows = [{"id": key, "query_engine": {"client_connections": number}} for key, number in figures]
        peer.system.add(SystemTable("stats", lambda env, form: rows))
    return peer


@pytest.mark.parametrize(("own_address", "is_listed"), [(ADDRESS, False), ("192.0.2.1", True)])
def test_clients_are_all_but_those_at_this_machines_address_and_own_ports(own_address, is_listed):
    """Behind a gateway the source knows this machine by another address: by that of the survey's own query."""
    peer = source(
        (own_address, 7, "admin"),
        (own_address, 8, "neighbour"),
        ("192.0.2.9", 7, "app"),
        ("192.0.2.9", 9, "app"),
        ("192.0.2.8", 9, None),
        *([(own_address, 50_000, "admin")] if is_listed else []),
    )
    assert survey(peer, lambda: {7, 50_000}, LOOK_S)["clients"] == [
        {"address": own_address, "user": "neighbour", "seen": LOOKS},
        {"address": "192.0.2.8", "user": "", "seen": LOOKS},
        {"address": "192.0.2.9", "user": "app", "seen": 2 * LOOKS},
    ]


@pytest.mark.parametrize(("connections", "others"), [([3, 4], 5), ([2], 0), ([1], 0), (None, None)])
def test_connections_of_others_are_those_of_all_servers_without_the_own(connections, others):
    peer = source(connections=connections)
    assert survey(peer, lambda: {7, 8}, LOOK_S)["connections"] == others
    assert peer.open_connections == 0


@pytest.mark.parametrize(("version", "can_fence"), [("2.3.7", False), ("2.4.0", True), ("3.0.0", True)])
def test_tables_can_be_locked_since_there_are_write_hooks(version, can_fence):
    told = survey(source(version=version), set, LOOK_S)
    assert (told["version"], told["can_fence"]) == (f"rethinkdb {version}", can_fence)


def test_a_survey_that_fails_leaves_no_connection():
    peer = SmallPeer()
    with pytest.raises(ToolFailed, match="jobs"):
        survey(peer, set, LOOK_S)
    assert (len(peer.connections), peer.open_connections) == (1, 0)
