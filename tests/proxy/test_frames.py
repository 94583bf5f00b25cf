"""Request framing and response encoding."""

import json
import struct
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlClientError, ReqlNonExistenceError, ReqlQueryLogicError, ReqlResourceLimitError
from rewinddb.proxy import frames
from rewinddb.reql.context.responses import ARRAY, Response
from rewinddb.reql.syntax.query_parser import UNPARSEABLE
from tests.outcomes import NOT_WRITTEN

TOKENS = st.integers(-(2**63), 2**63 - 1)
BODIES = st.one_of(st.binary(max_size=60), st.integers(4000, 70_000).map(lambda size: b"x" * size))


def framed(token, body):
    return struct.pack("<qI", token, len(body)) + body


def chunks_of(data, cuts):
    edges = [0, *sorted(cut % (len(data) + 1) for cut in cuts), len(data)]
    return [data[low:high] for low, high in pairwise(edges)]


def read_all(reader, chunks):
    found = []
    for chunk in chunks:
        found += reader.feed(chunk)
    return found


def parsed(frame):
    token, size = struct.unpack_from("<qI", frame)
    assert size == len(frame) - 12
    return token, json.loads(frame[12:])


@given(st.lists(st.tuples(TOKENS, BODIES), max_size=6), st.lists(st.integers(0, 1 << 30), max_size=30))
def test_frames_are_independent_of_packet_boundaries(queries, cuts):
    data = b"".join(framed(token, body) for token, body in queries)
    assert read_all(frames.FrameReader(), chunks_of(data, cuts)) == queries


@given(st.lists(st.tuples(TOKENS, st.binary(max_size=20)), max_size=4))
def test_one_byte_at_a_time(queries):
    data = b"".join(framed(token, body) for token, body in queries)
    assert read_all(frames.FrameReader(), [data[at : at + 1] for at in range(len(data))]) == queries


@pytest.mark.slow
def test_tiny_packets_are_coalesced():
    body = b"ab" * 200_000
    reader = frames.FrameReader()
    reader.feed(struct.pack("<qI", 1, len(body)))
    for at in range(0, len(body) - 2, 2):
        assert reader.feed(body[at : at + 2]) == []
    assert len(reader._chunks) < 10
    assert reader.feed(body[-2:]) == [(1, body)]


@given(st.integers(100, 300), st.lists(st.integers(0, 1 << 30), max_size=8))
def test_oversized_query_is_skipped_and_ends_the_stream(size, cuts):
    data = framed(1, b"[5]") + framed(7, b"z" * size) + framed(2, b"[5]")
    reader = frames.FrameReader(max_query_bytes=100)
    assert read_all(reader, chunks_of(data, cuts)) == [(1, b"[5]")]
    assert reader.refused == (7, size)
    assert not reader.is_draining


def test_is_draining_while_skipping():
    reader = frames.FrameReader(max_query_bytes=100)
    reader.feed(struct.pack("<qI", 7, 1000) + b"z" * 999)
    assert reader.is_draining
    assert reader.refused is None
    reader.feed(b"z")
    assert reader.refused == (7, 1000)


def test_huge_query_is_refused_without_draining():
    reader = frames.FrameReader()
    assert reader.feed(struct.pack("<qI", 7, 1 << 30)) == []
    assert reader.refused == (7, 1 << 30)
    assert reader.feed(b"z" * 1000) == []


def test_too_large_message():
    token, response = parsed(frames.too_large_frame(9, 134217728))
    text = "Query size (134217728) greater than maximum (134217727)."
    assert (token, response) == (9, {"t": 16, "r": [text], "b": [], **NOT_WRITTEN})


@pytest.mark.parametrize(
    ("body", "kind"),
    [
        (b"[1,5]", 1),
        (b"[1,", 1),
        (b" [ 1 , 5 ] ", 1),
        (b"[2]", 2),
        (b"[3]", 3),
        (b"[4]", 4),
        (b"[5]", 5),
        (b"[2,null,{}]", 2),
        (b"[3.0]", 3),
        (b'[4,null,{"noreply":true}]', 4),
    ],
)
def test_query_types(body, kind):
    assert frames.query_type(body) == kind


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"", UNPARSEABLE),
        (b"{", UNPARSEABLE),
        (b"[5] x", UNPARSEABLE),
        (b"\xff\xfe", UNPARSEABLE),
        (b"5", "Server could not parse query: Expected a query to be an array, but found NUMBER."),
        (b'"x"', "Server could not parse query: Expected a query to be an array, but found STRING."),
        (b"null", "Server could not parse query: Expected a query to be an array, but found NULL."),
        (b"{}", "Server could not parse query: Expected a query to be an array, but found OBJECT."),
        (b"[]", "Server could not parse query: Expected 1 to 3 elements in the top-level query, but found 0."),
        (b"[5,1,{},2]", "Server could not parse query: Expected 1 to 3 elements in the top-level query, but found 4."),
        (b"[true]", "Server could not parse query: Expected a query type as a number, but found BOOL."),
        (b"[[]]", "Server could not parse query: Expected a query type as a number, but found ARRAY."),
        (b"[6]", "Server could not parse query: Unrecognized QueryType: 6."),
        (b"[-1]", "Server could not parse query: Unrecognized QueryType: -1."),
        (b"[4,1,[]]", "Server could not parse query: Expected global optargs as an object, but found ARRAY."),
    ],
)
def test_malformed_query_has_rethinkdb_message(body, message):
    with pytest.raises(ReqlClientError) as caught:
        frames.query_type(body)
    assert caught.value.message == message


def test_deep_nesting_is_a_resource_limit_error():
    with pytest.raises(ReqlResourceLimitError):
        frames.query_type(b"[" * 100_000 + b"]" * 100_000)


@pytest.mark.parametrize(
    ("body", "is_noreply"),
    [
        (b'[1,5,{"noreply":true}]', True),
        (b'[1,5,{"noreply":[1,true]}]', True),
        (b'[1,5,{ "db":[14,["a"]], "noreply" : true }]', True),
        (b'[1,5,{"noreply":false}]', False),
        (b'[1,5,{"noreply":"true"}]', False),
        (b'[1,5,{"noreply":1}]', False),
        (b'[1,{"noreply":true},{}]', False),
        (b'[1,{"noreply":true}]', False),
        (b'[1,"\\"noreply\\":true"]', False),
        (b'[1,5,{"noreply":true', False),
        (b"[5]", False),
    ],
)
def test_noreply_is_read_from_the_global_options_only(body, is_noreply):
    assert frames.is_noreply(body) is is_noreply


@given(TOKENS, st.sampled_from(["sequence", "partial"]), st.lists(st.integers()), st.lists(st.integers(1, 5)))
def test_stream_responses(token, kind, values, notes):
    items = [json.dumps(value).encode() for value in values]
    got = parsed(frames.answer_frame(token, Response(kind, items, notes)))
    assert got == (token, {"t": 2 if kind == "sequence" else 3, "r": values, "n": notes})


def test_response_fields_have_rethinkdb_order():
    assert frames.answer_frame(5, Response("atom", [b'{"a":1}']))[12:] == b'{"t":1,"r":[{"a":1}]}'
    profiled = frames.answer_frame(5, Response("atom", [b"1"], profile=b'[{"duration(ms)":1}]'))
    assert profiled[12:] == b'{"t":1,"r":[1],"p":[{"duration(ms)":1}]}'
    profiled = frames.answer_frame(5, Response("sequence", [b"1", b"2"], [1, 5], b"[]"))
    assert profiled[12:] == b'{"t":2,"r":[1,2],"p":[],"n":[1,5]}'


def test_fixed_responses():
    assert parsed(frames.end_frame(-1)) == (-1, {"t": 2, "r": [], "n": []})
    assert parsed(frames.wait_complete_frame(3)) == (3, {"t": 4, "r": []})
    assert parsed(frames.server_info_frame(3, b'{"id":"x"}')) == (3, {"t": 5, "r": [{"id": "x"}]})


def test_errors_carry_their_type_and_path():
    error = ReqlNonExistenceError("No such row.", (0, "index", 1))
    assert parsed(frames.error_frame(4, error)) == (
        4,
        {"t": 18, "e": 3100000, "r": ["No such row."], "b": [0, "index", 1], **NOT_WRITTEN},
    )
    assert parsed(frames.error_frame(4, ReqlClientError("x"))) == (4, {"t": 16, "r": ["x"], "b": [], **NOT_WRITTEN})
    assert parsed(frames.error_frame(4, ReqlQueryLogicError("\ud800")))[1]["r"] == ["?"]


def test_response_over_the_frame_limit_is_an_error(monkeypatch):
    monkeypatch.setattr(frames, "MAX_RESPONSE_BYTES", 100_000)
    for answer in (Response("atom", [b"1" * 100_000]), Response("sequence", [b"1" * 60_000, b"2" * 60_000])):
        _, response = parsed(frames.answer_frame(1, answer))
        assert (response["t"], response["e"]) == (18, 2000000)
        assert "greater than maximum (99999)" in response["r"][0]


@pytest.mark.parametrize("items", [[], [b"1"], [b"1", b'{"a":[2]}', b"[]"]])
@pytest.mark.parametrize("profile", [None, b"[]"])
def test_array_is_encoded_as_an_atom(items, profile):
    answer = Response(ARRAY, items, profile=profile)
    assert frames.answer_frame(7, answer) == frames.answer_frame(7, frames.as_atom(answer))
    body = json.loads(frames.answer_frame(7, answer)[frames.HEADER_BYTES :])
    assert (body["t"], body["r"]) == (1, [[json.loads(item) for item in items]])
    assert "n" not in body


def test_as_atom_leaves_other_kinds_unchanged():
    answer = Response("sequence", [b"1"])
    assert frames.as_atom(answer) is answer


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["array", "sequence", "partial"])
@pytest.mark.parametrize("profile", [None, b"[]"])
@pytest.mark.parametrize("count", [257, 511, 512, 513, 1025])
def test_chunked_frame_equals_the_whole_frame(kind, profile, count):
    items = [b'"%d%b"' % (number, b"x" * (frames.MIN_CHUNKED_BYTES // 250)) for number in range(count)]
    answer = Response(kind, list(items), [1], profile)
    expected = frames.answer_frame(7, answer)
    chunked = frames.chunked_answer_frame(7, answer)
    assert chunked.size == len(expected) - frames.HEADER_BYTES
    found = list(chunked)
    assert b"".join(found) == expected
    assert len(found) == 1 + -(-count // frames.CHUNK_ITEMS)
    assert answer.items == []


@pytest.mark.parametrize("count", [1, frames.CHUNK_ITEMS])
def test_few_items_are_not_chunked(count):
    answer = Response("partial", [b"x" * frames.MIN_CHUNKED_BYTES] * count)
    assert frames.chunked_answer_frame(7, answer) is None
    assert frames.chunked_answer_frame(7, Response("partial", [b"1"] * 10_000)) is None
