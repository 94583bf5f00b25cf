"""The discovery secret, a server's own peer name, and the initial log of a founding member."""

import msgspec
import pytest

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, HardState
from rewinddb.model.errors import BadSetting
from rewinddb.server.cluster.discovery import founding_proposal, peer_for_hostname, read_peer_key
from rewinddb.server.cluster.discovery_protocol import AcceptorState, Ballot, ClusterProposal, FoundingMember
from rewinddb.server.cluster.discovery_state import DiscoveryState
from rewinddb.server.cluster.initial_log import founding_member_effects, write_initial_entries
from rewinddb.server.host.data_directory import DataDirectory


def test_secret_is_the_first_line_of_its_file(tmp_path):
    file = tmp_path / "secret"
    file.write_text("sixteen letters!\n")
    key = read_peer_key(str(file))
    file.write_text("  sixteen letters!\r\nand a remark\n")
    assert read_peer_key(str(file)) == key
    for text, said in (("short\n", "has 5 characters; allowed: 16 or more"), ("", "has 0 characters")):
        file.write_text(text)
        with pytest.raises(BadSetting, match=said):
            read_peer_key(str(file))
    with pytest.raises(BadSetting, match=r"gone cannot be read: No such file"):
        read_peer_key(f"{tmp_path}/gone")


@pytest.mark.parametrize(
    ("host", "own"),
    [("db-1", "db-1.db:1"), ("db-1.db.example.org", "db-1.db:1"), ("twice", ""), ("3f2a", ""), ("server", "")],
)
def test_peer_is_matched_by_hostname(monkeypatch, host, own):
    monkeypatch.setattr("socket.gethostname", lambda: host)
    assert peer_for_hostname(("db-0.db:1", "db-1.db:1", "twice.a:1", "twice.b:1", "10.0.0.1:1", "10.0.0.2:1")) == own


@pytest.fixture
def founded(tmp_path):
    """The data directory of the second of three founding members."""
    directory = DataDirectory(tmp_path / "data")
    assert not directory.has_cluster
    ids = ("a", directory.identity.server_id, "c")
    first = ClusterProposal(
        "k", b"secret", tuple(FoundingMember(one, f"db{at}", f"db{at}:1") for at, one in enumerate(ids, 1))
    )
    directory.store_peer_state(
        msgspec.json.encode(DiscoveryState("db2:1", AcceptorState(Ballot(1, "a"), Ballot(1, "a"), first))).decode()
    )
    assert founding_proposal(directory) is None  # it is accepted, not begun
    admitted = first.admission_of(directory.identity.server_id)
    directory.join(admitted.cluster_id, admitted.member_id, admitted.name, admitted.secret, admitted.addresses)
    yield directory
    directory.close()


@pytest.mark.parametrize("entries", [0, 1, 2])
def test_initial_log_is_completed_after_a_crash(founded, entries):
    """`entries` were on disk at the crash, but not the hard state."""
    write_initial_entries(founded)
    whole = LogStore(founded.log)
    first = whole.entries(1, 3, 1 << 20)
    whole.close()
    for file in founded.log.iterdir():
        file.unlink()
    half = LogStore(founded.log)
    half.bootstrap(ConfState(voters=(1, 2, 3)))
    if entries:
        half.append(first[:entries], None, None)
    half.close()
    write_initial_entries(founded)
    store = LogStore(founded.log)
    assert store.initial_state() == (HardState(1, 0, 2), ConfState(voters=(1, 2, 3)))
    assert store.entries(1, 3, 1 << 20) == first
    store.close()


def test_all_founders_have_documents(founded):
    names = [effect[3]["name"] for effect in founding_member_effects(founded, 5)]
    assert names == ["db1", "db2", "db3"]
    founded.separate()
    assert list(founding_member_effects(founded, 5)) == []  # a copy that became a cluster of its own
