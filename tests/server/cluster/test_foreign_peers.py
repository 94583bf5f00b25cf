"""Peers that belong to another cluster are reported as issues."""

from contextlib import suppress

from rewinddb.server.cluster.discovery_protocol import PeerState
from rewinddb.server.cluster.peer_monitors import ForeignPeerMonitor


class FakeClient:
    """Responds with these cluster IDs; None refuses the connection."""

    def __init__(self, responses):
        self.responses = responses

    async def send(self, name, request):
        if self.responses[name] is None:
            raise ConnectionRefusedError
        return PeerState(name, "", (), self.responses[name])


def test_foreign_peer_is_reported_until_it_joins():
    responses = {"a": "own", "b": "other", "c": None, "d": ""}
    others = ForeignPeerMonitor(tuple(responses), FakeClient(responses), "own")
    assert not [*others.issues()]
    for change, reported in (({}, ["b"]), ({"b": None}, ["b"]), ({"b": "own", "c": "third"}, ["c"])):
        responses.update(change)
        with suppress(StopIteration):  # it waits for nothing
            others.poll().send(None)
        assert [issue.about for issue in others.issues()] == reported
