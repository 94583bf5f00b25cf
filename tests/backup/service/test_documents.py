"""The stored form of the documents that are parsed from inserted rows."""

import pytest

from rewinddb.backup.service.documents import VAULTS, parse_backup, parse_schedule, parse_task, parse_vault
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import Kind
from rewinddb.server.jobs.documents import time_at
from rewinddb.server.jobs.queue import INTERRUPTED
from tests.backup.service.kit import stored_image

NOW_MS = 86_400_000
CRON = {"cron": "0 3 * * *"}


@pytest.fixture
def catalog():
    catalog = Catalog()
    catalog.apply((int(Kind.CREATE_DATABASE), "d", "shop"))
    catalog.apply((int(Kind.CREATE_TABLE), 1, "t", "d", "orders", "id", {}))
    for name in ("main", "far"):
        catalog.apply(VAULTS.put(catalog, name, parse_vault(name, {"url": f"file:///{name}"}, 0)))
    return catalog


def document(catalog, table, row):
    """Returns the stored form. That of a job also gets the field `wait`."""
    row = {"id": "k", **row}
    if table == "vaults":
        return to_datum(parse_vault("k", row, 7))
    if table == "backup_schedules":
        return to_datum(parse_schedule("k", row, catalog, NOW_MS))
    job, waits = (parse_backup if table == "backups" else parse_task)("k", row, catalog, NOW_MS, "ann")
    return {**to_datum(job), "wait": waits}


def job(name, **fields):
    requested = {"id": "k", "name": name, "state": "queued", "requested": time_at(NOW_MS), "requested_by": "ann"}
    counters = dict.fromkeys(("percent", "rows", "bytes", "rows_per_s"), 0)
    unset = dict.fromkeys(("started", "finished", "seconds", "log_index", "error"))
    return {**requested, **counters, **unset, "wait": False, **fields}


CHOSEN = {"name": "mine", "databases": ["shop"], "tables": ["shop.orders"], "vaults": ["main"]}
BACKUP = job("all-19700102T000000Z", databases=[], tables=[], vaults=["far", "main"], max_bytes_per_s=0, hold=False)
TASK = job(f"look-{NOW_MS}", task="look", vaults=["far", "main"], depth="files", part=None, dry_run=False, to=None)
SCHEDULE = {"id": "k", "name": "k", **CRON, "timezone": "UTC", "action": "backup", "enabled": True, "databases": []}
SCHEDULE |= {"tables": [], "vaults": [], "depth": "files", "parts": 1, "to": None, "last_due_ms": NOW_MS, "runs": 0}


@pytest.mark.parametrize(
    ("table", "minimal", "defaults", "optional"),
    [
        (
            "backups",
            {},
            {**BACKUP, "full": False, "server": None, "images": []},
            {**CHOSEN, "max_bytes_per_s": 5, "hold": True, "full": True, "wait": True},
        ),
        (
            "backup_tasks",
            {"task": "look"},
            {**TASK, "images": [], "phase": None, "result": None},
            {
                "name": "x" * 200,
                "vaults": ["far"],
                "depth": "rows",
                "part": [2, 2],
                "dry_run": True,
                "to": "main",
                "wait": True,
            },
        ),
        (
            "backup_schedules",
            CRON,
            {**SCHEDULE, "full": False},
            {
                **CHOSEN,
                "timezone": "Europe/Rome",
                "action": "drill",
                "enabled": False,
                "depth": "rows",
                "parts": 10_000,
                "to": "far",
            },
        ),
    ],
)
def test_fields_are_stored_as_given_or_with_defaults(catalog, table, minimal, defaults, optional):
    assert document(catalog, table, minimal) == defaults
    assert document(catalog, table, {**dict.fromkeys(optional), **minimal}) == defaults
    assert document(catalog, table, {**minimal, **optional}) == {**defaults, **optional}


def test_new_vault_is_required_and_unclaimed(catalog):
    defaults = {"id": "k", "name": "k", "url": "file:///v", "required": True, "pause": False, "retention": None}
    defaults |= {"since_index": 7, "noted_index": 7, "claimed": False, "label": None, "missing": None}
    optional = {"name": "v", "required": False, "pause": True, "retention": {"keep_days": 3}, "level": 5}
    optional |= {"options": {"region": "north"}, "environment": {"key": "KEY"}}
    for given in ({}, optional):
        assert document(catalog, "vaults", {"url": "file:///v", **given}).items() >= {**defaults, **given}.items()


@pytest.mark.parametrize(
    ("table", "row", "named"),
    [
        ("backups", {"colour": 1}, ["`colour`", "max_bytes_per_s"]),
        ("backups", {"vault": "mian"}, ["`mian`", "`main`"]),
        ("backups", {"vault": "elsewhere"}, ["`elsewhere`", "far, main"]),
        ("backups", {"database": "shopp"}, ["`shopp`", "`shop`"]),
        ("backups", {"table": "shopp.orders"}, ["`shopp`", "`shop`"]),
        ("backups", {"table": "shop.order"}, ["`shop.order`", "`shop.orders`"]),
        ("backups", {"table": "shop."}, ["DATABASE.TABLE"]),
        ("backups", {"name": 5}, ["`name`"]),
        ("backups", {"max_bytes_per_s": 1.5}, ["`max_bytes_per_s`"]),
        ("backup_schedules", {**CRON, "parts": 10_001}, ["`parts`", "10000"]),
        ("backup_schedules", {**CRON, "database": "logs"}, ["`logs`"]),
        ("backup_schedules", {**CRON, "action": "sync"}, ["`to`"]),
        ("backup_tasks", {"task": "verify", "part": [1, 10_001]}, ["`part`", "10000"]),
        ("backup_tasks", {"task": "verify", "part": 2}, ["`part`"]),
        ("backup_tasks", {"task": "verify", "vault": "mian"}, ["`mian`"]),
        ("vaults", {"url": "file:///v", "colour": 1}, ["`colour`", "environment"]),
        ("vaults", {"url": "dance://v"}, ["dance://", "s3://"]),
    ],
)
def test_error_names_the_invalid_value_and_the_alternatives(catalog, table, row, named):
    with pytest.raises(ReqlOpFailedError) as refused:
        document(catalog, table, row)
    assert [text for text in named if text not in refused.value.message] == []


def test_interrupted_job_does_not_deny_its_work_in_the_vault(catalog):
    backup, _ = parse_backup("k", {}, catalog, NOW_MS, "admin")
    expiry, preview, drill = (
        parse_task("k", row, catalog, NOW_MS, "admin")[0]
        for row in ({"task": "expire"}, {"task": "expire", "dry_run": True}, {"task": "drill"})
    )
    assert "`rewinddb backups`" in expiry.describe_interruption(INTERRUPTED)
    assert "complete in vault main" in replace(backup, images=[stored_image("i")]).describe_failure("It was cancelled.")
    for job in (backup, expiry):
        assert job.describe_failure("The vault is missing.") == "The vault is missing."
    assert preview.describe_interruption(INTERRUPTED) == drill.describe_interruption(INTERRUPTED) == INTERRUPTED
