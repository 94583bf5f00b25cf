"""Undo through the tables of a server: later writes, repetition, restores, filters, permissions, exported conflicts."""

import pytest
from rethinkdb import r

from rewinddb.history.undo import conflict_files
from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from tests.backup.service.fake_server import SYSTEM
from tests.history.undo.kit import ITEMS, ROWS, begin, shop, states, undo, written  # noqa: F401

UNDOS = SYSTEM.table("undos")
LAST = ROWS - 1
pytestmark = pytest.mark.usefixtures("shop")


def finished(world):
    world.until(lambda: states(world) == ["successful"])
    return world.ask(UNDOS.get("u"))


def change_and_change_back(world, key):
    for price in (5, 0):
        world.ask(ITEMS.get(key).update({"price": price}), "bob")


def listed(world, asker="admin", **options):
    return world.ask(SYSTEM.table("writes").get(["-1h", "latest", options])["writes"], asker)


def restore_in_place(world, to="latest"):
    assert world.do("restores", to=to, table="test.items", replace=True)["state"] == "successful"


# --- later writes


def test_a_write_between_the_preview_and_the_undo_is_a_conflict(world):
    assert undo(world, world.wrong, dry_run=True)["in_conflict"] == {"price": 1}
    change_and_change_back(world, 9)
    assert undo(world, world.wrong)["in_conflict"] == {"price": 2}
    assert world.ask(ITEMS.get(9)["price"]) == 0


@pytest.mark.slow
def test_writes_while_the_undo_runs_are_conflicts(world):
    begin(world, world.wrong, rows=1)
    change_and_change_back(world, LAST)
    row = world.ask(ITEMS.get(LAST - 1))
    world.ask(ITEMS.get(LAST - 1).delete(), "bob")
    world.ask(ITEMS.insert(row), "bob")
    world.ask(ITEMS.get(LAST - 2).update({"stock": 1}), "bob")
    assert finished(world)["in_conflict"] == {"price": 2, "": 1}
    assert [row["price"] for row in world.rows("items")[-3:]] == [LAST - 1, 0, 0]


@pytest.mark.slow
def test_the_log_is_read_again_if_it_was_released_while_the_undo_ran(world, monkeypatch):
    begin(world, world.wrong, rows=1)
    change_and_change_back(world, LAST)
    monkeypatch.setattr(
        world.data, "log_first_index", lambda: 1 if world.launcher.of("read_row_histories")[1:] else 1 << 40
    )
    row = finished(world)
    assert (row["in_conflict"], row["rows"], len(world.launcher.of("read_row_histories"))) == ({"price": 2}, ROWS, 2)


# --- repetition


@pytest.mark.slow
@pytest.mark.parametrize("interruption", ["cancel", "crash", "failover"])
def test_counters_and_arrays_are_reverted_once_whatever_interrupts(world, interruption):
    world.ask(ITEMS.update({"tags": ["a", "b"], "n": 10}))
    wrong = written(world, ITEMS.update({"tags": ["a"], "n": r.row["n"] + 1}))
    world.ask(ITEMS.update({"tags": r.row["tags"].append("c"), "n": r.row["n"] - 1}), "bob")
    begin(world, wrong, delta=["n"])
    assert 0 < world.ask(ITEMS.filter({"n": 9}).count()) < ROWS
    if interruption == "cancel":
        world.ask(UNDOS.get("u").delete())
    elif interruption == "crash":
        world = world.again()
    else:
        world.log.can_serve = False
        world.until(lambda: world.documents.queues["undos"].running is None)
        world.log.can_serve = True
    undo(world, wrong, delta=["n"])
    again = undo(world, wrong, delta=["n"])
    assert (again["changed"], again["in_conflict"]) == (0, {})
    assert world.ask(ITEMS.pluck("tags", "n").distinct()) == [{"tags": ["a", "b", "c"], "n": 9}]
    assert not world.ask(UNDOS.has_fields("reverted").count())


@pytest.mark.slow
def test_a_repeated_undo_by_user_does_not_undo_its_first_run(world):
    assert undo(world, user="anna", since="-1h", asker="anna")["changed"] == ROWS - 1
    rows = world.rows("items")
    world.turn()
    assert undo(world, user="anna", since="-1h", asker="anna")["changed"] == 0
    assert world.rows("items") == rows


# --- restores and renames


@pytest.mark.slow
def test_queries_on_both_sides_of_a_restore_are_undone_newest_first(world):
    double = ITEMS.update({"stock": r.row["stock"] * 2})
    rows, first = world.rows("items"), written(world, double)
    restore_in_place(world)
    second = written(world, double)
    restore_in_place(world)
    done = undo(world, first, second)
    assert (done["changed"], done["in_conflict"], world.rows("items")) == (ROWS, {}, rows)


@pytest.mark.slow
def test_writes_to_a_restored_table_and_what_the_restore_changed_are_later_writes(world):
    before = f"index:{world.log.applied_index}"
    world.ask(ITEMS.get(8).update({"price": 3}), "bob")
    restore_in_place(world, before)
    change_and_change_back(world, 9)
    assert [conflict["key"] for conflict in undo(world, world.wrong)["conflicts"]] == [5, 8, 9]


@pytest.mark.slow
@pytest.mark.parametrize(("is_rewound", "expected"), [(True, 9), (False, 8)])
def test_delta_does_not_subtract_a_change_that_a_restore_has_discarded(world, is_rewound, expected):
    before = f"index:{world.log.applied_index}"
    wrong = written(world, ITEMS.get(9).update({"stock": r.row["stock"] + 1}))
    world.ask(ITEMS.get(9).update({"stock": r.row["stock"] - 1}), "bob")
    restore_in_place(world, before if is_rewound else "latest")
    assert undo(world, wrong, delta="stock")["in_conflict"] == {}
    assert world.ask(ITEMS.get(9)["stock"]) == expected


@pytest.mark.slow
def test_a_dropped_and_restored_table_has_no_conflicts_from_its_stand_in(world):
    world.ask(r.table_drop("items"))
    world.ask(r.table_create("items"))
    world.ask(ITEMS.insert({"id": 9, "price": 1}))
    world.do("restores", undrop="test.items", replace=True)
    assert undo(world, world.wrong)["in_conflict"] == {"price": 1}


@pytest.mark.slow
def test_an_undo_fails_if_its_table_is_restored_while_it_runs(world):
    world.launcher.hanging.add("read_row_histories")
    world.ask(UNDOS.insert({"id": "u", "query": world.wrong}))
    [worker] = world.until(lambda: world.launcher.of("read_row_histories"))
    restore_in_place(world, f"index:{world.wrong}")
    rows = world.rows("items")
    world.launcher.hanging.clear()
    worker.send(None)
    world.until(lambda: states(world) == ["failed"])
    assert world.rows("items") == rows


@pytest.mark.slow
@pytest.mark.parametrize("user", ["admin", "anna"])
def test_writes_finds_a_table_by_its_present_name_after_a_rename_and_a_restore(world, user):
    restore_in_place(world)
    world.ask(ITEMS.config().update({"name": "goods"}))
    assert [line["query"] for line in listed(world, user, tables=["test.goods"], user="anna")] == [world.wrong]


# --- filters


@pytest.mark.slow
def test_tables_and_keys_limit_an_undo(world):
    world.ask(r.table_create("more"))
    both = written(world, r.expr([ITEMS.update({"stock": 0}), r.table("more").insert({"id": 7})]).for_each(lambda x: x))
    rows = world.rows("items")
    for fields in ({"key": 7}, {"key": "7", "table": "test.items"}, {"tables": ["test.items", "test.typo"]}):
        assert isinstance(undo(world, both, **fields), str) and world.rows("items") == rows
    assert undo(world, both, table="test.items", keys=[7, 8])["changed"] == 2
    world.ask(r.table("more").config().update({"name": "renamed"}))
    assert undo(world, both, table="test.renamed")["deleted"] == 1
    assert [row["id"] for row in world.rows("items") if row["stock"]] == [7, 8]


def test_the_id_of_a_filtered_line_leaves_the_rest_of_its_query_alone(world):
    [line] = listed(world, tables=["test.items"], key=9, user="anna")
    assert undo(world, line["query"])["rows"] == 1
    assert world.ask(ITEMS.filter({"price": 0}).count()) == ROWS - 2


# --- permissions


@pytest.mark.slow
def test_bypassing_a_write_hook_takes_config_even_if_the_hook_is_set_meanwhile(world):
    begin(world, world.wrong, asker="anna")
    world.ask(ITEMS.set_write_hook(lambda context, old, new: r.error("frozen")))
    rows = world.rows("items")
    world.until(lambda: states(world) == ["failed"])
    assert "`config`" in undo(world, world.wrong, asker="anna") and world.rows("items") == rows
    world.ask(ITEMS.grant("anna", {"config": True}))
    undo(world, world.wrong, asker="anna")
    assert world.ask(ITEMS.filter({"price": 0}).count()) == 0


@pytest.mark.slow
def test_into_an_existing_table_keeps_its_grants_and_respects_its_hook(world):
    world.ask(r.table_create("queue"))
    world.ask(ITEMS.grant("bob", {"read": False}))
    world.ask(r.table("queue").set_write_hook(lambda context, old, new: r.error("frozen")))
    for dry_run in (True, False):
        assert "`config`" in undo(world, world.wrong, into="test.queue", dry_run=dry_run, asker="anna")
    world.ask(r.table("queue").set_write_hook(None))
    assert "`bob` may read test.queue" in undo(world, world.wrong, into="test.queue", asker="anna")
    world.ask(r.table("queue").grant("bob", {"read": False}))
    grants = world.ask(SYSTEM.table("permissions").coerce_to("array"))
    assert undo(world, world.wrong, into="test.queue", asker="anna")["state"] == "successful"
    assert world.ask(SYSTEM.table("permissions").coerce_to("array")) == grants


@pytest.mark.slow
@pytest.mark.parametrize(
    "change", [r.table("copy").grant("anna", {"write": False}), r.table("copy").insert({"id": LAST})], ids=str
)
def test_filling_a_table_stops_at_a_revoked_permission_or_a_row_of_another_query(world, change):
    world.ask(r.table_create("copy"))
    begin(world, world.wrong, into="test.copy", asker="anna")
    world.ask(change)
    world.until(lambda: states(world) == ["failed"])
    assert world.ask(r.table("copy").get(LAST)) in (None, {"id": LAST})


def test_filters_reveal_nothing_of_the_queries_of_others(world):
    errors = {undo(world, world.wrong, table="test.items", key=key, asker="bob") for key in (1, "absent")}
    assert len(errors) == 1 and world.ask(UNDOS["taken_back"], "bob") == [[], []]


# --- previews and exported conflicts


def test_a_cancelled_preview_is_not_logged_and_a_failed_one_is_no_failed_undo(world):
    world.launcher.hanging.add("read_row_histories")
    world.ask(UNDOS.insert({"id": "u", "query": world.wrong, "dry_run": True}))
    world.until(lambda: world.launcher.of("read_row_histories"))
    world.ask(UNDOS.get("u").delete())
    world.launcher.hanging.clear()
    undo(world, "99999", dry_run=True)
    assert world.ask(SYSTEM.table("backup_log")["event"]) == ["undo preview failed"]


@pytest.mark.slow
def test_all_conflicts_can_be_read_in_pages_by_their_user_only(world, monkeypatch):
    monkeypatch.setattr(conflict_files, "PAGE_BYTES", 2000)
    world.ask(ITEMS.update({"price": "x" * 300}), "bob")
    done = undo(world, world.wrong, keep_conflicts=True, asker="anna")
    table, conflicts, offset = SYSTEM.table("undo_conflicts"), [], 0
    while offset is not None:
        page = world.ask(table.get([done["id"], offset]), "anna")
        assert 0 < len(page["conflicts"]) < 10
        conflicts, offset = conflicts + page["conflicts"], page["next"]
    same = {"table": "test.items", "field": "price", "after": 0, "now": "x" * 300}
    assert conflicts == [{**same, "key": key, "before": key + 1} for key in range(ROWS)]
    first = table.get([done["id"], 0])
    assert world.ask(first, "bob") is None
    with pytest.raises(ReqlOpFailedError):
        world.ask(table.get([done["id"], 3]))
    world.ask(ITEMS.grant("anna", {"read": False}))
    with pytest.raises(ReqlPermissionError):
        world.ask(first, "anna")
    world.clock.advance(conflict_files.KEEP_S)
    assert world.ask(first) is None and not list((world.folder.path / "backup").glob("*"))


@pytest.mark.slow
def test_an_incomplete_list_of_conflicts_is_not_served(world):
    begin(world, world.wrong, keep_conflicts=True)
    world = world.again()
    finished(world)
    assert world.ask(SYSTEM.table("undo_conflicts").get(["u", 0])) is None
