"""The key of a query is the same whether it is found with or without the parser."""

import json

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.pacing import never_yield
from rewinddb.reql.syntax.query_keys import has_key, pop_key, split_key
from rewinddb.reql.syntax.query_parser import parse_query

TEXTS = st.text('ab"\\{}[],:é', min_size=1, max_size=4) | st.sampled_from(["k", '],{"idempotency_key":"a"}]', "],{"])
OPTIONS = st.dictionaries(
    st.sampled_from(["idempotency_key", "idempotency_deadline", "tags", "db", "query_label"]),
    TEXTS | st.sampled_from([None, 17, 1.5, [14, ["shop"]]]) | st.fixed_dictionaries({"idempotency_key": TEXTS}),
)


def key_of(query, **options):
    body = ReQLEncoder().encode([1, query, options]).encode()
    return pop_key(parse_query(body), body, never_yield), body


@given(OPTIONS, st.none() | OPTIONS)
@example({"idempotency_key": "a"}, {"db": [14, ["shop"]], "idempotency_key": "b", "idempotency_deadline": 17})
def test_quick_split_agrees_with_the_parser(document, options):
    query = [1, [56, [[15, ["t"]], document], document], *([] if options is None else [options])]
    body = json.dumps(query, separators=(",", ":"), ensure_ascii=False).encode()
    assert has_key(body) == (options is not None and options.get("idempotency_key") is not None)
    if (split := split_key(body)) is not None:
        assert (pop_key(query, body, never_yield), query) == (split[1], parse_query(split[0]))


@pytest.mark.parametrize("others", [{}, {"db": r.db("shop"), "tags": {"request": "9f31"}, "atomic": True}])
def test_queries_of_drivers_need_no_parser(others):
    query, own = r.table("t").get(1).delete(), {"idempotency_key": "payment 1", "idempotency_deadline": 1800000000.5}
    for key, body in (key_of(query, **own, **others), key_of(query, **others, **own)):
        assert split_key(body) == (key_of(query, **others)[1], key)


def test_digest_ignores_the_numbers_of_variables_but_not_their_use():
    def digest(function):
        return key_of(r.table("t").insert({}, conflict=function), idempotency_key="k")[0].term_digest

    assert digest(lambda key, old, new: old) == digest(lambda key, old, new: old) != digest(lambda key, old, new: new)
