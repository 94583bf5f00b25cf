"""A survivor's predecessor is its rival exactly if it has archived writes that the survivor lacks."""
# ruff: noqa: F811

import pytest

from rewinddb.backup.vaults.planning.successors import claim_location, cluster_location, own_archive
from rewinddb.model.log.effect_types import DeleteSystem
from rewinddb.model.succession import Ancestry, Succession
from tests.backup.family_kit import A, B, C, first  # noqa: F401
from tests.backup.vault_kit import OfflineVault


def rescue_index(first, *log):
    """Returns where a rescue would begin, or None. The result is the same before and after the label is written."""
    vault = OfflineVault(cluster_location(first.vault.url, B, A))
    state = Succession(cluster_id=B, ancestry=Ancestry(family=A, predecessor=A, survivor_log=log))
    [found] = first.lineage.relatives(own_archive(first.lineage, vault, state))
    claim_location(vault, B, is_known=False, time_ms=0, ancestry=state.ancestry)
    assert first.lineage.relatives(first.lineage.named(B)) == [found]
    return found.shared_index if found.is_rival else None


@pytest.mark.parametrize(
    ("log", "expected"),
    [
        ([(9, 0)], None),
        ([(6, 0), (12, 0)], None),
        ([(8, 0)], 8),
        ([(5, 0), (7, 0)], 7),
        ([(5, 0), (6, 0), (12, 1)], 6),
    ],
    ids=["equal", "ahead", "behind", "uncommitted", "longer but diverged"],
)
def test_logs_are_compared_by_raft_term(first, log, expected):
    assert rescue_index(first, *((index, first.raft_term + later) for index, later in log)) == expected


@pytest.mark.parametrize(("collection", "expected"), [("backups", None), ("users", 9)])
def test_bookkeeping_is_no_write(first, collection, expected):
    assert rescue_index(first.append(DeleteSystem(collection, "key")), (9, first.raft_term)) == expected


@pytest.mark.parametrize("damage", [lambda path: path.unlink(), lambda path: path.write_bytes(b"damaged" * 20)])
def test_unknown_entries_count_as_writes(first, damage):
    before = first.data()
    [name] = first.append(DeleteSystem("backups", "key")).data() - before
    first.append(DeleteSystem("backups", "key"))
    damage(first.directory / name)
    assert rescue_index(first, (9, first.raft_term)) == 9


def test_rescue_from_a_sibling_begins_at_the_earlier_fork(first):
    first.recover(B, 8).work()
    lineage = first.recover(C).work().lineage
    assert {one.cluster_id: one.shared_index for one in lineage.relatives(lineage.named(C))} == {A: 9, B: 8}
