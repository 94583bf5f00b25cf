"""A claim decides which cluster a vault's URL leads to, whatever the clusters have written since."""

import pytest

from rewinddb.backup.vaults.format.access import access_for_url
from rewinddb.backup.vaults.format.claims import Claim, ClaimName, write_claim
from rewinddb.backup.vaults.planning.lineage import AmbiguousCluster
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.planning.successors import cluster_location, read_lineage
from rewinddb.backup.vaults.planning.url_resolution import resolve_url
from rewinddb.model.succession import Ancestry
from rewinddb.model.text.formatting import format_time
from tests.backup.vault_kit import OfflineVault, put_image, put_segment

A, B, C, D = "aaaaaaaa-1", "bbbbbbbb-2", "cccccccc-3", "dddddddd-4"
NOW_MS = 10_000_000


class Family:
    """A vault in which entry N was written at second N. A wrote from 10 to 500."""

    def __init__(self, url):
        self.url, self.urls = url, {}
        self.add(A, "", 10, 500, location=url)

    def add(self, cluster_id, predecessor, first, last, *, fork_index=None, family=A, location=None):
        """Without `fork_index`, it is a cluster as earlier versions wrote it, with a base backup."""
        vault = OfflineVault(location or cluster_location(self.url, cluster_id, predecessor))
        ancestry = fork_index and Ancestry(family=family, predecessor=predecessor, fork_index=fork_index)
        vault.claim(cluster_id, 1000 * first, ancestry)
        if fork_index is None:
            put_image(vault, first, cluster_id=cluster_id)
        if last:
            put_segment(vault, first + 1, last)
        self.urls[vault.url] = cluster_id

    def claim(self, number, cluster_id, predecessor="", *discarded, family=A):
        write_claim(OfflineVault(self.url), ClaimName(family, number, cluster_id), Claim(predecessor, discarded))

    def resolve(self, target="latest", url=None):
        resolved = resolve_url(access_for_url(url or self.url), parse_recovery_target(target, NOW_MS), None, NOW_MS)
        self.notes = " ".join(resolved.notes)
        return self.urls[resolved.access.url]

    @property
    def lineage(self):
        return read_lineage(self.url, OfflineVault)

    def rivals(self, cluster_id):
        return [one.cluster_id for one in self.lineage.relatives(self.lineage.named(cluster_id)) if one.is_rival]


@pytest.fixture
def family(tmp_path):
    return Family((tmp_path / "vault").as_uri())


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("latest", B),
        ("index:100", A),
        ("index:101", B),
        (format_time(150_000), A),  # after the fork of a delayed standby, but before its promotion
        (format_time(250_000), B),
    ],
)
def test_successor_has_the_targets_after_its_claim_although_the_predecessor_wrote_on(family, target, expected):
    family.add(B, A, 200, 300, fork_index=100)
    family.claim(1, B, A)
    assert family.resolve(target) == expected


def test_successor_without_a_claim_is_a_rival_once_its_predecessor_has_written_more(family):
    family.add(B, A, 200, 300, fork_index=100)
    with pytest.raises(AmbiguousCluster, match="kept writing"):
        family.resolve()
    assert family.resolve(format_time(250_000)) == A and "has that target too" in family.notes
    assert (family.rivals(A), family.rivals(B)) == ([B], [A])


def test_discarded_test_is_reached_only_by_its_own_url(family):
    family.add(B, A, 600, 700, fork_index=500)
    family.claim(1, B, A)
    family.claim(2, A, "", B)
    assert (family.resolve(), family.notes, family.rivals(A)) == (A, "", [])
    assert family.resolve(url=cluster_location(family.url, B, A)) == B


def test_claim_without_a_label_leads_to_its_predecessor_with_a_warning(family):
    family.claim(1, B, A)
    assert family.resolve() == A and B in family.notes


def test_successors_without_a_claim_continue_the_newest_claim(family):
    family.add(B, A, 200, 300, fork_index=100)
    family.claim(1, B, A)
    family.add(C, B, 400, 450, fork_index=300)
    family.add(D, C, 460, None, fork_index=450)  # it has archived nothing
    assert family.resolve() == C


def test_promotion_in_the_family_of_an_old_successor_settles_its_origin(family):
    family.add(B, A, 200, 300)
    family.add(C, B, 400, 450, fork_index=300, family=B)
    family.claim(1, C, B, family=B)
    assert family.resolve() == C


def test_invalid_newest_claim_requires_a_choice(family):
    OfflineVault(family.url).put_stored(ClaimName(A, 1, B).name, b"stray")
    with pytest.raises(AmbiguousCluster, match="newest claim"):
        family.resolve()
    assert family.resolve(url=f"{family.url}/cluster={A[:8]}") == A


def test_history_has_each_entry_from_one_cluster(family):
    family.add(B, A, 200, 300, fork_index=100)
    family.add(C, B, 400, None, fork_index=250)
    family.add(D, C, 500, 600, fork_index=250)
    parts = [(part.archive.cluster_id, *part[1:]) for part in family.lineage.log_parts(family.lineage.named(D))]
    assert parts == [(A, 1, 100), (B, 101, 250), (D, 251, None)]


def test_erasures_reach_predecessors_and_discarded_clusters_but_do_not_leave_those(family):
    family.add(B, A, 600, 700, fork_index=500)
    family.add(C, A, 800, 900, fork_index=500)
    family.claim(2, C, A, B)
    erasing = {
        one: [other.cluster_id for other in family.lineage.erasing(family.lineage.named(one))] for one in (A, B, C)
    }
    assert erasing == {A: [C], B: [A, C], C: []}
