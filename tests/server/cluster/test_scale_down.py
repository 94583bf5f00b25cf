"""Which members are removed after `cluster.peers` got shorter."""

from types import SimpleNamespace

import pytest

from rewinddb.server.cluster.discovery_protocol import PeerState
from rewinddb.server.cluster.discovery_state import read_discovery_state, update_discovery_state
from rewinddb.server.cluster.members import Member
from rewinddb.server.cluster.peer_monitors import ScaleDownMonitor
from rewinddb.server.host.data_directory import DataDirectory

NAMES = ("a", "b")


class Caller(dict):
    async def send(self, name, request):
        if self[name] is None:
            raise ConnectionRefusedError
        return self[name]


@pytest.fixture
def directory(tmp_path):
    directory = DataDirectory(tmp_path / "data")
    update_discovery_state(directory, listed=(*NAMES, "dropped"))
    yield directory
    directory.close()


def cluster_of(*addresses):
    members = {at: Member(at, "k", address, address, address) for at, address in enumerate(addresses, 1)}
    return SimpleNamespace(cluster_id="k", member_id=1, leader_id=2, members=members, status_of=lambda member: None)


def test_never_listed_member_is_kept(directory):
    cluster = cluster_of(*NAMES, "dropped", "joined by token")
    dropped = ScaleDownMonitor(cluster, directory, NAMES, Caller())
    dropped.tick()
    assert [issue.info["member"] for issue in dropped.issues()] == ["dropped"]
    del cluster.members[3]
    dropped.tick()
    cluster.members[5] = Member(5, "k", "later", "later", "dropped")
    assert list(dropped.issues()) == [] and read_discovery_state(directory).listed == NAMES


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (PeerState("b", "", NAMES, "k"), True),
        (PeerState("b", "", (*NAMES, "dropped"), "k"), False),
        (PeerState("b", "", (), "k"), False),
        (PeerState("b", "", NAMES, ""), False),
        (None, False),
    ],
)
def test_removal_needs_confirmation_by_all_peers(directory, answer, expected):
    client = Caller(a=PeerState("a", "", NAMES, "k"), b=answer)
    with pytest.raises(StopIteration) as ended:
        ScaleDownMonitor(cluster_of(*NAMES, "dropped"), directory, NAMES, client).is_dropped_by_all("dropped").send(
            None
        )
    assert ended.value.value is expected
