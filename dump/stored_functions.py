"""Encodes and compares index functions and write hooks in the form in which system tables return them."""

from base64 import b64decode, b64encode
from collections.abc import Mapping
from typing import Any

from rewinddb.model.errors import UnfitArchive
from rewinddb.model.rethinkdb.function_blob import (
    FunctionBlob,
    decode_index_function,
    decode_write_hook,
    encode_index_function,
    encode_write_hook,
    from_func_term,
)
from rewinddb.model.values.pseudo_binary import binary_bytes


def binary_datum(data: str) -> dict[str, str]:
    """The ReQL value of a text in base64."""
    return {"$reql_type$": "BINARY", "data": data}


def index_blob(definition: Mapping[str, Any]) -> str:
    """An index of the catalog as `index_status` returns it, in base64."""
    blob = from_func_term(definition["function"], definition.get("multi", False), definition.get("geo", False))
    return b64encode(encode_index_function(blob)).decode()


def hook_blob(hook: Mapping[str, Any]) -> str:
    """A write hook of the catalog as `get_write_hook` returns it, in base64."""
    return b64encode(encode_write_hook(from_func_term(hook["function"]))).decode()


def is_same_index(one: dict[str, Any], other: dict[str, Any]) -> bool:
    """Whether two serialized index functions are equivalent, even if different versions wrote them."""
    if one == other:
        return True
    try:
        return _decoded_definition(one) == _decoded_definition(other)
    except UnfitArchive:  # unknown serialization version
        return False


def is_same_hook(one: str | None, other: str | None) -> bool:
    """Like `is_same_index`, for write hooks in base64."""
    if one is None or other is None or one == other:
        return one == other
    try:
        return decode_write_hook(b64decode(one)).func_term() == decode_write_hook(b64decode(other)).func_term()
    except UnfitArchive:
        return False


def _decoded_definition(function: dict[str, Any]) -> tuple[Any, bool, bool]:
    stored: FunctionBlob = decode_index_function(binary_bytes(function))
    return stored.func_term(), stored.multi, stored.geo
