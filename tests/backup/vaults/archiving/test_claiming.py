"""Of the candidates that start from the same newest claim, at most one wins, in any order of their requests."""

import random

import pytest
from greenlet import getcurrent, greenlet

from rewinddb.backup.vaults.archiving import claiming
from rewinddb.backup.vaults.archiving.claim_watch import ClaimWatch, create_claims_directory
from rewinddb.backup.vaults.archiving.claiming import BidRefused, ClaimSite, Overtaken, win_claim
from rewinddb.backup.vaults.format.access import access_for_url
from rewinddb.backup.vaults.format.claims import (
    Claim,
    ClaimName,
    NewestClaim,
    list_claims,
    newest_name,
    read_claim,
    write_claim,
)
from rewinddb.backup.vaults.format.sealing import Keyring, new_key, seal
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from tests.backup.vault_kit import OfflineVault

FAMILY = "first"


class Crash(Exception):
    pass


@pytest.fixture
def base(tmp_path):
    return OfflineVault((tmp_path / "vault").as_uri())


def read_newest_claim(base, family):
    return read_claim(base, newest_name(list_claims(base, family)))


def win(bases, cluster_id, noted=None, above=0):
    return win_claim(
        [ClaimSite(base, noted, Claim(FAMILY)) for base in bases], FAMILY, cluster_id, above, lambda _: None
    )


@pytest.mark.parametrize("seed", range(100))
def test_at_most_one_candidate_wins(base, monkeypatch, seed):
    """Each request is a step. A candidate may stall for many steps, or crash and start again."""
    rng, scheduler, numbers = random.Random(seed), getcurrent(), {}

    def stepwise(request):
        def step(*arguments):
            if scheduler.switch():
                raise Crash
            return request(*arguments)

        return step

    def compete(cluster_id):
        while cluster_id not in numbers:
            try:
                numbers[cluster_id] = win([base], cluster_id)
            except Overtaken:
                return
            except Crash:
                continue

    monkeypatch.setattr(claiming, "list_claims", stepwise(list_claims))
    monkeypatch.setattr(claiming, "write_claim", stepwise(write_claim))
    candidates = [greenlet(compete) for _ in "abc"]
    for candidate, cluster_id in zip(candidates, "abc", strict=True):
        candidate.switch(cluster_id)
    while running := [one for one in candidates if not one.dead]:
        candidate = rng.choice(running)
        for _ in range(rng.randint(1, 5)):
            if not candidate.dead:
                candidate.switch(rng.random() < 0.05)
    newest = newest_name(list_claims(base, FAMILY))
    assert numbers in ({}, {newest.cluster_id: newest.number})


def test_number_exceeds_dead_bids_in_all_vaults_and_the_own_number(base, tmp_path):
    other = OfflineVault((tmp_path / "other").as_uri())
    write_claim(other, ClaimName(FAMILY, 7, "dead", is_bid=True), Claim())
    assert win([base, other], "a") == 8
    assert read_newest_claim(base, FAMILY) == read_newest_claim(other, FAMILY) == NewestClaim(8, "a", Claim(FAMILY))
    assert win([base], "b", ClaimName(FAMILY, 8, "a"), above=20) == 21


def test_vault_that_has_lost_its_claims_is_not_taken_for_one_without_any(base):
    with pytest.raises(VaultUnavailable, match="no longer has"):
        win([base], "a", ClaimName(FAMILY, 1, "b"))
    assert list_claims(base) == []


def test_only_a_refused_first_bid_means_that_the_vault_is_read_only(base, monkeypatch):
    def refuse(is_bid):
        def write(vault, name, content):
            if name.is_bid == is_bid:
                raise VaultUnavailable("Access denied.")
            write_claim(vault, name, content)

        monkeypatch.setattr(claiming, "write_claim", write)
        with pytest.raises(VaultUnavailable) as raised:
            win([base], "a")
        return raised.type

    assert [refuse(is_bid=True), refuse(is_bid=False), refuse(is_bid=True)] == [BidRefused, *[VaultUnavailable] * 2]


@pytest.mark.parametrize("content", [b"stray", seal("other name", b"{}", Keyring()).stored])
def test_claim_that_is_not_sealed_under_its_name_is_a_problem(base, content):
    base.put_stored(ClaimName(FAMILY, 1, "a").name, content)
    assert read_newest_claim(base, FAMILY).problem


def test_plaintext_claim_in_an_encrypted_vault_is_a_problem(base):
    win([base], "a")
    base.keyring = Keyring([new_key()])
    assert "not encrypted" in read_newest_claim(base, FAMILY).problem
    win([base], "b", ClaimName(FAMILY, 1, "a"))
    assert read_newest_claim(base, FAMILY) == NewestClaim(2, "b", Claim(FAMILY))


def test_watch_reports_each_claim_of_its_family_once_and_no_bid(base):
    seen = []
    watch = ClaimWatch(access_for_url(f"{base.url}/clusters/aaaaaaaa-after-bbbbbbbb"), FAMILY, seen.append)
    for name in (ClaimName(FAMILY, 1, "a", is_bid=True), ClaimName("other", 1, "b"), ClaimName(FAMILY, 1, "a")):
        write_claim(base, name, Claim())
        watch.poll()
        watch.poll()
    assert seen == [None, NewestClaim(1, "a")]


def test_claims_directory_is_created_at_the_base_of_an_existing_vault_only(tmp_path):
    create_claims_directory(f"file://{tmp_path}/unmounted", FAMILY)
    create_claims_directory(f"file://{tmp_path}/clusters/aaaaaaaa-after-bbbbbbbb", FAMILY)
    assert sorted(tmp_path.rglob("*")) == [tmp_path / "claims", tmp_path / "claims" / FAMILY]
