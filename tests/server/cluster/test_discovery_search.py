"""The discovery loop of a server with an empty data directory."""

from collections import deque

from twisted.internet.defer import Deferred, ensureDeferred, succeed

from rewinddb.server.cluster.discovery_protocol import AdmissionRequest, Admitted, PeerState
from rewinddb.server.cluster.discovery_search import PeerSearch

NAMES = ("db1:1", "db2:1", "db3:1")
CLUSTER = Admitted("k", 4, "db3", b"secret", {1: "db1:1"})


class Network:
    """Resolves names to these servers. `pauses` last until the test fires them."""

    def __init__(self, **servers):
        self.servers = servers
        self.pauses = deque()
        self.messages = []
        self.admitted = []

    def send(self, name, request):
        server = self.servers[name.partition(":")[0]]
        if isinstance(request, AdmissionRequest) and server.cluster_id:
            self.admitted.append(request)
            return succeed(CLUSTER)
        return succeed(server)

    def pause(self):
        self.pauses.append(Deferred())
        return self.pauses[-1]

    def say(self, text):
        self.messages.append(text)


def test_stale_dns_does_not_replace_another_member():
    """db3 has an empty disk and db2's former address, so the name db2 resolves to it for a while."""
    member, own = PeerState("a", "", NAMES, "k"), PeerState("c", "", NAMES)
    network = Network(db1=member, db2=own, db3=None)
    search = PeerSearch(own, network, "1", (), "db3:1")
    found = []
    ensureDeferred(search.run()).addCallback(found.append)
    [message] = network.messages
    assert (found, network.admitted) == ([], []) and "db3:1" in message
    network.servers.update(db2=None, db3=own)
    network.pauses.popleft().callback(None)
    assert found == [CLUSTER]
    assert [(request.server_id, request.name, request.address) for request in network.admitted] == [
        ("c", "db3", "db3:1")
    ]


def test_restored_data_are_used_only_if_no_cluster_appeared():
    empty = {name: PeerState(name, "", NAMES) for name in ("db1", "db2", "db3")}
    for meanwhile, expected in (({}, None), ({"db2": PeerState("db2", "", NAMES, "k")}, CLUSTER)):
        network, found, attempts = Network(**empty), [], deque([Deferred(), Deferred()])
        failing, restoring = attempts
        ensureDeferred(PeerSearch(empty["db1"], network, "1", ()).run(attempts.popleft)).addCallback(found.append)
        failing.callback(None)
        assert found == []
        network.servers.update(meanwhile)
        restoring.callback(result=True)
        assert found == [expected]


def test_interrupted_search_leaves_no_unhandled_error():
    """Twisted would log each one with a traceback, when a server is stopped while it waits for responses."""
    network, requests, errors = Network(), {name: Deferred() for name in NAMES}, []
    network.send = lambda name, request: requests[name]
    running = ensureDeferred(PeerSearch(PeerState("c", "", NAMES), network, "1", ()).run())
    running.cancel()
    for ended in (running, *requests.values()):
        ended.addErrback(lambda failure, ended=ended: errors.append(ended))
    assert errors == [running]
