"""The documents that inserted rows become: each field as it was given, or its default, and none that nobody knows."""

import pytest

from rewinddb.backup.service.untyped_rows import (
    VAULTS,
    backup_document,
    job_fields,
    restore_document,
    schedule_document,
    task_document,
    vault_document,
)
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.server.jobs.documents import put_effect

NOW_MS = 86_400_000
CRON = {"cron": "0 3 * * *"}


@pytest.fixture
def catalog():
    catalog = Catalog()
    catalog.apply((int(Kind.CREATE_DATABASE), "d", "shop"))
    catalog.apply((int(Kind.CREATE_TABLE), 1, "t", "d", "orders", "id", {}))
    for name in ("main", "far"):
        catalog.apply(put_effect(VAULTS, name, vault_document(name, {"url": f"file:///{name}"}, 0)))
    return catalog


def document(catalog, table, row):
    """With the field `wait` of a job."""
    row = {"id": "k", **row}
    if table == "vaults":
        return vault_document("k", row, 7)
    if table == "backup_schedules":
        return schedule_document("k", row, catalog, NOW_MS)
    if table == "restores":
        found, waits = restore_document("k", row, dict, NOW_MS, "ann")
    else:
        found, waits = (backup_document if table == "backups" else task_document)("k", row, catalog, NOW_MS, "ann")
    return {**found, "wait": waits}


def job(name, **fields):
    return {**job_fields("k", name, NOW_MS, "ann"), "wait": False, **fields}


CHOSEN = {"name": "mine", "databases": ["shop"], "tables": ["shop.orders"], "vaults": ["main"]}
BACKUP = job("all-19700102T000000Z", databases=[], tables=[], vaults=["far", "main"], max_bytes_per_s=0, hold=False)
TASK = job(f"look-{NOW_MS}", task="look", vaults=["far", "main"], depth="files", part=None, dry_run=False, to=None)
SCHEDULE = {"id": "k", "name": "k", **CRON, "timezone": "UTC", "action": "backup", "enabled": True, "databases": []}
SCHEDULE |= {"tables": [], "vaults": [], "depth": "files", "parts": 1, "to": None, "last_due_ms": NOW_MS, "runs": 0}


@pytest.mark.parametrize(
    ("table", "least", "usual", "more"),
    [
        (
            "backups",
            {},
            {**BACKUP, "server": None, "images": []},
            {**CHOSEN, "max_bytes_per_s": 5, "hold": True, "wait": True},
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
        ("restores", {"to": "latest"}, job(f"restore-{NOW_MS}", to="latest"), {"name": "mine", "wait": True}),
        (
            "backup_schedules",
            CRON,
            SCHEDULE,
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
def test_each_field_is_as_it_was_given_or_has_its_default(catalog, table, least, usual, more):
    assert document(catalog, table, least) == usual
    assert document(catalog, table, {**dict.fromkeys(more), **least}) == usual
    assert document(catalog, table, {**least, **more}) == {**usual, **more}


def test_a_new_vault_is_required_and_has_nothing_of_the_log_yet(catalog):
    usual = {"id": "k", "name": "k", "url": "file:///v", "required": True, "pause": False, "retention": None}
    usual |= {"since_index": 7, "noted_index": 7, "claimed": False, "label": None, "missing": None}
    more = {"name": "v", "required": False, "pause": True, "retention": {"keep_days": 3}, "level": 5}
    more |= {"options": {"region": "north"}, "environment": {"key": "KEY"}}
    for given in ({}, more):
        assert document(catalog, "vaults", {"url": "file:///v", **given}).items() >= {**usual, **given}.items()


@pytest.mark.parametrize(
    ("table", "row", "why"),
    [
        (
            "backups",
            {"colour": 1},
            "A row of `backups` has no field `colour`; it may have: database, databases, hold, id, max_bytes_per_s, "
            "name, table, tables, vault, vaults, wait.",
        ),
        ("backups", {"vault": "mian"}, "Vault `mian` does not exist. Did you mean `main`?"),
        ("backups", {"vault": "elsewhere"}, "Vault `elsewhere` does not exist. There are: far, main."),
        ("backups", {"database": "shopp"}, "Database `shopp` does not exist. Did you mean `shop`?"),
        ("backups", {"table": "shopp.orders"}, "Database `shopp` does not exist. Did you mean `shop`?"),
        ("backups", {"table": "shop.order"}, "Table `shop.order` does not exist. Did you mean `shop.orders`?"),
        ("backups", {"table": "shop."}, "`shop.` in `tables` is not of the form DATABASE.TABLE."),
        ("backups", {"name": 5}, "`name` of a row of `backups` is text."),
        ("backups", {"max_bytes_per_s": 1.5}, "`max_bytes_per_s` of a row of `backups` is a whole number from 0 to"),
        ("backup_schedules", {**CRON, "parts": 10_001}, "`parts` of a row of `backup_schedules` is a whole number"),
        ("backup_schedules", {**CRON, "database": "logs"}, "Database `logs` does not exist."),
        ("backup_tasks", {"task": "verify", "part": [1, 10_001]}, "`part` is [k, n]"),
        ("backup_tasks", {"task": "verify", "part": 2}, "`part` is [k, n]"),
        ("backup_tasks", {"task": "verify", "vault": "mian"}, "Vault `mian` does not exist."),
        ("vaults", {"url": "file:///v", "colour": 1}, "A row of `vaults` has no field `colour`; it may have: env"),
        ("vaults", {"url": "dance://v"}, "dance:// is no kind of place that is known."),
    ],
)
def test_a_refusal_says_what_is_allowed(catalog, table, row, why):
    with pytest.raises(ReqlOpFailedError) as refused:
        document(catalog, table, row)
    assert refused.value.message.startswith(why)
