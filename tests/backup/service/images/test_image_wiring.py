"""What the leader knows of the members that it may ask for an image."""

from types import SimpleNamespace

from rewinddb.backup.service.images.image_wiring import candidates
from rewinddb.backup.service.images.server_choice import ImageCandidate
from rewinddb.consensus.messages import ConfState


def test_each_other_member_that_is_heard_of_with_what_it_has_not_got_and_not_applied():
    names = ("leader", "removed", "silent", "ok", "building indexes", "catching up")
    members = {at: SimpleNamespace(name=name, is_removed=name == "removed") for at, name in enumerate(names, 1)}
    status = {
        at: SimpleNamespace(commit_index=50, applied_index=applied, is_disk_low=at == 6, indexes_waiting=int(at == 5))
        for at, applied in ((1, 50), (2, 50), (4, 30), (5, 50), (6, 55))
    }
    cluster = SimpleNamespace(
        member_id=1,
        members=members,
        conf=ConfState(voters=(1, 3, 4, 6), learners=(5,)),
        status_of=status.get,
        member_status_fields=lambda member: {"health": member.name, "lag_entries": 7},
    )
    assert list(candidates(cluster)) == [
        ImageCandidate(4, "ok", True, False, 27, False, 0),
        ImageCandidate(5, "building indexes", True, True, 7, False, 1),
        ImageCandidate(6, "catching up", False, False, 7, True, 0),
    ]
