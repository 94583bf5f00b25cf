"""Validates settings from a file and the command line, and builds frozen dataclasses from them.

An invalid key, type or value is rejected with its path, the value found and the values allowed. All errors are reported
together.
"""

import math
from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from functools import partial
from pathlib import Path
from types import UnionType
from typing import Any, Literal, Union, cast, get_args, get_origin, get_type_hints

from rewinddb.model.errors import BadSetting
from rewinddb.model.text.user_paths import VARIABLE, expand_home, has_variable
from rewinddb.operating_system.paths import exists

MAX_ROW_DEPTH = 8
_TYPE_NAMES = {bool: "true or false", str: "a string"}


def override(raw: Mapping[str, Any], path: str, value: Any) -> dict[str, Any]:
    """A copy of `raw` with the value at a dotted path replaced. Missing sections are created."""
    head, _, rest = path.partition(".")
    section = raw.get(head)
    changed = override(section if isinstance(section, Mapping) else {}, rest, value) if rest else value
    return {**raw, head: changed}


def build[T](cls: type[T], raw: Any) -> T:
    """An instance of the dataclass `cls` from nested mappings; raises BadSetting with every mistake found."""
    errors: list[str] = []
    built = _build_section(cls, raw, "", errors)
    if errors:
        raise BadSetting("\n".join(errors))
    return cast(T, built)


def _build_section(cls: type[Any], raw: Any, at: str, errors: list[str]) -> Any:
    if raw is None:
        raw = {}
    if not isinstance(raw, Mapping):
        errors.append(f"{at.rstrip('.')}: found {describe_value(raw)}; allowed: a section of settings")
        return None
    known = {field.name: field for field in fields(cls) if not field.metadata.get("is_internal")}
    kinds = get_type_hints(cls)
    values: dict[str, Any] = {}
    for key, value in raw.items():
        if key not in known:
            errors.append(f"{at}{key}: no such setting; valid settings here: {', '.join(sorted(known))}")
        elif get_origin(kinds[key]) is tuple:
            inner = get_args(kinds[key])[0]
            make = _parse_strings if inner is str else partial(_build_sections, inner)
            values[key] = make(value, f"{at}{key}", errors)
        elif is_dataclass(kinds[key]):
            values[key] = _build_section(cast(type[Any], kinds[key]), value, f"{at}{key}.", errors)
        else:
            wrong = _check_value(kinds[key], value, known[key].metadata) or _check_variables(value, known[key].metadata)
            if wrong:
                found = "a value that is not shown" if known[key].metadata.get("secret") else describe_value(value)
                errors.append(f"{at}{key}: found {found}; allowed: {wrong}")
            elif known[key].metadata.get("is_file"):
                try:
                    value = expand_home(value)
                except BadSetting as error:
                    errors.append(f"{at}{key}: {error}")
            values[key] = value
    return cls(**values) if not errors else None


def _build_sections(cls: type[Any], raw: Any, at: str, errors: list[str]) -> Any:
    if raw is None:
        raw = []
    if not isinstance(raw, list):
        errors.append(f"{at}: found {describe_value(raw)}; allowed: a list of sections")
        return None
    make = _parse_row if get_origin(cls) is dict else partial(_build_section, cls)
    return tuple(make(item, f"{at}[{number}].", errors) for number, item in enumerate(raw))


def _parse_row(raw: Any, at: str, errors: list[str]) -> Any:
    """Accepts a row of a system table. The table's own parser checks its fields."""
    if not isinstance(raw, dict):
        errors.append(f"{at.rstrip('.')}: found {describe_value(raw)}; allowed: a section of settings")
    elif not _is_json(raw, MAX_ROW_DEPTH):
        errors.append(f"{at.rstrip('.')}: found a key or value that JSON lacks, such as a date; put strings in quotes")
    return raw


def _is_json(value: Any, depth: int) -> bool:
    if isinstance(value, dict):
        return all(isinstance(key, str) for key in value) and _is_json(list(value.values()), depth)
    if isinstance(value, list):
        return depth > 0 and all(_is_json(item, depth - 1) for item in value)
    return math.isfinite(value) if isinstance(value, float) else isinstance(value, str | int | None)


def _parse_strings(raw: Any, at: str, errors: list[str]) -> tuple[str, ...]:
    """Parses a list of strings, or one comma-separated string."""
    parts = [part.strip() for part in raw.split(",")] if isinstance(raw, str) else [] if raw is None else raw
    if not isinstance(parts, list) or not all(isinstance(part, str) for part in parts):
        errors.append(f"{at}: found {describe_value(raw)}; allowed: a list of strings")
        return ()
    return tuple(filter(None, parts))


def _check_value(kind: Any, value: Any, limits: Mapping[str, Any]) -> str:
    """Describes the allowed values if `value` is invalid; otherwise returns an empty string."""
    if get_origin(kind) in (Union, UnionType):
        wrongs = [_check_value(one, value, limits) for one in get_args(kind)]
        return "" if "" in wrongs else " or ".join(wrongs)
    if get_origin(kind) is Literal:
        *others, last = get_args(kind)
        allowed = f"{', '.join(others)} or {last}" if others else last
        return "" if value in (*others, last) and isinstance(value, str) else allowed
    if kind is int:
        low, high = limits["low"], limits["high"]
        fits = type(value) is int and low <= value <= high
        return "" if fits else f"a whole number from {low} to {high}"
    if type(value) is not kind:
        return _TYPE_NAMES[kind]
    return "" if value or not limits.get("needed") else "a non-empty string"


def _check_variables(value: Any, limits: Mapping[str, Any]) -> str:
    """Describes the allowed values if `value` has an unexpanded variable; otherwise returns an empty string."""
    if not isinstance(value, str):
        return ""
    if limits.get("secret"):  # a secret may contain any characters
        is_open = VARIABLE.fullmatch(value) is not None
    elif limits.get("is_file"):
        is_open = has_variable(value) and not exists(Path(value))
    else:
        is_open = VARIABLE.search(value) is not None
    return "a value without variables, which the server does not expand" if is_open else ""


def describe_value(value: Any) -> str:
    kind = {bool: "", int: "", str: "the string ", float: "the number ", type(None): "nothing"}.get(type(value))
    if kind is None:
        return "a list" if isinstance(value, list) else "a section" if isinstance(value, dict) else f"{value}"
    if value is None:
        return kind
    return f"{kind}{str(value).lower() if isinstance(value, bool) else repr(value)}"
