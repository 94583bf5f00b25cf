"""Parsing a large query in chunks gives the same result as parsing it whole."""

import json

import orjson
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlClientError, ReqlResourceLimitError
from rewinddb.reql.syntax import dense_json, query_parser
from rewinddb.reql.syntax.query_parser import LARGE_QUERY_BYTES, loads_large, parse_query

JSON = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(-(1 << 70), 1 << 70), st.floats(allow_nan=False), st.text()),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(st.text(max_size=2), inner, max_size=3)),
    max_leaves=6,
)
ARRAYS = st.builds(lambda term, items: [term, items], st.one_of(st.just(2), JSON), st.lists(JSON, max_size=12))
TERMS = st.builds(
    lambda term, first, array, more: [term, [first, array], *more], JSON, JSON, ARRAYS, st.lists(JSON, max_size=2)
)
QUERIES = st.builds(lambda kind, term, more: [kind, term, *more], JSON, TERMS, st.lists(JSON, max_size=2))
BAD_ITEMS = st.sampled_from(
    [
        b"01",
        b"1e999",
        b"-",
        b'"\\ud800"',
        b'"\xff"',
        b"NaN",
        b"[1,]",
        b'{"a":1,}',
        b"1 2",
        b"",
        b"[" * 2000,
        b"\t3 ",
        b"1]",
    ]
)


def outcome(loads, text):
    """The repr of the parsed value, which shows number types; None for invalid JSON."""
    try:
        return repr(loads(text))
    except orjson.JSONDecodeError:
        return None


@pytest.fixture(scope="module", autouse=True)
def small_chunks():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(query_parser, "CHUNK_BYTES", 24)
        yield


@given(st.one_of(QUERIES, QUERIES, JSON), st.booleans())
def test_chunked_parse_matches_orjson(query, is_spaced):
    text = json.dumps(query, indent=1 if is_spaced else None, ensure_ascii=False).encode()
    assert outcome(loads_large, text) == outcome(orjson.loads, text)


@pytest.mark.slow
@given(st.lists(JSON, max_size=6), BAD_ITEMS, st.lists(JSON, max_size=6), st.booleans())
@example([1], b"1e999", [], False)
def test_invalid_json_fails_as_in_orjson(before, bad, after, is_key):
    items = b",".join([*map(safe, before), bad, *map(safe, after)])
    for text in (
        b'[1,[56,[[15,["t"]],[2,[%b]]],{}],{}]' % items,
        b'[1,[56,[[15,["t"]],[2,[1]]],{"a":[%b]}],{}]' % items,
        b'[1,[56,[[15,["t"]],[2,[1]]]],{"a":[%b]}]' % items,
        b"[1,[56,[[%b],[2,[1]]]]]" % items,
    ):
        assert outcome(loads_large, text) == outcome(orjson.loads, text)


@pytest.mark.slow
@given(st.lists(JSON, max_size=6), st.one_of(st.just(b"1"), BAD_ITEMS), st.sampled_from([None, 1]))
def test_dense_parse_matches_orjson(values, item, indent):
    members = json.dumps(values, indent=indent, ensure_ascii=False).encode()
    text = b'[1,{"a":%b,"":[%b,{"b":%b}]}]' % (members, members, item)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(dense_json, "MAX_STEP_BYTES", 8)
        patch.setattr(dense_json.COLLECTOR, "step", lambda: None)
        assert outcome(lambda text: dense_json.loads_dense(text, lambda: None), text) == outcome(orjson.loads, text)


@pytest.mark.slow
def test_query_of_many_terms_is_parsed_in_small_steps_whatever_its_shape(monkeypatch):
    sums = [2, [[24, [number, 1]] for number in range(query_parser.MANY_CONTAINERS // 2)]]
    query = [1, [43, [[38, [[2, []], [69, [[2, [1]], {"sums": sums}]]]]]], {}]
    sizes, real = [], orjson.loads
    monkeypatch.setattr(dense_json.COLLECTOR, "step", lambda: None)
    monkeypatch.setattr(orjson, "loads", lambda text: sizes.append(len(text)) or real(text))
    assert parse_query(orjson.dumps(query)) == query
    assert max(sizes) < 2 * dense_json.MAX_STEP_BYTES


def safe(value):
    return json.dumps(value, ensure_ascii=False).encode()


class TestParseQuery:
    ROW = b'{"id":%d,"text":"' + b"x" * 1000 + b'"}'

    def insert(self, *rows):
        count = LARGE_QUERY_BYTES // 1000
        items = b",".join([*(self.ROW % at for at in range(count)), *rows])
        return b'[1,[56,[[15,["t"]],[2,[%b]]],{"durability":"soft"}],{"db":1}]' % items

    def test_parses_large_queries_in_chunks(self, monkeypatch):
        body = self.insert(b'{"id":-1}')
        whole = orjson.loads(body)
        monkeypatch.setattr(query_parser, "CHUNK_BYTES", 1 << 16)
        largest = []
        real = orjson.loads
        monkeypatch.setattr(query_parser.orjson, "loads", lambda text: largest.append(len(text)) or real(text))
        assert parse_query(body) == whole
        assert max(largest) < 1 << 17

    @pytest.mark.parametrize("bad", [b"1e999", b'"\\ud800"', b"{", b"01"])
    def test_invalid_large_query_has_the_usual_error(self, bad):
        with pytest.raises(ReqlClientError, match="failed to deserialize query"):
            parse_query(self.insert(bad))

    def test_deeply_nested_row_uses_the_standard_library(self):
        deep = b"[" * 1500 + b"]" * 1500
        try:
            found = parse_query(self.insert(deep))[1][1][1][1][-1]
        except ReqlResourceLimitError as error:  # depending on the recursion limit
            found = error.message
        assert isinstance(found, list) or found == "Query is nested too deeply."


def test_parsing_a_large_query_yields() -> None:
    yields: list[None] = []
    text = orjson.dumps([1, [56, [[15, ["t"]], [2, ["x" * 1000] * 5000]]], {}])
    assert loads_large(text, lambda: yields.append(None)) == orjson.loads(text)
    assert len(yields) >= 10


@pytest.mark.parametrize("shape", [b"[1,[17,[[%b],1]],{}]", b'[1,[56,[[15,["t"]],[2,[%b]]]],{}]'])
def test_query_with_too_many_objects_is_rejected(shape, monkeypatch):
    monkeypatch.setattr(query_parser, "MAX_CONTAINERS", 1000)
    with pytest.raises(ReqlResourceLimitError, match="more than 1000 arrays and objects"):
        loads_large(shape % b",".join([b"{}"] * 1000))
    assert loads_large(shape % b",".join([b"{}"] * 990))
