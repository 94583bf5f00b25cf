"""String and JSON terms, compared with RethinkDB 2.4.4."""

import pytest
from rethinkdb import ast, r

from rewinddb.model.errors import ReqlError, ReqlNonExistenceError


def format_query(template, fields):
    """r.format is newer than the driver."""
    query = ast.RqlMethodQuery(template, fields)
    query.term_type = 197
    query.statement = "format"
    return query


@pytest.mark.parametrize(
    ("query", "value"),
    [
        (r.expr("  a b\tc ").split(), ["a", "b", "c"]),
        (r.expr(" a  b  c ").split(None, 1), ["a", "b  c "]),
        (r.expr("a,,b").split(","), ["a", "", "b"]),
        (r.expr("a,b,c").split(",", 1), ["a", "b,c"]),
        (r.expr("").split(","), [""]),
        (r.expr("").split(), []),
        (r.expr("ab").split("", 1), ["a", "b"]),
        (r.expr("e\u0301x").split(""), ["e\u0301", "x"]),
        (r.expr("aß").upcase(), "Aß"),
        (r.expr("ÄB").downcase(), "Äb"),
        (r.expr("x").match("y"), None),
        (
            r.expr("éab").match("(a)(z)?b"),
            {"str": "ab", "start": 2, "end": 4, "groups": [{"str": "a", "start": 2, "end": 3}, None]},
        ),
        (r.expr({"b": 1e21, "a": [1.5, "\x1f"]}).to_json_string(), '{"a":[1.5,"\\u001F"],"b":1e21}'),
        (r.json('{"a": [1.0, 9007199254740993]}'), {"a": [1, 9007199254740992]}),
        (r.json("[" * 600 + "]" * 600).type_of(), "ARRAY"),
        (format_query("{a} is {b}!", {"a": "x", "b": [1]}), "x is [1]!"),
    ],
)
def test_values(run, query, value):
    assert run(query) == value


@pytest.mark.parametrize(
    ("query", "message", "path"),
    [
        (r.expr("a").match("a(b"), "Error in regexp `a(b` (portion `a(b`): missing ): a(b", ()),
        (r.expr("a").split(1), "Expected type STRING but found NUMBER.", ()),
        (r.expr("a").split(",", -2), "Error: `split` size argument must be in range [-1, 99999].", ()),
        (r.expr(1).upcase(), "Expected type STRING but found NUMBER.", (0,)),
        (r.json("[1,]"), 'Failed to parse "[1,]" as JSON: Invalid value.', ()),
        (r.json("x" * 41), f'Failed to parse "{"x" * 37}..." as JSON: Invalid value.', ()),
        (r.json('{"a":1,"a":2}'), 'Duplicate key "a" in JSON.', ()),
        (r.json("a\0"), "Encountered unescaped null byte in JSON string.", ()),
        (format_query("{a", {}), "Parameter tag must be closed", ()),
        (format_query("a}", {}), "No parameter tags to close", ()),
        (format_query("{a{", {}), "Nested template parameters are not allowed", ()),
        (format_query("{a,}", {}), "Formatting separator `,` is not allowed in parameter name", ()),
    ],
)
def test_errors(run, query, message, path):
    with pytest.raises(ReqlError) as caught:
        run(query)
    assert (caught.value.message, caught.value.path) == (message, path)


def test_missing_template_field_is_a_non_existence_error(run):
    with pytest.raises(ReqlNonExistenceError, match="No attribute `b` in object"):
        run(format_query("{b}", {"a": 1}))


@pytest.mark.parametrize(
    "text_of",
    [
        lambda row: row.to_json_string(),
        lambda row: row.coerce_to("string"),
        lambda row: row.merge({"b": 5 / 3}).to_json_string(),
        lambda row: r.range(2).map(lambda n: row.to_json_string() + n.coerce_to("string")).coerce_to("array"),
        lambda row: r.table("t").get(row["id"]).to_json_string(),
    ],
)
def test_json_of_a_stored_row_matches_json_of_the_datum(run, table, text_of):
    table("t", [])
    run(r.table("t").insert([{"z": '".5,"', "id": at, "c": {"y": at / 7, "x": "\x01" * (at % 2)}} for at in range(99)]))
    one_by_one = [run(text_of(r.expr(row))) for row in run(r.table("t").order_by("id"))]
    assert sorted(map(str, run(r.table("t").map(text_of)))) == sorted(map(str, one_by_one))


def test_words_end_only_at_white_space(run):
    assert run(r.expr(" a\x1cb\u2028c\xa0d\n").split()) == ["a\x1cb", "c", "d"]
    assert run(r.expr(" a\u200bb\u2028c\xa0d\n").split()) == ["a\u200bb", "c", "d"]
