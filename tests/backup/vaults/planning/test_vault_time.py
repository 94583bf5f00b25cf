"""A wrong clock must not make retention delete anything early."""

from copy import replace

import pytest

from rewinddb.backup.images.expire import expire
from rewinddb.backup.images.named_deletion import delete_images
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, ImageManifest, SliceName, encode, encode_segment
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.vault_contents import list_segments, mark_name
from rewinddb.backup.vaults.lifecycle.retention import DAY_MS, RetentionPolicy, StillRequired
from rewinddb.backup.vaults.planning.vault_time import listing_end_ms, log_end_ms, with_corrected_times
from rewinddb.model.log.clock_steps import ClockStep, step_effects
from rewinddb.model.log.effect import encode as batch
from tests.backup.vault_kit import OfflineVault, image_at, new_vault

NOW_MS = 20_000 * DAY_MS
HOUR_MS = DAY_MS // 24


def image(index, hours_ago, catalog=()):
    time_ms = NOW_MS - hours_ago * HOUR_MS
    return ImageManifest(f"i{index}", "c", index, 1, time_ms, time_ms, time_ms, "t", (), catalog, ())


def put_slice(vault, first, times):
    entries = [(first + at, 1, 0, batch([], time_ms)) for at, time_ms in enumerate(times)]
    name = SliceName(first, first + len(times) - 1, times[0], max(times)).name
    vault.put(name, encode_segment(ArchivedSegment("c", entries)))


@pytest.fixture
def vault(tmp_path):
    """Base backups of the last hours, and the log up to now."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    vault.claim("c", 1)
    for index in (10, 20, 30):
        vault.put(f"images/i{index}/manifest", encode(image(index, 4 - index // 10)))
    put_slice(vault, 1, [NOW_MS - 4 * HOUR_MS] * 30)
    put_slice(vault, 31, [NOW_MS - HOUR_MS, NOW_MS])
    return vault


def test_clock_a_month_ahead_expires_nothing(vault):
    ahead_ms = NOW_MS + 30 * DAY_MS
    done = expire(vault, RetentionPolicy(keep_days=2), ahead_ms)
    assert done.expiry.images == () and len(done.expiry.kept) == 3
    with pytest.raises(StillRequired, match="not older than 2 days"):
        delete_images(vault, ["i10"], RetentionPolicy(keep_days=2), ahead_ms)
    assert expire(vault, RetentionPolicy(keep_images=1), ahead_ms).expiry.images == ("i10", "i20")


def test_clock_ahead_does_not_expire_an_unfinished_backup(vault):
    """Another machine may still be writing it."""
    begun = "20241003T000000Z-5-abcdef"  # a day before NOW_MS
    vault.put(f"images/{begun}/t/00000000", b"x")
    assert expire(vault, RetentionPolicy(keep_days=2), NOW_MS + 30 * DAY_MS, dry_run=True).leftovers == ()
    put_slice(vault, 33, [NOW_MS + 2 * DAY_MS])
    assert expire(vault, RetentionPolicy(keep_days=2), NOW_MS + 30 * DAY_MS, dry_run=True).leftovers == (begun,)


def test_time_is_taken_from_the_end_of_the_log(vault):
    assert log_end_ms(vault) == NOW_MS
    put_slice(vault, 33, [NOW_MS + 30 * DAY_MS, NOW_MS + HOUR_MS])
    assert log_end_ms(vault) == NOW_MS + HOUR_MS
    vault.put(mark_name(IdleMark(34, NOW_MS + 2 * HOUR_MS)), b"")
    assert log_end_ms(vault) == NOW_MS + 2 * HOUR_MS


def test_damaged_end_of_the_log_ages_nothing(vault, tmp_path):
    put_slice(vault, 33, [NOW_MS + HOUR_MS, NOW_MS + DAY_MS])
    [file] = (tmp_path / "vault/log").glob(f"{33:016x}-*")
    file.write_bytes(b"rot")
    assert log_end_ms(vault) == NOW_MS + HOUR_MS


def test_image_from_a_slow_clock_is_no_older_than_its_predecessors():
    behind = image(20, 24 * 30)
    assert [one.time_ms for one in with_corrected_times([image(10, 3), behind, image(30, 1)])] == [
        image(10, 3).time_ms,
        image(10, 3).time_ms,
        image(30, 1).time_ms,
    ]
    ahead = image(20, -24 * 30)
    assert with_corrected_times([image(10, 3), ahead, image(30, 1)]) == [image(10, 3), ahead, image(30, 1)]


def test_logged_clock_steps_correct_image_times():
    week = image(10, -24 * 7)
    step = tuple(step_effects({}, ClockStep(1, 1, 15, -7 * DAY_MS)))
    newest = image(30, 1, step)
    assert with_corrected_times([week, newest]) == [replace(week, time_ms=NOW_MS), newest]


def test_time_is_that_of_the_last_known_entry():
    vault = new_vault()
    assert log_end_ms(vault) == 0
    put_slice(vault, 1, [100, 200])
    without_time = [(5, 1, 1, b"members"), (6, 2, 0, b"")]
    entries = [(3, 1, 0, batch([], 300)), (4, 1, 0, batch([], 400)), *without_time]
    vault.put(SliceName(3, 6, 300, 400).name, encode_segment(ArchivedSegment("c", entries)))
    segments = list_segments(vault)
    assert listing_end_ms(vault, [IdleMark(5, 900)], segments, [image_at(5)]) == 400
    assert listing_end_ms(vault, [IdleMark(5, 900), IdleMark(6, 700), IdleMark(6, 500)], segments) == 700
    assert (
        listing_end_ms(vault, [IdleMark(6, 9000)], segments, [image_at(7)])
        == listing_end_ms(vault, [], [], [image_at(7)])
        == 7000
    )
    assert listing_end_ms(vault, [], [*segments, SliceName(7, 8, 450, 460)]) == 450, "it was merged since it was listed"
    vault.put(SliceName(5, 6, 400, 400).name, encode_segment(ArchivedSegment("c", without_time)))
    assert listing_end_ms(vault, [IdleMark(4, 600)], [SliceName(5, 6, 400, 400)]) == 600


def test_times_are_corrected_by_the_newest_full_backup_and_known_steps():
    step = ClockStep(1, 1, 15, -7 * DAY_MS)
    week, newest = image(10, -24 * 7), image(30, 1, tuple(step_effects({}, step)))
    part = replace(image(40, -1), selection=("shop",))
    assert [one.time_ms for one in with_corrected_times([part, newest, week])] == [NOW_MS, NOW_MS, part.time_ms]
    assert [one.time_ms for one in with_corrected_times([week], [step])] == [NOW_MS]
    assert with_corrected_times([]) == []
