"""A value is stored exactly, or refused."""

import json
from dataclasses import dataclass, make_dataclass
from datetime import datetime

import numpy as np
import pydantic
import pytest
from rethinkdb import ast, errors, r

from rewinddb import Client
from rewinddb.client.requests import Request
from rewinddb.client.values import NATIVE_FORMATS, as_type, decode_response


@dataclass
class Box:
    content: object


class Owner(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    first_name: str = pydantic.Field(alias="firstName")
    site: pydantic.HttpUrl
    scores: dict[int, float]


@dataclass
class Shop:
    owner: Owner


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


def sent(value):
    return json.loads(Request(Client()._session, r.expr(value), {}).text(1))[1]


@pytest.mark.parametrize("wrap", [lambda value: value, lambda value: {"a": [value]}, Box])
@pytest.mark.parametrize(
    "value",
    [
        2**53 + 1,
        -(2**64),
        float("nan"),
        float("inf"),
        np.float64("nan"),
        datetime(2026, 3, 1),
        "\ud800",
        object(),
        1j,
        Login(password="hunter2"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_inexact_value_is_refused(value, wrap):
    with pytest.raises(errors.ReqlDriverCompileError):
        sent(wrap(value))


def test_keys_of_a_dict_must_be_strings():
    with pytest.raises(errors.ReqlDriverCompileError, match="keys must be strings"):
        sent({"a": {1: 2}})


def test_largest_exact_numbers_and_subclasses_pass():
    assert sent({"a": -(2**53), "b": 1e300, "c": np.float64(0.1)}) == {"a": -(2**53), "b": 1e300, "c": 0.1}
    assert sent(bytearray(b"a")) == sent(b"a")


def test_pydantic_model_inside_a_dataclass_uses_its_aliases_and_types():
    shop = Shop(Owner(firstName="Ann", site="https://example.org/", scores={1: 2.0}))
    stored = {"owner": {"firstName": "Ann", "site": "https://example.org/", "scores": {"1": 2}}}
    assert sent(shop) == stored
    assert as_type(stored, Shop) == shop


def test_private_field_of_a_dataclass_is_stored():
    assert sent(make_dataclass("Row", ["_id"])(1)) == {"_id": 1}


def test_time_that_python_cannot_hold_is_an_error_of_the_driver():
    with pytest.raises(errors.ReqlDriverError, match="time_format"):
        decode_response(b'{"r":[{"$reql_type$":"TIME","epoch_time":1e12,"timezone":"+00:00"}]}', NATIVE_FORMATS)


def test_connection_of_the_driver_refuses_a_pydantic_model():
    with pytest.raises(TypeError, match="Login"):
        ast.ReQLEncoder().encode(r.table("t").insert(Login(password="")))
