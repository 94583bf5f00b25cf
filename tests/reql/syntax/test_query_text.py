"""Query texts show names but never data."""

from typing import Any

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlError
from rewinddb.model.log.origin import OriginReader
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_text import MAX_CHARACTERS, ShapeTexts, query_text
from rewinddb.reql.syntax.shapes import lift
from tests.reql.conftest import SmallWorld
from tests.reql.recording_log import RecordingLog

T = r.table("items")
ITEMS = 'r.table("items")'
SIX = "a: ..., b: ..., c: ..., d: ..., e: ..., f: ..."
TEXTS = {
    "values": (T.filter({"group": "a"}).update({"price": 0}), f"{ITEMS}.filter({{group: ...}}).update({{price: ...}})"),
    "function": (T.filter(lambda x: x["pin"] == "a").delete(), f'{ITEMS}.filter(x => x("pin").eq(...)).delete()'),
    "terms": (T.get(1).update({"n": r.row["n"] + 1}), f'{ITEMS}.get(...).update(x => {{n: x("n").add(...)}})'),
    "rows": (T.insert([{"id": "a"}]), f"{ITEMS}.insert([...])"),
    "row": (T.insert({"id": "a"}), f"{ITEMS}.insert({{...}})"),
    "upsert": (T.insert([{"id": "a"}], conflict="update"), f'{ITEMS}.insert([...], {{conflict: "update"}})'),
    "unknown rule": (T.insert({}, conflict="ann@a.de"), f"{ITEMS}.insert({{...}}, {{conflict: ...}})"),
    "merging": (T.insert({}, conflict=lambda _, old, new: new), f"{ITEMS}.insert({{...}}, {{conflict: ...}})"),
    "index": (T.get_all(7, index="customer").delete(), f'{ITEMS}.get_all(..., {{index: "customer"}}).delete()'),
    "names inside": (T.update({"seen": {"ann": 1}}), f"{ITEMS}.update({{seen: {{...}}}})"),
    "names behind a field": (T.filter(r.row["seen"]["ann"]).delete(), f'{ITEMS}.filter(x => x("seen")(...)).delete()'),
    "data-like keys": (T.update({"ann@a.de": 1, "sk_77aa9": 2}), f"{ITEMS}.update({{...: ..., ...: ...}})"),
    "many fields": (T.update(dict.fromkeys("abcdefgh", 1)), f"{ITEMS}.update({{{SIX}, ...}})"),
    "do": (T.count().do(lambda n: T.insert({"n": n})), f"{ITEMS}.count().do(x => {ITEMS}.insert({{...}}))"),
    "names of the catalog": (r.db("shop").table_drop("items"), 'r.db("shop").table_drop("items")'),
    "permissions": (T.grant("bob", {"read": True}), f'{ITEMS}.grant("bob", {{"read": true}})'),
    "time": (T.update({"at": r.now()}), f"{ITEMS}.update({{at: r.now()}})"),
}  # fmt: skip


def parsed(query: Any) -> list[Any]:
    whole: list[Any] = orjson.loads(ReQLEncoder().encode([1, query, {}]))
    return whole


@pytest.mark.parametrize("name", TEXTS)
def test_names_are_shown_and_data_is_redacted(name: str) -> None:
    query, text = TEXTS[name]
    whole = parsed(query)
    assert query_text(whole[1]) == text
    key, parameters = lift(whole)
    assert key is None or ShapeTexts(whole[1]).of(parameters) == text


def test_texts_of_one_shape_differ_by_field() -> None:
    first, second = parsed(T.get(1).update({"price": 1})), parsed(T.get(2).update({"seen": "x"}))
    (key, ones), (same_key, others) = lift(first), lift(second)
    assert key == same_key
    texts = ShapeTexts(first[1])
    assert [texts.of(given) for given in (ones, others, ones)] == [
        f"{ITEMS}.get(...).update({{{field}: ...}})" for field in ("price", "seen", "price")
    ]


def test_a_long_text_keeps_its_end() -> None:
    query = parsed(T.filter(lambda x: r.and_(*[x[f"{'a' * 20}"] == 1] * 20)).update({"price": 1}))
    text = ShapeTexts(query[1]).of(lift(query)[1])
    assert len(text) <= MAX_CHARACTERS + 5
    assert text.endswith(".update({price: ...})")


SECRETS = st.sampled_from(["hunter2", "ann@example.com", "sk_live_77aa9bc", "4711-0815", "Straße 5", 8675309])


@st.composite
def queries(draw: Any) -> tuple[Any, Any]:
    """A query that writes, and the secret in it."""
    secret = draw(SECRETS)
    name = str(secret)
    value = draw(
        st.sampled_from(
            [
                secret,
                [secret],
                {"a": secret},
                {"a": {name: 1}},
                {"a": [{name: secret}]},
                r.expr(secret),
                r.expr([secret, 1]),
            ]
        )
    )
    chosen = draw(
        st.sampled_from(
            [
                T,
                T.get(secret),
                T.get_all(secret, 1),
                T.between(secret, r.maxval),
                T.filter({"a": secret}),
                T.filter(lambda x: (x["a"] == secret) | x["a"][name].default(True)),  # noqa: FBT003
                T.filter(r.row["a"].match(name), default=True),
                T.filter(r.js(f"(function(x) {{ return x.a == '{name}' }})")),
                T.order_by("id").limit(3),
            ]
        )
    )
    row = {"id": secret, name: secret, "v": value}
    query = draw(
        st.sampled_from(
            [
                T.insert(row),
                T.insert([row, {"id": 5, "a": secret}], conflict="replace"),
                T.insert(r.expr([row]).map(lambda x: x.merge({name: secret}))),
                chosen.update({"v": value}),
                chosen.update(lambda x: {"v": r.branch(x["id"] == secret, secret, r.expr(value))}),
                chosen.replace(lambda x: x.merge({name: value})),
                chosen.delete(),
                r.expr([row, secret]).for_each(lambda x: T.insert({"id": r.uuid(name), "x": x})),
                r.do(secret, lambda x: T.insert({"id": x, name: x})),
                T.index_create(f"i{draw(st.integers(0, 9))}", lambda x: x["a"] == secret),
                T.set_write_hook(lambda context, old, new: new.merge({"a": secret})),
                r.http(f"http://x/?{name}", auth={"user": name, "pass": name}).do(lambda x: T.insert(x)),
            ]
        )
    )
    return query, secret


@pytest.mark.slow
@given(st.lists(queries(), max_size=5))
def test_no_secret_reaches_the_log(cases: list[tuple[Any, Any]]) -> None:
    log = RecordingLog()
    world = SmallWorld(log.machine, log)
    world.make_table("items", [{"id": at, "a": "b"} for at in range(9)])
    made = len(log.entries)
    for query, _ in cases:
        try:
            world.run(query)
        except ReqlError:
            continue  # a failed query may still have written some rows
    reader = OriginReader()
    for log_index, effects in log.entries[made:]:
        for part in reader.read(log_index, effects):
            assert part.origin[:2] == ("admin", "127.0.0.1")
            assert part.origin.text
            assert not [secret for _, secret in cases if str(secret) in part.origin.text]


def test_single_row_and_array_have_different_texts() -> None:
    texts = [T.insert(rows) for rows in ({"id": 1}, [{"id": 2}, {"id": 3}], {"id": 4})]
    queries = [orjson.loads(ReQLEncoder().encode([1, text.build(), {}])) for text in texts]
    of_shape = ShapeTexts(queries[0][1])
    assert [of_shape.of(lift(query)[1]) for query in queries] == [
        f"{ITEMS}.insert({{...}})",
        f"{ITEMS}.insert([...])",
        f"{ITEMS}.insert({{...}})",
    ]


def test_text_names_a_default_database_other_than_test():
    raw = [Term.DELETE, [[Term.TABLE, ["orders"]]]]
    texts = [ShapeTexts(raw, default_db=name).of(()) for name in ("test", "prod")]
    assert texts == ['r.table("orders").delete()', 'r.db("prod").table("orders").delete()']


def test_shortened_texts_of_two_default_databases_differ():
    other = [Term.DELETE, [[Term.TABLE, [[Term.DB, ["x" * 60]], "y" * 60]]]]
    raw = [Term.MAKE_ARRAY, [other, other, [Term.DELETE, [[Term.TABLE, ["orders"]]]], other]]
    assert len({ShapeTexts(raw, default_db=name).of(()) for name in ("test", "prod", "staging")}) == 3
