"""A server that looks for its cluster, and what it takes for its own name."""

from collections import deque

from twisted.internet.defer import Deferred, ensureDeferred, succeed

from rewinddb.server.cluster.discovery_protocol import AdmissionRequest, Admitted, PeerState
from rewinddb.server.cluster.discovery_search import PeerSearch

NAMES = ("db1:1", "db2:1", "db3:1")
CLUSTER = Admitted("k", 4, "db3", b"secret", {1: "db1:1"})


class Network:
    """Names lead to these servers; `rests` are pauses that last until they are ended."""

    def __init__(self, **servers):
        self.servers = servers
        self.rests = deque()
        self.said = []
        self.admitted = []

    def send(self, name, request):
        server = self.servers[name.partition(":")[0]]
        if isinstance(request, AdmissionRequest) and server.cluster_id:
            self.admitted.append(request)
            return succeed(CLUSTER)
        return succeed(server)

    def pause(self):
        self.rests.append(Deferred())
        return self.rests[-1]

    def say(self, text):
        self.said.append(text)


def test_a_server_takes_no_other_ones_place_while_names_lead_where_they_led_before():
    """db3 has an empty disk, and the address that db2 had. So the name db2 leads to it for a while."""
    member, own = PeerState("a", "", NAMES, "k"), PeerState("c", "", NAMES)
    network = Network(db1=member, db2=own, db3=None)
    search = PeerSearch(own, network, "1", (), "db3:1")
    found = []
    ensureDeferred(search.run()).addCallback(found.append)
    [message] = network.said
    assert (found, network.admitted) == ([], []) and "db3:1" in message
    network.servers.update(db2=None, db3=own)
    network.rests.popleft().callback(None)
    assert found == [CLUSTER]
    assert [(asked.server_id, asked.name, asked.address) for asked in network.admitted] == [("c", "db3", "db3:1")]


def test_restored_data_found_a_cluster_only_if_there_is_still_none():
    empty = {name: PeerState(name, "", NAMES) for name in ("db1", "db2", "db3")}
    for meanwhile, expected in (({}, None), ({"db2": PeerState("db2", "", NAMES, "k")}, CLUSTER)):
        network, found, attempts = Network(**empty), [], deque([Deferred(), Deferred()])
        failing, restoring = attempts
        ensureDeferred(PeerSearch(empty["db1"], network, "1", ()).run(attempts.popleft)).addCallback(found.append)
        failing.callback(None)
        assert found == []
        network.servers.update(meanwhile)
        restoring.callback(True)
        assert found == [expected]
