"""Finding the writes that an undo targets."""

from pathlib import Path
from typing import Any

import pytest

from rewinddb.backup.recovery.reading import summary_reader
from rewinddb.backup.recovery.reading.history import vault_history
from rewinddb.backup.recovery.reading.row_writes import TouchedKeys, write_position
from rewinddb.history.queries import undo_targets
from rewinddb.history.queries.undo_targets import NotInLog, UndoFilter, UndoTargets
from rewinddb.model.log.clock_steps import SkewedRange
from rewinddb.model.log.effect import Kind
from rewinddb.model.log.origin import QueryId, WritingQuery, catalog_mark
from rewinddb.model.selection import TableName
from tests.backup.history_requests import as_json
from tests.backup.scripted_history import (
    RecordingPipe,
    ScriptedHistory,
    delete_row,
    drop_table,
    ignore_progress,
    put_row,
    second,
)

ANNA, BOB, ANNA_AT_HOME = ("anna", "10.0.0.1"), ("bob", "10.0.0.1"), ("anna", "10.0.0.2")


@pytest.fixture
def past(tmp_path: Path) -> ScriptedHistory:
    """Query 2 continues in entry 5, and query 7 has the same origin. Entry 6 has no origin."""
    past, long = ScriptedHistory(tmp_path), WritingQuery(*ANNA, "update")
    past.image(1)
    past.by(long, put_row(1, 1), delete_row(2, 1))
    past.by(WritingQuery(*BOB, "update"), put_row(1, 2))
    past.by(WritingQuery(*ANNA_AT_HOME, "delete"), delete_row(1, 3))
    past.by(long, put_row(1, 4))
    past.write(put_row(1, 5))
    past.by(WritingQuery(*ANNA, "update"), put_row(2, 6))
    past.ship()
    return past


def targets_of(
    past: ScriptedHistory, *names: str, wrong: Any = (), progress: Any = ignore_progress, **who: Any
) -> UndoTargets:
    found = UndoTargets(UndoFilter(tuple(map(QueryId.parse, names)), **who), wrong)
    found.read(vault_history(past.vault).spans(), past.last_index, progress)
    return found


def brief(found: UndoTargets) -> list[tuple[Any, ...]]:
    return [(one["query"], one["queries"], one["rows"]) for one in as_json(found.summary(0))["queries"]]


def test_user_address_and_times_must_all_match(past: ScriptedHistory) -> None:
    for who, entries, reported in (
        ({}, [2, 2, 3, 4, 5, 7], [("2", 2, 4), ("3", 1, 1), ("4", 1, 1)]),
        ({"user": "anna"}, [2, 2, 4, 5, 7], [("2", 2, 4), ("4", 1, 1)]),
        ({"address": "10.0.0.1"}, [2, 2, 3, 5, 7], [("2", 2, 4), ("3", 1, 1)]),
        ({"user": "anna", "address": "10.0.0.2"}, [4], [("4", 1, 1)]),
        ({"user": ""}, [], []),
        ({"from_ms": 3000, "to_ms": 5000}, [3, 4, 5], [("3", 1, 1), ("4", 1, 1), ("2", 1, 1)]),
        ({"from_ms": 3001, "to_ms": 4999}, [4], [("4", 1, 1)]),
    ):
        found = targets_of(past, **{"to_ms": 9000, **who})
        places = [write_position(index, entries[:at].count(index)) for at, index in enumerate(entries)]
        assert (list(found.positions), brief(found)) == (places, reported), who


def test_summary_fields(past: ScriptedHistory) -> None:
    def query(name: str, last: int, user: str, queries: int, rows: int) -> dict[str, Any]:
        times = {"time": second(int(name[0])), "until": second(last)}
        who = {"user": user, "address": "10.0.0.1", "text": "update"}
        return {"query": name, **times, **who, "queries": queries, "rows": rows}

    def table(uuid: str, name: str, first: int) -> dict[str, Any]:
        return {"uuid": uuid, "database_uuid": "d", "name": ["shop", name], "primary_key": "id", "first_index": first}

    assert as_json(targets_of(past, "3", "2..7").summary(0)) == {
        **{side: {"rows": 0, "time": None, "until": None, "searched_to": None} for side in ("before", "after")},
        "between": 0,
        "queries": [query("2..7", 7, "anna", 2, 4), query("3", 3, "bob", 1, 1)],
        "more_queries": 0,
        "unattributed": [],
        "has_units": False,
        "is_widened": False,
        "divided": [],
        "expired_tables": [],
        "unknown_origin": {},
        "tables": (tables := {"1": table("t1", "orders", 2), "2": table("t2", "notes", 2)}),
        "searched": tables,
        "selected": None,
        "similar": [],
        "event": "targets",
        "log_index": 0,
        "changes": 5,
        "unreachable": [],
        "checked": None,
        "refusal": "",
        "leftovers": [],
        "more_leftovers": 0,
        "written_keys": [],
    }


def test_times_are_corrected_by_clock_steps(past: ScriptedHistory) -> None:
    [reported] = as_json(targets_of(past, from_ms=60_000, to_ms=70_000, wrong=[SkewedRange(3, 3, -60_000)]).summary(0))[
        "queries"
    ]
    assert (reported["query"], reported["time"], reported["until"]) == ("3", second(63), second(63))


def test_unlisted_queries_are_counted(past: ScriptedHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(undo_targets, "MAX_SUMMARIES", 1)
    reported = as_json(targets_of(past, to_ms=9000).summary(0))
    assert (len(reported["queries"]), reported["more_queries"]) == (1, 2)
    monkeypatch.setattr(undo_targets, "MAX_LISTED", 2)
    reported = as_json(targets_of(past, "2", "3", "4", "7").summary(0))
    assert ([one["query"] for one in reported["queries"]], reported["more_queries"]) == (["2", "3"], 2)


def test_scan_starts_one_origin_window_before_oldest_query(
    past: ScriptedHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Entry 2 defines Anna's origin, and the others refer to it."""
    monkeypatch.setattr("rewinddb.model.log.origin.WINDOW_ENTRIES", 5)
    assert targets_of(past, "7", owner="anna").positions
    monkeypatch.setattr("rewinddb.model.log.origin.WINDOW_ENTRIES", 1)
    assert brief(targets_of(past, "7", "2")) == [("2", 1, 3), ("7", 1, 1)]
    monkeypatch.setattr(summary_reader, "PROGRESS_ENTRIES", 2)
    pipe = RecordingPipe()
    assert targets_of(past, "3", progress=pipe.step, owner="bob").positions
    assert pipe.steps == [("log", 2, 5), ("log", 4, 5)]


def test_positions_count_all_rows_of_entry(past: ScriptedHistory) -> None:
    anna, bob = (past.marks.mark(WritingQuery(*who, "update"), 0) for who in (ANNA, BOB))
    note = (int(Kind.PUT_SYSTEM), "notes", "a", {})
    past.write(put_row(1, 1), put_row(1, 2), (*put_row(1, 3), bob), note, (*put_row(1, 4), anna), note, put_row(1, 5))
    past.ship((8, 8))
    assert list(targets_of(past, "8.4").positions) == [write_position(8, 3), write_position(8, 4)]
    assert list(targets_of(past, "8.2..8").positions) == [write_position(8, 2)]
    assert write_position(8, 1_000_000) < write_position(9, 0)


def test_each_id_must_have_written_rows(past: ScriptedHistory) -> None:
    bob = past.marks.mark(WritingQuery(*BOB, "update"), 0)
    past.write((*put_row(1, 1), bob), catalog_mark(WritingQuery(*ANNA, "drop")), drop_table(2))
    past.ship((8, 8))
    for names, why in (
        (["8", "5"], "Query 5 was not found"),
        (["5..7"], r"Query 5\.\.7"),
        (["8", "8.1"], r"^Query 8\.1 did not write rows"),
    ):
        with pytest.raises(NotInLog, match=why):
            targets_of(past, *names)


def test_touched_filter_has_few_false_positives() -> None:
    touched, keys = TouchedKeys(), [b"%d" % number for number in range(200)]
    for key in keys[:100]:
        touched.add(key)
    assert all(map(touched.__contains__, keys[:100])) and sum(map(touched.__contains__, keys[100:])) < 10


@pytest.fixture
def trimmed(tmp_path: Path) -> ScriptedHistory:
    """The log of an earlier release, whose history begins after the entry that defines Anna and the query text."""
    past = ScriptedHistory(tmp_path)
    past.image(past.by(WritingQuery(*ANNA, "update"), put_row(1, 1)))
    past.by(WritingQuery(*ANNA, "update"), put_row(1, 2), put_row(1, 3))
    past.by(WritingQuery(*BOB, "update"), put_row(1, 4))
    past.by(WritingQuery(*ANNA, "update"), put_row(2, 5))
    past.write(put_row(1, 6))
    past.ship()
    return past


def test_writes_of_unknown_origin_are_counted_and_not_targeted(trimmed: ScriptedHistory) -> None:
    for who, queries, unknown in (
        ({"user": "anna"}, [], {"t1": 3, "t2": 1}),
        ({"address": "10.0.0.1"}, [("4", 1, 1)], {"t1": 3, "t2": 1}),
        ({"user": "bob", "from_ms": 4000}, [("4", 1, 1)], {"t1": 1, "t2": 1}),
        ({"user": "anna", "tables": frozenset([TableName("shop", "notes")])}, [], {"t2": 1}),
    ):
        found = targets_of(trimmed, to_ms=9000, **who)
        assert (brief(found), found.summary(0).unknown_origin) == (queries, unknown), who


def test_query_of_unknown_origin_is_undone_only_by_admin_and_its_own_id(trimmed: ScriptedHistory) -> None:
    assert brief(targets_of(trimmed, "3")) == [("3", 1, 2)]
    with pytest.raises(NotInLog):
        targets_of(trimmed, "3..5")
    with pytest.raises(NotInLog):
        targets_of(trimmed, "3", owner="anna")
