"""The text output of `rewinddb history`."""

import pytest

from rewinddb.cli.version_listing import format_changed_fields, format_history
from rewinddb.cli.wrapping import fits_width

VERSION = {
    "time": "2026-03-01T12:00:00.000Z",
    "change": "changed",
    "table": "d.t",
    "user": "ann",
    "query": "7",
    "text": "",
}


def listing(*versions, width=None):
    versions = [
        {**VERSION, "table_id": "t", "gap": False, "log_index": 7 + at, **one} for at, one in enumerate(versions)
    ]
    result = {"table": "d.t", "known_since_log_index": 0, "known_since": None, "versions": versions}
    return format_history(result, None, width)


def test_each_version_has_a_line_with_its_changed_fields():
    assert listing(
        {"row": {"a": {"b": 1, "c": 2}, "x": 0}, "change": "stood", "user": "", "query": None},
        {"row": {"n": 1}, "change": "created", "table": "d.new", "table_id": "another"},
        {"row": {"a": {"b": 5, "c": 2}, "y": None}},
        {"row": None, "change": "deleted", "gap": True},
    ) == [
        "TIME                      USER  QUERY  CHANGE",
        '2026-03-01T12:00:00.000Z  -     -      existed {"x": 0, "a": {"b": 1, "c": 2}}, as of index:7',
        '2026-03-01T12:00:00.000Z  ann   7      created {"n": 1}, in d.new, as of index:8',
        "2026-03-01T12:00:00.000Z  ann   7      a.b: 1 -> 5, x: 0 -> (missing), y: (missing) -> null, as of index:9",
        "2026-03-01T12:00:00.000Z  ann   7      deleted, the log before this is missing",
        "4 versions",
    ]


def test_time_is_one_value():
    old, new = ({"at": {"$reql_type$": "TIME", "epoch_time": at, "timezone": "+00:00"}} for at in (0, 61))
    assert format_changed_fields(old, new) == ["at: 1970-01-01T00:00:00.000Z -> 00:01:01.000Z"]


@pytest.mark.parametrize("width", [50, 100])
def test_long_changes_fit_the_terminal(width):
    lines = listing(*({"row": {f"f{n}": letter * 90 for n in range(5)}} for letter in "a茶"), width=width)
    assert fits_width(lines, width) and sum("->" in line for line in lines) == 5


def test_version_that_shares_its_millisecond_with_a_later_one_shows_its_log_index():
    _, first, second, _ = listing({"row": {"n": 1}}, {"row": {"n": 2}, "log_index": 8})
    assert first.endswith("as of index:7") and "index:" not in second


def test_only_the_last_version_of_a_log_entry_is_offered_as_a_target():
    _, first, second, *_ = listing({"row": {"n": 1}}, {"row": {"n": 2}, "log_index": 7}, {"row": {"n": 3}})
    assert first.endswith("overwritten in the same log entry") and second.endswith("n: 1 -> 2, as of index:7")


def test_label_and_tags_follow_the_change():
    tags = {"user": "Ann \x1b[2J", "request": "9f31"}
    _, line, _ = listing({"row": None, "change": "deleted", "text": 'edit task: r.table("t")', "tags": tags})
    assert line.endswith('deleted [edit task] [request=9f31] [user="Ann \\u001b[2J"]')
