"""The survey lists the source's clients, without this server's own connections."""

from types import SimpleNamespace

import pytest

from rewinddb.migration.cutover.worker import survey as module
from rewinddb.migration.cutover.worker.messages import DirectClient
from rewinddb.migration.cutover.worker.survey import SAMPLE_INTERVAL_S, survey
from rewinddb.model.errors import ToolFailed
from rewinddb.server.system_tables import SystemTable
from tests.migration.fake_remote_server import ADDRESS, FakeRemoteServer

SAMPLES = 3
SURVEY_S = (SAMPLES - 0.5) * SAMPLE_INTERVAL_S


@pytest.fixture(autouse=True)
def _clock(monkeypatch):
    """Time advances only by sleeping."""
    sleeps = []
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: sum(sleeps), sleep=sleeps.append))


def source(*queries, connections=None, version="2.4.4"):
    """`queries` are the running (address, port, user); `connections` are the counts per server, if available."""
    peer = FakeRemoteServer(version)
    jobs = [{"id": ["index", 0], "type": "index_construction", "info": {}}]
    for at, (address, port, user) in enumerate(queries):
        info = {"client_address": address, "client_port": port, **({} if user is None else {"user": user})}
        jobs.append({"id": ["query", at], "type": "query", "info": info})
    peer.system.add(SystemTable("jobs", lambda env, form: jobs))
    if connections is not None:
        counts = [(["cluster"], 99), *((["server", at], each) for at, each in enumerate(connections))]
        rows = [{"id": key, "query_engine": {"client_connections": number}} for key, number in counts]
        peer.system.add(SystemTable("stats", lambda env, form: rows))
    return peer


@pytest.mark.parametrize(("own_address", "is_listed"), [(ADDRESS, False), ("192.0.2.1", True)])
def test_own_connections_are_not_listed_as_clients(own_address, is_listed):
    """Behind NAT, the own address is the one that the source shows for the survey's query."""
    peer = source(
        (own_address, 7, "admin"),
        (own_address, 8, "neighbour"),
        ("192.0.2.9", 7, "app"),
        ("192.0.2.9", 9, "app"),
        ("192.0.2.8", 9, None),
        *([(own_address, 50_000, "admin")] if is_listed else []),
    )
    assert survey(peer, lambda: {7, 50_000}, SURVEY_S).clients == sorted(
        [
            DirectClient(own_address, "neighbour"),
            DirectClient("192.0.2.8", ""),
            DirectClient("192.0.2.9", "app"),
        ]
    )


@pytest.mark.parametrize(("connections", "others"), [([3, 4], 5), ([2], 0), ([1], 0), (None, None)])
def test_connection_count_excludes_own(connections, others):
    peer = source(connections=connections)
    assert survey(peer, lambda: {7, 8}, SURVEY_S).connections == others
    assert peer.open_connections == 0


@pytest.mark.parametrize(("version", "can_block_writes"), [("2.3.7", False), ("2.4.0", True), ("3.0.0", True)])
def test_write_block_requires_write_hooks(version, can_block_writes):
    result = survey(source(version=version), set, SURVEY_S)
    assert (result.version, result.can_block_writes) == (f"rethinkdb {version}", can_block_writes)


def test_failed_survey_closes_its_connection():
    peer = FakeRemoteServer()
    with pytest.raises(ToolFailed, match="jobs"):
        survey(peer, set, SURVEY_S)
    assert (len(peer.connections), peer.open_connections) == (1, 0)
