"""The worker jobs for restores, document history and diffs."""

from __future__ import annotations

import random
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rewinddb.backup.recovery import restore_jobs
from rewinddb.backup.recovery.combined_log import DivergedHistory
from rewinddb.backup.recovery.history import OLDER_TABLES_UNKNOWN
from rewinddb.backup.recovery.rebuild import rebuild
from rewinddb.backup.recovery.restore_jobs import bring_back, compare_moments, find_versions, plan_source
from rewinddb.backup.recovery.restore_plan import (
    DamagedImage,
    RestorePlan,
    plan_from_vault,
    retry_with_older_image,
    suggesting_workarounds,
)
from rewinddb.backup.recovery.target_scan import NotFoundAtTarget
from rewinddb.backup.vaults.access import access_for_url
from rewinddb.backup.vaults.plan import LogEndsEarly, NoBaseImage
from rewinddb.backup.vaults.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.vault import Vault
from rewinddb.backup.vaults.vault_contents import list_contents
from rewinddb.model.effect import PUT_ROW, Kind
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.keys import primary_key_bytes
from tests.backup.random_history import FIELD_B, History
from tests.backup.recovery.test_row_histories import Server
from tests.backup.scripted_history import Listener, SmallPast, put_row, row_of, second


class Line:
    """In the place of the line to a server: what the child says."""

    def __init__(self) -> None:
        self.events: dict[str, Any] = {}

    def send_event(self, event: str, **fields: Any) -> None:
        self.events[event] = fields

    def progress(self, what: str, rows: int, size: int) -> None:
        pass


@pytest.fixture
def job(tmp_path: Path) -> dict[str, Any]:
    """A vault with an image of nothing, and a log that makes a table and writes a document three times."""
    history, vault = History(tmp_path, random.Random(1)), Vault(f"file://{tmp_path}/vault")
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
    found = bring_back({**job, "to": to, "names": ["shop.orders"], "keys": [7, 8]}, Line())
    assert found["log_index"] == value + 2
    assert found["documents"] == [{"key": 7, "row": f'{{"id":7,"v":{value}}}'}, {"key": 8, "row": None}]


def test_versions_report_start_of_history(job: dict[str, Any]) -> None:
    found = find_versions({**job, "table": "shop.orders", "key": 7}, Line())
    assert [(one["log_index"], one["row"]["v"]) for one in found["versions"]] == [(3, 1), (4, 2), (5, 3)]
    assert (found["known_since"], found["known_since_log_index"]) == ("1970-01-01T00:00:01.000Z", 1)
    assert "not_in_step" not in found


def test_diff_counts_writes_between_targets(job: dict[str, Any]) -> None:
    [table] = compare_moments({**job, "from": "index:3", "to": "latest"}, Line())["tables"]
    assert (table["after"], table["inserted"], table["changed"], table["deleted"]) == ("shop.orders", 0, 1, 0)


def test_time_beyond_log_is_rejected(job: dict[str, Any]) -> None:
    """Else a restore would lack what was written since, and call itself done."""
    for to in ("1970-01-01T00:30:00Z", "1970-01-01T00:00:05.001Z"):
        with pytest.raises(LogEndsEarly, match="up to entry 5; nothing says what happened"):
            bring_back({**job, "to": to}, Line())


def test_index_beyond_log_is_not_a_gap(tmp_path: Path) -> None:
    history, vault = History(tmp_path, random.Random(1)), Vault(f"file://{tmp_path}/vault")
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.image(vault)
    for number in (1, 2):  # the last slice has one entry
        history.write((int(Kind.CREATE_TABLE), number, f"t{number}", "d", f"t{number}", "id", {}))
        history.ship(vault)
    history.close()
    url = f"file://{tmp_path}/vault"
    job = {"vault": access_for_url(url).as_plain(), "names": [], "now_ms": 3_600_000, "dry_run": True}
    with pytest.raises(LogEndsEarly, match="The log is known up to entry 3; entry 9 is not there"):
        bring_back({**job, "to": "index:9"}, Line())


def test_missing_table_or_database_is_reported(job: dict[str, Any]) -> None:
    with pytest.raises(NotFoundAtTarget, match="no tables"):
        bring_back({**job, "to": "index:1"}, Line())
    for name, why in (("shop.order", r"no table shop\.order"), ("ship", "no database ship")):
        with pytest.raises(NotFoundAtTarget, match=why) as caught:
            bring_back({**job, "to": "latest", "names": [name]}, Line())
        assert "shop" in caught.value.hint
    with pytest.raises(NotFoundAtTarget, match=r"no table shop\.orders"):
        bring_back({**job, "to": "index:1", "names": ["shop.orders"]}, Line())


def test_long_scan_sends_heartbeats(job: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restore_jobs, "HEARTBEAT_S", 0.0)
    line = Line()
    bring_back({**job, "to": "latest"}, line)
    assert line.events["reading"] == {"log_index": 5}


def test_damaged_segment_suggests_earlier_target(job: dict[str, Any], tmp_path: Path) -> None:
    vault = Vault(f"file://{tmp_path}/vault")
    path = tmp_path / "vault" / list_contents(vault).segments[0].name
    path.write_bytes(path.read_bytes()[:-1] + b"?")
    with pytest.raises(UnfitArchive, match="damaged") as caught:
        bring_back({**job, "to": "latest"}, Line())
    assert "`--to index:1`" in caught.value.hint


def test_newest_intact_image_is_used(tmp_path: Path) -> None:
    history, vault = History(tmp_path, random.Random(1)), Vault(f"file://{tmp_path}/vault")
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"), (int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    names = []
    for number in range(3):
        history.write((PUT_ROW, 1, primary_key_bytes(number), b'{"id":%d}' % number))
        names.append(history.image(vault))
    history.ship(vault)
    history.close()

    def rows(planned: RestorePlan) -> int:
        with suggesting_workarounds(planned):
            return rebuild(planned.source, tmp_path / "back", lambda *told: None).rows

    def damage(name: str) -> None:
        [path] = (path for path in (tmp_path / "vault" / "images" / name).rglob("0*") if path.is_file())
        path.write_bytes(path.read_bytes()[:-1])

    told: list[str] = []
    moment = parse_recovery_target("latest", 0)
    for damaged in (names[2], names[1]):
        damage(damaged)
    planned, count = retry_with_older_image(
        lambda without: plan_from_vault(vault, moment, without=without), rows, told.append
    )
    assert (planned.plan.image.image, count) == (names[0], 3)
    assert len(told) == 2 and names[2] in told[0] and names[1] in told[1]
    damage(names[0])
    with pytest.raises(UnfitArchive, match=f"{names[0]}.* damaged"):
        retry_with_older_image(lambda without: plan_from_vault(vault, moment, without=without), rows, told.append)


def test_truncated_local_log_reports_its_limits(tmp_path: Path) -> None:
    """A log that begins after the tables were made."""
    server = Server(tmp_path)
    late = server.write((PUT_ROW, 1, primary_key_bytes(1), b'{"id":1}'))
    server.write((int(Kind.CREATE_TABLE), 7, "t7", "d", "new", "id", {}))
    server.write((PUT_ROW, 7, primary_key_bytes(2), b'{"id":2}'))
    job = {"log": server.own_log(tmp_path / "log", late), "now_ms": 1, "dry_run": True, "to": "latest"}
    assert bring_back({**job, "names": ["shop.new"], "keys": [2]}, Line())["documents"][0]["row"] == '{"id":2}'
    with pytest.raises(NoBaseImage, match=OLDER_TABLES_UNKNOWN):
        bring_back({**job, "names": ["shop.table1"]}, Line())
    for names in ([], ["shop"]):
        with pytest.raises(NoBaseImage, match=f"entry {late} "):
            bring_back({**job, "names": names}, Line())
    with pytest.raises(NoBaseImage):
        bring_back({**job, "names": ["shop.new"], "to": f"index:{late - 2}"}, Line())
    server.close()


def test_diff_uses_local_log_beyond_vault(tmp_path: Path) -> None:
    server, vault = Server(tmp_path), Vault(f"file://{tmp_path}/vault")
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
    found = compare_moments(both, Line())
    assert found["to"]["log_index"] == server.last_index > compare_moments(vault_only, Line())["to"]["log_index"]
    assert found == compare_moments(whole, Line())
    server.close()


@pytest.fixture
def small(tmp_path: Path) -> SmallPast:
    return SmallPast(tmp_path)


def job_of(small: SmallPast, **fields: Any) -> dict[str, Any]:
    """What any of the three jobs needs."""
    job = {"vault": small.access, "names": [], "now_ms": 0, "from": "index:2", "to": "latest", "dry_run": True}
    return {**job, "table": "shop.orders", "key": 1, **fields}


def test_events_are_tables_then_count_then_chunks(small: SmallPast) -> None:
    hook, options = {"function": [1], "query": "x"}, {"durability": "soft"}
    small.write((int(Kind.CREATE_INDEX), 2, 9, "b", FIELD_B), (int(Kind.SET_WRITE_HOOK), 2, hook))
    small.image(small.write((int(Kind.ALTER_TABLE), 2, options), put_row(2, 1), put_row(2, 2)))
    small.fill(4).ship()
    line = Listener(small.folder / "scratch")
    job = job_of(small, scratch=str(line.scratch))
    assert bring_back(job, line) == {"log_index": 4, "time_ms": 4000}
    [(event, surveyed)], planned = line.events, plan_source(job)[0]
    assert (event, surveyed["plan"], surveyed["lines"]) == ("surveyed", planned.as_plain(), planned.describe())
    same = {"db": "shop", "db_uuid": "d", "primary_key": "id"}
    extras = {"options": options, "write_hook": hook, "indexes": [{"name": "b", "definition": FIELD_B}]}
    assert surveyed["tables"] == [
        {"table_id": 1, "uuid": "t1", "table": "orders", **same, "options": {}, "write_hook": None, "indexes": []},
        {"table_id": 2, "uuid": "t2", "table": "notes", **same, **extras},
    ]
    line.events.clear()
    found, size = bring_back({**job, "dry_run": False}, line), len(row_of(1))
    assert found["tables"] == [{"table_id": 2, "rows": 2, "bytes": 2 * size}, {"table_id": 1, "rows": 1, "bytes": size}]
    assert [event for event, _ in line.events] == ["surveyed", "counted", "chunk", "chunk"]
    assert (line.told("counted"), line.rows) == ([{"rows": 3}], small.state(4)[1])
    assert ("log 1/1", 1, 0) in line.steps


def test_heartbeat_interval(small: SmallPast, monkeypatch: pytest.MonkeyPatch) -> None:
    small.image(1)
    small.fill(9).ship()
    seconds, line = iter(range(100, 999, 2)), Listener()
    monkeypatch.setattr(restore_jobs, "time", SimpleNamespace(monotonic=lambda: next(seconds)))
    bring_back(job_of(small), line)
    assert line.told("reading") == [{"log_index": 4}, {"log_index": 7}]


def test_document_under_wrong_key_is_rejected(small: SmallPast) -> None:
    small.image(small.write((PUT_ROW, 1, primary_key_bytes(2), row_of(1)), put_row(1, 3)))
    job = job_of(small, names=["shop.orders"])
    assert bring_back({**job, "keys": []}, Listener())["documents"] == []
    with pytest.raises(UnfitArchive, match=r"shop\.orders"):
        bring_back({**job, "keys": [3, 2]}, Listener())


def test_diverged_vault_is_read_only_if_chosen_or_before_divergence(small: SmallPast) -> None:
    small.image(1)
    small.fill(4).ship()
    server = SmallPast(small.folder).fill(3)
    server.write(put_row(2, 1))
    job = job_of(small, log=server.own_log())
    for task in (bring_back, compare_moments, find_versions):
        with pytest.raises(DivergedHistory, match="entry 4"):
            task(job, Listener())
    assert bring_back({**job, "is_chosen": True}, Listener())["log_index"] == 4
    assert bring_back({**job, "to": "index:3"}, Listener())["log_index"] == 3
    assert compare_moments({**job, "to": "index:3"}, Listener())["to"]["log_index"] == 3


def test_image_selection(small: SmallPast) -> None:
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
        planned, source = plan_source(job_of(small, **fields))
        assert (planned.plan.image.image, source.is_own, source.is_trusted) == (image, False, False)
    assert plan_source(job_of(small, to="-2s", now_ms=5000))[0].plan.until_ms == 3000
    own = job_of(small, vault=None, log=small.own_log(checkpoints=[3]))
    assert plan_source(own)[0].plan.image.log_index == 3
    assert plan_source({**own, "without": [small.checkpoint(3).name]})[0].plan.image.log_index == 0


@pytest.mark.parametrize("task", [compare_moments, find_versions])
def test_damaged_image_is_named_for_retry(small: SmallPast, task: Any) -> None:
    small.fill(5).ship()
    images = {image.image: image for image in (small.image(2), small.image(3))}
    job, without = job_of(small, **{"from": "index:3"}), []
    for image in images.values():
        small.damage(image.tables[0].blocks[0].name)
    for _ in images:
        with pytest.raises(DamagedImage) as caught:
            task({**job, "without": without}, Listener())
        without.append(caught.value.as_plain()["image"])
    assert sorted(without) == list(images)
    with pytest.raises(NoBaseImage, match="damaged"):
        task({**job, "without": without}, Listener())


def test_damaged_manifest_is_named_as_cause(small: SmallPast) -> None:
    small.fill(4).ship()
    small.damage(f"images/{small.image(1).image}/manifest")
    small.image(3)
    for task in (compare_moments, find_versions):
        with pytest.raises((NoBaseImage, NotFoundAtTarget), match="1, first images/image-1/manifest") as caught:
            task(job_of(small, table="shop.never"), Listener())
        assert caught.value.hint == ""


def test_version_times_are_corrected_by_clock_steps(small: SmallPast) -> None:
    step = {"first_index": 1, "doubted_index": 1, "last_index": 2, "by_ms": 60_000}
    log = {**small.fill(3).own_log(), "clock_steps": [step]}
    found = find_versions(job_of(small, vault=None, log=log), Listener())
    assert [version["time"] for version in found.pop("versions")] == [second(62), second(3)]
    assert found == {"table": "shop.orders", "key": 1, "known_since": None, "known_since_log_index": 0}
    nothing = find_versions(job_of(small), Listener())
    assert nothing == {**found, "known_since_log_index": None, "versions": []}


def test_truncated_log_does_not_deny_older_table(small: SmallPast) -> None:
    with pytest.raises(NoBaseImage, match=rf"shop\.orders .*{OLDER_TABLES_UNKNOWN}"):
        compare_moments(job_of(small, vault=None, log=small.fill(4).own_log(3), names=["shop.orders"]), Listener())


def test_history_starts_at_oldest_image_or_checkpoint(small: SmallPast) -> None:
    small.fill(5)
    for index in (2, 4):
        small.image(index)
    found = find_versions(job_of(small), Listener())
    assert (found["known_since"], found["known_since_log_index"]) == (second(2), 2)
    own = job_of(small, vault=None, log=small.own_log(3, checkpoints=[3, 4]), to="index:2")
    with pytest.raises(NoBaseImage, match=f"{second(3)}.*entry 3"):
        plan_source(own)
