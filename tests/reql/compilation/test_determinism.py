"""Nondeterministic terms are detected at any depth, since a write that has to wait cannot be atomic."""

import pytest
from rethinkdb import r

from rewinddb.model.rethinkdb.function_blob import encode_index_function, encode_write_hook, from_func_term
from rewinddb.model.values.pseudo_binary import make_binary
from rewinddb.reql.syntax.ids import Term

T, U = r.table("t"), r.table("u")
PRICE = U.get(1)["price"]
REFUSED = ("ReqlQueryLogicError", "Could not prove argument deterministic.  Maybe you want to use the non_atomic flag?")


@pytest.fixture(autouse=True)
def rows(table):
    table("t", [{"id": 1, "n": 1}])
    table("u", [{"id": 1, "price": 7}])


@pytest.mark.parametrize(
    "change",
    [
        {"price": PRICE},
        r.args([{"price": PRICE}]),
        r.args(r.expr([{}]).map(lambda row: row.merge({"n": r.random()}))),
        r.args(r.branch(True, [{"price": PRICE}], [])),
        r.do(PRICE, lambda price: {"price": price}),
        r.do(1, lambda _: {"price": PRICE}),
        lambda row: r.branch(row["n"] == 1, {"price": PRICE}, {}),
        lambda row: r.expr([row]).map(lambda held: {"price": PRICE})[0],
        lambda row: row.merge({"inner": {"deep": [PRICE]}}),
        lambda row: row["none"].default({"price": PRICE}),
        lambda row: {"price": r.expr([3]).concat_map(lambda n: [r.uuid()])[0]},
        {"price": r.literal(PRICE)},
        {"price": r.expr([1, 2]).sample(1)},
        r.js("({price: 1})"),
    ],
)
def test_nondeterministic_update_is_rejected(run, failure, change):
    before = run(T.get(1))
    for target in (T, T.get(1), T.filter({"n": 1})):
        assert failure(target.update(change))[:2] == REFUSED
    assert run(T.get(1)) == before


@pytest.mark.parametrize("given", [U.get(0), r.expr({"id": 1, "n": r.random()})])
def test_nondeterministic_replace_is_rejected(failure, given):
    assert failure(T.replace(r.args([given])))[:2] == REFUSED


def test_non_atomic_allows_nondeterminism(run):
    assert run(T.update(r.args([{"price": PRICE}]), non_atomic=True))["replaced"] == 1
    assert run(T.get(1))["price"] == 7


def test_per_query_constants_are_allowed(run):
    change = r.args([{"at": r.now(), "sum": r.expr([1, 2]).sum()}])
    assert run(T.update(change))["replaced"] == 1
    assert run(T.get(1))["sum"] == 3


def test_nondeterministic_conflict_function_is_rejected(failure):
    kind, message, _ = failure(T.insert({"id": 1}, conflict=lambda key, old, new: new.merge({"n": r.random()})))
    assert (kind, message) == ("ReqlQueryLogicError", "The conflict function passed to `insert` must be deterministic.")


def function_of(arity, body):
    """A FUNC term as archives have it."""
    return [int(Term.FUNC), [[int(Term.MAKE_ARRAY), list(range(1, arity + 1))], body]]


RANDOM = [int(Term.RANDOM)]


@pytest.mark.parametrize(
    ("define", "what"),
    [
        (lambda: T.index_create("x", lambda row: r.random()), "Index functions"),
        (lambda: T.index_create("x", lambda row: r.args([r.now()])), "Index functions"),
        (lambda: T.index_create("x", binary(encode_index_function, 1)), "Index functions"),
        (lambda: T.set_write_hook(lambda context, old, new: new.merge({"n": PRICE})), "Write hook functions"),
        (lambda: T.set_write_hook(binary(encode_write_hook, 3)), "Write hook functions"),
    ],
)
def test_nondeterministic_stored_function_is_rejected(failure, define, what):
    kind, message, _ = failure(define())
    assert (kind, message) == (
        "ReqlQueryLogicError",
        f"Could not prove function deterministic.  {what} must be deterministic.",
    )


def binary(encode, arity, body=RANDOM):
    return r.expr(make_binary(encode(from_func_term(function_of(arity, body)))))


def test_binary_hook_must_take_three_arguments(failure):
    kind, message, _ = failure(T.set_write_hook(binary(encode_write_hook, 2, [int(Term.VAR), [1]])))
    assert (kind, message) == ("ReqlQueryLogicError", "Write hook functions must expect 3 arguments.")
