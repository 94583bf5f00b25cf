"""The reports of verifications, drills and synthetic backups of a small vault."""

from copy import replace
from pathlib import Path
from typing import Any

import pytest
from msgspec import to_builtins

from rewinddb.backup.images.integrity import find_damaged
from rewinddb.backup.recovery.backups.synthesis import synthesise
from rewinddb.backup.recovery.checks.drill import drill
from rewinddb.backup.recovery.checks.verify import (
    FILES,
    MANIFEST,
    MAX_PROBLEMS,
    ROWS,
    VerifyReport,
    check_free_space,
    compare_with_manifest,
    verify,
)
from rewinddb.backup.vaults.format.vault import LABEL
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.planning.history_choice import AmbiguousHistory
from rewinddb.model.errors import DiskFull, UnfitArchive
from rewinddb.storage.checkpoint_reader import CheckpointReader
from tests.backup.random_history import CLUSTER
from tests.backup.scripted_history import RecordingPipe, ScriptedHistory, ignore_progress, put_row
from tests.backup.vault_kit import OfflineVault
from tests.disk_kit import leave_free_bytes, leave_spare_bytes


@pytest.fixture
def past(tmp_path: Path) -> ScriptedHistory:
    history = ScriptedHistory(tmp_path).fill(6)
    history.vault.claim(CLUSTER, 0)
    return history


@pytest.fixture
def scratch(tmp_path: Path) -> Path:
    return tmp_path / "not" / "yet" / "scratch"


def name_for(time_ms: int, log_index: int) -> str:
    return f"made-{time_ms}-{log_index}"


def test_report_limits_problems_but_lists_all_damaged_images() -> None:
    report = VerifyReport(FILES)
    for number in range(MAX_PROBLEMS + 2):
        report.add(str(number), "last" if number > MAX_PROBLEMS else "")
    assert (len(report.problems), report.damaged) == (MAX_PROBLEMS, {"last"})


def test_gap_report_says_whether_a_later_image_bridges_it(past: ScriptedHistory) -> None:
    past.image(1)
    past.ship((2, 2), (5, 6))
    hole = "the log lacks the entries 3 to 4: points in time in between cannot be restored"
    for index, selection, more in (
        (3, [], ""),
        (5, ["shop.notes"], ""),
        (4, [], "; later base backups cover the time after it"),
    ):
        past.image(index, *selection)
        assert verify(past.vault, MANIFEST, ignore_progress).problems == [hole + more]


def test_foreign_files_and_open_permissions_are_noted(past: ScriptedHistory, tmp_path: Path) -> None:
    past.vault = OfflineVault(f"file://{tmp_path}/vault")
    past.image(1)
    _, cut = past.ship((2, 5), (6, 6))
    (tmp_path / "vault" / cut).write_bytes(b"cut")
    past.vault.put_stored("log/readme", b"of somebody")
    past.vault.put_stored(LABEL, b"{")
    past.damage(f"images/{past.image(2).image}/manifest")
    (tmp_path / "vault").chmod(0o755)
    report = verify(past.vault, MANIFEST, ignore_progress)
    manifest, label, short = report.problems
    assert manifest.count("images/image-2/manifest") == 1 and label.startswith(f"{LABEL} in ")
    assert short == f"{cut} has 3 bytes, so it does not hold what its name says"
    strange, exposed = report.notes
    assert strange == "log/readme is not an archived segment" and "is accessible to other OS users" in exposed


def test_damaged_object_is_reported_once_and_its_image_stops_counting(past: ScriptedHistory) -> None:
    images = [past.image(index) for index in (2, 3, 4)]
    assert find_damaged(past.vault, images, ignore_progress) == {}
    gone, damaged, sound = (image.tables[0].blocks[0] for image in images)
    first, _ = past.ship((3, 4), (5, 6))
    past.vault.delete(gone.name)
    for name in (damaged.name, first):
        past.damage(name)
    assert verify(past.vault, MANIFEST, ignore_progress).damaged == {"image-2"}
    line = RecordingPipe()
    report = verify(past.vault, FILES, line.step)
    names = (gone.name, damaged.name, first)
    assert [problem.count(name) for problem, name in zip(report.problems, names, strict=True)] == [1, 1, 1]
    assert (report.objects, report.rows) == (4, 1)
    assert report.bytes == sound.stored_bytes + list_contents(past.vault).segments[1].stored_bytes
    assert line.steps == [("files", done, 4) for done in range(1, 5)]
    assert report.damaged == set(find_damaged(past.vault, images, ignore_progress)) == {"image-2", "image-3"}


@pytest.mark.slow
def test_image_is_blamed_only_if_it_fails_on_its_own(past: ScriptedHistory, scratch: Path) -> None:
    """The log leads from the first to the second. The third is at the same entry, and the last follows a gap."""
    past.ship((3, 3))
    for index, names in ((2, ["a"]), (3, ["b", "c"]), (5, ["d"])):
        image = past.image(index)
        past.vault.delete(f"images/{image.image}/manifest")
        for name in names:
            past.store(image, image=name, tables=(replace(image.tables[0], row_hash="1" * 64), image.tables[1]))
    scratch.mkdir(parents=True)
    (scratch / "of a killed one").touch()
    report = verify(past.vault, ROWS, ignore_progress, scratch)
    assert report.problems == [
        f"the base backup {name} from {base}: table shop.orders has 1 rows for 1, or other contents"
        for name, base in ("aa", "ba", "cb", "dd")
    ]
    assert (report.damaged, list(scratch.parent.iterdir())) == ({"a", "d"}, [])


@pytest.mark.slow
def test_each_history_is_verified_separately_and_drills_are_refused(past: ScriptedHistory, scratch: Path) -> None:
    other = ScriptedHistory(past.folder).fill(2)
    other.vault, other.raft_term = past.vault, 2
    for _ in range(3):
        other.write(put_row(2, 1))
    past.image(2)
    past.ship((1, 2), (3, 4))
    other.ship((3, 5))
    past.image(4)
    other.image(5)
    [problem] = verify(past.vault, ROWS, ignore_progress, scratch).problems
    assert problem.startswith("Two servers wrote into this vault")
    with pytest.raises(AmbiguousHistory):
        drill(past.vault, scratch, ignore_progress)
    with pytest.raises(AmbiguousHistory):
        synthesise(past.vault, scratch, name_for, "1", ignore_progress)


def test_all_differences_from_a_manifest_are_reported(past: ScriptedHistory) -> None:
    image = past.image(past.write(*(put_row(2, number) for number in range(5))), block_rows=2)
    orders, notes = image.tables
    with CheckpointReader(past.folder / "checkpoints" / past.checkpoint(7).name) as found:

        def mismatches(*tables: Any, log_index: int = 7) -> list[str]:
            return list(compare_with_manifest(found, replace(image, tables=tables, log_index=log_index)))

        assert mismatches(orders, notes) == []
        for index in (6, 8):
            assert mismatches(orders, notes, log_index=index) == [f"it is at log index 7, not {index}"]
        for changes in (
            {"rows": 4},
            {"rows": 6},
            {"rows": 4, "blocks": notes.blocks[:2]},
            {"rows": 0, "blocks": ()},
            {"rows": 7, "blocks": (*notes.blocks, notes.blocks[0])},
            {"rows": 5, "blocks": (replace(notes.blocks[0], content_hash="other"), *notes.blocks[1:])},
        ):
            assert mismatches(replace(notes, **changes)) == [
                "table number 1 is in one and not in the other",
                f"table shop.notes has 5 rows for {changes['rows']}, or other contents",
            ]


def test_rebuild_needs_spare_space(
    past: ScriptedHistory, scratch: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    leave_spare_bytes(monkeypatch, 501 << 20)
    check_free_space(scratch, 400 << 20)
    with pytest.raises(DiskFull, match=r"needs about 529\.5 MB .* only 525\.3 MB.* another machine"):
        check_free_space(scratch, 404 << 20)
    past.image(2)
    past.ship()
    leave_free_bytes(monkeypatch, 0)
    with pytest.raises(DiskFull):
        drill(past.vault, scratch, ignore_progress)
    with pytest.raises(DiskFull):
        synthesise(past.vault, scratch, name_for, "1", ignore_progress)
    with pytest.raises(DiskFull):  # and the image is not called damaged
        verify(past.vault, ROWS, ignore_progress, scratch)
    assert list(tmp_path.glob("not*")) == []


@pytest.mark.slow
def test_drill_replays_the_log_from_the_previous_full_backup(past: ScriptedHistory, scratch: Path) -> None:
    for index, selection in ((1, []), (3, []), (4, ["shop.notes"]), (5, [])):
        past.image(index, *selection)
    past.ship((4, 6))
    found = to_builtins(drill(past.vault, scratch, ignore_progress))
    assert (found["image"], found["entries"], found["compared_with_log"], found["problems"]) == ("image-5", 1, True, [])
    assert list(scratch.parent.iterdir()) == []


@pytest.mark.slow
def test_drill_counts_the_restored_rows(past: ScriptedHistory, scratch: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    past.image(2)
    past.ship()
    blocks = CheckpointReader.blocks
    for times in (0, 2):
        monkeypatch.setattr(
            CheckpointReader, "blocks", lambda image, table_id, times=times: [*blocks(image, table_id)] * times
        )
        assert to_builtins(drill(past.vault, scratch, ignore_progress))["problems"] == [
            f"table number 1 has {times} rows, but counts 1"
        ]


def test_synthetic_backup_is_at_the_last_entry_and_leaves_no_scratch_files(
    past: ScriptedHistory, scratch: Path
) -> None:
    past.image(2)
    past.raft_term = 3
    past.fill(7).ship()
    line = RecordingPipe()
    made = synthesise(past.vault, scratch, name_for, "1.2", line.step)
    assert (made.image, made.parent, made.cluster_id, made.server_version) == ("made-7000-7", "image-2", CLUSTER, "1.2")
    assert (made.log_index, made.raft_term, made.time_ms, made.rows) == (7, 3, 7000, 1)
    assert line.steps[-1][1:] == (1, 1) and list(scratch.parent.iterdir()) == []


def test_drill_and_synthesis_fail_on_damage(past: ScriptedHistory, scratch: Path) -> None:
    past.image(2)
    [name] = past.ship()
    past.damage(name)
    with pytest.raises(UnfitArchive, match=name):
        drill(past.vault, scratch, ignore_progress)
    with pytest.raises(UnfitArchive, match=name):
        synthesise(past.vault, scratch, name_for, "1", ignore_progress)
    assert list(scratch.parent.iterdir()) == []
