"""Which members the leader delegates a base backup to, and in which order."""

from types import SimpleNamespace

from rewinddb.backup.service.images.delegation import MAX_LAG_ENTRIES, ImageCandidate, candidates, rank_candidates
from rewinddb.consensus.messages import ConfState


def test_candidates_are_the_other_responsive_members():
    names = ("leader", "removed", "silent", "ok", "building indexes", "catching up")
    members = {at: SimpleNamespace(name=name) for at, name in enumerate(names, 1) if name != "removed"}
    status = {
        at: SimpleNamespace(
            commit_index=50, applied_index=applied, is_disk_nearly_full=at == 6, indexes_waiting=int(at == 5)
        )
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
        ImageCandidate(
            4, "ok", is_healthy=True, is_learner=False, lag_entries=27, is_disk_nearly_full=False, indexes_waiting=0
        ),
        ImageCandidate(
            5,
            "building indexes",
            is_healthy=True,
            is_learner=True,
            lag_entries=7,
            is_disk_nearly_full=False,
            indexes_waiting=1,
        ),
        ImageCandidate(
            6,
            "catching up",
            is_healthy=False,
            is_learner=False,
            lag_entries=7,
            is_disk_nearly_full=True,
            indexes_waiting=0,
        ),
    ]


def candidate(member_id, **fields):
    healthy = {
        "is_healthy": True,
        "is_learner": False,
        "lag_entries": 0,
        "is_disk_nearly_full": False,
        "indexes_waiting": 0,
    }
    return ImageCandidate(member_id, f"s{member_id}", **{**healthy, **fields})


def test_least_busy_member_is_ranked_first():
    members = [
        candidate(2, lag_entries=5),
        candidate(3, lag_entries=1),
        candidate(4, lag_entries=1, is_learner=True),
        candidate(5, indexes_waiting=1),
        candidate(6, is_disk_nearly_full=True),
        candidate(7, is_healthy=False),
        candidate(8, lag_entries=MAX_LAG_ENTRIES + 1),
        candidate(10, lag_entries=MAX_LAG_ENTRIES),
        candidate(9, lag_entries=MAX_LAG_ENTRIES),
    ]
    assert [member.member_id for member in rank_candidates(members)] == [4, 3, 2, 9, 10, 5]
