"""Which schemas are refused, and how a row that does not match is described."""

import json
from functools import reduce

import pytest

from rewinddb.model.errors import ReqlOpFailedError
from tests.model.schemas.kit import TIME, compiled

DOUBLING = {str(n): {"anyOf": [{"$ref": f"#/$defs/{n + 1}"}] * 2} for n in range(20)} | {"20": {}}


@pytest.mark.parametrize(
    ("schema", "cause"),
    [
        ({"properties": {"a": {"requried": ["b"]}}}, "`#/properties/a`: `requried` .* Did you mean `required`"),
        ({"$ref": "#/x-part", "x-part": {"bsonType": "int"}}, "`bsonType`"),
        ({"properties": {"a": {"type": "text"}}}, "`#/properties/a/type`"),
        ({"items": [{}]}, "`#/items`.*`prefixItems`"),
        ({"minimum": 1, "exclusiveMinimum": True}, "the limit itself, in place of `minimum`"),
        ({"properties": {"a": {"required": True}}}, "`required` of their object"),
        ({"$jsonSchema": {}}, "the object inside it"),
        ({"bsonType": "date"}, "Use `type`.*urn:reql:time"),
        ({"nullable": True}, 'add it to `type`, as in ."string", "null"'),
        ({"additionalItems": False}, "`prefixItems`, and give `items`"),
        ({"tpye": "string"}, "Did you mean `type`"),
        ({"min_length": 1}, "Did you mean `minLength`"),
        ({"name": {"type": "string"}}, "under `properties`"),
        ({"properties": {"child": {"$ref": "#"}}}, "recursive"),
        ({"$defs": {"a/b": {"not": {"$ref": "#/%24defs/a~1b"}}}}, "recursive"),
        ({"$dynamicRef": "#a"}, "not a supported keyword"),
        ({"$ref": "#/$defs/missing"}, "does not exist"),
        ({"$ref": "other.json"}, "must begin with"),
        ({"$ref": "urn:reql:date"}, "`urn:reql:time`"),
        ({"$schema": "urn:mine"}, "dialect"),
        ({"pattern": "(a)\\1"}, "backreference"),
        ({"patternProperties": {"(?=a)": {}}}, "lookaround"),
        ({"$defs": DOUBLING}, "10,000 values"),
        ({"enum": [*range(10_000)]}, "10,000 values"),
        (reduce(lambda inner, _: {"anyOf": [inner], "unevaluatedProperties": False}, range(20), {}), "10,000 values"),
        (reduce(lambda inner, _: {"not": inner}, range(70), {}), "64 levels"),
        ({"title": "x" * 300_000}, "262,144 bytes"),
        (True, "not an object"),
    ],
)
def test_schema_is_refused_with_the_cause(schema, cause):
    with pytest.raises(ReqlOpFailedError, match=cause):
        compiled(schema)


@pytest.mark.parametrize(
    ("rule", "value", "problem"),
    [
        ({"maximum": 3}, 4711, "at `/a` (rule `/properties/a/maximum`): the value is greater than the maximum of 3"),
        ({"$ref": "urn:reql:time"}, "4711", "at `/a` (rule `urn:reql:time`): the value is not a ReQL time"),
        ({"$ref": "urn:reql:binary"}, TIME, "at `/a` (rule `urn:reql:binary`): the value is not a ReQL binary"),
        ({"anyOf": [{"type": "string"}, {"type": "null"}]}, TIME, 'whose schema is {"$ref": "urn:reql:time"}'),
        ({"format": "email"}, "4711", "/properties/a/format"),
        ({"prefixItems": [{}], "unevaluatedItems": False}, [1, 4711], "/properties/a/unevaluatedItems"),
        ({"pattern": "^(\\w+ ?)+$"}, "4711" * 100 + "!", "/properties/a/pattern"),
    ],
)
def test_problem_has_the_path_and_the_rule_but_not_the_value(rule, value, problem):
    found = compiled({"properties": {"a": rule}}).problem(json.dumps({"a": value}).encode())
    assert problem in found
    assert "4711" not in found


@pytest.mark.parametrize(
    "keyword", ["$jsonSchema", "additionalItems", "dependencies", "formatMinimum", "id", "length", "maxDate", "unique"]
)
def test_similar_keyword_with_another_meaning_is_not_suggested(keyword):
    with pytest.raises(ReqlOpFailedError) as raised:
        compiled({keyword: {}})
    assert "Did you mean" not in str(raised.value)


def test_names_of_fields_and_constants_are_not_keywords():
    fields = {"$ref": {"const": {"$ref": "#"}}, "$id": {"type": "string"}, "requried": {}}
    schema = compiled({"$schema": "http://json-schema.org/draft-07/schema#", "properties": fields})
    assert schema.problem(b'{"$ref": {"$ref": "#"}}') is None
    assert schema.problem(b'{"$ref": 1}')


@pytest.mark.parametrize("rule", ["additionalProperties", "unevaluatedProperties"])
def test_closed_schema_forbids_the_fields_that_it_omits(rule):
    schema = compiled({"$ref": "#/$defs/row", "$defs": {"row": {"properties": {"a": {"type": "number"}}, rule: False}}})
    assert (schema.forbids_field("a"), schema.forbids_field("id")) == (False, True)
    assert compiled({rule: False}).forbids_field("id")
