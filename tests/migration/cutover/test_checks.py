"""The preconditions of a cutover. An unknown state counts as a problem."""

import pytest

from rewinddb.backup.service.summary import BackupSummary, VaultSummary
from rewinddb.migration.cutover.checks import (
    Problem,
    backup_problems,
    blocking_message,
    format_names,
    permission_problems,
    replication_problems,
    source_problems,
    user_problems,
)
from rewinddb.migration.cutover.worker.inventory import Inventory, TableEntry, UserEntry
from rewinddb.migration.cutover.worker.messages import DirectClient, SurveyResult
from rewinddb.migration.replication.documents import SourceDocument
from rewinddb.migration.replication.status import LastComparison, SourceStatus, TableStatus
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.issue import Issue
from rewinddb.server.jobs.documents import Timestamp
from tests.user_documents import user_effect

NOW_S = 1_000_000.0
EQUAL = LastComparison(time=Timestamp(epoch_time=NOW_S - 100), rows=1, different=0, keys=[], is_whole=True)
TABLE = TableStatus(table="shop.users", state="in step", compared=EQUAL)
SOURCE = SourceStatus(source=SourceDocument(id="main", url="rethinkdb://db1"), state="following", tables=[TABLE])
SURVEY = SurveyResult("rethinkdb 2.4.4", can_block_writes=True, clients=[], connections=0)
VAULT = VaultSummary(
    "id",
    "main",
    "file:///v",
    "ok",
    is_up=True,
    gap_s=0.0,
    shipped_index=1,
    shipped_bytes=1,
    images=1,
    newest_s=0.0,
    label=None,
)


def summarize(problems):
    return [(problem.is_fatal, problem.message) for problem in problems]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"tables": []}, "table"),
        ({"tables": [replace(TABLE, state="catching up")]}, "shop.users"),
        ({"tables": [replace(TABLE, error="The index is not copied.")]}, "The index is not copied."),
        ({"tables": [replace(TABLE, compared=None)]}, "shop.users"),
        ({"tables": [replace(TABLE, compared=replace(EQUAL, different=1))]}, "shop.users"),
        (
            {"tables": [replace(TABLE, compared=replace(EQUAL, time=Timestamp(epoch_time=NOW_S - 90_000)))]},
            "shop.users",
        ),
        ({"users_error": "No permission."}, "No permission."),
    ],
)
def test_table_not_known_to_be_equal_is_fatal(changes, message):
    [(is_fatal, text)] = summarize(replication_problems(replace(SOURCE, **changes), NOW_S))
    assert is_fatal
    assert message in text
    assert summarize(replication_problems(SOURCE, NOW_S)) == []


@pytest.mark.parametrize(
    ("changes", "is_fatal", "message"),
    [
        ({"can_block_writes": False}, False, "2.4.4"),
        ({"clients": [DirectClient("10.0.0.3", "app")]}, False, "10.0.0.3 (app)"),
        ({"connections": 4}, False, "4 connections"),
    ],
)
def test_source_problems_are_acceptable(changes, is_fatal, message):
    [(found_fatal, text)] = summarize(source_problems(replace(SURVEY, **changes)))
    assert found_fatal is is_fatal
    assert message in text
    assert summarize(source_problems(SURVEY)) == []


def test_user_name_that_source_cannot_authenticate_is_fatal():
    catalog = Catalog()
    for name in ("admin", "a=b", "bob", "own"):
        catalog.apply(user_effect(name, is_locked=name in ("a=b", "bob")))
    [(is_fatal, message)] = summarize(user_problems(catalog))
    assert is_fatal and "a=b" in message and "bob" not in message


ALL = {"read": True, "write": True, "config": True}


@pytest.mark.parametrize(
    ("grants", "are_fatal"),
    [
        ({"": ALL, "rethinkdb": ALL}, []),
        ({"": ALL, "rethinkdb": {"read": True}}, [False]),
        ({"": ALL, "rethinkdb": ALL, "rethinkdb.users": {"write": False}}, [False]),
        ({"": ALL, "rethinkdb": ALL, "shop.users": {"config": False}}, [True]),
        ({"shop": ALL, "rethinkdb": ALL}, [True]),
    ],
)
def test_permissions_of_the_replicating_user_are_checked_at_every_scope(grants, are_fatal):
    source = Inventory(
        {"shop": "db"}, {"shop.users": TableEntry("t")}, {"mover": UserEntry(has_password=True, grants=grants)}
    )
    assert [problem.is_fatal for problem in permission_problems(source, "rethinkdb://mover@db1")] == are_fatal


def test_recent_backup_in_working_vault_is_required():
    issue = Issue.critical("vault_unavailable", "main", "The vault is gone.", {})

    def are_fatal(*summary):
        return [problem.is_fatal for problem in backup_problems(BackupSummary(*summary))]

    assert are_fatal([], 100.0, [VAULT]) == []
    assert are_fatal([], None, []) == [True]
    assert are_fatal([issue], 100.0, [VAULT]) == [True]
    assert are_fatal([], 90_000.0, [VAULT]) == [True]


def test_only_nonfatal_problems_can_be_accepted():
    fatal, other = Problem.fatal("A.", "Do a."), Problem.warning("B.", "Do b.")
    assert blocking_message([other], are_accepted=True) == ""
    assert blocking_message([fatal, other], are_accepted=True) == "A. Do a."
    assert blocking_message([fatal, other], are_accepted=False) == "A. Do a. B. Do b."


def test_long_lists_are_truncated():
    assert format_names([str(number) for number in range(12)]) == "0, 1, 2, 3, 4, 5, 6, 7, 8, 9 and 2 more"
