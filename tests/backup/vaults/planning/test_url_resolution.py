"""A URL leads to the cluster that has the recovery target, and the others are named."""

import re

import pytest

from rewinddb.backup.vaults.format.access import access_for_url
from rewinddb.backup.vaults.planning.lineage import AmbiguousCluster
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.planning.successors import cluster_location
from rewinddb.backup.vaults.planning.url_resolution import ResolvedUrl, resolve_url
from tests.backup.vault_kit import OfflineVault, put_image, put_segment

A, B, C = "aaaaaaaa-1", "bbbbbbbb-2", "cccccccc-3"
LATER_S = 10_000


@pytest.fixture
def url(tmp_path):
    """The vault of the cluster A, which wrote from second 10 to second 100."""
    return add_cluster(f"file://{tmp_path}/vault", A, 10, 100)


def add_cluster(location, cluster_id, first_s, last_s):
    vault = OfflineVault(location)
    vault.claim(cluster_id, 1000 * first_s)
    put_image(vault, first_s, cluster_id=cluster_id)
    put_segment(vault, first_s + 1, last_s)
    return location


def resolve(url, target="latest", image=None, now_s=LATER_S):
    return resolve_url(access_for_url(url), parse_recovery_target(target, 1000 * now_s), image, 1000 * now_s)


def suggested(text):
    """Returns the locations to which the options in a message lead."""
    return [resolve(url).access.url for url in re.findall(r"--vault (\S*\w)", text)]


def test_vault_with_one_cluster_is_used_as_given(url):
    assert resolve(url) == ResolvedUrl(access_for_url(url))


@pytest.mark.parametrize(
    ("target", "image", "expected"),
    [
        ("latest", None, 2),
        ("-1m", None, 2),
        ("before-drop:a.b", None, 2),
        ("before-drop:a.b@50", None, 0),
        ("index:100", None, 0),
        ("index:250", None, 1),
        ("1970-01-01T00:01:00Z", None, 0),
        ("1970-01-01T00:04:00Z", None, 1),
        ("image:i200", None, 1),
        ("latest", "i10", 0),
    ],
)
def test_url_leads_to_the_first_successor_that_has_the_target(url, target, image, expected):
    second = add_cluster(cluster_location(url, B, A), B, 200, 300)
    urls = [url, second, add_cluster(cluster_location(url, C, B), C, 400, 500)]
    resolved = resolve(url, target, image)
    assert resolved.access.url == urls.pop(expected)
    assert suggested(" ".join(resolved.notes)) == urls


@pytest.mark.parametrize("lost", ["vault.json", "clusters/bbbbbbbb-after-aaaaaaaa/vault.json"])
def test_successor_is_found_without_a_label(url, lost):
    second = add_cluster(cluster_location(url, B, A), B, 200, 300)
    OfflineVault(url).delete(lost)
    assert resolve(url).access.url == second


def test_copy_that_may_have_replaced_the_cluster_is_a_candidate(url):
    copy = add_cluster(cluster_location(url, B), B, 95, 300)
    with pytest.raises(AmbiguousCluster) as raised:
        resolve(url)
    assert suggested(raised.value.hint) == [url, copy]
    assert (resolve(copy).access.url, resolve(url, "index:50").access.url) == (copy, url)


def test_copy_beside_a_running_cluster_is_ignored_until_it_outlives_it(url):
    copy = add_cluster(cluster_location(url, B), B, 20, 105)
    assert resolve(url, now_s=106) == ResolvedUrl(access_for_url(url))
    assert resolve(url).access.url == url and suggested(resolve(url).notes[0]) == [copy]


def test_unknown_cluster_is_an_error(url):
    with pytest.raises(AmbiguousCluster, match="no single cluster dddd"):
        resolve(f"{url}/cluster=dddd")
