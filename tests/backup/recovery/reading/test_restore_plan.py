"""Plan descriptions, and the workarounds suggested for damage."""

from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.restore_plan import (
    MAX_SHOWN,
    DamagedImage,
    RestorePlan,
    RetryPolicy,
    VanishedImage,
    plan_from_vault,
    reporting_damaged_images,
    retry_with_older_image,
    suggesting_workarounds,
)
from rewinddb.backup.vaults.format.plan import NoBaseImage
from rewinddb.backup.vaults.format.vault import VaultUnavailable, reading
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.errors import RewindError, UnfitArchive
from tests.backup.scripted_history import ScriptedHistory, ignore_progress, second


@pytest.fixture
def past(tmp_path: Path) -> ScriptedHistory:
    return ScriptedHistory(tmp_path).fill(MAX_SHOWN + 4)


def plan(past: ScriptedHistory, to: str = "latest", base: str | None = None, *selected: str) -> RestorePlan:
    return plan_from_vault(past.vault, parse_recovery_target(to, 0), base, selected)


def hinted(planned: RestorePlan, error: RewindError, name: str = "") -> tuple[str | None, str]:
    """Returns the base backup that the error blames, and its hint."""
    with pytest.raises(RewindError) as caught, suggesting_workarounds(planned), reading(name):
        raise error
    assert caught.value.message == error.message
    return getattr(caught.value, "image", None), caught.value.hint


@pytest.mark.parametrize("kind", [UnfitArchive, VaultUnavailable])
def test_suggested_image_is_newest_older_one_that_reaches_target(past: ScriptedHistory, kind: type) -> None:
    def other(image: str, *names: str) -> tuple[str | None, str]:
        found, hint = hinted(plan(past, "latest", None, *names), kind("Damaged."), f"images/{image}/t1/0")
        return found, hint.rpartition("--image ")[2]

    past.image(1)
    past.image(5, "shop.orders")
    past.image(6)
    past.ship((7, 12))
    assert other("image-6") == (None, ""), "the log does not connect the two"
    past.ship((3, 6))
    for index in (2, 3):
        past.image(index)
    assert other("image-6") == ("image-6", "image-3).")
    assert other("image-3") == (None, ""), "it is not part of the plan"
    past.image(7, "shop.orders")
    past.image(8, "shop.notes")
    past.image(9, "shop.orders")
    assert other("image-9", "shop.orders") == ("image-9", "image-7).")


def test_damaged_segment_suggests_preceding_index(past: ScriptedHistory) -> None:
    past.image(2)
    names = past.ship((1, 4), (5, 9), (10, 12))
    for name, index in zip(names, (2, 4, 9), strict=True):
        hint = f"The log before it can be restored: `--to index:{index}`."
        assert hinted(plan(past), VaultUnavailable("Gone."), name) == (None, hint)
    assert hinted(plan(past), UnfitArchive("Something else.", "Its hint.")) == (None, "Its hint.")


def test_damage_outside_images_is_not_retried(past: ScriptedHistory) -> None:
    plans = []
    past.image(1)

    def plan_latest(without):
        plans.append(without)
        return plan(past)

    def work(planned) -> None:
        assert len(plans) == 1
        raise DamagedImage("Nobody knows of which.")

    with pytest.raises(DamagedImage):
        retry_with_older_image(plan_latest, work, ignore_progress)
    message = "The vault file:///srv/images/main/vault failed."
    for name, image in (("images/a/t1/0", "a"), ("log/0001", None)):
        with pytest.raises(RewindError) as caught, reporting_damaged_images(), reading(name):
            raise VaultUnavailable(message, "Look.")
        assert (str(caught.value), caught.value.as_plain().get("image")) == (f"{message} Look.", image)


@pytest.mark.parametrize(("kind", "plans"), [(DamagedImage, 1), (VanishedImage, 3)])
def test_missing_backup_is_planned_again_and_none_is_excluded_twice(kind: type, plans: int) -> None:
    seen, reasons, blamed = [], [], {(): "new", ("new",): "old", ("new", "old"): "old"}

    def attempt(policy: RetryPolicy) -> None:
        seen.append(policy.without)
        raise kind(blamed[policy.without], image=blamed[policy.without])

    with pytest.raises(kind):
        RetryPolicy().run(attempt, reasons.append)
    assert seen == [without for without in blamed for _ in range(plans)]
    assert reasons == ["new", "old"]


def test_many_segments_are_summarized(past: ScriptedHistory) -> None:
    past.image(2)
    past.ship(*((index, index) for index in range(3, past.last_index + 1)))
    last, stop = MAX_SHOWN + 2, "stop before the first entry that is later than the target time"
    assert len(plan(past, f"index:{last}").describe()) == 2 + MAX_SHOWN
    assert plan(past, second(last + 1)).describe()[1:] == [
        "install base backup image-2 (log index 2, 1 rows)",
        f"replay {MAX_SHOWN + 1} log segments: entries 3 to {last + 1}",
        stop,
    ]


def test_target_before_all_images_keeps_its_hint(past: ScriptedHistory) -> None:
    past.image(2)
    with pytest.raises(NoBaseImage, match=r"time is 1970-01-01T00:00:02.000Z\. `rewinddb backups`"):
        plan(past, "index:1")
