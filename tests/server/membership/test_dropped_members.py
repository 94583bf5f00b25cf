"""Which members are removed after `cluster.peers` got shorter."""

from types import SimpleNamespace

import pytest

from rewinddb.server.host.data_folder import DataFolder
from rewinddb.server.membership.dropped_members import DroppedMembers
from rewinddb.server.membership.first_members import Standing
from rewinddb.server.membership.members import Member
from rewinddb.server.membership.peers_note import note_in, update_note

NAMES = ("a", "b")


class Caller(dict):
    async def ask(self, name, question):
        if self[name] is None:
            raise ConnectionRefusedError
        return self[name]


@pytest.fixture
def folder(tmp_path):
    folder = DataFolder(tmp_path / "data")
    update_note(folder, listed=(*NAMES, "dropped"))
    yield folder
    folder.close()


def cluster_of(*addresses):
    members = {at: Member(at, "k", address, address, address) for at, address in enumerate(addresses, 1)}
    return SimpleNamespace(cluster_id="k", member_id=1, leader_id=2, members=members, status_of=lambda member: None)


def test_a_member_that_was_never_listed_is_left_alone(folder):
    cluster = cluster_of(*NAMES, "dropped", "joined by token")
    dropped = DroppedMembers(cluster, folder, NAMES, Caller())
    dropped.tick()
    assert [issue.info["member"] for issue in dropped.issues()] == ["dropped"]
    del cluster.members[3]
    dropped.tick()
    cluster.members[5] = Member(5, "k", "later", "later", "dropped")
    assert list(dropped.issues()) == [] and note_in(folder).listed == NAMES


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (Standing("b", "", NAMES, "k"), True),
        (Standing("b", "", (*NAMES, "dropped"), "k"), False),
        (Standing("b", "", (), "k"), False),
        (Standing("b", "", NAMES, ""), False),
        (None, False),
    ],
)
def test_every_listed_server_has_to_confirm(folder, answer, expected):
    caller = Caller(a=Standing("a", "", NAMES, "k"), b=answer)
    with pytest.raises(StopIteration) as ended:
        DroppedMembers(cluster_of(*NAMES, "dropped"), folder, NAMES, caller).is_dropped_by_all("dropped").send(None)
    assert ended.value.value is expected
