"""Hints for the keywords that a JSON Schema is refused for.

Invariant: following a hint keeps the rule. A similar keyword usually means something else, and would check nothing in
its place, so one is suggested only for a typing error.
"""

from collections.abc import Iterable
from typing import Any, Final

from rewinddb.model.text.suggestions import MAX_LENGTH, did_you_mean

MIN_SIMILARITY: Final = 0.85
MIN_LENGTH: Final = 4  # of a keyword that is suggested for more than a change of case

_TUPLE: Final = "List the schemas of a tuple in `prefixItems`, and give `items` the schema of any further elements."
_REFERENCE: Final = 'Refer to a part by its path, as in {"$ref": "#/$defs/NAME"}, without recursion.'
_REMEDIES: Final = {
    "$jsonSchema": "This is MongoDB's wrapper: use the object inside it as the schema.",
    "bsonType": (
        'Use `type`, with "integer" for int and long, "number" for double and decimal, and "boolean" for bool. For '
        'date and binData, use {"$ref": "urn:reql:time"} and {"$ref": "urn:reql:binary"}.'
    ),
    "nullable": (
        'To allow null, add it to `type`, as in ["string", "null"], or use `anyOf` with {"type": "null"}. To forbid '
        "it, `type` suffices."
    ),
    "additionalItems": _TUPLE,
    "dependencies": "Move its lists of names to `dependentRequired`, and its schemas to `dependentSchemas`.",
    "unique": "For values that no two rows share, use a unique index. For the items of an array, use `uniqueItems`.",
    "optional": "A field is optional unless its object lists it in `required`.",
    **dict.fromkeys(("$anchor", "$dynamicAnchor", "$dynamicRef", "$recursiveAnchor", "$recursiveRef"), _REFERENCE),
    "$id": _REFERENCE,
    "$schema": "It is allowed only at the top. Remove it here.",
    "example": "Use `examples`, with a list.",
}


def keyword_hint(keyword: str, value: Any, known: Iterable[str]) -> str:
    """Returns what to write in place of an unknown keyword."""
    if keyword in _REMEDIES:
        return _REMEDIES[keyword]
    if suggestion := did_you_mean(keyword, sorted(one for one in known if _is_mistyped(keyword, one))):
        return suggestion
    field = "If it is a field, describe it under `properties`. " if isinstance(value, dict) else ""
    return (
        f"{field}If it is a rule, write it with the keywords of JSON Schema 2020-12. If it is only a note, begin its "
        "name with `x-`; such keywords check nothing."
    )


def outdated_form_hint(keyword: str, value: Any) -> str:
    """Returns how draft 2020-12 writes a keyword's value, or "" unless it has the form of an earlier draft."""
    if keyword == "items" and isinstance(value, list):
        return _TUPLE
    if keyword in ("exclusiveMinimum", "exclusiveMaximum") and isinstance(value, bool):
        return f"Give `{keyword}` the limit itself, in place of `{keyword.removeprefix('exclusive').lower()}`."
    if keyword == "required" and isinstance(value, bool):
        return "List the names of the required fields in `required` of their object."
    return ""


def _is_mistyped(given: str, keyword: str) -> bool:
    from difflib import SequenceMatcher

    if len(given) > MAX_LENGTH:
        return False
    given, keyword = ("".join(filter(str.isalpha, one)).lower() for one in (given, keyword))
    if sorted(given) == sorted(keyword):
        return True
    return len(keyword) >= MIN_LENGTH and SequenceMatcher(None, given, keyword).ratio() >= MIN_SIMILARITY
