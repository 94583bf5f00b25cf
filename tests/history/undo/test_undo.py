"""Undo under concurrent writes, interruptions and permission changes."""
# ruff: noqa: F811

import pytest
from rethinkdb import r

from rewinddb.backup.recovery.reading import row_versions, summary_reader
from rewinddb.history.undo import writing
from rewinddb.history.undo.request import MAX_PENDING
from rewinddb.model.errors import Overloaded, ReqlPermissionError, RewindError
from rewinddb.model.log.effect import PUT_ROW, Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.queue import Job
from tests.backup.service.fake_server import SYSTEM
from tests.commit_kit import commit, intercept_commits
from tests.history.undo.kit import (
    ITEMS,
    ROWS,
    begin,
    shop,  # noqa: F401  (a fixture)
    states,
    undo,
    written,
)


def right(world):
    """Returns the expected rows: without Anna's query, with all of Bob's."""
    rows = [dict(row) for row in world.before]
    for number in (1, 2, 3):
        rows[number]["stock"] -= 1
    rows[5]["price"] = 7
    return rows


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"atomic": True}, {"dry_run": True}])
def test_field_that_the_query_did_not_change_gets_a_warning(shop, options):
    [omission] = undo(shop, shop.wrong, overwrite=["pri"], dry_run=True)["incomplete"]  # the conflict remains
    assert "`pri`" in omission
    done = undo(shop, shop.wrong, overwrite=["price", "pri", "*"], delta=["stock"], **options)
    assert [warning.split("`")[1] for warning in done["warnings"]] == ["pri", "stock"]


@pytest.mark.slow
def test_nested_field_is_matched_through_its_parent_or_child(shop):
    shop.ask(ITEMS.get(0).update({"size": {"cm": 1}}))
    query = written(shop, ITEMS.get(0).update({"size": {"cm": 2}, "maker": {"name": "x"}}))
    done = undo(shop, query, overwrite=["size", "maker.name"], delta=["size.cm", "size.mm"])
    assert [warning.split("`")[1] for warning in done["warnings"]] == ["size.mm"]


@pytest.mark.slow
def test_only_the_query_is_reverted(shop):
    done = undo(shop, shop.wrong)
    assert not list((shop.folder.path / "backup").glob("*")), "no chunk files are left"
    assert shop.rows("items") == right(shop)
    assert {name: done[name] for name in ("changed", "inserted", "deleted", "unchanged", "rows")} == {
        "changed": ROWS - 1, "inserted": 0, "deleted": 0, "unchanged": 1, "rows": ROWS,
    }  # fmt: skip
    assert done["in_conflict"] == {"price": 1}
    assert done["conflicts"] == [{"table": "test.items", "key": 5, "field": "price", "before": 6, "after": 0, "now": 7}]
    [query] = done["taken_back"]
    assert (query["query"], query["user"], query["rows"]) == (shop.wrong, "anna", ROWS)
    [reported] = shop.ask(SYSTEM.table("backup_log").filter({"event": "undo successful"}).coerce_to("array"))
    assert (reported["undo"], reported["query"], reported["changed"]) == (done["id"], done["undo"], ROWS - 1)


@pytest.mark.slow
def test_undo_can_be_undone(shop):
    wrong = shop.rows("items")
    done = undo(shop, shop.wrong)
    again = undo(shop, done["undo"])
    assert shop.rows("items") == wrong
    [query] = again["taken_back"]
    assert query["text"].startswith(f"undo {shop.wrong}: ") and query["rows"] == ROWS - 1
    undo(shop, again["undo"])
    assert shop.rows("items") == right(shop)


@pytest.mark.slow
def test_dry_run_matches_undo_and_changes_nothing(shop):
    rows, index = shop.rows("items"), shop.log.applied_index
    planned = undo(shop, shop.wrong, dry_run=True)
    assert shop.rows("items") == rows and planned["undo"] is None
    assert index < shop.log.applied_index < index + 6, "only the job's own row is written"
    done = undo(shop, shop.wrong)
    same = ("changed", "unchanged", "in_conflict", "conflicts", "taken_back", "rows")
    assert {name: planned[name] for name in same} == {name: done[name] for name in same}
    reported = shop.ask(SYSTEM.table("backup_log").order_by("id")["event"].coerce_to("array"))
    assert reported == ["undo planned", "undo successful"]


@pytest.mark.slow
def test_dry_run_shows_restored_values(shop):
    shop.ask(ITEMS.get(0).delete(), "bob")
    gone = written(shop, ITEMS.get_all(8, 9).delete(), "bob")
    planned = undo(shop, shop.wrong, dry_run=True)
    assert planned["fields"] == {"price": ROWS - 4}
    assert planned["returned"][0] == {"table": "test.items", "key": 1, "field": "price", "now": 0, "then": 2}
    planned = undo(shop, gone, dry_run=True)
    assert planned["fields"] == {"": 2}
    assert planned["returned"][1]["then"] == {"id": 9, "price": 0, "stock": 9} and "now" not in planned["returned"][1]


@pytest.mark.slow
def test_into_leaves_original_unchanged(shop):
    rows = shop.rows("items")
    undo(shop, shop.wrong, into="test.copy")
    assert shop.rows("items") == rows
    assert shop.rows("copy") == right(shop)
    assert "Table test.copy already exists" in undo(shop, shop.wrong, into="test.copy")
    assert "Database `shop` does not exist" in undo(shop, shop.wrong, into="shop.copy")
    shop.ask(r.table_create("more"))
    other = written(shop, r.table("more").insert({"id": 1}))
    assert "the queries wrote to test.items, test.more" in undo(shop, shop.wrong, other, into="test.copies")


@pytest.mark.slow
def test_into_accepts_existing_empty_table(shop):
    """A user who may read and write it does not need `config`."""
    shop.ask(r.table_create("empty"))
    shop.ask(r.table_create("named", primary_key="name"))
    assert "Table test.named already exists" in undo(shop, shop.wrong, into="test.named")
    for denied in ("read", "write"):
        shop.ask(r.table("empty").grant("anna", {denied: False}))
        refused = undo(shop, shop.wrong, into="test.empty", asker="anna")
        assert f"does not have the required `{denied}` permission on test.empty" in refused
        shop.ask(r.table("empty").grant("anna", {denied: None}))
    undo(shop, shop.wrong, into="test.empty", asker="anna")
    assert shop.rows("empty") == right(shop)


@pytest.mark.slow
def test_into_table_keeps_denials(shop):
    shop.ask(r.table("items").grant("bob", {"read": False}))
    assert "does not have the required `config` permission on test.copy" in undo(
        shop, shop.wrong, into="test.copy", asker="anna"
    )
    assert undo(shop, shop.wrong, into="test.copy")["state"] == "successful"
    assert shop.ask(r.table("copy").count(), "anna") == ROWS
    with pytest.raises(ReqlPermissionError):
        shop.ask(r.table("copy").count(), "bob")


@pytest.mark.slow
def test_overwrite_resolves_conflicts(shop):
    done = undo(shop, shop.wrong, overwrite=["price"])
    assert shop.ask(ITEMS.get(5)["price"]) == 6
    assert (done["in_conflict"], done["changed"]) == ({}, ROWS)


@pytest.mark.slow
def test_deletes_and_inserts_are_reverted(shop):
    gone = written(shop, ITEMS.filter(r.row["id"] < 30).delete(), "bob")
    made = written(shop, ITEMS.insert([{"id": number} for number in range(100, 120)]), "bob")
    shop.ask(ITEMS.insert({"id": 3, "price": 1}), "anna")
    shop.ask(ITEMS.get(104).update({"price": 1}), "anna")
    done = undo(shop, gone, made, shop.wrong)
    expected = {row["id"]: row for row in right(shop)} | {3: {"id": 3, "price": 1}, 104: {"id": 104, "price": 1}}
    assert {row["id"]: row for row in shop.rows("items")} == expected
    assert (done["inserted"], done["deleted"]) == (29, 19)
    assert done["in_conflict"] == {"": 2, "price": 1}


def test_undo_by_user_and_time(shop):
    since = r.epoch_time(shop.now_ms / 1000)
    shop.ask(ITEMS.insert([{"id": number} for number in range(100, 103)]), "anna")
    shop.ask(ITEMS.get(1).update({"price": 55}), "anna")
    shop.ask(ITEMS.get(2).update({"price": 66}), "bob")
    shop.turn()
    done = undo(shop, user="anna", since=since, until="latest")
    rows = shop.rows("items")
    assert len(rows) == ROWS and (rows[1]["price"], rows[2]["price"]) == (0, 66)
    assert [query["rows"] for query in done["taken_back"]] == [3, 1]
    assert undo(shop, user="anna", since=r.epoch_time(shop.now_ms / 1000))["taken_back"] == []


# --- interruptions


@pytest.mark.slow
def test_undo_resumes_after_crash(shop):
    begin(shop, shop.wrong)
    half = shop.ask(ITEMS.filter({"price": 0}).count())
    assert 0 < half < ROWS
    done_row = shop.ask(ITEMS.filter(r.row["price"] > 0).order_by("id").nth(0)["id"])
    shop.ask(ITEMS.get(done_row).update({"price": 0}), "bob")  # on purpose
    before, wrong = shop.before, shop.wrong
    world = shop.again()
    world.until(lambda: states(world) == ["successful"])
    world.before, world.wrong = before, wrong
    expected = right(world)
    expected[done_row]["price"] = 0
    assert world.rows("items") == expected
    [row] = world.ask(SYSTEM.table("undos").coerce_to("array"))
    assert (row["changed"], row["unchanged"], row["attempt"]) == (ROWS - 1, 1, 1)
    undo(world, row["undo"])
    assert {item["price"] for item in world.rows("items")} == {0, 7}


@pytest.mark.slow
def test_undo_resumes_after_failover(shop):
    begin(shop, shop.wrong)
    shop.log.can_serve = False
    shop.until(lambda: shop.documents.queues["undos"].running is None)
    shop.log.can_serve = True
    shop.until(lambda: states(shop) == ["successful"])
    assert shop.rows("items") == right(shop)


@pytest.mark.slow
def test_repeated_undo_finishes_cancelled_one(shop):
    begin(shop, shop.wrong)
    assert shop.ask(SYSTEM.table("undos").get("u").delete())["deleted"] == 1
    shop.until(lambda: shop.documents.queues["undos"].running is None)
    assert states(shop) == [] and 0 < shop.ask(ITEMS.filter({"price": 0}).count()) < ROWS
    undo(shop, shop.wrong)
    assert shop.rows("items") == right(shop)


def test_failure_before_first_row_reports_no_reverted_rows(shop):
    def refusing(effects, query, submit):
        if effects[0][0] == PUT_ROW:
            raise RewindError("The disk is full.")
        return submit()

    intercept_commits(shop.data, refusing)
    assert undo(shop, shop.wrong) == "undo failed: The disk is full."


@pytest.mark.slow
def test_failure_reports_reverted_rows(shop):
    begin(shop, shop.wrong)
    shop.data.admission.set_shortage("The disk is full.")
    shop.until(lambda: states(shop) == ["failed"])
    shop.data.admission.set_shortage("")
    left = shop.ask(ITEMS.filter({"price": 0}).count())
    [row] = shop.ask(SYSTEM.table("undos").coerce_to("array"))
    done = f"Rows that were already reverted: {ROWS - 1 - left}. The same undo reverts the rest."
    assert row["error"] == f"The disk is full. {done}"
    assert undo(shop, shop.wrong)["changed"] == left
    assert shop.rows("items") == right(shop)


@pytest.mark.slow
def test_overloaded_log_is_retried(shop):
    """The retry sees a concurrent write."""
    refused = []

    def overloaded(effects, query, submit):
        if query and query.text.startswith("undo") and len(refused) < 3:
            refused.append(query)
            commit(
                shop.data,
                [(PUT_ROW, effects[0][1], primary_key_bytes(8), b'{"id":8,"price":0,"stock":1}')],
                "hard",
                None,
            )
            raise Overloaded("the log is full")
        return submit()

    intercept_commits(shop.data, overloaded)
    done = undo(shop, shop.wrong)
    expected = right(shop)
    expected[8]["stock"] = 1
    assert shop.rows("items") == expected
    assert (len(refused), done["rows"], done["changed"]) == (3, ROWS, ROWS - 1)


@pytest.mark.slow
def test_progress_of_a_dry_run_says_that_it_is_a_preview(shop, monkeypatch):
    phases, set_row = set(), Job.row.fset
    monkeypatch.setattr(Job, "row", Job.row.setter(lambda job, row: (set_row(job, row), phases.add(row.phase))))
    undo(shop, shop.wrong, dry_run=True)
    assert phases & {"previewing", "undoing"} == {"previewing"}


@pytest.mark.slow
def test_progress_and_yielding(shop, monkeypatch):
    """Both happen every few rows, regardless of the size of an entry."""
    monkeypatch.setattr(summary_reader, "PROGRESS_ENTRIES", 1)
    monkeypatch.setattr(row_versions, "REPORTED_BYTES", 1)
    monkeypatch.setattr(writing, "TIME_CHECK_ROWS", 3)
    monkeypatch.setattr(writing, "SOLE_RUN_ROWS", 3)
    monkeypatch.setattr(writing, "TIME_SLICE_S", -1.0)
    monkeypatch.setattr("rewinddb.model.cpu_budget.MAX_ELAPSED_S", 0.0)
    shown, set_row = [], Job.row.fset

    def record(job, row):
        set_row(job, row)
        if row.phase:
            shown.append((row.phase, row.percent, row.rows))

    monkeypatch.setattr(Job, "row", Job.row.setter(record))
    undo(shop, shop.wrong)
    assert shop.rows("items") == right(shop)
    assert list(dict.fromkeys(phase for phase, _, _ in shown)) == [
        "finding the queries",
        "finding similar writes",
        "reading the rows",
        "undoing",
    ]
    percents = [percent for _, percent, _ in shown]
    assert percents == sorted(percents) and percents[0] < 20 <= percents[-1] <= 100
    assert sorted({rows for _, _, rows in shown}) == list(range(0, ROWS + 1, 3))


@pytest.mark.slow
def test_concurrent_writes_are_not_lost(shop):
    """Another client increments every row throughout."""
    begin(shop, shop.wrong, rows=1)
    ups = 0
    while shop.documents.queues["undos"].running is not None:
        shop.ask(ITEMS.update({"stock": r.row["stock"] + 1}), "bob")
        ups += 1
    expected = right(shop)
    assert ups > 2
    assert shop.rows("items") == [{**row, "stock": row["stock"] + ups} for row in expected]


# --- changed tables


@pytest.mark.slow
@pytest.mark.parametrize("has_crashed", [False, True])
def test_undo_fails_if_into_table_is_dropped(shop, has_crashed):
    rows = shop.rows("items")
    begin(shop, shop.wrong, into="test.copy")
    shop.apply((Kind.DROP_TABLE, shop.machine.catalog.databases["test"].tables["copy"].table_id))
    world = shop.again() if has_crashed else shop
    world.until(lambda: states(world) == ["failed"])
    [row] = world.ask(SYSTEM.table("undos").coerce_to("array"))
    assert row["error"].startswith("Table test.copy was dropped while rows were written to it.")
    assert world.rows("items") == rows and world.ask(r.table_list()) == ["items"]


@pytest.mark.slow
def test_renamed_table_is_followed_and_dropped_one_reported(shop):
    shop.ask(r.table("items").config().update({"name": "goods"}))
    undo(shop, shop.wrong)
    assert shop.rows("goods") == right(shop)
    shop.ask(r.table_drop("goods"))
    assert "`rewinddb undrop test.goods`" in undo(shop, shop.wrong, id="u")
    done = shop.ask(SYSTEM.table("undos").get("u"))
    assert (done["left_out"], done["changed"]) == ({"test.goods": ROWS}, 0)


# --- permissions


@pytest.mark.slow
def test_users_undo_and_see_only_their_own(shop):
    other = written(shop, ITEMS.get(9).update({"stock": 0}), "bob")
    assert "Only `admin` may undo queries of others" in undo(shop, other, asker="anna")
    assert "Only `admin` may" in undo(shop, user="bob", since="-1h", asker="anna")
    assert undo(shop, address="127.0.0.1", since="-1h", asker="anna")["changed"] == ROWS - 1
    assert shop.ask(SYSTEM.table("undos")["requested_by"], "anna") == ["anna", "anna"]
    taken = shop.ask(SYSTEM.table("undos").nth(0)["id"], "anna")
    assert "already exists" in undo(shop, other, id=taken, asker="bob")
    assert shop.ask(SYSTEM.table("undos").count(), "bob") == 0
    assert shop.ask(SYSTEM.table("undos").delete(), "bob")["deleted"] == 0
    assert shop.ask(SYSTEM.table("undos").count()) == 2
    with pytest.raises(ReqlPermissionError):
        shop.ask(SYSTEM.table("restores").count(), "anna")


@pytest.mark.slow
def test_values_are_hidden_after_read_is_revoked(shop):
    undo(shop, shop.wrong, asker="anna", dry_run=True)
    values = SYSTEM.table("undos").nth(0).pluck("returned", "conflicts")
    seen = shop.ask(values, "anna")
    assert seen["returned"] and seen["conflicts"]
    shop.ask(r.table("items").grant("anna", {"read": False}))
    assert shop.ask(values, "anna") == {"returned": [], "conflicts": []}
    shop.ask(r.table("items").grant("anna", {"read": True}))
    assert shop.ask(values, "anna") == seen
    shop.ask(r.table_drop("items"))
    assert shop.ask(values, "anna") == {"returned": [], "conflicts": []}
    shop.ask(r.table_create("items").do(lambda _: r.table("items").grant("anna", {"read": True})))
    assert shop.ask(values, "anna") == {"returned": [], "conflicts": []}
    assert shop.ask(values) == seen


@pytest.mark.slow
@pytest.mark.parametrize("denied", ["read", "write"])
def test_undo_stops_when_permission_is_revoked(shop, denied):
    begin(shop, shop.wrong, asker="anna")
    shop.ask(r.table("items").grant("anna", {denied: False}))
    left = shop.ask(ITEMS.filter({"price": 0}).count())
    shop.until(lambda: states(shop) == ["failed"])
    [row] = shop.ask(SYSTEM.table("undos").coerce_to("array"))
    assert f"does not have the required `{denied}` permission on test.items" in row["error"]
    assert 0 < left - 10 <= shop.ask(ITEMS.filter({"price": 0}).count()) <= left, "an entry has ten rows"


def test_pending_undos_per_user_are_limited(shop):
    """Undos run one at a time, so one user could starve the others."""
    shop.launcher.hanging.add("read_row_histories")
    table = SYSTEM.table("undos")
    for number in range(MAX_PENDING):
        assert shop.ask(table.insert({"id": str(number), "queries": [shop.wrong]}), "anna")["inserted"] == 1
    refused = shop.ask(table.insert({"queries": [shop.wrong]}), "anna")["first_error"]
    assert refused == f"{MAX_PENDING} undos of user `anna` are not finished; wait for them."
    assert shop.ask(table.insert({"queries": [shop.wrong]}), "bob")["inserted"] == 1
    assert shop.ask(table.get("3").delete(), "anna")["deleted"] == 1
    assert shop.ask(table.insert({"queries": [shop.wrong]}), "anna")["inserted"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("denied", ["read", "write"])
def test_undo_needs_read_and_write(shop, denied):
    shop.ask(r.table("items").grant("anna", {denied: False}))
    assert f"does not have the required `{denied}` permission on test.items" in undo(shop, shop.wrong, asker="anna")
    assert shop.ask(ITEMS.filter({"price": 0}).count()) == ROWS - 1


@pytest.mark.parametrize(
    ("row", "why"),
    [
        ({}, "`queries`"),
        ({"queries": ["5"], "user": "anna"}, "`queries`"),
        ({"queries": ["5:all"]}, "not a query ID"),
        ({"user": "anna"}, "`since`"),
        ({"user": "anna", "since": "-1h", "until": "-2h"}, "`since` is later than `until`"),
        ({"user": "anna", "since": "index:5"}, "`since`"),
        ({"user": "anna", "since": 5}, "`since`"),
        ({"queries": ["five"]}, "'five' is not a query ID"),
        ({"queries": [5.5]}, "query IDs"),
        ({"query": 5, "into": "shop"}, "`into`"),
        ({"query": 5, "overwrite": 5}, "`overwrite`"),
        ({"query": 5, "colour": 1}, "has no field `colour`"),
    ],
)
def test_invalid_request_is_rejected(world, row, why):
    said = world.ask(SYSTEM.table("undos").insert(row))
    assert said["errors"] == 1 and why in said["first_error"]
    assert world.ask(SYSTEM.table("undos").count()) == 0
