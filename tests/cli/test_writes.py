"""The output of `rewinddb writes`, from a row of the system table `writes`."""

from rewinddb.cli.writes import format_writes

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


def output(*written, more=0, since=None, width=200):
    return format_writes({"writes": [{**WRITTEN, **fields} for fields in written], "more": more, "since": since}, width)


def test_columns_fit_their_content():
    many = {"query": "68..97", "user": "app", "queries": 30, "inserted": 30, "changed": 0}
    text = 'r.table("items").update({price: ...})'
    assert output({}, many, {"user": "", "address": "", "text": ""})[:4] == [
        "QUERY   TIME                      WHO            ROWS                      WHAT",
        "56      2026-12-22T07:57:37.123Z  anna@10.0.0.7  2,300 changed             " + text,
        "68..97  2026-12-22T07:57:37.123Z  app@10.0.0.7   30 inserted (30 queries)  " + text,
        "56      2026-12-22T07:57:37.123Z  unknown        2,300 changed             shop.items",
    ]


def test_drop_is_followed_by_its_restore_command():
    lines = output({"changed": 0, "text": "drop", "changes": [DROP]}, {"changed": 0, "text": "", "changes": [USER] * 3})
    assert lines[1].endswith("dropped table shop.old        drop")
    assert lines[2] == "       restore with: rewinddb undrop shop.old"
    assert "created bob in users, 2 more" in lines[3]


def test_database_drop_has_one_restore_command():
    database = {**DROP, "what": "database", "name": "shop", "bring_back": "rewinddb undrop shop"}
    lines = output({"changed": 0, "changes": [USER, DROP, database]})
    assert "dropped database shop, 2 more" in lines[1]
    assert [line.strip() for line in lines[2:]] == ["restore with: rewinddb undrop shop"]


def test_folded_line_has_its_addresses_end_and_largest_query():
    folded = {
        "address": "",
        "addresses": 4,
        "until": "2026-12-22T08:00:01.000Z",
        "largest": {"query": "60", "rows": 25},
    }
    _, line, *details = output(folded)
    assert "anna, 4 addresses" in line
    assert [one.strip() for one in details] == ["until 2026-12-22T08:00:01.000Z", "largest query: 60 (25 rows)"]


def test_long_query_wraps_only_on_a_terminal():
    for width in (60, 110):
        lines = output({"text": "x" * 500}, width=width)
        assert max(map(len, lines)) == width and "".join(lines).count("x") == 500
        assert all(line.startswith("    ") for line in lines[2:])
    assert output({"text": "x" * 500}, width=None)[1].endswith("x" * 500)


def test_omitted_queries_and_missing_history_are_reported():
    more, missing = output({}, more=7, since="2026-12-22T00:00:00.000Z")[2:]
    assert more.startswith("7 ") and "2026-12-22T00:00:00.000Z" in missing
    assert len(output()) == 1
