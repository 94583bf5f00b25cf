"""Suggestions for mistyped names."""

import pytest

from rewinddb.model.text.suggestions import did_you_mean

TABLES = ["shop.orders", "shop.people", "shop.People2", "logs.orders"]


@pytest.mark.parametrize(
    ("given", "near"),
    [
        ("shop.peple", "shop.people"),
        ("shop.oders", "shop.orders"),
        ("SHOP.ORDERS", "shop.orders"),
        ("shop.people2", "shop.People2"),
        ("warehouse.stock", None),
        ("shop.late", None),
        ("shp.orders", "shop.orders"),
        ("", None),
        ("x" * 100_000, None),
    ],
)
def test_only_close_names_are_suggested(given, near):
    assert did_you_mean(given, TABLES) == (f"Did you mean `{near}`?" if near else "")


@pytest.mark.slow
def test_a_near_name_is_found_among_many_others():
    others = (f"db.{'t' * 40}{number}" for number in range(100_000))
    assert did_you_mean("db.peple", [*others, "db.people"]) == "Did you mean `db.people`?"
