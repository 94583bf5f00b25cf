"""A query that a template recognizes has the shape and literals that the parser would find."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlError
from rewinddb.reql.get_templates import GetTemplates
from rewinddb.reql.query_parser import parse_query
from rewinddb.reql.shapes import lift

DRIVER_FORMS = [
    b'[1,[16,[[15,["t"]],%b]],{"db":[14,["test"]]}]',
    b'[1,[16,[[15,[[14,["d"]],"t"]],%b]]]',
    b'[1,[16,[[15,["t"],{}],%b],{}],{}]',
]
MISLEADING_FORMS = [
    b'[1,[16,[[15,[[14,["d"]],%b]],[2,[]]]],{}]',
    b'[1,[16,[[15,["t"]],"a],%b]"]],{}]',
    b'[1,[16,[[15,["t"]],[24,[[2,[1]],%b]]]],{}]',
    b'[1,[16,[[15,["t"]],7]],{"x":[24,[[2,[]],%b]]}]',
]
KEYS = st.sampled_from(
    [
        b"0",
        b"-0",
        b"07",
        b"7",
        b"-7",
        b"7.0",
        b"1e2",
        b"9" * 15,
        b"9" * 17,
        b"738105264917",
        b"null",
        b'""',
        b'"t"',
        b'"a\\"b"',
        b'"\\u0041"',
        '"é"'.encode(),
        b'"\t"',
        b'"],1]"',
        b'"a"]],"b"',
        b'"\xff"',
    ]
)


class Parser:
    def __init__(self):
        self.shapes, self.call_count = {}, 0

    def __call__(self, body):
        self.call_count += 1
        try:
            key, parameters = lift(parse_query(body))
        except ReqlError:
            return None
        return self.shapes.setdefault(key, key), parameters


@given(st.sampled_from(DRIVER_FORMS + MISLEADING_FORMS), st.lists(KEYS, max_size=6))
def test_template_agrees_with_the_parser(form, keys):
    parse = Parser()
    templates = GetTemplates(parse)
    for key in keys:
        assert repr(templates.parse(form % key)) == repr(parse(form % key))


@pytest.mark.parametrize("form", DRIVER_FORMS)
def test_later_gets_are_not_parsed(form):
    parse = Parser()
    templates = GetTemplates(parse)
    shape, _ = templates.parse(form % b"1")
    parse.call_count = 0
    assert [templates.parse(form % key) for key in (b"-25", b'"a b"')] == [(shape, [-25]), (shape, ["a b"])]
    assert parse.call_count == 0
