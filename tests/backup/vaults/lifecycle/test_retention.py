"""Which base backups and segments a retention policy keeps, and which entries are missing beyond that."""

import random
from copy import replace

import pytest

from rewinddb.backup.vaults.format.plan import IdleMark, missing_entries
from rewinddb.backup.vaults.lifecycle.retention import (
    DAY_MS,
    ExpiryPlan,
    RetentionPolicy,
    parse_policy,
    plan_expiry,
    qualifying_images,
)
from rewinddb.model.errors import BadSetting
from tests.backup.vault_kit import image_at, segment_name

NOW_MS = 100 * DAY_MS
SELECTIONS = ((), (), (), ("a", "b"), ("b", "a"), ("a",))


def newest(count):
    return "the newest backup" if count == 1 else f"the newest {count} backups"


def by_the_words(images, held, policy):
    """A model of the documented policy: the reason for keeping each base backup, and those that deletions rely on."""
    kept, relied_on = {}, set()
    for image in images:
        alike = [other for other in images if set(other.selection) == set(image.selection)]
        newer = [other for other in alike if (other.log_index, other.image) > (image.log_index, image.image)]
        days = (NOW_MS - image.time_ms) / DAY_MS
        window = policy.window_days if image.is_whole_server else None
        is_in_window = window and all(NOW_MS - other.time_ms < window * DAY_MS for other in newer)
        reasons = (
            (len(newer) < policy.minimum_images, f"the policy always keeps {newest(policy.minimum_images)}"),
            (len(newer) < (policy.keep_images or 0), f"the policy keeps {newest(policy.keep_images)}"),
            (days <= (policy.keep_days or -1), f"it is not older than {policy.keep_days} days"),
            (is_in_window, "the recovery window needs it"),
            (image.image in held, "it is held"),
        )
        if why := next((why for applies, why in reasons if applies), None):
            kept[image.image] = why
        if reasons[0][0] or reasons[1][0]:
            relied_on.add(image.image)
    covered = [image for image in images if kept.get(image.image, "it is held") != "it is held"]
    for image in covered:
        alike = [other for other in covered if set(other.selection) == set(image.selection)]
        relied_on.add(min(alike, key=lambda other: (other.log_index, other.image)).image)
    return kept, relied_on


def test_plan_matches_the_documented_policy():
    rng, segments = random.Random(1), [segment_name(first, first + 1) for first in range(1, 12, 2)]
    for _ in range(400):
        images = [
            image_at(rng.randrange(12), *rng.choice(SELECTIONS), image=f"i{at}") for at in range(rng.randrange(9))
        ]
        images = [replace(image, time_ms=NOW_MS - (12 - image.log_index) * DAY_MS) for image in images]
        rng.shuffle(images)
        held = {image.image for image in images if rng.random() < 0.2}
        policy = RetentionPolicy(
            *(rng.choice((None, rng.randrange(1, most))) for most in (4, 9, 12)), rng.randrange(1, 3)
        )
        kept, relied_on = by_the_words(images, held, policy)
        based = [
            image.log_index
            for image in images
            if image.is_whole_server and kept.get(image.image, "it is held") != "it is held"
        ]
        floor = min(based, default=0)
        has_gap = any(image.is_whole_server and image.image in held and image.log_index < floor for image in images)
        gone = tuple(image.image for image in images if image.image not in kept)
        expired = tuple(one for one in segments if one.last_index <= floor)
        expected = ExpiryPlan(gone, expired, kept, floor * has_gap, floor)
        if policy == RetentionPolicy(minimum_images=policy.minimum_images):
            expected = ExpiryPlan((), (), {image.image: "no retention is set" for image in images})
        assert plan_expiry(images, segments, held, policy, NOW_MS) == expected
        assert sorted(image.image for image in qualifying_images(images, policy, NOW_MS)) == sorted(relied_on)


def test_missing_entries_are_those_in_no_segment_after_the_oldest_full_backup():
    """Beyond the last segment, only entries that a mark proves and no backup holds. Never expired ones."""
    rng = random.Random(2)
    for _ in range(500):
        images = [image_at(rng.randrange(20), *rng.choice(SELECTIONS)) for _ in range(rng.randrange(4))]
        firsts = [rng.randrange(1, 20) for _ in range(rng.randrange(6))]
        segments = [segment_name(first, first + rng.randrange(5)) for first in firsts]
        marks, expired = [IdleMark(rng.randrange(26), 0) for _ in range(rng.randrange(3))], rng.choice((0, 0, 6))
        whole = sorted(image.log_index for image in images if image.is_whole_server)
        there = {index for one in segments for index in range(one.first_index, one.last_index + 1)}
        end, marked = max(there, default=0), max((mark.index for mark in marks), default=0)
        lacking = [
            index
            for index in range(whole[0] + 1 if whole else 30, 30)
            if index not in there and (expired < index < end or max(end, expired, whole[-1]) < index <= marked)
        ]
        found = missing_entries(images, segments, marks, expired)
        assert [index for first, last in found for index in range(first, last + 1)] == lacking
        assert all(first <= last for first, last in found)


def test_policy_numbers_start_at_one():
    plain = {"keep_images": 1, "keep_days": 1, "window_days": 1.5, "minimum_images": 2}
    assert parse_policy(plain) == RetentionPolicy(1, 1, 1.5, 2)
    assert parse_policy(dict.fromkeys(plain)) == RetentionPolicy()
    for name, value, why in (
        ("minimum_images", 2.0, "`minimum_images` of a retention policy must be an integer, at least 1"),
        ("keep_days", 0.5, "`keep_days` of a retention policy must be a number, at least 1"),
        ("keep", 1, "has no field `keep`"),
    ):
        with pytest.raises(BadSetting, match=why):
            parse_policy({**plain, name: value})
