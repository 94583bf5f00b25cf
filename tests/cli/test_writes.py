"""How `rewinddb writes` shows what it was told."""

from rewinddb.cli.writes import _format_writes

WRITTEN = {
    "query": "56",
    "time": "2026-12-22T07:57:37.123Z",
    "user": "anna",
    "address": "10.0.0.7",
    "text": 'r.table("items").update({price: ...})',
    "queries": 1,
    "tables": ["shop.items"],
    "inserted": 0,
    "changed": 2300,
    "deleted": 0,
    "changes": [],
}
DROP = {"change": "dropped", "what": "table", "name": "shop.old", "bring_back": "rewinddb undrop shop.old"}
USER = {"change": "created", "what": "users", "name": "bob", "bring_back": None}


def shown(*written, more=0, since=None, width=200):
    return _format_writes({"writes": [{**WRITTEN, **one} for one in written], "more": more, "since": since}, width)


def test_columns_are_as_wide_as_they_have_to_be():
    many = {"query": "68..97", "user": "app", "queries": 30, "inserted": 30, "changed": 0}
    assert shown({}, many, {"user": "", "address": "", "text": ""}) == [
        "QUERY   TIME (UTC)           WHO            ROWS                      WHAT",
        '56      2026-12-22 07:57:37  anna@10.0.0.7  2,300 changed             r.table("items").update({price: ...})',
        '68..97  2026-12-22 07:57:37  app@10.0.0.7   30 inserted (30 queries)  r.table("items").update({price: ...})',
        "56      2026-12-22 07:57:37  not known      2,300 changed             shop.items",
        "A line of `not known` is one log entry: it may be a part of a query, or several queries.",
    ]


def test_what_was_dropped_is_followed_by_what_brings_it_back():
    lines = shown({"changed": 0, "text": "drop", "changes": [DROP]}, {"changed": 0, "text": "", "changes": [USER] * 3})
    assert lines[1].endswith("dropped table shop.old        drop")
    assert lines[2] == "       bring back: rewinddb undrop shop.old"
    assert "created bob in users, 2 more" in lines[3]


def test_a_dropped_database_brings_back_its_tables():
    database = {**DROP, "what": "database", "name": "shop", "bring_back": "rewinddb undrop shop"}
    lines = shown({"changed": 0, "changes": [USER, DROP, database]})
    assert "dropped database shop, 2 more" in lines[1]
    assert [line.strip() for line in lines[2:]] == ["bring back: rewinddb undrop shop"]


def test_a_long_query_is_cut_and_what_is_not_shown_is_told():
    lines = shown({"text": "x" * 500}, more=7, since="2026-12-22T00:00:00.000Z", width=110)
    assert len(lines[1]) == 110 and lines[1].endswith("x...")
    assert lines[2].startswith("7 more: name tables")
    assert lines[3] == "Not all that was written before 2026-12-22T00:00:00.000Z is known."
    assert shown() == ["Nothing was written."]
