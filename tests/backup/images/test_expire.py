"""Expiry never deletes what the policy keeps, and never leaves a partial backup listed."""

import random
import shutil
from contextlib import suppress
from itertools import count

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rewinddb.backup.images.capture import capture
from rewinddb.backup.images.expire import ABANDONED_AFTER_MS, delete_image, expire
from rewinddb.backup.images.integrity import clear_checks, find_damaged
from rewinddb.backup.images.named_deletion import delete_images
from rewinddb.backup.recovery.checks.verify import verify
from rewinddb.backup.vaults.format.manifest import (
    ArchivedSegment,
    CaptureRequest,
    ImageManifest,
    SliceName,
    encode_segment,
    image_name,
)
from rewinddb.backup.vaults.format.plan import IdleMark, LogEndsEarly, LogGap, NoBaseImage, StopPoint, plan_restore
from rewinddb.backup.vaults.format.sealing import Keyring, UnknownKey, new_key
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import list_contents, mark_name
from rewinddb.backup.vaults.lifecycle.copying import copy_vault
from rewinddb.backup.vaults.lifecycle.holds import hold, release
from rewinddb.backup.vaults.lifecycle.retention import (
    DAY_MS,
    RetentionPolicy,
    StillRequired,
    check_deletion,
    parse_policy,
    plan_expiry,
)
from rewinddb.backup.vaults.planning.history_choice import AmbiguousHistory
from rewinddb.model.errors import BadSetting, UnfitArchive
from rewinddb.storage.checkpoint_reader import CheckpointReader
from tests.backup.faults import WRITES, Killed, at_operation, make_faulty
from tests.backup.random_history import CLUSTER, History
from tests.backup.vault_kit import (
    OfflineVault,
    corrupt_object,
    new_vault,
    objects,
    put_image,
    put_segment,
    segment_name,
)
from tests.example_counts import examples

NOW_MS = 100 * DAY_MS


def image(index, days_ago, selection=()):
    time_ms = int(NOW_MS - days_ago * DAY_MS)
    return ImageManifest(f"i{index}", "c", index, 1, time_ms, time_ms, time_ms, "t", selection, (), ())


def left(images, policy, held=()):
    gone = plan_expiry(images, [], held, policy, NOW_MS).images
    return [image.log_index for image in images if image.image not in gone]


DAILY = [image(10 * (20 - days), days) for days in range(20, 0, -1)]


def test_each_rule_keeps_its_backups():
    assert left(DAILY, RetentionPolicy()) == [image.log_index for image in DAILY]
    assert left(DAILY, RetentionPolicy(keep_images=3)) == [170, 180, 190]
    assert left(DAILY, RetentionPolicy(keep_days=2.5)) == [180, 190]
    assert left(DAILY, RetentionPolicy(window_days=2.5)) == [170, 180, 190]
    assert left(DAILY, RetentionPolicy(keep_days=0.001, minimum_images=2)) == [180, 190]
    assert left(DAILY, RetentionPolicy(keep_images=1), held=["i20"]) == [20, 190]
    assert left(DAILY, RetentionPolicy(keep_images=1, window_days=3)) == [170, 180, 190]


def test_partial_backup_does_not_count_as_full():
    images = [image(1, 9), image(2, 8, ("shop",)), image(3, 7, ("shop",)), image(4, 6, ("other",))]
    assert left(images, RetentionPolicy(keep_images=1)) == [1, 3, 4]


images = st.lists(st.tuples(st.integers(1, 400), st.floats(0, 60)), min_size=1, max_size=12)
policies = st.builds(
    RetentionPolicy,
    keep_images=st.none() | st.integers(1, 5),
    keep_days=st.none() | st.floats(1, 50),
    window_days=st.none() | st.floats(1, 50),
    minimum_images=st.integers(1, 4),
)


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(images, policies, st.integers(0, 3))
def test_recovery_window_stays_restorable(drawn, policy, first_slice):
    """Every index and time in the window that could be planned before expiry still can."""
    indexes = sorted({index for index, _ in drawn})
    ages = sorted((age for _, age in drawn), reverse=True)
    taken = [image(index, age) for index, age in zip(indexes, ages, strict=False)]
    segments = [SliceName(i, i, i, int(NOW_MS)) for i in range(1 + 100 * first_slice, 401)]
    gone = plan_expiry(taken, segments, (), policy, int(NOW_MS))
    stay = [image for image in taken if image.image not in gone.images]
    log = [piece for piece in segments if piece not in gone.segments]
    assert len(stay) >= min(policy.minimum_images, len(taken))
    begin = min((image.log_index for image in stay), default=0)
    if policy.window_days is not None:
        start_ms = NOW_MS - policy.window_days * DAY_MS
        before = [image for image in taken if image.time_ms <= start_ms]
        begin = max(before, key=lambda image: image.log_index).log_index if before else taken[0].log_index
    for index in range(begin, 401, 7):
        try:
            plan_restore(taken, segments, StopPoint(index=index))
        except LogGap, LogEndsEarly, NoBaseImage:
            continue
        plan_restore(stay, log, StopPoint(index=index))


def test_required_backup_cannot_be_deleted_by_name():
    with pytest.raises(StillRequired, match="newest 2"):
        check_deletion(["i180"], DAILY, (), RetentionPolicy(minimum_images=2), NOW_MS)
    with pytest.raises(StillRequired, match="window"):
        check_deletion(["i150"], DAILY, (), RetentionPolicy(window_days=6), NOW_MS)
    with pytest.raises(StillRequired, match="held"):
        check_deletion(["i20"], DAILY, ["i20"], RetentionPolicy(), NOW_MS)
    with pytest.raises(StillRequired, match="no base backup"):
        check_deletion(["i21"], DAILY, (), RetentionPolicy(), NOW_MS)
    check_deletion(["i10", "i20"], DAILY, (), RetentionPolicy(window_days=6), NOW_MS)


@pytest.mark.parametrize(
    "plain", [{"keep": 1}, {"keep_images": 0}, {"keep_images": 1.5}, {"keep_days": "3"}, {"window_days": True}]
)
def test_policy_is_validated(plain):
    with pytest.raises(BadSetting):
        parse_policy(plain)


@pytest.fixture
def history(tmp_path):
    return History(tmp_path / "server", random.Random(3))


def filled(url, history):
    """A vault with four base backups and the log between them."""
    vault = OfflineVault(url)
    vault.claim(CLUSTER, 1)
    for number in range(4):
        history.steps(6)
        history.ship(vault)
        place = history.folder / f"checkpoint{number}"
        index = history.machine.checkpoint(place)
        order = CaptureRequest(f"20260101T00000{number}Z-x", CLUSTER, 1, history.time_ms(index), "test")
        with CheckpointReader(place) as checkpoint:
            capture(checkpoint, vault, order, nothing)
    return vault


def nothing(*_):
    pass


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["kill", "killed", "before"])
def test_interrupted_deletion_leaves_complete_images_and_is_finished_later(tmp_path, history, kind):
    url = f"file://{tmp_path}/vault"
    filled(url, history)
    for number in range(1, 400):
        vault = make_faulty(OfflineVault(url), at_operation(1 + number % 3, kind, WRITES))
        late_ms = 1 << 60
        try:
            expire(vault, RetentionPolicy(keep_images=2), late_ms)
        except Killed, VaultUnavailable:
            assert verify(OfflineVault(url), "files", nothing).problems == []
            continue
        break
    else:
        pytest.fail("the deletion was never finished")
    assert number > 1
    contents = list_contents(OfflineVault(url))
    assert len(contents.images) == 2
    assert all(piece.last_index > contents.images[0].log_index for piece in contents.segments)
    assert len({name.split("/")[1] for name, _ in OfflineVault(url).names("images")}) == 2


@pytest.mark.slow
def test_damaged_image_can_be_deleted_by_name(tmp_path, history):
    vault = filled(f"file://{tmp_path}/vault", history)
    names = [image.image for image in list_contents(vault).images]
    policy = RetentionPolicy(keep_images=4)
    (tmp_path / "vault" / "images" / names[1] / "manifest").write_bytes(b"nothing of the kind")
    with pytest.raises(StillRequired, match="cannot be deleted"):
        delete_images(vault, [names[0]], policy, 1)
    hold(vault, names[1])
    with pytest.raises(StillRequired, match="is held"):
        delete_images(vault, [names[1]], policy, 1)
    release(vault, names[1])
    delete_images(vault, [names[1]], policy, 1, dry_run=True)
    assert len(list_contents(vault).damaged) == 1
    delete_images(vault, [names[1]], policy, 1)
    assert [image.image for image in list_contents(vault).images] == [names[0], *names[2:]]
    assert list_contents(vault).damaged == ()
    assert vault.names(f"images/{names[1]}") == []


def test_undecryptable_image_is_not_treated_as_damaged(tmp_path, history):
    vault = OfflineVault(f"file://{tmp_path}/vault", keyring=Keyring([new_key()]))
    vault.claim(CLUSTER, 1)
    history.steps(6)
    name = history.image(vault)
    other = OfflineVault(vault.url, keyring=Keyring([new_key()]))
    with pytest.raises(UnknownKey):
        list_contents(other)
    history.steps(1)
    rotated = history.image(other)
    assert [image.image for image in list_contents(other).images] == [rotated]
    assert [damaged for damaged, _ in list_contents(other).damaged] == [f"images/{name}/manifest"]
    with pytest.raises(UnknownKey):
        delete_images(other, [name], RetentionPolicy(), 1)
    assert [image.image for image in list_contents(vault).images] == [name]


def test_holds_and_damage_stop_deletion(tmp_path, history):
    vault = filled(f"file://{tmp_path}/vault", history)
    names = [image.image for image in list_contents(vault).images]
    hold(vault, names[0])
    hold(vault, names[0])
    assert expire(vault, RetentionPolicy(keep_images=1), 1, dry_run=True).expiry.images == tuple(names[1:3])
    assert len(list_contents(vault).images) == 4
    release(vault, names[0])
    with pytest.raises(UnfitArchive):
        hold(vault, "nothing")
    manifest = tmp_path / "vault" / "images" / names[1] / "manifest"
    manifest.write_bytes(b"RWND" + bytes(40))
    with pytest.raises(UnfitArchive, match=r"^Nothing is deleted"):
        expire(vault, RetentionPolicy(keep_images=1), 1)
    assert len(list_contents(vault).images) == 3


@pytest.fixture
def rows(history):
    """A history with tables that get rows."""
    history.write(*history.create_database())
    for _ in range(2):
        history.write(*history.create_table())
    return history


def blocks_of(folder, image):
    return sorted(path for path in (folder / "images" / image).rglob("0*") if path.is_file())


def other_bit(folder, image, others):
    block = blocks_of(folder, image)[-1]
    content = bytearray(block.read_bytes())
    content[len(content) // 2] ^= 1
    block.write_bytes(content)


def cut(folder, image, others):
    block = blocks_of(folder, image)[0]
    block.write_bytes(block.read_bytes()[:-1])


def of_another_image(folder, image, others):
    """Replaces a block with one of the same length from another backup."""
    block = blocks_of(folder, image)[0]
    other = blocks_of(folder, others[0])[0].read_bytes()
    block.write_bytes(other[: block.stat().st_size].ljust(block.stat().st_size, b"x"))


def same_image_twice(folder, image, others):
    shutil.rmtree(folder / "images" / image)
    shutil.copytree(folder / "images" / others[0], folder / "images" / image)


DAMAGES = {
    "another bit in a block": other_bit,
    "a block cut off": cut,
    "a block emptied": lambda folder, image, others: blocks_of(folder, image)[0].write_bytes(b""),
    "a block missing": lambda folder, image, others: blocks_of(folder, image)[0].unlink(),
    "a block of another image": of_another_image,
    "all blocks missing": lambda folder, image, others: [path.unlink() for path in blocks_of(folder, image)],
    "a manifest emptied": lambda folder, image, others: (folder / "images" / image / "manifest").write_bytes(b""),
    "a manifest missing": lambda folder, image, others: (folder / "images" / image / "manifest").unlink(),
    "another image in its place": same_image_twice,
}


@pytest.mark.slow
@pytest.mark.parametrize("is_verified", [False, True])
@pytest.mark.parametrize("damage", DAMAGES)
def test_only_restorable_images_count_as_kept(tmp_path, rows, damage, is_verified):
    folder = tmp_path / "vault"
    vault = filled(f"file://{folder}", rows)
    names = [image.image for image in list_contents(vault).images]
    DAMAGES[damage](folder, names[3], names[:3])
    if is_verified:
        assert verify(vault, "files", nothing).problems
    for _ in range(2):
        for is_dry in (True, False):
            with pytest.raises(UnfitArchive, match="Nothing is deleted"):
                expire(vault, RetentionPolicy(keep_images=1), 1, is_dry)
        assert {image.image for image in list_contents(vault).images} >= {names[2]}
    with pytest.raises(StillRequired, match="newest backup"):
        delete_images(vault, [names[2]], RetentionPolicy(minimum_images=1), 1)
    delete_images(vault, [names[3]], RetentionPolicy(minimum_images=1), 1)
    assert [image.image for image in list_contents(vault).images] == names[:3]
    expire(vault, RetentionPolicy(keep_images=1), 1)
    assert [image.image for image in list_contents(vault).images] == [names[2]]


@pytest.mark.slow
def test_checked_image_counts_until_verify_finds_damage(tmp_path, rows):
    """So expiry need not read it again. The record of the check is deleted with the backup."""
    folder = tmp_path / "vault"
    vault = filled(f"file://{folder}", rows)
    names = [image.image for image in list_contents(vault).images]
    read = []
    expire(vault, RetentionPolicy(keep_images=3), 1, progress=lambda what, done, total: read.append((done, total)))
    count = sum(len(blocks_of(folder, image)) for image in names[1:])
    assert len(read) == count and read[-1][0] == read[-1][1]
    read.clear()
    expire(vault, RetentionPolicy(keep_images=2), 1, progress=lambda *_: read.append(_))
    assert read == []
    assert sorted(name for name, _ in vault.names("checks")) == [f"checks/{image}" for image in names[2:]]
    other_bit(folder, names[3], names)
    assert len(verify(vault, "files", nothing).problems) == 1
    with pytest.raises(UnfitArchive, match=f"damaged base backup: {names[3]}.*does not have the hash"):
        expire(vault, RetentionPolicy(keep_images=1), 1)
    assert [image.image for image in list_contents(vault).images] == names[2:]


@pytest.mark.slow
def test_base_of_the_window_must_be_intact(tmp_path, rows):
    folder = tmp_path / "vault"
    vault = filled(f"file://{folder}", rows)
    images = list_contents(vault).images
    other_bit(folder, images[2].image, [])
    policy = RetentionPolicy(window_days=1)
    vault.put(mark_name(IdleMark(images[3].log_index, images[3].time_ms + DAY_MS)), b"")  # nothing happened until then
    with pytest.raises(UnfitArchive, match=images[2].image):
        expire(vault, policy, images[2].time_ms + DAY_MS)
    expire(vault, policy, images[1].time_ms + DAY_MS)
    assert [image.image for image in list_contents(vault).images] == [image.image for image in images[1:]]


@pytest.mark.slow
def test_empty_segment_is_reported_and_expires_with_its_neighbors(tmp_path, rows):
    vault = filled(f"file://{tmp_path}/vault", rows)
    first, *_, last = list_contents(vault).segments
    for piece in (first, last):
        for size in (0, 30):
            (tmp_path / "vault" / piece.name).write_bytes(bytes(size))
            report = verify(vault, "manifest", nothing)
            found = report.notes if piece == first else report.problems  # the first precedes all backups
            assert any(f"{piece.name} has {size} bytes" in text for text in found)
    expire(vault, RetentionPolicy(keep_images=1), 1)
    assert vault.names("log") == []


@pytest.mark.slow
def test_verify_accepts_only_the_gap_that_expiry_left_after_a_held_image(tmp_path, history):
    vault = filled(f"file://{tmp_path}/vault", history)
    history.steps(6)
    history.ship(vault)
    oldest, *_, newest = list_contents(vault).images
    hold(vault, oldest.image)
    expire(vault, RetentionPolicy(keep_images=1), 1)
    assert list_contents(vault).segments[0].first_index > oldest.log_index + 1
    for depth in ("manifest", "rows"):
        assert verify(vault, depth, nothing, tmp_path / "scratch").problems == []
    copy = OfflineVault(f"memory://{tmp_path}/copy")
    copy_vault(vault, copy, nothing)
    assert verify(copy, "manifest", nothing).problems == []
    release(vault, oldest.image)
    expire(vault, RetentionPolicy(keep_images=1), 1)
    assert verify(vault, "manifest", nothing).problems == []
    vault.delete(next(piece.name for piece in list_contents(vault).segments if piece.last_index > newest.log_index))
    history.steps(1)
    history.ship(vault)
    [problem] = verify(vault, "manifest", nothing).problems
    assert f"lacks the entries {newest.log_index + 1} to " in problem


@pytest.mark.slow
def test_interrupted_deletion_records_its_gap(tmp_path, history):
    vault = filled(f"file://{tmp_path}/vault", history)
    hold(vault, list_contents(vault).images[0].image)
    for number in range(1, 60):
        with suppress(Killed):
            expire(
                make_faulty(OfflineVault(vault.url), at_operation(number, "kill", WRITES)),
                RetentionPolicy(keep_images=1),
                1,
            )
        assert verify(vault, "manifest", nothing).problems == []
    assert len(list_contents(vault).images) == 2


def test_lost_end_of_the_log_is_reported(tmp_path, history):
    """A mark proves that the entries existed."""
    vault = filled(f"file://{tmp_path}/vault", history)
    history.steps(6)
    history.ship(vault)
    contents = list_contents(vault)
    vault.put(mark_name(IdleMark(history.last_index, 5000)), b"")
    assert verify(vault, "manifest", nothing).problems == []
    for piece in contents.segments:
        if piece.last_index > contents.images[-1].log_index:
            vault.delete(piece.name)
    [problem] = verify(vault, "manifest", nothing).problems
    assert f"to {history.last_index}: points in time" in problem
    contents = list_contents(vault)
    with pytest.raises(LogGap, match=f"index:{contents.images[-1].log_index}"):
        plan_restore(contents.images, contents.segments, StopPoint(newest=True), contents.marks)


@pytest.fixture
def small():
    """Three full backups, two of one database, and the log after the first."""
    vault = new_vault()
    for index, *selection in ((10,), (15, "shop"), (20,), (25, "shop"), (30,)):
        put_image(vault, index, *selection)
    for first in (11, 21, 31):
        put_segment(vault, first, first + 9)
    return vault


def images_in(vault):
    return [image.log_index for image in list_contents(vault).images]


def test_dry_run_lists_exactly_what_is_then_deleted(small):
    before = objects(small)
    said = expire(small, RetentionPolicy(keep_images=1), 1, dry_run=True)
    delete_images(small, ["i10"], RetentionPolicy(), 1, dry_run=True)
    assert objects(small) == before
    assert expire(small, RetentionPolicy(keep_images=1), 1) == said
    stay = {name for name in before if name.startswith(("images/i25/", "images/i30/"))}
    assert objects(small).keys() == {*stay, segment_name(31, 40).name, "checks/i25", "checks/i30"}


def test_only_images_that_a_deletion_relies_on_are_read(small):
    """Each is read once, since that takes as long as a restore."""
    for name in ("i10", "i20", "i25"):
        corrupt_object(small, f"images/{name}/t/1")
    delete_images(small, ["i10"], RetentionPolicy(), 1)
    assert small.names("checks") == [("checks/i30", small.names("checks")[0][1])]
    read = []
    delete_images(small, ["i20"], RetentionPolicy(), 1, progress=lambda *step: read.append(step))
    assert read == [] and images_in(small) == [15, 25, 30]


def test_refusal_names_each_damaged_newer_image(small):
    for name in ("i20", "i30"):
        corrupt_object(small, f"images/{name}/t/0")
    with pytest.raises(
        StillRequired, match=r"^The base backup i10 cannot be deleted.* i30 does not count: .* i20 does not count: "
    ):
        delete_images(small, ["i10"], RetentionPolicy(), 1)
    hold(small, "i30")
    with pytest.raises(StillRequired, match=r"^The base backup i30 cannot be deleted: it is held"):
        delete_images(small, ["i20", "i30"], RetentionPolicy(), 1)
    assert images_in(small) == [10, 15, 20, 25, 30]
    release(small, "i30")
    for name in ("i30", "i20"):
        delete_images(small, [name], RetentionPolicy(), 1)
    assert images_in(small) == [10, 15, 25]


def test_unrelated_damaged_image_does_not_block_deletion(small):
    hold(small, "i15")
    corrupt_object(small, "images/i15/t/0")
    hold(small, "i20")
    corrupt_object(small, "images/i20/manifest")
    delete_images(small, ["i10"], RetentionPolicy(), 1)
    assert images_in(small) == [15, 25, 30]


def test_check_records_are_kept_per_image(small):
    images = list_contents(small).images
    assert find_damaged(small, images[:1], nothing) == {}
    small.delete("images/i15/t/1")
    corrupt_object(small, "images/i25/t/1")
    assert list(find_damaged(small, images, nothing)) == ["i15", "i25"]
    clear_checks(small, ["i20", "i25"])
    assert [name for name, _ in small.names("checks")] == ["checks/i10", "checks/i30"]


def test_nothing_expires_in_a_forked_vault(small):
    """The newest backups may all belong to the unwanted history."""
    small.put(segment_name(40, 41).name, encode_segment(ArchivedSegment(CLUSTER, [(40, 2, 0, b""), (41, 2, 0, b"")])))
    before = objects(small)
    with pytest.raises(AmbiguousHistory):
        expire(small, RetentionPolicy(keep_images=1), 1)
    assert objects(small) == before


def test_manifest_is_deleted_before_the_blocks():
    """Block names may sort before the manifest's."""
    for number in count(1):
        vault = new_vault()
        put_image(vault, 5)
        for name in ("images/i5/a/0", "images/i5/a/1.part-0", "holds/i5", "checks/i5"):
            vault.put(name, b"")
        whole = objects(vault)
        with suppress(Killed):
            delete_image(make_faulty(OfflineVault(vault.url), at_operation(number, "kill", WRITES)), "i5")
            break
        assert objects(vault) == whole or not vault.exists("images/i5/manifest")
    assert objects(vault) == {} and vault.sweep("images") == 0


@pytest.mark.parametrize(
    ("age_s", "running_s", "goes"),
    [(-1, None, False), (1, None, True), (-1, -5, False), (60, 60.999, False), (60, 59.001, False), (60, 58, True)],
)
def test_unfinished_image_expires_after_two_days_unless_still_running(small, age_s, running_s, goes):
    """Times count back from two days ago."""
    small.put(mark_name(IdleMark(40, NOW_MS)), b"")
    then_ms = NOW_MS - ABANDONED_AFTER_MS
    name = image_name(then_ms - age_s * 1000, 7)
    small.put(f"images/{name}/t/0", b"")
    running_since_ms = None if running_s is None else int(then_ms - running_s * 1000)
    assert expire(small, RetentionPolicy(), NOW_MS, running_since_ms=running_since_ms).leftovers == (name,) * goes
    assert small.exists(f"images/{name}/t/0") != goes


def test_image_completed_after_the_listing_is_no_leftover(small):
    name = put_image(small, 35, image=image_name(0, 35)).image
    small.put(mark_name(IdleMark(40, NOW_MS)), b"")

    class Early(OfflineVault):
        def names(self, folder):
            return [found for found in super().names(folder) if found[0] != f"images/{name}/manifest"]

    assert expire(Early(small.url), RetentionPolicy(), NOW_MS).leftovers == () and 35 in images_in(small)
