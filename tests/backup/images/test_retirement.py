"""A successor deletes its predecessors' backups by its policy, and never in any other case."""
# ruff: noqa: F811

import shutil
from contextlib import suppress
from itertools import count

import pytest

from rewinddb.backup import vault_jobs
from rewinddb.backup.images.retirement import expire_history, purge_history
from rewinddb.backup.recovery.checks.verify_history import verify_history
from rewinddb.backup.stores.directory import DirectoryStore
from rewinddb.backup.vault_requests import DeleteImages, SetHolds
from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.format.access import VaultRef, access_for_url
from rewinddb.backup.vaults.format.claims import Claim, ClaimName
from rewinddb.backup.vaults.inheritance.predecessors import ClaimRequired
from rewinddb.backup.vaults.lifecycle.retention import DAY_MS, RetentionPolicy, StillRequired
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.succession import SETTLED_AFTER_S
from rewinddb.server.jobs.pipe import NullPipe
from tests.backup.family_kit import A, B, C, D, first  # noqa: F401  (a fixture)
from tests.backup.faults import Killed
from tests.backup.vault_kit import no_progress

FAR_AHEAD_MS = 10_000 * DAY_MS
KEEP_ONE, KEEP_TWO = RetentionPolicy(keep_images=1), RetentionPolicy(keep_images=2)


def expire(member, policy=KEEP_ONE, **options):
    return expire_history(member.vault, policy, FAR_AHEAD_MS, **options)


def named(member, *images):
    return {"vault": VaultRef(access_for_url(member.vault.url)), "writer": OfflineTool(), "images": list(images)}


def delete(member, image):
    return vault_jobs.delete(DeleteImages(**named(member, image), retention=RetentionPolicy(), now_ms=0), NullPipe())


def problems(member):
    return verify_history(member.vault, "files", no_progress).problems


@pytest.mark.slow
def test_policy_counts_the_backups_of_all_clusters_together(first):
    second = first.switch_over(B)
    second.back_up()
    before, preview = first.data(), expire(second, KEEP_TWO, dry_run=True)
    assert first.data() == before and preview.expiry.images == ("image-3",)
    assert expire(second, KEEP_TWO) == preview
    second.check_restores(7)
    third = second.switch_over(C)
    third.back_up()
    assert expire(third, KEEP_TWO).expiry.images == ("image-7",)
    assert first.data() == set() and first.vault.label() and problems(third) == []
    third.check_restores(12)


def discarded(first):
    second = first.switch_over(B)
    first.claim(Claim("", (B,)))
    return second


def replaced(first):
    second = first.switch_over(B).work()
    second.fail_over(C)
    return second


def recovered_elsewhere(first):
    second = first.switch_over(B).work()
    second.recover(C).work()
    return second


def with_invalid_claim(first):
    second = first.switch_over(B)
    first.vault.put_stored(ClaimName(A, 2, B).name, b"stray")
    return second


def rehearsal_whose_clock_jumps(first):
    second = first.fail_over(B).work()
    second.later_ms += 30 * DAY_MS
    return second


POWERLESS = {
    "staging": lambda first: first.recover(B),
    "old staging of a demoted cluster": lambda first: first.demote().recover(B).run_for(SETTLED_AFTER_S),
    "staging of the holder": lambda first: first.switch_over(B).work().recover(C),
    "rehearsal": lambda first: first.fail_over(B).run_for(SETTLED_AFTER_S - 1),
    "rehearsal with a clock that is ahead": lambda first: first.fail_over(B, ahead_ms=30 * DAY_MS),
    "rehearsal after a switchover": lambda first: first.switch_over(B).run_for(SETTLED_AFTER_S).fail_over(C),
    "switchover within a rehearsal": lambda first: first.fail_over(B).work().switch_over(C),
    "switchover of staging": lambda first: first.recover(B).work().switch_over(C),
    "rehearsal of 0.5.0": lambda first: first.fail_over(B, records_end=False),
    "target before the demotion in 0.5.0": lambda first: first.demote().fail_over(B, fork_index=8, records_end=False),
    **{
        make.__name__: make
        for make in (discarded, replaced, recovered_elsewhere, with_invalid_claim, rehearsal_whose_clock_jumps)
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", POWERLESS)
def test_nothing_is_deleted_without_a_settled_claim(first, kind):
    member = POWERLESS[kind](first)
    image, before = member.back_up(), first.data()
    assert any(A[:8] in note for note in expire(member).notes)
    with pytest.raises(StillRequired):
        delete(member, "image-3")
    with pytest.raises(StillRequired):
        purge_history(member.vault, image, [A], no_progress)
    assert first.data() == before and problems(member) == []


SETTLED = {
    "demotion": lambda first: first.switch_over(B),
    "seven days": lambda first: first.fail_over(B).run_for(SETTLED_AFTER_S),
    "operator": lambda first: first.recover(B).claim(Claim(A, (), (A[:8],), 1)),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", SETTLED)
def test_settled_predecessor_expires_once_its_successor_has_a_backup(first, kind):
    member, before = SETTLED[kind](first).work(), first.data()
    expire(member)
    assert first.data() == before
    member.back_up()
    expire(member, retires=False)
    assert first.data() == before
    expire(member)
    assert first.data() == set() and problems(member) == []
    member.check_restores(member.last_index - 2)


def test_switchover_whose_claim_does_not_record_the_demotion_waits_seven_days(first):
    second, before = first.demote().recover(B, records_end=False).claim(Claim(A)), first.data()
    second.back_up()
    assert expire(second).notes and first.data() == before
    second.run_for(SETTLED_AFTER_S).back_up()
    expire(second)
    assert first.data() == set()


@pytest.mark.slow
@pytest.mark.parametrize("policy", [RetentionPolicy(keep_days=10), RetentionPolicy(window_days=10)])
@pytest.mark.parametrize(("ahead_days", "jump_days"), [(400, 0), (0, 400)])
def test_clock_that_is_ahead_does_not_age_the_predecessor(first, policy, ahead_days, jump_days):
    second = first.switch_over(B, ahead_ms=ahead_days * DAY_MS)
    second.back_up()
    second.later_ms += jump_days * DAY_MS
    second.back_up()
    expire(second, policy)
    first.check_restores(3, f"{first.vault.url}/cluster={A}")
    second.run_for(11 * 86_400).back_up()
    expire(second, policy)
    assert first.data() == set()


def test_predecessor_that_still_writes_is_left_alone(first):
    second = SETTLED["operator"](first)
    image, before = second.back_up(), first.data()
    assert "still writes" in expire(second, progress=lambda *_: first.work(1)).notes[0]
    with pytest.raises(StillRequired, match="still writes"):
        purge_history(second.vault, image, [A], lambda *_: first.work(1))
    assert before <= first.data()


def test_deletion_stops_when_the_predecessor_is_promoted_meanwhile(first):
    second = first.switch_over(B)
    second.back_up()
    before = first.data()
    with pytest.raises(ClaimRequired):
        expire(second, progress=lambda *_: first.claim(Claim("", (B,))))
    assert first.data() == before


@pytest.mark.slow
def test_discarded_cluster_and_staging_keep_their_backups(first):
    others = [first.fail_over(C), first.recover(D)]
    before = [(one.back_up(), one.data())[1] for one in others]
    second = first.claim(Claim("", (C, D))).switch_over(B)
    image = second.back_up()
    expire(second)
    with pytest.raises(RewindError):
        purge_history(second.vault, image, [C], no_progress)
    assert [one.data() for one in others] == before and first.data() == set()


@pytest.mark.slow
def test_backup_after_the_fork_does_not_replace_the_one_before_it(first):
    second = first.recover(B, fork_index=6).claim(Claim(A, (), (A[:8],), 1))
    second.back_up()
    assert expire(second, KEEP_TWO).expiry.images == ()
    second.check_restores(3)
    assert expire(second).expiry.images == ("image-3", "image-7")


@pytest.mark.slow
def test_hold_keeps_a_backup_of_the_predecessor_and_prevents_a_purge(first):
    second = first.switch_over(B)
    image = second.back_up()
    vault_jobs.hold(SetHolds(**named(second, "image-3"), held=True), NullPipe())
    assert expire(second).expiry.images == ("image-7",) and problems(second) == []
    with pytest.raises(StillRequired, match="held"):
        purge_history(second.vault, image, [A], no_progress)
    vault_jobs.hold(SetHolds(**named(second, "image-3"), held=False), NullPipe())
    assert purge_history(second.vault, image, [A], no_progress) == ["image-3"]
    assert first.data() == set() and problems(second) == []


def test_staging_cannot_release_a_hold(first):
    first.vault.put_marker("holds/image-3")
    with pytest.raises(ClaimRequired):
        vault_jobs.hold(SetHolds(**named(first.recover(B), "image-3"), held=False), NullPipe())
    assert first.vault.exists("holds/image-3")


@pytest.mark.parametrize("image", ["image-7", "image-12"])
def test_damaged_backup_justifies_no_deletion(first, image):
    second = first.switch_over(B)
    second.back_up()
    (first if image == "image-7" else second).damage(f"images/{image}/t1/00000000")
    before = first.data()
    with pytest.raises(UnfitArchive, match=image):
        expire(second, KEEP_TWO)
    assert before <= first.data()


def test_damaged_backup_of_the_predecessor_is_deleted_by_name(first):
    second = first.switch_over(B)
    second.back_up()
    first.damage("images/image-3/manifest")
    with pytest.raises(UnfitArchive, match="image-3"):
        expire(second)
    delete(second, "image-3")
    assert expire(second).expiry.images == ("image-7",)


@pytest.mark.slow
@pytest.mark.parametrize("is_settled", [True, False])
@pytest.mark.parametrize(
    ("operation", "fault"),
    [("files", OSError), ("files", "empty"), ("files", "short"), ("read", OSError), ("delete", Killed)],
)
def test_no_single_fault_deletes_more_than_the_policy(first, tmp_path, monkeypatch, is_settled, operation, fault):
    second = first.switch_over(B) if is_settled else first.fail_over(B)
    second.back_up()
    saved, original = shutil.copytree(first.directory, tmp_path / "saved"), getattr(DirectoryStore, operation)
    expire(second, KEEP_TWO)
    expected = first.data()
    for number in count(1):
        shutil.rmtree(first.directory)
        shutil.copytree(saved, first.directory)
        calls = count(1)

        def faulty(*arguments, calls=calls, number=number):
            if next(calls) != number:
                return original(*arguments)
            if not isinstance(fault, str):
                raise fault
            return [] if fault == "empty" else sorted(original(*arguments))[:-2]

        with monkeypatch.context() as patch, suppress(RewindError, Killed):
            patch.setattr(DirectoryStore, operation, faulty)
            expire(second, KEEP_TWO)
        assert expected <= first.data(), number
        if next(calls) <= number:
            break
