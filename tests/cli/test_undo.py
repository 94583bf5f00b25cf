"""What `rewinddb undo` says of what was done, and would be."""

from rewinddb.backup.service.undo.totals import INITIAL_FIELDS
from rewinddb.cli.undo import format_undo

QUERY = {
    "query": "56",
    "time": "2026-12-22T07:57:37.120Z",
    "until": "2026-12-22T07:57:38.000Z",
    "user": "anna",
    "address": "127.0.0.1",
    "text": 'r.db("shop").table("items").update({price: ...})',
    "queries": 1,
    "rows": 2300,
}
ROW = {**INITIAL_FIELDS, "dry_run": False, "into": None, "taken_back": [QUERY], "undo": "812"}
HEAD = [
    "anna from 127.0.0.1 wrote 2,300 rows at 2026-12-22 07:57:37 UTC (query 56)",
    '    r.db("shop").table("items").update({price: ...})',
    "",
]
BACK = ["", "To reverse this: rewinddb undo 812"]


def said(**fields):
    return list(format_undo({**ROW, **fields}))


def test_the_counts_are_one_sentence():
    assert said(changed=2292, inserted=3, unchanged=8) == [
        *HEAD,
        "2,292 rows changed back, 3 brought back, 8 left as they are.",
        *BACK,
    ]
    assert said(inserted=1, unchanged=1)[3] == "1 row brought back, 1 left as it is."
    assert said(deleted=5, dry_run=True, undo=None) == [*HEAD, "5 rows would be deleted."]
    assert said(unchanged=9) == [*HEAD, "No row was changed."]
    assert said(changed=2, into="shop.look")[3:] == [
        "2 rows would be changed back.",
        "",
        "shop.look has the rows as they would be. Nothing else was changed.",
    ]


def test_conflicts_are_a_table():
    price = {"table": "shop.items", "key": 27, "field": "price", "before": 37, "after": 0, "now": 7}
    row = {"table": "shop.items", "key": "a-9", "field": "", "before": {"id": "a-9"}, "after": {"id": "a-9"}}
    found = said(changed=1, unchanged=8, in_conflict={"": 8, "price": 1000}, conflicts=[price, row])
    assert found[4:-2] == [
        "",
        "Changed again since, and left as it is now:",
        "",
        "FIELD      ROWS   ROW               BEFORE  QUERY  NOW",
        "price      1,000  shop.items 27     37      0      7",
        '(the row)  8      shop.items "a-9"  a row   a row  -',
        "",
        "With `--overwrite price` that gets its old value, too.",
        "If it is a counter, `--delta price` subtracts the query's change.",
        "`--conflicts FILE` exports all conflicts.",
    ]


def test_many_queries_are_counted():
    single = {**QUERY, "query": "70", "queries": 40, "rows": 40, "text": ""}
    found = said(taken_back=[QUERY, *[single] * 12], more_queries=5, changed=3)
    assert found[2] == "anna from 127.0.0.1 wrote 40 rows at 2026-12-22 07:57:37 UTC (40 queries)"
    assert found[11] == "and 125 more queries"


def test_dropped_tables_are_named():
    assert (
        said(left_out={"shop.old": 1})[4] == "1 row is left out, since shop.old was dropped. `undrop` brings it back."
    )


def test_nothing_to_take_back_is_no_failure():
    assert said(taken_back=[], undo=None) == ["Nothing was written then that could be undone."]
