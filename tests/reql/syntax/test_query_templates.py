"""A query that a template recognizes has the shape and literals that the parser would find."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlError
from rewinddb.reql.syntax.query_parser import parse_query
from rewinddb.reql.syntax.query_templates import QueryTemplates, may_write_one_row
from rewinddb.reql.syntax.shapes import lift

DRIVER_FORMS = [
    b'[1,[16,[[15,["t"]],%b]],{"db":[14,["test"]]}]',
    b'[1,[16,[[15,[[14,["d"]],"t"]],%b]]]',
    b'[1,[16,[[15,["t"],{}],%b],{}],{}]',
    b'[1,[78,[[15,["t"]],%b],{"index":"i"}],{}]',
]
MISLEADING_FORMS = [
    b'[1,[78,[[15,["t"]],[2,[1]],%b]],{}]',
    b'[1,[78,[[15,["t"]],[2,[[2,[1]],%b]]],{"index":"i"}],{}]',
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
WRITE_FORMS = [
    b'[1,[56,[[15,["t"]],%(document)b]],{"db":[14,["test"]]}]',
    b'[1,[56,[[15,[[14,["d"]],"t"]],%(document)b]]]',
    b'[1,[53,[[16,[[15,["t"]],%(key)b]],%(document)b]],{}]',
    b'[1,[55,[[16,[[15,["t"]],%(key)b]],%(document)b]],{}]',
]
DOCUMENTS = st.sampled_from(
    [
        b"{}",
        b'{"id":1,"a":2.0,"b":[2,[1,{"c":null}]]}',
        b'{"a":1,\n"a":2}',
        b'{"a":"}]],{}]"}',
        b'{"a":99999999999999999999}',
        b'{"a":[103,[]]}',
        b'{"a":[2,[[103,[]]]]}',
        b'{"a":[99,["2020-01-01T00:00:00Z"]]}',
        b'{"a":[0,0]}',
        b'{"a":[]}',
        b'{"$reql_type$":"LITERAL","value":1}',
        b'{"a":{"$reql_type$":"BINARY","data":"AA=="}}',
        b'{"a":{"$reql_type$":"TIME"}}',
        b'{"a":1},{"b":2}',
        b'{"a":1}],{"conflict":[2,[{}',
        b'{"a":"\xff"}',
        b'{"a":}',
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
    templates = QueryTemplates(parse)
    for key in keys:
        assert repr(templates.parse(form % key)) == repr(parse(form % key))


@pytest.mark.parametrize("form", DRIVER_FORMS)
def test_later_gets_are_not_parsed(form):
    parse = Parser()
    templates = QueryTemplates(parse)
    shape, _ = templates.parse(form % b"1")
    parse.call_count = 0
    assert [templates.parse(form % key) for key in (b"-25", b'"a b"')] == [(shape, [-25]), (shape, ["a b"])]
    assert parse.call_count == 0


@given(st.lists(st.tuples(st.sampled_from(WRITE_FORMS), KEYS, DOCUMENTS), max_size=20))
def test_write_template_agrees_with_the_parser(writes):
    parse = Parser()
    templates = QueryTemplates(parse)
    for form, key, document in writes:
        for values in ({b"key": key, b"document": document}, {b"key": b"1", b"document": b'{"a":1}'}):
            assert repr(templates.parse(form % values)) == repr(parse(form % values))


@pytest.mark.parametrize("form", WRITE_FORMS)
def test_later_writes_are_not_parsed(form):
    parse = Parser()
    templates = QueryTemplates(parse)
    templates.parse(form % {b"key": b"1", b"document": b'{"a":1}'})
    body = form % {b"key": b'"k"', b"document": b'{"b":[2,[1.0]]}'}
    expected, parse.call_count = parse(body), 0
    assert templates.parse(body) == expected
    assert parse.call_count == 0


FUNCTION_FORM = b'[1,[53,[[16,[[15,["t"]],%b]],[69,[[2,[%b]],%b]]]],{}]'
BODIES = [
    b'{"n":[24,[[170,[[10,[N]],"n"]],1]]}',
    b'{"n":[24,[[170,[[13,[]],"n"]],2.5]]}',
    b'{"n":[170,[[10,[N]],"n"]],"m":[2,[[10,[N]],"x"]]}',
]
MISLEADING_BODIES = [
    b'{"n":[170,[[10,[N]],"n"]],"m":"[10,[N]]"}',
    b'{"[10,[N]]":[10,[N]]}',
    b'{"n":[1,[10,[N]]]}',
    b'{"n":[10,[7]]}',
    b'{"n":[10, [7]]}',
    b'{"n":[38,[[10,[N]],[69,[[2,[7]],[10,[N]]]]]]}',
    b'{"n":[38,[[10,[N]],[ 69,[[2,[7]],[10,[N]]]]]]}',
    b'{"n":[38,[[10,[N]],[6.9e1,[[2,[7]],[10,[N]]]]]]}',
    b'{"n":}',
]


@pytest.mark.parametrize("body", BODIES + MISLEADING_BODIES)
@pytest.mark.parametrize("variables", [(5, 6, 8, 7, 738105264917), (7, 7, 7, 8, 70)])
def test_function_template_agrees_with_the_parser(body, variables):
    parse = Parser()
    templates = QueryTemplates(parse)
    for key, variable in zip([b"1", b'"a"', b"-0", b'"b"', b"3"], variables, strict=True):
        query = FUNCTION_FORM % (key, b"%d" % variable, body.replace(b"N", b"%d" % variable))
        assert repr(templates.parse(query)) == repr(parse(query))


@pytest.mark.parametrize("body", BODIES)
def test_later_functions_are_not_parsed(body):
    parse = Parser()
    templates = QueryTemplates(parse)
    for number in (b"1", b"2", b"3"):
        parse.call_count = 0
        templates.parse(FUNCTION_FORM % (number, number, body.replace(b"N", number)))
    assert parse.call_count == 0


@pytest.mark.parametrize("table", [b'[15,["t"]]', b'[15,[[14,["d"]],"t"]]'])
def test_insert_of_an_array_is_not_tried_as_a_single_write(table):
    assert may_write_one_row(b'[1,[56,[%b,{"a":[2,[1]]}]],{}]' % table)
    assert may_write_one_row(b'[1,[53,[[16,[%b,1]],{"a":1}]],{}]' % table)
    assert not may_write_one_row(b'[1,[56,[%b,[2,[{"a":1}]]]],{}]' % table)
