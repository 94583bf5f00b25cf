"""The run option `tags`: its limits, and that it stays out of the compiled shapes."""

import json

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlCompileError
from rewinddb.model.tags import MAX_TAGS, MAX_VALUE_CHARACTERS
from rewinddb.reql.syntax.query_parser import parse_query
from rewinddb.reql.syntax.query_tags import label_and_tags, pop_tags, split_tags
from tests.reql.conftest import SmallWorld

TEXTS = st.text('ab"\\{}[],:é\n', max_size=6) | st.sampled_from(['],{"tags":{"a":"b"}}]', "],{", "x" * 201])
TAGS = st.dictionaries(st.sampled_from(["request", "user", "a.b-c", "tags", "", "é"]), TEXTS, max_size=3)
OPTIONS = st.dictionaries(
    st.sampled_from(["tags", "db", "noreply", "query_label"]), TAGS | TEXTS | st.sampled_from([True, [14, ["shop"]]])
)
VALID_TAGS = st.dictionaries(
    st.sampled_from(["request", "a.b-c", "tags"]), st.text("ab{}[],:é", max_size=6), min_size=1
)
TAGGED_OPTIONS = st.fixed_dictionaries({"tags": VALID_TAGS}, optional={"db": st.just([14, ["shop"]]), "noreply": TEXTS})


def body_of(query, **options):
    return ReQLEncoder().encode([1, query, options]).encode()


@given(TAGS, st.none() | OPTIONS | TAGGED_OPTIONS)
@example({"user": "a"}, {"noreply": True, "tags": {"request": "b"}})
def test_quick_split_agrees_with_the_parser(document, options):
    query = [1, [56, [[15, ["t"]], {"tags": document}], {"tags": document}], *([] if options is None else [options])]
    body = json.dumps(query, separators=(",", ":"), ensure_ascii=False).encode()
    if (split := split_tags(body)) is not None:
        assert (pop_tags(query), query) == (split[1], parse_query(split[0]))


@pytest.mark.parametrize("others", [{}, {"db": r.db("shop")}, {"noreply": True, "query_label": "checkout"}])
def test_queries_of_drivers_need_no_parser(others):
    tags, query = {"request": "9f31", "user": "zoë@example.com"}, r.table("t").get(1).delete()
    for body in (body_of(query, tags=tags, **others), body_of(query, **others, tags=tags)):
        assert split_tags(body) == (body_of(query, **others), tags)
        assert label_and_tags(body) == (others.get("query_label", ""), tags)


def test_object_with_a_field_of_that_name_is_data():
    assert split_tags(b'[1,{"tags":{"a":"b"}}]') is None
    assert label_and_tags(b'[1,{"tags":{"a":"b"}}]') == ("", {})


@pytest.mark.parametrize(
    "tags",
    [
        "request",
        ["a"],
        {"a": 1},
        {"a": None},
        {"a": r.uuid()},
        {"a=b": "c"},
        {"": "c"},
        {"a" * 41: "c"},
        {"a": "é" * (MAX_VALUE_CHARACTERS + 1)},
        {f"a{number}": "" for number in range(MAX_TAGS + 1)},
    ],
)
def test_tags_beyond_the_limits_are_refused(tags):
    world, body = SmallWorld(), body_of(r.expr([1]).count(), tags=r.expr(tags))
    assert world.run(r.expr([1]).count()) == 1
    assert world.evaluator.try_inline(body, world.context("admin")) is None
    with pytest.raises(ReqlCompileError, match="tag"):
        world.evaluator.start(body, world.context("admin"))


@pytest.mark.parametrize("value", ["plain", 'a "quote"', "é" * (MAX_VALUE_CHARACTERS - 1)])
def test_tags_add_nothing_to_the_caches(value):
    world = SmallWorld()
    world.make_table("t", [{"id": 1}])
    evaluator, sizes = world.evaluator, []
    for number in range(5):
        tags = {f"name{at}": f"{value}{number}" for at in range(MAX_TAGS)}
        evaluator.try_inline(body_of(r.table("t").get(1), tags=tags), world.context("admin"))
        assert world.run(r.table("t").get(1), tags=tags) == world.run(r.table("t").get(1), tags=None) == {"id": 1}
        sizes.append((len(evaluator._shapes), len(evaluator._cache), len(evaluator._templates._shapes)))
    assert len(set(sizes[1:])) == 1
