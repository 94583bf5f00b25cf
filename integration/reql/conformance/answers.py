"""Turns what a server answered into plain JSON data, and compares such answers.

An answer is {"value": ...}, {"items": [...]} for a stream, {"cursor": notes} for a
stream kept open, or {"error": class, "message": ..., "frames": [...]}.
"""

import json
import math
import re

from rethinkdb import ast, errors, net

FORMATS = {"time_format": "raw", "binary_format": "raw", "group_format": "raw"}
_RANDOM_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}")
_VERSION = re.compile(r"rethinkdb \d+\.\d+[^\s\"]*( \([^)]*\))?")


class WireDecoder(ast.ReQLDecoder):
    """Keeps the last response as it came over the wire, with the notes that the driver drops."""

    last: dict = {}

    def decode(self, text, *args):
        response = super().decode(text, *args)
        if isinstance(response, dict) and "t" in response:
            WireDecoder.last = response
        return response


def is_from_server(error: errors.ReqlError) -> bool:
    """Whether a server answered with this error, rather than the driver raising it by itself."""
    server_errors = (errors.ReqlRuntimeError, errors.ReqlServerCompileError)
    return isinstance(error, server_errors) or error.frames is not None


def from_error(error: Exception) -> dict:
    answer = {"error": type(error).__name__, "message": str(getattr(error, "message", error))}
    if getattr(error, "frames", None) is not None:
        answer["frames"] = list(error.frames)
    return answer


def from_cursor(cursor: net.Cursor) -> dict:
    """Reads a stream to its end."""
    return {"items": list(cursor)}


def from_open_cursor() -> dict:
    """For a cursor that has just been opened."""
    return {"cursor": sorted(WireDecoder.last.get("n") or [])}


def from_value(value) -> dict:
    if isinstance(value, list):
        value = [{"timeout": True} if isinstance(item, errors.ReqlTimeoutError) else item for item in value]
    return {"value": value}


def normalize(data, names: dict):
    """Replaces what may differ between servers: random UUIDs, versions, the given names, line breaks in base64."""
    if isinstance(data, dict) and data.get("$reql_type$") == "BINARY" and isinstance(data.get("data"), str):
        return {**data, "data": "".join(data["data"].split())}
    if isinstance(data, dict):
        return {normalize(key, names): normalize(value, names) for key, value in data.items()}
    if isinstance(data, list):
        return [normalize(item, names) for item in data]
    if isinstance(data, str):
        for name, stand_in in names.items():
            data = data.replace(name, stand_in)
        data = _VERSION.sub("<version>", data)
        return _RANDOM_UUID.sub("<uuid>", data)
    return data


def shape(value):
    """The types in a value."""
    if isinstance(value, dict):
        if "$reql_type$" in value:
            return f"PTYPE<{value['$reql_type$']}>"
        return {key: shape(item) for key, item in value.items()}
    if isinstance(value, list):
        return sorted_by_json({json.dumps(shape(item), sort_keys=True) for item in value})
    return {bool: "BOOL", int: "NUMBER", float: "NUMBER", str: "STRING", type(None): "NULL"}[type(value)]


def unordered(value):
    """Takes the order of rows out of results, out of a write's answer or out of groups."""
    if isinstance(value, list):
        return sorted_by_json(value)
    if isinstance(value, dict) and value.get("$reql_type$") == "GROUPED_DATA":
        return {**value, "data": [[group, unordered(items)] for group, items in value["data"]]}
    if isinstance(value, dict):
        changes = {"changes": unordered(value["changes"])} if "changes" in value else {}
        error = {"first_error": first_line(value["first_error"])} if "first_error" in value else {}
        return {**value, **changes, **error}
    return value


def first_line(message: str) -> str:
    return message.partition("\n")[0]


def sorted_by_json(items) -> list:
    return sorted(items, key=lambda item: json.dumps(item, sort_keys=True))


def prepare(answer: dict, directives: dict) -> dict:
    """What is recorded of an answer under a case's directives."""
    if "bag" in directives and "message" in answer:
        answer = {**answer, "message": first_line(answer["message"])}
    for change, name in ((unordered, "bag"), (shape, "type")):
        if name in directives:
            answer = {kind: change(value) if kind in ("value", "items") else value for kind, value in answer.items()}
    return answer


def difference(expected, actual, approximate: bool, path: str = "") -> str:
    """Describes the first difference between two answers, or returns ""."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key in [*expected, *(key for key in actual if key not in expected)]:
            if key not in actual:
                return f"missing {path}.{key}, expected {_show(expected[key])}"
            if key not in expected:
                return f"unexpected {path}.{key}: {_show(actual[key])}"
            if found := difference(expected[key], actual[key], approximate, f"{path}.{key}"):
                return found
        return ""
    if isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        pairs = enumerate(zip(expected, actual, strict=True))
        return next(filter(None, (difference(*pair, approximate, f"{path}[{i}]") for i, pair in pairs)), "")
    if approximate and all(type(number) in (int, float) for number in (expected, actual)):
        same = math.isclose(expected, actual, rel_tol=1e-9, abs_tol=1e-9)
    else:
        same = type(expected) is type(actual) and expected == actual
    return "" if same else f"at {path or 'top'}: expected {_show(expected)}, got {_show(actual)}"


def _show(value, limit: int = 300) -> str:
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= limit else text[:limit] + "..."
