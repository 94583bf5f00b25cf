"""What `import rewinddb` changes in the official driver, and what it must not change."""

import copy
import json
import subprocess
import sys
import tomllib
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rethinkdb import ast, errors, r

from rewinddb import Client, driver_literals, driver_methods
from rewinddb.client.requests import WRITES, Request
from rewinddb.model.repair_selection import SELECTORS
from rewinddb.reql import terms  # noqa: F401  (registers them
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import TERMS, has_trait
from rewinddb.reql.syntax.traits import ADMINISTERS, WRITES_ROWS
from rewinddb.server import VERSION
from tests.manual.code_blocks import ROOT

LEAVES = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(2**53), 2**53),
    st.floats(allow_nan=False, allow_infinity=False),
    st.text(),
    st.binary(),
    st.datetimes(timezones=st.just(r.make_timezone("-03:30"))),
    st.just(r.now()),
    st.just(range(2)),
)
VALUES = st.recursive(LEAVES, lambda part: st.lists(part) | st.tuples(part) | st.dictionaries(st.text(), part))


def with_the_drivers_expr(value, depth=20):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ast, "expr", driver_literals._driver_expr)
        return ast.expr(value, depth)


@given(VALUES, st.integers(1, 8))
def test_literals_are_sent_and_printed_as_the_driver_does(value, depth):
    try:
        expected = with_the_drivers_expr(value, depth)
    except errors.ReqlDriverCompileError as error:
        with pytest.raises(errors.ReqlDriverCompileError, match=error.message):
            r.expr(value, depth)
        return
    term, text = r.expr(value, depth), ast.ReQLEncoder().encode(expected)
    assert json.loads(Request(Client()._session, term, {}).text(1))[1] == json.loads(text)
    assert ast.ReQLEncoder().encode(term) == text
    assert str(term) == str(expected)
    assert ast.ReQLEncoder().encode(term) == text  # printing has made the terms of its parts


def test_literal_is_a_copy_whose_terms_can_be_replaced():
    row = {"a": [1]}
    term = r.expr(row)
    row["a"].append(2)
    changed = copy.copy(term)
    changed.optargs = {"b": r.expr(2)}
    assert [ast.ReQLEncoder().encode(one) for one in (term, changed)] == ['{"a":[2,[1]]}', '{"b":2}']


def test_row_inside_a_literal_makes_it_a_function():
    assert isinstance(r.table("t").update({"a": [{"b": r.row["b"]}]})._args[1], ast.Func)


@pytest.mark.parametrize(
    "use",
    [
        lambda row: row["a"] == 1 and row["b"] == 2,
        lambda row: row["done"] and row["b"] == 2,
        lambda row: not row["done"].default(0),
        lambda row: 1 < row["a"] < 3,
        lambda row: row["a"] in (1, 2),
        lambda row: not row.has_fields("a"),
        lambda row: 1 if (row["a"] > 1) & (row["b"] > 1) else 2,
    ],
)
def test_condition_has_no_truth_value(use):
    with pytest.raises(errors.ReqlDriverCompileError, match="no truth value"):
        r.table("t").filter(use)


def test_set_is_sent_in_a_fixed_order():
    assert str(r.expr({"s": set("gfedcba")})) == str(r.expr({"s": list("abcdefg")}))


def test_other_terms_stay_true():
    assert str(r.table("t") or None) == "r.table('t')"
    assert str(r.row["a"][r.row["from"] : r.row["to"]]) == "r.row['a'][r.row['from']:r.row['to']]"


def test_minutes_of_a_time_zone_have_its_sign():
    offsets = [r.make_timezone(text).utcoffset(None) for text in ("-03:30", "-00:30", "+05:45")]
    assert offsets == [timedelta(minutes=minutes) for minutes in (-210, -30, 345)]


def test_client_knows_every_term_that_writes():
    changing = {number for number in TERMS if has_trait(number, WRITES_ROWS | ADMINISTERS)}
    harmless = {Term(number).name for number in changing - WRITES}
    assert changing >= WRITES and harmless <= {"FOR_EACH", "GET_WRITE_HOOK", "INDEX_WAIT", "SYNC", "WAIT"}


def test_driver_methods_know_every_selector():
    assert set(driver_methods._SELECTORS) == {*SELECTORS, "only_fields"}


def test_clients_distribution_agrees_with_the_servers():
    client, server = (
        tomllib.loads((ROOT / folder / "pyproject.toml").read_text())["project"] for folder in ("src", "")
    )
    assert client["version"] == VERSION
    assert set(client["dependencies"]) <= set(server["dependencies"])


@pytest.mark.slow
def test_blocking_client_imports_no_event_loop():
    code = "import sys, rewinddb; rewinddb.Client(); assert 'asyncio' not in sys.modules"
    subprocess.run([sys.executable, "-W", "error", "-c", code], check=True)
