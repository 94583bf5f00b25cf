"""Resolution, checks, copies and claims across the clusters of a family."""
# ruff: noqa: F811

import shutil

import pytest

from rewinddb.backup.images.expire import expire
from rewinddb.backup.recovery.checks.drill import drill
from rewinddb.backup.recovery.checks.verify_history import verify_history
from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.backup.vaults.archiving.lease_tokens import LeaseToken
from rewinddb.backup.vaults.format.access import VaultRef, access_for_url
from rewinddb.backup.vaults.format.claims import Claim, NewestClaim, list_claims
from rewinddb.backup.vaults.format.plan import NoBaseImage
from rewinddb.backup.vaults.format.vault_contents import list_segments, read_manifest, record_expired_index
from rewinddb.backup.vaults.inheritance.history_copy import copy_history
from rewinddb.backup.vaults.inheritance.spreading import spread_claim
from rewinddb.backup.vaults.lifecycle.retention import DAY_MS, RetentionPolicy
from rewinddb.backup.vaults.planning.lineage import AmbiguousCluster
from rewinddb.backup.vaults.planning.successors import ancestry_in, cluster_location
from rewinddb.model.succession import Ancestry, ArchiveEnd
from rewinddb.model.text.formatting import format_time
from tests.backup.family_kit import A, B, C, D, first  # noqa: F401  (a fixture)
from tests.backup.vault_kit import OfflineVault, no_progress

CLAIM = NewestClaim(2, B, Claim(A, (), (A[:8],)))


def problems(vault):
    return verify_history(vault, "files", no_progress).problems


def remove(member):
    for name in ("images", "log"):
        shutil.rmtree(member.directory / name)
    member.vault.delete("vault.json")


@pytest.mark.parametrize("ahead_ms", [0, 600_000, -600_000])
def test_successor_without_a_claim_is_current_until_its_predecessor_writes(first, tmp_path, ahead_ms):
    first.later_ms = DAY_MS
    staging = first.work().recover(B, ahead_ms=ahead_ms)
    staging.back_up()
    assert first.lineage.current(first.vault.url).cluster_id == B
    with pytest.raises(AmbiguousCluster, match=f"would restore the cluster {B}"):
        drill(first.vault, tmp_path / "scratch", no_progress)
    first.work(1)
    for member in (first, staging):
        with pytest.raises(AmbiguousCluster, match="kept writing"):
            drill(member.vault, tmp_path / "scratch", no_progress)
    first.claim(Claim("", (B,))).check_restores(first.last_index)


@pytest.mark.slow
@pytest.mark.parametrize("missing", [[0], [1], [2], [0, 2], [0, 1, 2]])
def test_missing_predecessors_only_shorten_the_history(first, missing):
    members = [first]
    for cluster_id in (B, C, D):
        members.append(members[-1].switch_over(cluster_id))
        members[-1].back_up()
    for position in missing:
        remove(members[position])
    last, lineage = members[-1], first.lineage
    last.check_restores(last.last_index - 2)
    assert not any(one.is_rival for one in lineage.relatives(lineage.named(D))) and problems(last.vault) == []
    assert all(lineage.named(D) in lineage.erasing(one) for one in lineage.archives if one.cluster_id != D)


@pytest.mark.parametrize(("source", "behind_ms", "expected"), [("own", 1, 5), ("other", 1, 12), ("other", DAY_MS, 5)])
def test_label_accepts_a_short_lead_of_another_vault(first, source, behind_ms, expected):
    end = first.run_for(86_400).work().lineage.named(A).end
    seen = ArchiveEnd(5, end.end_ms - behind_ms, end.source if source == "own" else source)
    assert ancestry_in(first.lineage, Ancestry(family=A, predecessor=A).with_end(seen)).predecessor_index == expected


@pytest.mark.slow
@pytest.mark.parametrize("is_lost", [False, True])
def test_verification_notices_each_object_of_the_history(first, is_lost):
    second = first.switch_over(B)
    second.back_up()
    unneeded = {*sorted(name for name in first.data() if name.startswith("log/"))[:2], max(second.data())}
    for member in (first, second):
        for name in (one for one in member.data() - unneeded if not (is_lost and one.endswith("manifest"))):
            stored = member.vault.get_stored(name)
            (member.vault.delete if is_lost else member.damage)(name)
            assert problems(second.vault), name
            (member.directory / name).write_bytes(stored)
            assert problems(second.vault) == []


def test_only_the_holder_marks_damage(first):
    second = first.recover(B).work()
    first.damage("images/image-3/t1/00000000")
    before = first.data()
    assert problems(second.vault) and first.data() == before
    assert problems(second.claim(Claim(A)).vault) and first.data() - before == {"images/image-3/damaged-files"}


def test_log_that_an_earlier_version_has_expired_after_the_fork_is_no_damage(first):
    second = first.switch_over(B, records_end=False)
    second.back_up()
    assert expire(second.vault, RetentionPolicy(keep_images=1), DAY_MS).expiry.segments
    assert problems(second.vault) == []


@pytest.mark.slow
@pytest.mark.parametrize("handover", ["switch_over", "recover"])
def test_copy_restores_the_whole_history_without_its_source(first, tmp_path, handover):
    first.vault.put_marker("holds/image-3")
    third = getattr(first.switch_over(B).work(), handover)(C)
    third.back_up()
    target = OfflineVault((tmp_path / "copy").as_uri())
    results = [copy_history(third.vault, target, no_progress) for _ in range(2)]
    assert [(one.images, one.problems) for one in results] == [(3, ()), (0, ())]
    assert list_claims(target) == list_claims(first.vault) and target.exists(f"clusters/{A[:8]}/holds/image-3")
    shutil.rmtree(first.directory)
    third.check_restores(3, target.url)
    assert problems(target) == []


def test_copy_reports_damage_before_the_fork(first, tmp_path):
    second = first.switch_over(B).work()
    first.damage("images/image-3/t1/00000000")
    [problem] = copy_history(second.vault, OfflineVault((tmp_path / "copy").as_uri()), no_progress).problems
    assert A[:8] in problem and "image-3" in problem


def test_staging_copies_nothing_into_the_location_of_production(first, tmp_path):
    other = OfflineVault((tmp_path / "other").as_uri())
    other.claim(A, 0)
    other.put_marker(LeaseToken(1, "0" * 16, 0).name)
    result = copy_history(first.recover(B).work().vault, OfflineVault(cluster_location(other.url, B, A)), no_progress)
    assert "only a promoted successor" in result.problems[0] and other.files("images") == other.files("log") == []


def test_claim_is_spread_where_the_predecessor_is_quiet(first):
    second = first.claim(Claim()).recover(B)
    assert spread_claim(second.vault, CLAIM, no_progress) is None and first.lineage.claims == {A: CLAIM}


def test_claim_never_reaches_a_predecessor_that_has_kept_writing(first):
    second = first.recover(B)
    assert spread_claim(second.vault, CLAIM, lambda *_: first.work(1)).cluster_id == A
    assert spread_claim(second.vault, CLAIM, no_progress).cluster_id == A
    assert list_claims(first.vault) == []


def test_claim_does_not_replace_a_competing_one(first):
    second = first.recover(B)
    first.recover(C).claim(Claim(A))
    assert spread_claim(second.vault, CLAIM, no_progress).cluster_id == C and len(list_claims(first.vault)) == 1


@pytest.mark.slow
def test_expiry_in_the_source_does_not_excuse_a_gap_in_the_copy(first, tmp_path):
    second, copy = first.switch_over(B), OfflineVault((tmp_path / "copy").as_uri())
    second.back_up()
    second.back_up()
    assert not copy_history(second.vault, copy, no_progress).problems
    lost = list_segments(copy)[3]
    for vault in (copy, second.vault):
        vault.delete(lost.name)
    record_expired_index(second.vault, second.last_index - 2)
    copy_history(second.vault, copy, no_progress)
    assert f"lacks the entries {lost.first_index} to" in verify_history(copy, "manifest", no_progress).problems[0]


def test_expired_time_of_a_middle_cluster_names_the_earliest_restorable_one(first):
    second = first.switch_over(B).work(4)
    third = second.switch_over(C)
    earliest = format_time(read_manifest(third.vault, third.back_up()).time_ms)
    shutil.rmtree(first.directory / "images")
    source = HistorySource(vault=VaultRef(access_for_url(first.vault.url)), is_chosen=True)
    with pytest.raises(NoBaseImage, match=f"earliest restorable time is {earliest}"):
        source.plan(format_time(12_000))
    assert source.plan(earliest).plan.image.cluster_id == C


def test_successor_that_archived_nothing_is_left_behind(first):
    assert (first.lineage.left_behind(A, A), first.lineage.left_behind(A, B)) == ([], [B])
    first.switch_over(B).recover(C)
    assert [first.lineage.left_behind(one, B) for one in (A, B, C)] == [[C, B], [C], []]
