"""An undo selects what the user meant, and accounts for what it leaves."""

import pytest
from rethinkdb import r

from rewinddb.cli.undo_report import format_undo
from tests.backup.service.fake_server import SYSTEM
from tests.history.undo.kit import ITEMS, undo, written


@pytest.fixture
def shop(world):
    world.data._now_ms = lambda: world.now_ms
    world.ask(r.table_create("items"))
    world.ask(ITEMS.insert([{"id": number, "price": 9} for number in range(8)]))
    world.ask(SYSTEM.table("users").insert({"id": "app", "password": "secret"}))
    world.ask(r.db("test").grant("app", {"read": True, "write": True}))
    world.turn()
    return world


def save(shop, key, **fields):
    return written(shop, ITEMS.get(key).replace({"id": key, **fields}), "app")


def prices(shop):
    return [row.get("price", "-") for row in shop.rows("items")]


def test_field_is_reverted_in_new_rows_and_skipped_rows_are_not_called_unchanged(shop):
    queries = [save(shop, 8, price=5), save(shop, 8, price=0), save(shop, 9, price=0), save(shop, 1, price=9, paid=1)]
    queries += [written(shop, ITEMS.get(0).delete(), "app"), save(shop, 2, price=0)]
    save(shop, 2, price=3)
    done = undo(shop, *queries, only_fields=["price"])
    assert prices(shop) == [9, 3, 9, 9, 9, 9, 9, 5, 0]
    assert [done[name] for name in ("rows", "changed", "unchanged", "blocked")] == [5, 1, 2, 1]
    assert (done["skipped"], done["partly_skipped"]) == ({"inserted": 1, "deleted": 1}, {"inserted": 1})
    assert "1 row reverted, 2 skipped, 2 unchanged." in format_undo(done)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("null", [9, 9, "-", 0, False, 7, 6, 9]),
        ("missing", [None, None, 9, 0, False, None, 6, 9]),
        (" 0.0", [None, None, "-", 9, False, None, 6, 9]),
    ],
)
def test_value_selects_single_writes(shop, value, expected):
    writes = [(0, None), (1, None), (3, 0), (4, False), (5, 7), (5, None), (6, None), (6, 6)]
    queries = [save(shop, 2), *(save(shop, key, price=price) for key, price in writes)]
    top, _ = undo(shop, *queries, dry_run=True)["written_values"]
    assert (top["value_json"], top["rows"], top["is_exact"]) == ("null", 3, True)
    for _ in range(2):
        done = undo(shop, *queries, only_fields=["price"], value_json=value)
        assert prices(shop) == expected and done["rows"] == 7 and not done["warnings"]
    assert not undo(shop, *queries)["in_conflict"] and prices(shop) == [9] * 8


@pytest.mark.parametrize(("fields", "value"), [((), "0"), (["a", "b"], "0"), (["a"], "paid"), (["a"], ""), (["a"], 0)])
def test_value_needs_json_and_one_field(shop, fields, value):
    assert "`value_json`" in undo(shop, "1", **({"only_fields": fields} if fields else {}), value_json=value)


def test_preview_counts_the_written_value_and_hides_it_after_a_revocation(shop):
    query = written(shop, ITEMS.update({"price": 0}), "app")
    save(shop, 1, price=4)
    done = undo(shop, query, asker="app", dry_run=True, overwrite=["price"])
    assert [(one["value_json"], one["rows"]) for one in done["written_values"]] == [("0", 8)]
    shop.ask(ITEMS.grant("app", {"read": False}))
    assert shop.ask(SYSTEM.table("undos").get(done["id"]), "app")["written_values"] == []


def test_position_that_holds_another_item_is_skipped(shop):
    save(shop, 0, parts=[{"id": "desk", "qty": 1, "off": 5}])
    done = undo(shop, save(shop, 0, parts=[{"id": "pen", "qty": 1, "off": 0}]), only_fields=["parts.0.off"])
    assert (done["changed"], done["unchanged"], done["skipped"]) == (0, 0, {"moved_item": 1})


def test_writes_of_the_same_shape_outside_the_selection_are_counted(shop):
    queries = [save(shop, key, price=0) for key in range(8)]
    shop.ask(ITEMS.get(0).replace({"id": 0}))  # another user's
    [warning] = undo(shop, queries[2], queries[4], dry_run=True)["warnings"]
    assert all(part in warning for part in ("2 rows before", "1 row during", "3 rows after", "writes test.items"))
    assert undo(shop, *queries, dry_run=True)["warnings"] == []


def test_preview_of_a_period_ends_at_the_present(shop):
    done = undo(shop, save(shop, 0, price=0), until="2999-01-01T00:00:00Z", dry_run=True)
    assert done["changed"] == 1 and done["until"] == done["requested"]
