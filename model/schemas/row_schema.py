"""Compiles a table's JSON Schema, and checks rows against it (docs/schemas.md).

Invariant: a schema reads no URL or file, and checks a row in time that is linear in the row's size.
"""

from functools import lru_cache, partial
from typing import Any, Final

import msgspec

from rewinddb.model.schemas.schema_hints import outdated_form_hint
from rewinddb.model.schemas.schema_outline import (
    TYPE_REFERENCES,
    TYPE_SCHEMAS,
    UNEVALUATED,
    Outline,
    invalid_schema,
    parse_schema,
    pointer,
    shorten,
)
from rewinddb.model.schemas.schema_violations import ROOT_URI, Subschema, Violation
from rewinddb.model.values.datum import PTYPE_KEY

PATTERN_BYTES: Final = 16 << 20  # of all compiled patterns, which bounds the time to compile them

_decode_row: Final = msgspec.json.Decoder().decode  # faster than orjson on rows of text


class RowSchema:
    """A compiled schema. Raises ReqlOpFailedError with the cause if the text is not an acceptable one."""

    def __init__(self, text: str) -> None:
        import jsonschema_rs  # takes 9 MB, which a server without schemas does not need

        self.text = text
        schema = parse_schema(text)
        outline = Outline(schema)
        new_validator = partial(
            jsonschema_rs.Draft202012Validator,
            offline=True,
            pattern_options=jsonschema_rs.RegexOptions(size_limit=PATTERN_BYTES // max(1, len(outline.patterns))),
            validate_formats=True,
            mask="the value",
        )
        try:
            self._validator = new_validator(schema, registry=jsonschema_rs.Registry(TYPE_SCHEMAS.items()))
            registry = jsonschema_rs.Registry([*TYPE_SCHEMAS.items(), (ROOT_URI, schema)])
        except jsonschema_rs.ValidationError as error:
            cause = shorten(error.message)
            if '"regex"' in error.message:
                cause = "the pattern is invalid or too large, or has a lookaround or a backreference"
            hint = outdated_form_hint(str(error.instance_path[-1]), error.instance) if error.instance_path else ""
            raise invalid_schema(f"#{pointer(error.instance_path)}", cause, hint) from None
        except (ValueError, jsonschema_rs.ReferencingError) as error:
            raise invalid_schema("#", shorten(str(error))) from None
        self._is_valid = self._validator.is_valid
        self._root = Subschema(schema, lambda part: new_validator(part, registry=registry).is_valid)

    def problem(self, row: bytes) -> str | None:
        """Returns the path and the rule that a row violates, without its values. None if it matches."""
        try:
            if self._is_valid(value := _decode_row(row)):
                return None
            violation = self._root.explain(value, len(row))
        except ValueError, RecursionError:
            return "at `/`: the row is nested too deeply to be checked"
        return "at `/`: the row does not match the schema" if violation is None else _describe(violation)

    def forbids_field(self, name: str) -> bool:
        """Whether no row can have a top-level field, because the schema leaves it out."""
        rules = {"additionalProperties"} if f'"{name}"' in self.text else {"additionalProperties", *UNEVALUATED}
        return any(
            not error.instance_path and rules.intersection(error.schema_path[-1:])
            for error in self._validator.iter_errors({name: ""})
        )


compile_schema: Final = lru_cache(maxsize=4)(RowSchema)


def _describe(violation: Violation) -> str:
    path, rule, message, value = violation
    kind: Any = value.get(PTYPE_KEY) if isinstance(value, dict) else None
    message = shorten(message)
    if isinstance(kind, str) and kind in TYPE_REFERENCES:
        message += f'.  It is a ReQL {kind.lower()}, whose schema is {{"$ref": "{TYPE_REFERENCES[kind]}"}}'
    return f"at `{shorten(pointer(path)) or '/'}` (rule `{shorten(rule)}`): {message}"
