"""Validation, naming and permissions of undo requests."""

import pytest

from rewinddb.backup.service.undo.request import (
    MAX_PENDING,
    MAX_QUERIES,
    MAX_TEXT,
    restrict_to_user,
    undo_fields,
    undo_name,
    undo_text,
)
from rewinddb.backup.service.untyped_rows import time_at
from rewinddb.model.errors import ReqlOpFailedError

NOW_MS = 60_000
USUAL = {
    "queries": [],
    "dry_run": False,
    "keep_conflicts": False,
    **{name: [] for name in ("overwrite", "delta", "tables", "keys")},
    **dict.fromkeys(("user", "address", "since", "until", "into")),
}


@pytest.mark.parametrize(
    ("asked", "fields", "name"),
    [
        ({"query": 5, "overwrite": "*"}, {"queries": ["5"], "overwrite": ["*"]}, "undo 5"),
        ({"queries": "5", "query": "6", "dry_run": True}, {"queries": ["5", "6"], "dry_run": True}, "undo 5, 6"),
        ({"queries": [1, 2, "2", 3], "into": "a.b"}, {"queries": ["1", "2", "3"], "into": "a.b"}, "undo 1, 2, 3"),
        ({"queries": [1, 2, 3, 4, 5]}, {"queries": list("12345")}, "undo 1, 2, 3 and 2 more"),
        (
            {"user": "ann", "since": "-10s"},
            {"user": "ann", "since": time_at(50_000), "until": time_at(NOW_MS)},
            "undo all of ann",
        ),
        (
            {"user": "ann", "address": "10.0.0.7", "since": time_at(1500), "until": time_at(1500)},
            {"user": "ann", "address": "10.0.0.7", "since": time_at(1500), "until": time_at(1500)},
            "undo all of ann@10.0.0.7",
        ),
    ],
)
def test_fields_and_defaults(asked, fields, name):
    document = undo_fields(asked, NOW_MS)
    assert (document, undo_name(document)) == ({**USUAL, **fields}, name)


@pytest.mark.parametrize(
    ("asked", "why"),
    [
        ({"queries": list(range(1, MAX_QUERIES + 2))}, "up to 1000 query IDs"),
        ({"query": True}, "query IDs"),
        ({"query": 5, "address": "10.0.0.7"}, "`queries`"),
        ({"query": 5, "overwrite": ["a", 5]}, "field names"),
        ({"query": 5, "overwrite": {"a": 1}}, "field names"),
        ({"query": 5, "delta": "*"}, "`delta`"),
        ({"query": 5, "keys": []}, "`keys`"),
    ],
)
def test_invalid_request_is_rejected(asked, why):
    with pytest.raises(ReqlOpFailedError, match=why):
        undo_fields(asked, NOW_MS)


def test_long_ids_fit_into_job_name():
    tables = "+".join(map(str, range(1, 100)))
    assert len(undo_name(undo_fields({"queries": [f"{entry}:t{tables}" for entry in range(1, 1001)]}, NOW_MS))) <= 200


def test_origin_text_includes_single_query():
    document, query = {"queries": ["5"]}, {"text": "r.table('a').delete()"}
    assert undo_text(document, [query]) == "undo 5: r.table('a').delete()"
    assert undo_text(document, [query, query]) == "undo 5"
    assert undo_text(document, [{"text": "x" * MAX_TEXT}]) == f"undo 5: {'x' * (MAX_TEXT - 11)}..."


def test_user_is_restricted_to_own_writes():
    undos = [{"state": "failed", "requested_by": "ann"}, {"state": "queued", "requested_by": "bob"}] * MAX_PENDING
    by_name = {**USUAL, "queries": ["5"]}
    assert restrict_to_user(by_name, "ann", undos) == by_name
    for user in (None, "ann"):
        assert restrict_to_user({**USUAL, "user": user}, "ann", undos) == {**USUAL, "user": "ann"}
    with pytest.raises(ReqlOpFailedError, match="Only `admin`"):
        restrict_to_user({**USUAL, "user": "bob"}, "ann", undos)
