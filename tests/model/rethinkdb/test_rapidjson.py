"""JSON parsing, with the error messages of RethinkDB's parser."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import ReqlQueryLogicError
from rewinddb.model.rethinkdb.rapidjson import CHUNK_CHARACTERS, VALUES_PER_YIELD, BadJson, parse
from tests.call_tracing import trace


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "The document is empty."),
        ("  ", "The document is empty."),
        ("1 2", "The document root must not follow by other values."),
        ("01", "The document root must not follow by other values."),
        ("-", "Invalid value."),
        ("nan", "Invalid value."),
        ("tru", "Invalid value."),
        ("[1,]", "Invalid value."),
        ("{", "Missing a name for object member."),
        ("{'a': 1}", "Missing a name for object member."),
        ('{"a":1,}', "Missing a name for object member."),
        ('{"a" 1}', "Missing a colon after a name of object member."),
        ('{"a":1 "b"', "Missing a comma or '}' after an object member."),
        ("[1,2", "Missing a comma or ']' after an array element."),
        ('"a', "Missing a closing quotation mark in string."),
        ('"\\x"', "Invalid escape character in string."),
        ('"\n"', "Invalid escape character in string."),
        ('"\\u12g4"', "Incorrect hex digit after \\u escape in string."),
        ('"\\ud800"', "The surrogate pair in string is invalid."),
        ("1.", "Miss fraction part in number."),
        ("1e", "Miss exponent in number."),
        ("1e400", "Number too big to be stored in double."),
        ("[" * 3000, "Invalid value."),
        ("[" * 3000 + "]" * 3000, "The document is nested deeper than 1000 levels."),
        ('"\\udc00"', "Unspecific syntax error."),
    ],
)
def test_syntax_errors(text, message):
    with pytest.raises(BadJson) as caught:
        parse(text)
    assert str(caught.value) == message


def test_duplicate_key_is_rejected():
    with pytest.raises(ReqlQueryLogicError, match=r'^Duplicate key "a" in JSON\.$'):
        parse('[{"a":1,"b":{"a":2},"a":3}]')
    assert parse('{"a":{"a":1}}') == {"a": {"a": 1}}


def test_large_whole_numbers_in_objects_are_doubles():
    assert repr(parse('{"a":123456789012345678901234567890}')) == "{'a': 1.2345678901234568e+29}"


@pytest.mark.slow
@given(st.recursive(st.none() | st.booleans() | st.integers() | st.text(), lambda inner: st.lists(inner), max_leaves=5))
def test_json_is_read(value):
    assert parse(json.dumps(value)) == json.loads(json.dumps(value), parse_int=float)


@given(st.text('[]{}",:1.e-tn\\u ', max_size=12))
def test_every_invalid_text_has_a_reason(text):
    try:
        parse(text)
    except BadJson as error:
        assert str(error) != "Unspecific syntax error."
    except ReqlQueryLogicError:
        pass


ROWS = ", ".join(f'{{"id": {at}, "name": "a\\"b"}}' for at in range(30_000))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"[{ROWS}", "Missing a comma or ']' after an array element."),
        (f'{{"rows": [{ROWS}]', "Missing a comma or '}' after an object member."),
        (f"[{ROWS}, tru]", "Invalid value."),
        (f"[{ROWS}]", None),
        (f" [{ROWS}, 1]", None),
    ],
)
def test_long_text_yields_while_parsing(text, message):
    yields = []
    if message is None:
        assert parse(text, lambda: yields.append(None)) == json.loads(text)
        assert len(yields) >= len(text) // CHUNK_CHARACTERS
    else:
        with pytest.raises(BadJson) as caught:
            parse(text, lambda: yields.append(None))
        assert str(caught.value) == message
        assert len(yields) >= 2 * 30_000 // VALUES_PER_YIELD


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[" + '"a\\u00e9", 1.5, null, ' * 50_000 + '"\\ud83d"]', "The surrogate pair in string is invalid."),
        ("[" + '{"id": 1, "tags": ["a", 2], "at": {}}, ' * 50_000 + "{", "Missing a name for object member."),
        ('{"rows": {' + '"a": [], "b": {"c": true}, ' * 50_000 + "}", "Missing a name for object member."),
        ('["' + "\\n\\ud83d\\ude00" * 100_000 + '\\x"]', "Invalid escape character in string."),
    ],
)
def test_error_after_many_values_is_found_in_few_steps(text, message):
    with pytest.raises(BadJson):
        parse(text)  # the first call in a process compiles patterns, which is not the cost under test
    lines = []
    with pytest.raises(BadJson) as caught:
        trace(lambda: parse(text), lambda *_: lambda frame, event, argument: lines.append(None))
    assert str(caught.value) == message
    assert len(lines) < 50_000


@pytest.mark.slow
def test_long_text_follows_same_rules():
    with pytest.raises(ReqlQueryLogicError, match="Duplicate key"):
        parse(f'[{ROWS}, {{"a": 1, "a": 2}}]')


@pytest.mark.parametrize("text", ['"' + "x" * 2_000_000, '"' + "\\n" * 1_000_000, "[" * 2_000_000])
def test_long_value_is_not_scanned_per_character(text):
    lines = []
    with pytest.raises(BadJson):
        trace(lambda: parse(text), lambda *_: lambda frame, event, argument: lines.append(None))
    assert len(lines) < 20_000
