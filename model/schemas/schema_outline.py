"""Parses a table's JSON Schema, and refuses what the library would ignore or take too long for."""

from collections.abc import Iterable, Iterator
from typing import Any, Final
from urllib.parse import unquote

import orjson

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.schemas.schema_hints import keyword_hint
from rewinddb.model.values.datum import PTYPE_KEY

MAX_BYTES: Final = 256 << 10
MAX_VALUES: Final = 10_000  # after references are expanded
MAX_DEPTH: Final = 64
MAX_SHOWN_CHARS: Final = 300

Path = tuple[str | int, ...]

TYPE_REFERENCES: Final = {name.upper(): f"urn:reql:{name}" for name in ("time", "binary", "geometry")}
TYPE_SCHEMAS: Final[dict[str, Any]] = {
    name: {"type": "object", "required": [PTYPE_KEY], "properties": {PTYPE_KEY: {"const": kind}}}
    for kind, name in TYPE_REFERENCES.items()
}
_DRAFTS: Final = ("draft/2020-12", "draft/2019-09", "draft-07", "draft-06")  # all are read as the first

# The keywords of draft 2020-12, by what their values hold.
UNEVALUATED: Final = frozenset({"unevaluatedItems", "unevaluatedProperties"})
_ONE_SCHEMA: Final = UNEVALUATED | {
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


def pointer(path: Iterable[str | int]) -> str:
    return "".join(f"/{str(step).replace('~', '~0').replace('/', '~1')}" for step in path)


def shorten(text: str) -> str:
    return text if len(text) <= MAX_SHOWN_CHARS else f"{text[:MAX_SHOWN_CHARS]}..."


def invalid_schema(place: str, cause: str, hint: str = "") -> ReqlOpFailedError:
    return ReqlOpFailedError(f"Invalid schema at `{shorten(place)}`: {cause}.  {hint}".rstrip())


def parse_schema(text: str) -> Any:
    """Returns the schema without `$schema` and `$id`, which would change the meaning of keywords and references."""
    if len(text) > MAX_BYTES or len(text.encode()) > MAX_BYTES:
        raise invalid_schema("#", f"it is larger than {MAX_BYTES:,} bytes")
    try:
        schema = orjson.loads(text)
    except orjson.JSONDecodeError as error:
        raise invalid_schema("#", f"it is not JSON: {error}") from None
    if not isinstance(schema, dict):
        raise invalid_schema("#", "it is not an object")
    schema.pop("$id", None)
    if "$schema" in schema:
        draft = str(schema.pop("$schema")).partition("://")[2].rstrip("#")
        if draft not in [f"json-schema.org/{name}/schema" for name in _DRAFTS]:
            raise invalid_schema("#/$schema", "this dialect is not supported", "Use JSON Schema 2020-12.")
    return schema


def resolve(root: Any, reference: str) -> tuple[Path, Any]:
    """Returns the place and the target of a reference that begins with `#`.

    Raises LookupError, TypeError or ValueError if it has none.
    """
    place: list[str | int] = []
    for step in unquote(reference).split("/")[1:]:
        place.append(int(step) if isinstance(root, list) else step.replace("~1", "/").replace("~0", "~"))
        root = root[place[-1]]
        if isinstance(root, dict) and isinstance(root.get("$id"), str):  # it would redirect references
            raise invalid_schema(reference, "`$id` is supported only at the top")
    return tuple(place), root


class Outline:
    """Walks a schema through its references. Raises ReqlOpFailedError if it is not acceptable.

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
            raise invalid_schema(place, "it is recursive", "Describe a fixed number of levels.")
        if len(enclosing) > MAX_DEPTH:
            raise invalid_schema(place, f"it is nested more than {MAX_DEPTH} levels deep")
        if not isinstance(schema, dict):
            self._count(schema, weight)  # the library checks the types of values
            return
        self._count(None, weight)
        if not UNEVALUATED.isdisjoint(schema):
            weight *= 3
        for keyword, value in schema.items():
            if keyword not in _KEYWORDS and not keyword.startswith("x-"):
                hint = keyword_hint(keyword, value, _KEYWORDS)
                raise invalid_schema(place, f"`{shorten(keyword)}` is not a supported keyword", hint)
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
            yield from ((place + pointer([name]), part) for name, part in value.items())
        elif keyword == "$ref" and value not in TYPE_REFERENCES.values():
            yield value, self._resolve(str(value), place)

    def _resolve(self, reference: str, place: str) -> Any:
        if unquote(reference).partition("/")[0] != "#" or not reference.startswith("#"):
            allowed = ", ".join(f"`{name}`" for name in TYPE_REFERENCES.values())
            raise invalid_schema(place, f"a reference must begin with `#/`, or be one of {allowed}")
        try:
            return resolve(self._root, reference)[1]
        except LookupError, TypeError, ValueError:
            raise invalid_schema(place, f"`{shorten(reference)}` does not exist") from None

    def _count(self, value: Any, weight: int) -> None:
        pending = [value]
        while pending:
            value = pending.pop()
            pending += value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
            self._values += weight
            if self._values > MAX_VALUES:
                raise invalid_schema("#", f"it has more than {MAX_VALUES:,} values once its references are expanded")
