"""Servers that should be one cluster and are two are told of, whoever is silent."""

from contextlib import suppress

from rewinddb.server.cluster.discovery_protocol import PeerState
from rewinddb.server.cluster.peer_monitors import ForeignPeerMonitor


class Caller:
    """Gives these answers; None: nobody is there."""

    def __init__(self, responses):
        self.responses = responses

    async def send(self, name, request):
        if self.responses[name] is None:
            raise ConnectionRefusedError
        return PeerState(name, "", (), self.responses[name])


def test_a_server_of_another_cluster_is_told_of_until_it_is_in_this_one():
    responses = {"a": "own", "b": "other", "c": None, "d": ""}
    others = ForeignPeerMonitor(tuple(responses), Caller(responses), "own")
    assert not [*others.issues()]
    for change, told in (({}, ["b"]), ({"b": None}, ["b"]), ({"b": "own", "c": "third"}, ["c"])):
        responses.update(change)
        with suppress(StopIteration):  # it waits for nothing
            others.poll().send(None)
        assert [issue.about for issue in others.issues()] == told
