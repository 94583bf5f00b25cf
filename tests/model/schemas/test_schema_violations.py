"""An invalid row is explained by its innermost path and rule, at about the cost of validating it."""

import json
import random
from datetime import date, datetime, time, timedelta
from functools import partial, reduce
from typing import Annotated, Literal

import jsonschema_rs
import pytest
from pydantic import BaseModel, Field, WithJsonSchema

from rewinddb.model.schemas import schema_violations
from rewinddb.model.schemas.row_schema import RowSchema
from rewinddb.model.schemas.schema_outline import pointer
from tests.model.schemas.kit import TIME, compiled


class Cat(BaseModel):
    kind: Literal["cat"]
    lives: int = Field(le=9)


class Dog(BaseModel):
    kind: Literal["dog", "wolf"]
    tricks: list[str] | None = None


class Address(BaseModel):
    street: str
    zip: str = Field("00000", pattern="^[0-9]{5}$")


class Box(BaseModel):
    number: int


class Owner(BaseModel):
    nick: str | None = Field(None, max_length=3)
    pets: list[Annotated[Cat | Dog, Field(discriminator="kind")]] | None = None
    favorite: Cat | Dog | None = None
    home: Address | Box | None = None
    since: datetime | None = None
    scores: dict[str, int | None] | None = None
    code: int | str | None = None


def problem(schema, row):
    return schema.problem(json.dumps(row).encode())


@pytest.mark.parametrize(
    ("row", "path", "rule", "message"),
    [
        ({"nick": "secret"}, "/nick", "/properties/nick/anyOf/0/maxLength", "longer than 3 characters"),
        ({"nick": 5}, "/nick", "/properties/nick/anyOf/0/type", 'not of type "string"'),
        ({"pets": [{"kind": "dog"}, {"kind": "cat", "lives": 10}]}, "/pets/1/lives", "/$defs/Cat/properties", "of 9"),
        ({"pets": [{"kind": "wolf", "tricks": ["a", 1]}]}, "/pets/0/tricks/1", "/$defs/Dog", 'type "string"'),
        ({"pets": [{"kind": "secret"}]}, "/pets/0/kind", "/properties/pets", 'one of "cat", "dog" or "wolf"'),
        ({"pets": [{"lives": 1}]}, "/pets/0", "/properties/pets", '"kind" is a required property'),
        ({"favorite": {"kind": "cat"}}, "/favorite", "/$defs/Cat/required", '"lives" is a required property'),
        ({"home": {"street": "a", "zip": "secret"}}, "/home/zip", "/$defs/Address/properties/zip/pattern", "No other"),
        ({"home": {"number": "secret"}}, "/home/number", "/$defs/Box", 'type "integer"'),
        ({"since": TIME}, "/since", "/properties/since/anyOf/0/type", "urn:reql:time"),
        ({"since": "2030-01-31T09:31:00"}, "/since", "/properties/since/anyOf/0/format", "needs a time zone"),
        ({"scores": {"a": None, "b/c": "secret"}}, "/scores/b~1c", "/properties/scores", 'type "integer"'),
        ({"code": []}, "/code", "/properties/code/anyOf", '"null", "number" or "string"'),
    ],
)
def test_violation_in_a_union_has_the_inner_path_and_rule(row, path, rule, message):
    found = problem(compiled(Owner.model_json_schema()), row)
    assert found.startswith(f"at `{path}` (rule `{rule}") and message in found and "secret" not in found


def random_schema(rng, depth):
    if depth == 0:
        return rng.choice(
            [True, False, {"$ref": "#/$defs/a b"}, {"const": 1}, {"enum": ["a", True, None]}, {"maxLength": 1}]
            + [{"type": name} for name in ("integer", "string", "null", "object", ["array", "boolean"])]
        )
    inner = partial(random_schema, rng, rng.randrange(depth))
    choices = [
        lambda: {rng.choice(["anyOf", "oneOf", "allOf"]): [inner() for _ in range(rng.randint(1, 3))]},
        lambda: {"oneOf": [{"properties": {"a": {"const": tag}, "b": inner()}} for tag in (1, True, "a")]},
        lambda: {"properties": {"a": inner(), "b": inner()}, "required": rng.sample("ab", rng.randrange(2))},
        lambda: {"patternProperties": {"^c": inner()}},
        lambda: {"prefixItems": [inner()]},
        lambda: {"if": inner(), rng.choice(["then", "else"]): inner()},
        lambda: {"contains": inner(), "maxContains": 1},
        lambda: {"dependentRequired": {"a": ["b"]}, "dependentSchemas": {"b": inner()}},
        lambda: {rng.choice(["items", "additionalProperties", "propertyNames", "not"]): inner()},
        lambda: {rng.choice(["unevaluatedItems", "unevaluatedProperties"]): inner()},
    ]
    return rng.choice(choices)() | rng.choice(choices)()


def random_value(rng, depth):
    kind = rng.randrange(3) if depth else 0
    if kind == 0:
        return rng.choice([None, True, 1, 1.0, 1.5, "a", "long"])
    names = rng.sample(["a", "b", "cc", "d"], rng.randrange(5))
    values = [random_value(rng, depth - 1) for _ in names]
    return values if kind == 1 else dict(zip(names, values, strict=True))


def leaves(errors):
    for error in errors:
        yield pointer(error.instance_path)
        for branch in getattr(error.kind, "context", None) or ():
            yield from leaves(branch)


@pytest.mark.parametrize("seed", range(10))
def test_descent_agrees_with_the_library(monkeypatch, seed):
    rng = random.Random(seed)
    monkeypatch.setattr(schema_violations, "CHUNK_VALUES", 2)
    for _ in range(20):
        schema = random_schema(rng, 3) | {"$defs": {"a b": {"minimum": 1.2}}}
        text = json.dumps(schema).replace("/a b", "/a%20b")
        root, library = RowSchema(text)._root, jsonschema_rs.Draft202012Validator(json.loads(text))
        for _ in range(15):
            value = random_value(rng, 3)
            found = root.explain(value, rng.choice([0, 1 << 30]))
            assert (found is None) == library.is_valid(value), (schema, value)
            if found:  # the library reports a field's name, and a tag, at their object
                paths = {pointer(found.path), pointer(found.path[:-1])}
                assert paths & set(leaves(library.iter_errors(value))), (schema, value)


def count_values(value):
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    return 1 + sum(map(count_values, inner))


EVENT = {"oneOf": [{"properties": {"kind": {"const": tag}, "n": {"type": "number"}}} for tag in range(10)]}
WRAPPERS = {
    "field": (lambda inner: {"properties": {"a": inner}}, lambda inner: {"a": inner}),
    "list": (lambda inner: {"items": inner}, lambda inner: [inner]),
    "map": (lambda inner: {"additionalProperties": inner}, lambda inner: {"a": inner}),
}


@pytest.mark.parametrize("name", WRAPPERS)
def test_large_value_is_validated_once_more_at_any_depth(monkeypatch, name):
    validated, new_validator = [], jsonschema_rs.Draft202012Validator

    class Counting:
        def __init__(self, schema, **options):
            self.inner, self.is_shallow = new_validator(schema, **options), list(schema) == ["type"]

        def is_valid(self, value):
            validated.append(1 if self.is_shallow else count_values(value))
            return self.inner.is_valid(value)

    monkeypatch.setattr(jsonschema_rs, "Draft202012Validator", Counting)
    wrap_schema, wrap_value = WRAPPERS[name]
    schema = reduce(lambda inner, _: wrap_schema({"anyOf": [inner, {"type": "null"}]}), range(6), {"items": EVENT})
    row = reduce(lambda inner, _: wrap_value(inner), range(6), [{"kind": 3, "n": 1}] * 3000 + [{"kind": 3, "n": ""}])
    assert "/3000/n` (rule" in problem(compiled(schema), row)
    assert sum(validated) < 2.2 * count_values(row)


def test_pydantic_rows_pass_except_for_the_documented_formats():
    text = WithJsonSchema({"type": "string"})
    for kind, passing, refused in [
        (datetime, datetime.fromisoformat("2030-01-31T09:30:00.5+01:00"), datetime.fromisoformat("2030-01-31T09:30")),
        (time, time.fromisoformat("09:30Z"), time(9, 30)),
        (timedelta, timedelta(minutes=5), timedelta(hours=1, seconds=5)),
        (date, date(2030, 1, 31), None),
    ]:

        class Plain(BaseModel):
            value: kind

        class AsText(BaseModel):
            value: Annotated[kind, text]

        def check(model, value):
            return compiled(model.model_json_schema()).problem(model(value=value).model_dump_json().encode())

        assert check(Plain, passing) is None
        if refused is not None:
            assert "/format`" in check(Plain, refused) and check(AsText, refused) is None
