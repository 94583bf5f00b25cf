"""Compiles a table's JSON Schema, and checks rows against it (docs/schemas.md).

Invariant: a schema reads no URL or file, and checks a row in time that is linear in the row's size.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any, Final
from urllib.parse import unquote

import msgspec
import orjson

from rewinddb.model.datum import PTYPE_KEY
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.suggestions import did_you_mean

MAX_BYTES: Final = 256 << 10
MAX_VALUES: Final = 10_000  # after references are expanded
MAX_DEPTH: Final = 64
PATTERN_BYTES: Final = 16 << 20  # of all compiled patterns, which bounds the time to compile them
MAX_SHOWN_CHARS: Final = 300

_decode_row: Final = msgspec.json.Decoder().decode  # faster than orjson on rows of text
_TYPE_REFERENCES: Final = {name.upper(): f"urn:reql:{name}" for name in ("time", "binary", "geometry")}
_DRAFTS: Final = ("draft/2020-12", "draft/2019-09", "draft-07", "draft-06")  # all are read as the first

# The keywords of draft 2020-12, by what their values hold.
_UNEVALUATED: Final = frozenset({"unevaluatedItems", "unevaluatedProperties"})
_ONE_SCHEMA: Final = _UNEVALUATED | {
    "additionalProperties", "contains", "contentSchema", "else", "if", "items", "not", "propertyNames", "then",
}  # fmt: skip
_SCHEMA_LISTS: Final = frozenset({"allOf", "anyOf", "oneOf", "prefixItems"})
_SCHEMA_MAPS: Final = frozenset({"$defs", "definitions", "dependentSchemas", "patternProperties", "properties"})
_KEYWORDS: Final = _ONE_SCHEMA | _SCHEMA_LISTS | _SCHEMA_MAPS | {
    "$comment", "$ref", "const", "contentEncoding", "contentMediaType", "default", "dependentRequired", "deprecated",
    "description", "discriminator", "enum", "examples", "exclusiveMaximum", "exclusiveMinimum", "format", "maxContains",
    "maximum", "maxItems", "maxLength", "maxProperties", "minContains", "minimum", "minItems", "minLength",
    "minProperties", "multipleOf", "pattern", "readOnly", "required", "title", "type", "uniqueItems", "writeOnly",
}  # fmt: skip


class RowSchema:
    """A compiled schema. Raises ReqlOpFailedError with the cause if the text is not an acceptable one."""

    def __init__(self, text: str) -> None:
        import jsonschema_rs  # takes 9 MB, which a server without schemas does not need

        self.text = text
        schema = _parse(text)
        outline = _Outline(schema)
        types = [
            (name, {"type": "object", "required": [PTYPE_KEY], "properties": {PTYPE_KEY: {"const": kind}}})
            for kind, name in _TYPE_REFERENCES.items()
        ]
        try:
            self._validator = jsonschema_rs.Draft202012Validator(
                schema,
                registry=jsonschema_rs.Registry(types),
                offline=True,
                pattern_options=jsonschema_rs.RegexOptions(size_limit=PATTERN_BYTES // max(1, len(outline.patterns))),
                validate_formats=True,
                mask="the value",
            )
        except jsonschema_rs.ValidationError as error:
            cause = _shorten(error.message)
            if '"regex"' in error.message:
                cause = "the pattern is invalid or too large, or has a lookaround or a backreference"
            raise _invalid(f"#{_pointer(error.instance_path)}", cause) from None
        except (ValueError, jsonschema_rs.ReferencingError) as error:
            raise _invalid("#", _shorten(str(error))) from None
        self._is_valid = self._validator.is_valid
        self._error_type = jsonschema_rs.ValidationError

    def problem(self, row: bytes) -> str | None:
        """Returns the path and the rule that a row violates, without its values. None if it matches."""
        try:
            if not self._is_valid(value := _decode_row(row)):
                self._validator.validate(value)
        except self._error_type as error:
            return _describe(error)
        except (ValueError, RecursionError):
            return "at `/`: the row is nested too deeply to be checked"
        return None

    def forbids_field(self, name: str) -> bool:
        """Whether no row can have a top-level field, because the schema leaves it out."""
        rules = {"additionalProperties"} if f'"{name}"' in self.text else {"additionalProperties", *_UNEVALUATED}
        return any(
            not error.instance_path and rules.intersection(error.schema_path[-1:])
            for error in self._validator.iter_errors({name: ""})
        )


compile_schema: Final = lru_cache(maxsize=4)(RowSchema)


def _describe(error: Any) -> str:
    path, place = error.instance_path, str(error.absolute_keyword_location)
    rule, message = f"rule `{_shorten(_pointer(error.schema_path))}`", _shorten(error.message)
    kind = error.instance.get(PTYPE_KEY) if isinstance(error.instance, dict) else None
    if place.startswith("urn:reql:"):
        name = place.partition("#")[0]
        path = [step for step in path if step != PTYPE_KEY]
        rule, message = f"rule `{name}`", f"the value is not a ReQL {name.rpartition(':')[2]}"
    elif isinstance(kind, str) and kind in _TYPE_REFERENCES:
        message += f'.  It is a ReQL {kind.lower()}, whose schema is {{"$ref": "{_TYPE_REFERENCES[kind]}"}}'
    return f"at `{_shorten(_pointer(path)) or '/'}` ({rule}): {message}"


def _pointer(path: Iterable[str | int]) -> str:
    return "".join(f"/{str(step).replace('~', '~0').replace('/', '~1')}" for step in path)


def _shorten(text: str) -> str:
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}..."


def _invalid(place: str, cause: str, hint: str = "") -> ReqlOpFailedError:
    return ReqlOpFailedError(f"Invalid schema at `{_shorten(place)}`: {cause}.  {hint}".rstrip())


def _parse(text: str) -> Any:
    """Returns the schema without `$schema` and `$id`, which would change the meaning of keywords and references."""
    if len(text) > MAX_BYTES or len(text.encode()) > MAX_BYTES:
        raise _invalid("#", f"it is larger than {MAX_BYTES:,} bytes")
    try:
        schema = orjson.loads(text)
    except orjson.JSONDecodeError as error:
        raise _invalid("#", f"it is not JSON: {error}") from None
    if not isinstance(schema, dict):
        raise _invalid("#", "it is not an object")
    schema.pop("$id", None)
    if "$schema" in schema:
        draft = str(schema.pop("$schema")).partition("://")[2].rstrip("#")
        if draft not in [f"json-schema.org/{name}/schema" for name in _DRAFTS]:
            raise _invalid("#/$schema", "this dialect is not supported", "Use JSON Schema 2020-12.")
    return schema


class _Outline:
    """Walks a schema through its references, and refuses what the library would ignore or take too long for.

    Attributes:
        patterns: The places of its regular expressions.
    """

    def __init__(self, root: Any) -> None:
        self.patterns: set[str] = set()
        self._root = root
        self._values = 0
        self._visit(root, "#", (), 1)

    def _visit(self, schema: Any, place: str, enclosing: tuple[int, ...], weight: int) -> None:
        """`weight` is how often the library may evaluate this part."""
        if id(schema) in enclosing:
            raise _invalid(place, "it is recursive", "Describe a fixed number of levels.")
        if len(enclosing) > MAX_DEPTH:
            raise _invalid(place, f"it is nested more than {MAX_DEPTH} levels deep")
        if not isinstance(schema, dict):
            self._count(schema, weight)  # the library checks the types of values
            return
        self._count(None, weight)
        if not _UNEVALUATED.isdisjoint(schema):
            weight *= 3
        for keyword, value in schema.items():
            if keyword not in _KEYWORDS and not keyword.startswith("x-"):
                hint = did_you_mean(keyword, sorted(_KEYWORDS)) or "Keywords of your own must begin with `x-`."
                raise _invalid(place, f"`{_shorten(keyword)}` is not a supported keyword", hint)
            parts = list(self._parts(keyword, value, f"{place}/{keyword}"))
            if keyword in ("pattern", "patternProperties"):
                self.patterns.update(dict(parts) or [place])
            for inner_place, part in parts:
                self._visit(part, inner_place, (*enclosing, id(schema)), weight)
            if not parts:
                self._count(value, weight)

    def _parts(self, keyword: str, value: Any, place: str) -> Iterator[tuple[str, Any]]:
        """Yields the schemas in or behind a keyword's value, with their places."""
        if keyword in _ONE_SCHEMA:
            yield place, value
        elif keyword in _SCHEMA_LISTS and isinstance(value, list):
            yield from ((f"{place}/{at}", part) for at, part in enumerate(value))
        elif keyword in _SCHEMA_MAPS and isinstance(value, dict):
            yield from ((place + _pointer([name]), part) for name, part in value.items())
        elif keyword == "$ref" and value not in _TYPE_REFERENCES.values():
            yield value, self._resolve(str(value), place)

    def _resolve(self, reference: str, place: str) -> Any:
        start, *steps = unquote(reference).split("/")
        if start != "#" or not reference.startswith("#"):
            allowed = ", ".join(f"`{name}`" for name in _TYPE_REFERENCES.values())
            raise _invalid(place, f"a reference must begin with `#/`, or be one of {allowed}")
        target = self._root
        try:
            for step in steps:
                target = target[int(step) if isinstance(target, list) else step.replace("~1", "/").replace("~0", "~")]
                if isinstance(target, dict) and isinstance(target.get("$id"), str):  # it would redirect references
                    raise _invalid(reference, "`$id` is supported only at the top")
        except (LookupError, TypeError, ValueError):
            raise _invalid(place, f"`{_shorten(reference)}` does not exist") from None
        return target

    def _count(self, value: Any, weight: int) -> None:
        pending = [value]
        while pending:
            value = pending.pop()
            pending += value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
            self._values += weight
            if self._values > MAX_VALUES:
                raise _invalid("#", f"it has more than {MAX_VALUES:,} values once its references are expanded")
