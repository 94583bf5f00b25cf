"""Retention, deletion, holds, copies, verification and consolidation of chains, with a crash at every step."""

import random
from contextlib import closing, suppress
from copy import replace
from itertools import count

import pytest

from rewinddb.backup.images.consolidation import consolidate
from rewinddb.backup.images.expire import expire
from rewinddb.backup.images.named_deletion import delete_images
from rewinddb.backup.recovery.backups.synthesis import synthesise
from rewinddb.backup.recovery.checks.drill import drill
from rewinddb.backup.recovery.checks.verify import FILES, MANIFEST, ROWS, verify
from rewinddb.backup.recovery.reading.restore_plan import (
    plan_from_vault,
    retry_with_older_image,
    suggesting_workarounds,
)
from rewinddb.backup.recovery.restore.rebuild import rebuild
from rewinddb.backup.vaults.format import vault_contents
from rewinddb.backup.vaults.format.manifest import encode, image_name
from rewinddb.backup.vaults.format.plan import IdleMark, StopPoint, plan_restore
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import finished_name, list_contents, manifest_name, mark_name
from rewinddb.backup.vaults.lifecycle import holds
from rewinddb.backup.vaults.lifecycle.copying import copy_vault
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy, StillRequired
from rewinddb.backup.vaults.planning.inventory import list_vault
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.planning.restorable import NotRestorable
from rewinddb.model.errors import UnfitArchive
from tests.backup.chain_history import ChainHistory
from tests.backup.faults import READS, Killed, make_faulty
from tests.backup.vault_kit import OfflineVault, corrupt_object, new_vault, no_progress, objects, replace_stored

NOW_MS = 1 << 40
KEEP_ONE = RetentionPolicy(keep_images=1)


@pytest.fixture
def vault() -> Vault:
    return new_vault()


@pytest.fixture
def history(tmp_path):
    with closing(ChainHistory(tmp_path / "history")) as history:
        history.change(range(20))
        yield history


def take(history: ChainHistory, vault: Vault, kinds: str) -> list[str]:
    """Takes a full backup for each F, and an incremental one for each I. Returns their names."""
    taken = []
    for kind in kinds:
        history.change(history.rng.sample(range(30), 3))
        history.change(history.rng.sample(range(30), 1), None)
        taken.append(history.back_up(vault, limit=0 if kind == "F" else 14))
    assert "".join("I" if image.depends_on else "F" for image in taken) == kinds
    return [image.image for image in taken]


def names(vault: Vault) -> list[str]:
    return [image.image for image in list_contents(vault).images]


def first_block(vault: Vault, image: str) -> str:
    return next(one for one in list_contents(vault).images if one.image == image).blocks[0].name


def test_retention_keeps_ancestors_but_not_their_log(vault, history):
    taken = take(history, vault, "FIFII")
    *_, newest = list_contents(vault).segments
    result = expire(vault, KEEP_ONE, NOW_MS).expiry
    assert (list(result.images), names(vault)) == (taken[:2], taken[2:])
    assert result.kept[taken[2]] == f"the base backup {taken[4]} depends on it"
    assert list_contents(vault).segments == (newest,) and verify(vault, FILES, no_progress).problems == []
    listed = [(one.kind, one.depends_on) for one in list_vault(vault).images]
    assert listed == [("full", None), ("incremental", taken[2]), ("incremental", taken[3])]


@pytest.mark.slow
def test_hold_keeps_ancestors_and_not_dependants(vault, history):
    taken = take(history, vault, "FIIF")
    holds.hold(vault, taken[1])
    expire(vault, KEEP_ONE, NOW_MS)
    assert names(vault) == [taken[0], taken[1], taken[3]]
    with pytest.raises(StillRequired):
        delete_images(vault, taken[:2], KEEP_ONE, NOW_MS)
    holds.release(vault, taken[1])
    expire(vault, KEEP_ONE, NOW_MS)
    assert names(vault) == taken[3:]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("chosen", [(0,), (1,), (0, 1), (0, 2)])
def test_dependants_are_consolidated_under_their_names_before_a_deletion(vault, history, chosen):
    taken = take(history, vault, "FIIII")
    holds.hold(vault, taken[3])
    gone, before = [taken[at] for at in chosen], objects(vault)
    consolidated = [taken[at + 1] for at in chosen if at + 1 not in chosen]
    assert delete_images(vault, gone, KEEP_ONE, NOW_MS, dry_run=True) == consolidated and objects(vault) == before
    assert delete_images(vault, gone, KEEP_ONE, NOW_MS) == consolidated
    contents = list_contents(vault)
    assert (names(vault), contents.held) == ([name for name in taken if name not in gone], {taken[3]})
    for image in contents.images:
        history.check_image(vault, image)
    blocks = {name for name in contents.sizes if not name.endswith(("/manifest", "/finished"))}
    assert blocks == {block.name for image in contents.images for block in image.blocks}
    assert history.back_up(vault).depends_on == taken[4]


@pytest.mark.slow
def test_crash_while_a_parent_is_deleted_loses_no_other_backup(vault, history):
    taken, before = take(history, vault, "FII"), objects(vault)
    for step in count():
        vault.delete_many(objects(vault))
        for name, stored in before.items():
            vault.put_stored(name, stored)
        with suppress(Killed):
            delete_images(crash_at(vault, step), taken[:1], KEEP_ONE, NOW_MS)
            break
        assert names(vault)[-2:] == taken[1:] and verify(vault, FILES, no_progress).problems == []
    assert step > 5 and names(vault) == taken[1:]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(("keep_full", "first"), [(1, 5), (2, 2), (3, 0), (4, 0)])
def test_retention_by_full_backups_keeps_whole_chains_with_their_log(vault, history, keep_full, first):
    taken = take(history, vault, "FIFIIFI")
    first_index = list_contents(vault).images[first].log_index
    expire(vault, RetentionPolicy(keep_full=keep_full), NOW_MS)
    [span] = list_vault(vault).ranges
    assert (names(vault), span.first_index, span.last_index) == (taken[first:], first_index, history.last_index)


@pytest.mark.parametrize("is_marked", [False, True])
def test_log_does_not_expire_on_the_strength_of_a_damaged_incremental_backup(vault, history, is_marked):
    taken = take(history, vault, "FI")
    corrupt_object(vault, first_block(vault, taken[1]))
    if is_marked:
        verify(vault, FILES, no_progress)
    segments = list_contents(vault).segments
    with pytest.raises(UnfitArchive, match=f"expire --image {taken[1]}"):
        expire(vault, KEEP_ONE, NOW_MS)
    assert list_contents(vault).segments == segments
    assert plan_from_vault(vault, parse_recovery_target("latest", 0)).plan.image.image == taken[0]


@pytest.mark.slow
@pytest.mark.parametrize("writer", ["consolidate", "synthesise", "copy"])
def test_old_state_that_is_being_written_is_not_abandoned(vault, history, tmp_path, monkeypatch, writer):
    take(history, vault, "FI")
    history.change([1])
    history.ship(vault)
    target = OfflineVault("memory://copy") if writer == "copy" else vault
    monkeypatch.setattr(vault_contents, "wall_seconds", lambda: NOW_MS / 1000)
    target.put(mark_name(IdleMark(history.last_index, NOW_MS)), b"")
    put_stored, found = target.put_stored, []

    def put_and_expire(name, *rest, **options):
        put_stored(name, *rest, **options)
        found.append(expire(OfflineVault(target.url), RetentionPolicy(), NOW_MS).leftovers)

    target.put_stored = put_and_expire
    {
        "consolidate": lambda: consolidate(vault, no_progress),
        "synthesise": lambda: synthesise(vault, tmp_path / "scratch", image_name, "test", no_progress),
        "copy": lambda: copy_vault(vault, target, no_progress),
    }[writer]()
    assert set(found) == {()} and verify(target, FILES, no_progress).problems == []


def test_consolidation_fails_if_its_blocks_are_deleted_meanwhile(vault, history):
    taken, sync = take(history, vault, "FI"), vault.sync

    def sync_and_lose(directory):
        sync(directory)
        vault.delete(f"{directory}/00000000")

    vault.sync = sync_and_lose
    with pytest.raises(NotRestorable):
        consolidate(vault, no_progress)
    assert names(vault) == taken


@pytest.mark.slow
@pytest.mark.parametrize("damaged", ["block", "manifest"])
def test_damaged_backup_is_deleted_by_name_only_with_its_dependants(vault, history, damaged):
    taken = take(history, vault, "FIIF")
    corrupt_object(vault, first_block(vault, taken[0]) if damaged == "block" else manifest_name(taken[0]))
    before = objects(vault)
    with pytest.raises(StillRequired, match=f"others depend on it: {taken[2]}"):
        delete_images(vault, taken[:2], KEEP_ONE, NOW_MS)
    assert objects(vault) == before
    delete_images(vault, taken[:3], KEEP_ONE, NOW_MS)
    assert (names(vault), list_contents(vault).damaged) == (taken[3:], ())


def test_backup_that_finishes_during_expiry_keeps_its_parent(vault, history):
    taken = take(history, vault, "FIF")
    stored = vault.get_stored(name := manifest_name(taken[1]))
    vault.delete_many([finished_name(taken[1]), name])
    expire(vault, KEEP_ONE, 0, progress=lambda *_: vault.put_stored(name, stored))
    assert names(vault) == taken


@pytest.mark.slow
def test_running_backup_keeps_a_parent_that_was_consolidated_meanwhile(vault, history):
    """Its manifest could appear between the last check of an expiry and the first deletion."""
    taken = take(history, vault, "FFI")
    history.change([1])
    back_up, consolidated = history.begin_backup(), []

    def consolidate_and_expire(what, *_):
        if what == "base":
            consolidated.extend(consolidate(vault, no_progress))
            expire(vault, KEEP_ONE, NOW_MS, running_since_ms=NOW_MS)

    image = back_up(vault, consolidate_and_expire)
    assert names(vault) == [*taken[1:], consolidated[0].image, image.image] and image.depends_on == taken[2]
    history.check_restore(vault, history.last_index)


@pytest.fixture
def wrong_chain(vault, history, tmp_path) -> list[str]:
    """A full backup, an incremental one in which a verification has found a change missing, and one after that."""
    [first] = take(history, vault, "F")
    history.change([5])
    history.ship(vault)
    history.log[-1] = (*history.log[-1][:3], b"")
    taken = [first, history.back_up(vault).image, history.back_up(vault).image]
    assert verify(vault, ROWS, no_progress, tmp_path / "scratch").damaged == set(taken[1:])
    return taken


@pytest.mark.slow
def test_backup_with_wrong_rows_lets_nothing_expire(vault, wrong_chain):
    before = objects(vault)
    with pytest.raises(UnfitArchive, match="Nothing is deleted"):
        expire(vault, KEEP_ONE, NOW_MS)
    assert objects(vault) == before
    delete_images(vault, wrong_chain[1:], KEEP_ONE, NOW_MS)
    assert names(vault) == wrong_chain[:1]


@pytest.mark.slow
def test_backup_with_wrong_rows_is_restored_only_by_name(vault, wrong_chain):
    def base(target: str, image: str | None = None) -> str:
        return plan_from_vault(vault, parse_recovery_target(target, 0), image).plan.image.image

    assert [base("latest"), base(f"image:{wrong_chain[1]}"), base("latest", wrong_chain[2])] == wrong_chain


@pytest.mark.slow
def test_wrong_rows_are_not_passed_on(vault, history, wrong_chain, tmp_path):
    with pytest.raises(UnfitArchive, match="cannot be consolidated"):
        consolidate(vault, no_progress)
    target = OfflineVault("memory://copy")
    assert len(copy_vault(vault, target, no_progress).problems) == 2 and names(target) == wrong_chain[:1]
    history.check_image(vault, synthesise(vault, tmp_path / "scratch", image_name, "test", no_progress))


def test_nothing_expires_on_the_strength_of_a_backup_whose_parent_is_damaged(vault, history):
    taken = take(history, vault, "FFI")
    corrupt_object(vault, first_block(vault, taken[1]))
    with pytest.raises(UnfitArchive, match="Nothing is deleted"):
        expire(vault, KEEP_ONE, NOW_MS)
    assert [bool(image.damage) for image in list_vault(vault).images] == [False, True, True]


@pytest.mark.slow
@pytest.mark.parametrize("finder", ["verify", "drill", "consolidate"])
def test_damage_marks_all_dependants_until_it_is_repaired(vault, history, tmp_path, finder):
    taken = take(history, vault, "FIII")
    stored = vault.get_stored(block := first_block(vault, taken[1]))
    corrupt_object(vault, block)
    if finder == "verify":
        assert verify(vault, FILES, no_progress).damaged == set(taken[1:])
    else:
        with pytest.raises(UnfitArchive, match="damaged"):
            drill(vault, tmp_path / "scratch", no_progress) if finder == "drill" else consolidate(vault, no_progress)
    verify(vault, MANIFEST, no_progress)
    damage = [image.damage for image in list_vault(vault).images]
    assert damage[0] is None and damage[1]
    assert damage[2:] == [f"the base backup {name} depends on {taken[1]}, which is damaged" for name in taken[2:]]
    replace_stored(vault, block, stored)
    assert verify(vault, FILES, no_progress).problems == []
    assert not any(image.damage for image in list_vault(vault).images)


@pytest.mark.slow
@pytest.mark.parametrize("harm", [OfflineVault.delete, corrupt_object])
def test_backups_without_their_parent_are_never_restored(vault, history, harm):
    taken = take(history, vault, "FFII")
    harm(vault, manifest_name(taken[1]))
    contents = list_contents(vault)
    assert names(vault) == taken[:1] and {*map(manifest_name, taken[2:])} <= dict(contents.damaged).keys()
    history.check_restore(vault, history.last_index)
    with pytest.raises(UnfitArchive, match="cannot be consolidated"):
        consolidate(vault, no_progress)


@pytest.mark.parametrize("field", ["depends_on", "cluster_id", "log_index", "format", "tables"])
def test_manifest_that_does_not_fit_its_chain_is_damaged(vault, history, field):
    taken = take(history, vault, "FI")
    image = list_contents(vault).images[1]
    tables = tuple(replace(table, uuid="other") for table in image.tables)
    wrong = {"depends_on": image.image, "cluster_id": "other", "log_index": 1, "format": 1, "tables": tables}
    vault.delete(manifest_name(image.image))
    vault.put(manifest_name(image.image), encode(replace(image, **{field: wrong[field]})))
    assert (names(vault), len(list_contents(vault).damaged)) == (taken[:1], 1)


@pytest.mark.slow
def test_restore_falls_back_past_all_dependants_of_a_damaged_backup(vault, history, tmp_path):
    taken, target, retries = take(history, vault, "FFII"), parse_recovery_target("latest", 0), []
    corrupt_object(vault, first_block(vault, taken[1]))

    def work(planned):
        with suggesting_workarounds(planned):
            return rebuild(planned.source, tmp_path / "rows", no_progress)

    planned, _ = retry_with_older_image(lambda bad: plan_from_vault(vault, target, without=bad), work, retries.append)
    assert (planned.plan.image.image, len(retries)) == (taken[0], 1)


@pytest.mark.slow
def test_copy_of_one_backup_includes_its_ancestors(vault, history):
    taken, target = take(history, vault, "FFII"), OfflineVault("memory://copy")
    assert copy_vault(vault, target, no_progress, [taken[2]]).images == 2
    assert names(target) == taken[1:3]
    assert copy_vault(vault, target, no_progress).images == 2
    assert history.back_up(target).depends_on == taken[3]


def test_copy_replaces_the_blocks_of_a_backup_that_failed_in_the_target(vault, history):
    """There it was a full backup, with the same name and block names."""
    taken, target = take(history, vault, "FI"), OfflineVault("memory://copy")
    target.put(first_block(vault, taken[1]), b"all rows")
    assert copy_vault(vault, target, no_progress).problems == ()
    history.check_restore(target, history.last_index)


def test_copy_leaves_out_a_running_backup(vault, history):
    taken, target = take(history, vault, "FI"), OfflineVault("memory://copy")
    target.put(block := first_block(vault, taken[1]), b"all rows")
    copy_vault(vault, target, no_progress, running_since_ms=list_contents(vault).images[1].time_ms)
    assert (names(target), target.get(block)) == (taken[:1], b"all rows")


@pytest.mark.parametrize("damaged", ["block", "manifest"])
def test_copy_onto_a_damaged_parent_is_reported(vault, history, damaged):
    taken, target = take(history, vault, "FI"), OfflineVault("memory://copy")
    copy_vault(vault, target, no_progress, taken[:1])
    if damaged == "block":
        target.delete(first_block(vault, taken[0]))
    else:
        corrupt_object(target, manifest_name(taken[0]))
    problems = copy_vault(vault, target, no_progress).problems
    assert [problem.partition(" cannot be restored from memory://copy")[0] for problem in problems] == taken


@pytest.mark.slow
def test_consolidation_frees_the_chain_and_can_be_continued(vault, history, tmp_path):
    taken = take(history, vault, "FII")
    assert drill(vault, tmp_path / "scratch", no_progress).problems == []
    [full] = consolidate(vault, no_progress)
    assert (full.parent, full.depends_on, full.log_index) == (taken[2], None, history.last_index)
    assert verify(vault, ROWS, no_progress, tmp_path / "scratch").problems == []
    assert consolidate(vault, no_progress) == []
    expire(vault, KEEP_ONE, NOW_MS)
    assert names(vault) == [full.image]
    assert plan_from_vault(vault, parse_recovery_target(f"image:{taken[2]}", 0)).plan.image == full
    [later] = take(history, vault, "I")
    assert names(vault) == [full.image, later]
    history.check_restore(vault, history.last_index)


def test_partial_chains_are_consolidated_too(vault, history):
    for _ in range(2):
        history.steps(10)
        history.back_up(vault, "main")
    [full] = consolidate(vault, no_progress)
    assert full.selection == ("main",)
    history.check_image(vault, full)


def crash_at(vault: Vault, step: int) -> Vault:
    """Returns a connection to the vault whose process dies just before its write or deletion number `step`."""
    steps = count()
    is_dead = False

    def fault(operation: str) -> str | None:
        nonlocal is_dead
        is_dead = is_dead or (operation not in READS and next(steps) == step)
        return "kill" if is_dead else None

    return make_faulty(OfflineVault(vault.url), fault)


def check_listed_points(history: ChainHistory, vault: Vault, rng: random.Random) -> None:
    """Every backup equals the model, every listed point has a plan, and one of those is restored."""
    listing, contents = list_vault(vault), list_contents(vault)
    assert not listing.damaged and not any(image.damage for image in listing.images)
    for image in contents.images:
        history.check_image(vault, image)
    points = [index for span in listing.ranges for index in range(span.first_index, span.last_index + 1)]
    assert max(points) == history.last_index
    for index in points:
        assert plan_restore(contents.images, contents.segments, StopPoint(index=index)).last_index == index
    history.check_restore(vault, rng.choice(points))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_crash_at_every_step_loses_no_listed_point(vault, tmp_path, seed):
    with closing(ChainHistory(tmp_path, seed)) as history:
        rng = history.rng
        history.steps(10)
        taken = take(history, vault, "FI")
        if rng.random() < 0.5:
            holds.hold(vault, taken[1])
        for action in ("back up", "consolidate", "back up", "expire"):
            policy = RetentionPolicy(keep_images=rng.randrange(1, 3))
            history.steps(15)
            operation = {
                "back up": lambda: history.begin_backup(first=rng.randrange(1, history.last_index)),
                "consolidate": lambda: lambda faulty: consolidate(faulty, no_progress),
                "expire": lambda policy=policy: lambda faulty: expire(faulty, policy, NOW_MS),
            }[action]()
            history.ship(vault)
            before = objects(vault)
            for step in count():
                for name in objects(vault):
                    vault.delete(name)
                for name, stored in before.items():
                    vault.put_stored(name, stored)
                try:
                    operation(crash_at(vault, step))
                except Killed:
                    check_listed_points(history, vault, rng)
                    operation(vault)  # the next attempt cleans up or starts again
                    assert verify(vault, FILES, no_progress).problems == []
                else:
                    break
            assert step > 0
            check_listed_points(history, vault, rng)
        assert taken[0] in names(vault) if list_contents(vault).held else len(names(vault)) == 2
