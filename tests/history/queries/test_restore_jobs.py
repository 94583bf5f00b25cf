"""The worker jobs for restores, document history and diffs."""

import random
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import to_builtins

from rewinddb.backup.recovery.reading.joined_log import DivergedHistory
from rewinddb.backup.recovery.reading.restore_plan import (
    DamagedImage,
    RestorePlan,
    plan_from_vault,
    retry_with_older_image,
    suggesting_workarounds,
)
from rewinddb.backup.recovery.reading.target_scan import OLDER_TABLES_UNKNOWN, NotFoundAtTarget
from rewinddb.backup.recovery.restore.rebuild import rebuild
from rewinddb.backup.vaults.format.access import access_for_url
from rewinddb.backup.vaults.format.plan import LogEndsEarly, NoBaseImage
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.history.queries import restore_jobs
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import PUT_ROW, Kind
from rewinddb.model.table_definition import TableDefinition
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import diff_targets, find_versions, plan_of, read_tables
from tests.backup.random_history import FIELD_B, History
from tests.backup.scripted_history import RecordingPipe, ScriptedHistory, put_row, row_of, second
from tests.backup.vault_kit import OfflineVault, flip_last_byte
from tests.history.queries.kit import Server


@pytest.fixture
def job(tmp_path: Path) -> dict[str, Any]:
    """A vault with an empty base backup, and a log that creates a table and writes a document three times."""
    history, vault = History(tmp_path, random.Random(1)), OfflineVault(f"file://{tmp_path}/vault")
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.image(vault)
    history.write((int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    for value in (1, 2, 3):
        history.write((PUT_ROW, 1, primary_key_bytes(7), b'{"id":7,"v":%d}' % value))
    history.ship(vault)
    history.close()
    url = f"file://{tmp_path}/vault"
    return {"vault": access_for_url(url).as_plain(), "names": [], "now_ms": 3_600_000, "dry_run": True}


@pytest.mark.parametrize(("to", "value"), [("index:3", 1), ("1970-01-01T00:00:04.500Z", 2), ("latest", 3)])
def test_document_is_read_at_target(job: dict[str, Any], to: str, value: int) -> None:
    found = read_tables({**job, "to": to, "names": ["shop.orders"], "keys": [7, 8]})
    assert found["log_index"] == value + 2
    assert found["documents"] == [{"key": 7, "row": f'{{"id":7,"v":{value}}}'}, {"key": 8, "row": None}]


def test_versions_report_start_of_history(job: dict[str, Any]) -> None:
    found = find_versions({**job, "table": "shop.orders", "key": 7})
    assert [(one["log_index"], one["row"]["v"]) for one in found["versions"]] == [(3, 1), (4, 2), (5, 3)]
    assert (found["known_since"], found["known_since_log_index"]) == ("1970-01-01T00:00:01.000Z", 1)
    assert "not_in_step" not in found


def test_diff_counts_writes_between_targets(job: dict[str, Any]) -> None:
    [table] = diff_targets({**job, "from": "index:3", "to": "latest"})["tables"]
    assert (table["after"], table["inserted"], table["changed"], table["deleted"]) == ("shop.orders", 0, 1, 0)


def test_time_beyond_log_is_rejected(job: dict[str, Any]) -> None:
    """Otherwise a restore would succeed without the writes since."""
    for to in ("1970-01-01T00:30:00Z", "1970-01-01T00:00:05.001Z"):
        with pytest.raises(LogEndsEarly, match="up to entry 5; changes"):
            read_tables({**job, "to": to})


def test_index_beyond_log_is_not_a_gap(tmp_path: Path) -> None:
    history, vault = History(tmp_path, random.Random(1)), OfflineVault(f"file://{tmp_path}/vault")
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.image(vault)
    for number in (1, 2):  # the last segment has one entry
        history.write((int(Kind.CREATE_TABLE), number, f"t{number}", "d", f"t{number}", "id", {}))
        history.ship(vault)
    history.close()
    url = f"file://{tmp_path}/vault"
    job = {"vault": access_for_url(url).as_plain(), "names": [], "now_ms": 3_600_000, "dry_run": True}
    with pytest.raises(LogEndsEarly, match="The log is known up to entry 3; entry 9 is not there"):
        read_tables({**job, "to": "index:9"})


def test_missing_table_or_database_is_reported(job: dict[str, Any]) -> None:
    with pytest.raises(NotFoundAtTarget, match="no tables"):
        read_tables({**job, "to": "index:1"})
    for name, why in (("shop.order", r"no table shop\.order"), ("ship", "no database ship")):
        with pytest.raises(NotFoundAtTarget, match=why) as caught:
            read_tables({**job, "to": "latest", "names": [name]})
        assert "shop" in caught.value.hint
    with pytest.raises(NotFoundAtTarget, match=r"no table shop\.orders"):
        read_tables({**job, "to": "index:1", "names": ["shop.orders"]})


def test_long_scan_sends_heartbeats(job: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restore_jobs, "HEARTBEAT_S", 0.0)
    pipe = RecordingPipe()
    read_tables({**job, "to": "latest"}, pipe)
    assert pipe.sent("heartbeat")


def test_damaged_segment_suggests_earlier_target(job: dict[str, Any], tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    path = tmp_path / "vault" / list_contents(vault).segments[0].name
    flip_last_byte(path)
    with pytest.raises(UnfitArchive, match="damaged") as caught:
        read_tables({**job, "to": "latest"})
    assert "`--to index:1`" in caught.value.hint


def test_newest_intact_image_is_used(tmp_path: Path) -> None:
    history, vault = History(tmp_path, random.Random(1)), OfflineVault(f"file://{tmp_path}/vault")
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"), (int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    names = []
    for number in range(3):
        history.write((PUT_ROW, 1, primary_key_bytes(number), b'{"id":%d}' % number))
        names.append(history.image(vault))
    history.ship(vault)
    history.close()

    def rows(planned: RestorePlan) -> int:
        with suggesting_workarounds(planned):
            return rebuild(planned.source, tmp_path / "back", lambda *messages: None).rows

    def damage(name: str) -> None:
        [path] = (path for path in (tmp_path / "vault" / "images" / name).rglob("0*") if path.is_file())
        path.write_bytes(path.read_bytes()[:-1])

    messages: list[str] = []
    target = parse_recovery_target("latest", 0)
    for damaged in (names[2], names[1]):
        damage(damaged)
    planned, count = retry_with_older_image(
        lambda without: plan_from_vault(vault, target, without=without), rows, messages.append
    )
    assert (planned.plan.image.image, count) == (names[0], 3)
    assert len(messages) == 2 and names[2] in messages[0] and names[1] in messages[1]
    damage(names[0])
    with pytest.raises(UnfitArchive, match=f"{names[0]}.* damaged"):
        retry_with_older_image(lambda without: plan_from_vault(vault, target, without=without), rows, messages.append)


def test_truncated_local_log_reports_its_limits(tmp_path: Path) -> None:
    """The log starts after the tables were created."""
    server = Server(tmp_path)
    late = server.write((PUT_ROW, 1, primary_key_bytes(1), b'{"id":1}'))
    server.write((int(Kind.CREATE_TABLE), 7, "t7", "d", "new", "id", {}))
    server.write((PUT_ROW, 7, primary_key_bytes(2), b'{"id":2}'))
    job = {"log": server.own_log(tmp_path / "log", late), "now_ms": 1, "dry_run": True, "to": "latest"}
    assert read_tables({**job, "names": ["shop.new"], "keys": [2]})["documents"][0]["row"] == '{"id":2}'
    with pytest.raises(NoBaseImage, match=OLDER_TABLES_UNKNOWN):
        read_tables({**job, "names": ["shop.table1"]})
    for names in ([], ["shop"]):
        with pytest.raises(NoBaseImage, match=f"entry {late} "):
            read_tables({**job, "names": names})
    with pytest.raises(NoBaseImage):
        read_tables({**job, "names": ["shop.new"], "to": f"index:{late - 2}"})
    server.close()


def test_diff_uses_local_log_beyond_vault(tmp_path: Path) -> None:
    server, vault = Server(tmp_path), OfflineVault(f"file://{tmp_path}/vault")
    for index in range(60):
        server.write(*server.some_rows())
        if index == 10:
            server.image(vault)
        if index == 30:
            server.ship(vault)
    vault_only = {
        "vault": access_for_url(vault.url).as_plain(),
        "names": [],
        "now_ms": 1,
        "from": "index:20",
        "to": "latest",
    }
    whole = {**vault_only, "vault": None, "log": server.own_log(tmp_path / "whole")}
    both = {**vault_only, "log": server.own_log(tmp_path / "late", 30)}
    found = diff_targets(both)
    assert found["to"]["log_index"] == server.last_index > diff_targets(vault_only)["to"]["log_index"]
    assert found == diff_targets(whole)
    server.close()


@pytest.fixture
def small(tmp_path: Path) -> ScriptedHistory:
    return ScriptedHistory(tmp_path)


def job_of(small: ScriptedHistory, **fields: Any) -> dict[str, Any]:
    """Returns the fields for any of the three jobs."""
    job = {"vault": small.access, "names": [], "now_ms": 0, "from": "index:2", "to": "latest", "dry_run": True}
    return {**job, "table": "shop.orders", "key": 1, **fields}


def test_events_are_tables_then_count_then_chunks(small: ScriptedHistory) -> None:
    hook, options = {"function": [1], "query": "x"}, {"durability": "soft"}
    small.write((int(Kind.CREATE_INDEX), 2, 9, "b", FIELD_B), (int(Kind.SET_WRITE_HOOK), 2, hook))
    small.image(small.write((int(Kind.ALTER_TABLE), 2, options), put_row(2, 1), put_row(2, 2)))
    small.fill(4).ship()
    pipe = RecordingPipe(small.folder / "scratch")
    job = job_of(small, scratch=str(pipe.scratch))
    assert read_tables(job, pipe) == {
        "disk_bytes": 0,
        "log_index": 4,
        "time_ms": 4000,
        "not_in_step": [],
        "documents": [],
        "visible_rows": {},
    }
    [(event, scan)], planned = pipe.events, plan_of(job)
    assert (event, scan["plan"], scan["lines"]) == ("tables", planned.as_plain(), planned.describe())
    plain = to_builtins(TableDefinition())
    extras = {
        "settings": plain["settings"] | options,
        "write_hook": hook,
        "indexes": {"b": {"stored": FIELD_B, "unique": None, "expiry": None}},
    }
    assert scan["tables"] == [
        {"table_id": 1, "uuid": "t1", "name": ["shop", "orders"], "database_uuid": "d", "definition": plain},
        {"table_id": 2, "uuid": "t2", "name": ["shop", "notes"], "database_uuid": "d", "definition": plain | extras},
    ]
    pipe.events.clear()
    read_tables({**job, "dry_run": False}, pipe)
    assert [event for event, _ in pipe.events] == ["tables", "counted", "chunk", "chunk"]
    assert (pipe.sent("counted"), pipe.rows) == ([{"rows": 3}], small.state(4)[1])
    assert ("log", 1, 1) in pipe.steps


def test_heartbeat_interval(small: ScriptedHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    small.image(1)
    small.fill(9).ship()
    seconds, pipe = iter(range(100, 999, 2)), RecordingPipe()
    monkeypatch.setattr(restore_jobs, "time", SimpleNamespace(monotonic=lambda: next(seconds)))
    read_tables(job_of(small), pipe)
    assert len(pipe.sent("heartbeat")) == 2, "at entries 4 and 7"


def test_document_under_wrong_key_is_rejected(small: ScriptedHistory) -> None:
    small.image(small.write((PUT_ROW, 1, primary_key_bytes(2), row_of(1)), put_row(1, 3)))
    job = job_of(small, names=["shop.orders"])
    assert read_tables({**job, "keys": []}, RecordingPipe())["documents"] == []
    with pytest.raises(UnfitArchive, match=r"shop\.orders"):
        read_tables({**job, "keys": [3, 2]}, RecordingPipe())


def test_diverged_vault_is_read_only_if_chosen_or_before_divergence(small: ScriptedHistory) -> None:
    small.image(1)
    small.fill(4).ship()
    server = ScriptedHistory(small.folder).fill(3)
    server.write(put_row(2, 1))
    job = job_of(small, log=server.own_log())
    for task in (read_tables, diff_targets, find_versions):
        with pytest.raises(DivergedHistory, match="entry 4"):
            task({**job, "log": server.own_log(2)}, RecordingPipe())
    assert [one["log_index"] for one in find_versions(job)["versions"]] == [2, 3], "a complete log needs no vault"
    assert read_tables({**job, "is_chosen": True}, RecordingPipe())["log_index"] == 4
    assert read_tables({**job, "to": "index:3"}, RecordingPipe())["log_index"] == 3
    assert diff_targets({**job, "to": "index:3"}, RecordingPipe())["to"]["log_index"] == 3


def test_image_selection(small: ScriptedHistory) -> None:
    small.fill(4).ship()
    for index in (2, 3):
        small.image(index)
    small.image(4, "shop.notes")
    for fields, image in (
        ({}, "image-3"),
        ({"image": "image-2"}, "image-2"),
        ({"without": ["image-3"]}, "image-2"),
        ({"names": ["shop.notes"]}, "image-4"),
    ):
        planned = plan_of(job_of(small, **fields))
        source = planned.source
        assert (planned.plan.image.image, source.is_own, source.is_trusted) == (image, False, False)
    assert plan_of(job_of(small, to="-2s", now_ms=5000)).plan.until_ms == 3000
    own = job_of(small, vault=None, log=small.own_log(checkpoints=[3]))
    assert plan_of(own).plan.image.log_index == 3
    assert plan_of({**own, "without": [small.checkpoint(3).name]}).plan.image.log_index == 0


@pytest.mark.parametrize("task", [diff_targets, find_versions])
def test_damaged_image_is_named_for_retry(small: ScriptedHistory, task: Any) -> None:
    small.fill(2).write(put_row(2, 1))
    small.fill(5).ship()
    images = {image.image: image for image in (small.image(2), small.image(3))}
    job, without = job_of(small, **{"from": "index:3"}), []
    for image in images.values():
        small.damage(image.tables[0].blocks[0].name)
    for _ in images:
        with pytest.raises(DamagedImage) as caught:
            task({**job, "without": without}, RecordingPipe())
        without.append(caught.value.as_plain()["image"])
    assert sorted(without) == list(images)
    with pytest.raises(NoBaseImage, match="damaged"):
        task({**job, "without": without}, RecordingPipe())


def test_damaged_manifest_is_named_as_cause(small: ScriptedHistory) -> None:
    small.fill(4).ship()
    small.damage(f"images/{small.image(1).image}/manifest")
    small.image(3)
    for task in (diff_targets, find_versions):
        with pytest.raises((NoBaseImage, NotFoundAtTarget), match="1, first images/image-1/manifest") as caught:
            task(job_of(small, table="shop.never"), RecordingPipe())
        assert caught.value.hint == ""


def test_version_times_are_corrected_by_clock_steps(small: ScriptedHistory) -> None:
    step = {"first_index": 1, "doubted_index": 1, "last_index": 2, "by_ms": 60_000}
    log = {**small.fill(3).own_log(), "clock_steps": [step]}
    found = find_versions(job_of(small, vault=None, log=log), RecordingPipe())
    assert [version["time"] for version in found.pop("versions")] == [second(62), second(3)]
    assert found == {"table": "shop.orders", "key": 1, "known_since": None, "known_since_log_index": 0}
    nothing = find_versions(job_of(small), RecordingPipe())
    assert nothing == {**found, "known_since_log_index": None, "versions": []}


def test_truncated_log_does_not_deny_older_table(small: ScriptedHistory) -> None:
    with pytest.raises(NoBaseImage, match=rf"shop\.orders .*{OLDER_TABLES_UNKNOWN}"):
        diff_targets(job_of(small, vault=None, log=small.fill(4).own_log(3), names=["shop.orders"]), RecordingPipe())


def test_history_starts_at_oldest_image_or_checkpoint(small: ScriptedHistory) -> None:
    small.fill(5)
    for index in (2, 4):
        small.image(index)
    found = find_versions(job_of(small), RecordingPipe())
    assert (found["known_since"], found["known_since_log_index"]) == (second(2), 2)
    own = job_of(small, vault=None, log=small.own_log(3, checkpoints=[3, 4]), to="index:2")
    with pytest.raises(NoBaseImage, match=f"{second(3)}.*entry 3"):
        plan_of(own)
