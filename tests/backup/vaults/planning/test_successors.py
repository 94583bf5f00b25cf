"""Which of the clusters in a vault is restored."""

import pytest

from rewinddb.backup.vaults.planning.lineage import AmbiguousCluster, ClusterArchive, Lineage
from rewinddb.backup.vaults.planning.successors import cluster_location

URL = "s3://b/prod"
A, B, C = "aaaaaaaa-1", "bbbbbbbb-2", "cccccccc-3"
FIRST = ClusterArchive(URL, A, "", 0, 100_000, has_backup=True)


def archive(cluster_id, predecessor, created_s, end_s, has_backup=True):
    url = cluster_location(URL, cluster_id, predecessor)
    return ClusterArchive(url, cluster_id, predecessor[:8], 1000 * created_s, 1000 * end_s, has_backup)


def test_locations_never_nest():
    second = cluster_location(f"{URL}/", B, A)
    assert second == "s3://b/prod/clusters/bbbbbbbb-after-aaaaaaaa"
    assert cluster_location(second, C) == "s3://b/prod/clusters/cccccccc"


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ([], A),
        ([archive(B, A, 200, 300)], B),
        ([archive(C, B, 400, 500), archive(B, A, 200, 300)], C),
        ([archive(B, A, 200, 300, has_backup=False)], A),
        ([archive(B, A, 200, 300, has_backup=False), archive(C, B, 400, 500)], C),
        ([archive(B, A, 200, 300, has_backup=False), archive(C, A, 400, 500)], C),
        ([archive(B, "", 10, 150)], A),  # a copy for staging that has outlived the original by a little
        ([archive(B, "", 50, 900), archive(C, A, 200, 300)], C),
    ],
)
def test_the_chain_of_successors_is_followed(others, expected):
    assert Lineage(URL, [FIRST, *others]).current(URL).cluster_id == expected


@pytest.mark.parametrize(
    "others",
    [
        [archive(B, A, 200, 300), archive(C, A, 400, 500)],
        [archive(B, A, 50, 300)],  # the first one went on
        [archive(B, "", 200, 300)],  # restored by hand, or a copy
        [archive(B, "", 90, 900)],  # restored by hand, shortly before the first one was stopped
    ],
)
def test_ambiguous_lineage_is_refused(others):
    with pytest.raises(AmbiguousCluster):
        Lineage(URL, [FIRST, *others]).current(URL)
    assert Lineage(URL, [FIRST, *others]).current(URL, "aaaa") == FIRST
    assert Lineage(URL, [FIRST, *others]).current(URL, B) == others[0]
    assert Lineage(URL, [FIRST, *others]).current(others[-1].url) == others[-1]


def test_only_a_vault_without_any_cluster_is_empty():
    assert Lineage(URL, []).current(URL) is None
    for archives, cluster in (([], "aaaa"), ([archive(B, "", 200, 300)], "")):
        with pytest.raises(AmbiguousCluster):
            Lineage(URL, archives).current(URL, cluster)
