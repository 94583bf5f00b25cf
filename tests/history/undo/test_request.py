"""Validation, naming and permissions of undo requests."""

from types import SimpleNamespace

import pytest

from rewinddb.history.undo.request import (
    MAX_PENDING,
    MAX_TEXT,
    parse_undo,
    restrict_to_user,
    undo_name,
    undo_text,
)
from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import BadSetting, ReqlOpFailedError
from rewinddb.model.repair_selection import MAX_QUERIES
from rewinddb.server.jobs.documents import time_at

NOW_MS = 60_000
USUAL = {
    "queries": [],
    "dry_run": False,
    "keep_conflicts": False,
    **{name: [] for name in ("overwrite", "delta", "tables", "keys")},
    **dict.fromkeys(("user", "address", "since", "until", "into")),
}


def parse(row, requested_by="ann"):
    return parse_undo("u", row, NOW_MS, (requested_by, ""))[0]


@pytest.mark.parametrize(
    ("row", "fields", "name"),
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
def test_fields_and_defaults(row, fields, name):
    assert to_datum(parse(row)).items() >= {**USUAL, **fields, "name": name}.items()


@pytest.mark.parametrize(
    ("row", "why"),
    [
        ({"queries": list(range(1, MAX_QUERIES + 2))}, "up to 1000 query IDs"),
        ({"query": True}, "query IDs"),
        ({"query": 5, "user": "ann"}, "`queries`"),
        ({"query": 5, "since": "-1s", "until": "-2s"}, "`since`"),
        ({"query": 5, "only_fields": []}, "`only_fields`"),
        ({"query": 5, "only_fields": "*"}, "`only_fields`"),
        ({"query": 5, "ignore_fields": [""]}, "`ignore_fields`"),
        ({"query": 5, "only_fields": "a.b", "ignore_fields": "a"}, "both"),
        ({"query": 5, "overwrite": ["a", 5]}, "field names"),
        ({"query": 5, "overwrite": {"a": 1}}, "field names"),
        ({"query": 5, "delta": "*"}, "`delta`"),
        ({"query": 5, "keys": []}, "`keys`"),
        ({"queries": [], "user": "ann", "since": "-1h"}, "`queries` is empty"),
    ],
)
def test_invalid_request_is_rejected(row, why):
    with pytest.raises((BadSetting, ReqlOpFailedError), match=why):
        parse(row)


@pytest.mark.slow
def test_long_ids_fit_into_job_name():
    tables = "+".join(map(str, range(1, 100)))
    assert len(undo_name(parse({"queries": [f"{entry}:t{tables}" for entry in range(1, 1001)]}))) <= 200


def test_origin_text_includes_single_query():
    document, query = parse({"query": 5}), SimpleNamespace(text="r.table('a').delete()")
    assert undo_text(document, [query]) == "undo 5: r.table('a').delete()"
    assert undo_text(document, [query, query]) == "undo 5"
    assert undo_text(document, [SimpleNamespace(text="x" * MAX_TEXT)]) == f"undo 5: {'x' * (MAX_TEXT - 11)}..."


def test_user_is_restricted_to_own_writes():
    by_id, by_address = parse({"query": 5}), parse({"address": "10.0.0.7", "since": "-10s"})
    undos = [replace(by_id, state="failed"), parse({"query": 5}, requested_by="bob")] * MAX_PENDING
    assert restrict_to_user(by_id, undos) == by_id
    for user in (None, "ann"):
        assert restrict_to_user(replace(by_address, user=user), undos) == replace(by_address, user="ann")
    with pytest.raises(ReqlOpFailedError, match="Only `admin`"):
        restrict_to_user(replace(by_address, user="bob"), undos)
