"""Finds the first rule of a JSON Schema that a value violates, at about the cost of validating it.

The library's own errors copy the value, and below `anyOf` it builds one for every element and alternative. So this
module descends through the schema itself, and only asks the library whether a value is valid. A large value is
taken apart without asking, which would otherwise validate it again at every level.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import islice
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import msgspec

from rewinddb.model.schemas.schema_outline import TYPE_SCHEMAS, Path, pointer, resolve
from rewinddb.model.values.datum import PTYPE_KEY

ROOT_URI: Final = "urn:rewinddb:schema"
LARGE_BYTES: Final = 16 << 10
CHUNK_VALUES: Final = 256  # elements or fields that are validated together
MAX_SHOWN_CHOICES: Final = 10

IsValid = Callable[[Any], bool]

_MESSAGES: Final = {  # of the keywords that have no subschemas
    "type": "the value is not of type {}",
    "const": "{} was expected",
    "enum": "the value is not one of {}",
    "minimum": "the value is less than the minimum of {}",
    "maximum": "the value is greater than the maximum of {}",
    "exclusiveMinimum": "the value is less than or equal to the minimum of {}",
    "exclusiveMaximum": "the value is greater than or equal to the maximum of {}",
    "multipleOf": "the value is not a multiple of {}",
    "minLength": "the value is shorter than {} character{s}",
    "maxLength": "the value is longer than {} character{s}",
    "format": "the value is not a {}",
    "pattern": "the value does not match {}",
    "minItems": "the value has less than {} item{s}",
    "maxItems": "the value has more than {} item{s}",
    "uniqueItems": "the value has non-unique elements",
    "minProperties": "the value has less than {} field{s}",
    "maxProperties": "the value has more than {} field{s}",
}
_NO_VALUE: Final = "the schema allows no value here"
_FORMAT_HINTS: Final = {
    "date-time": "It needs a time zone, as in 2030-01-31T09:30:00Z",
    "time": "It needs a time zone, as in 09:30:00Z",
    "duration": "It has no sign or fraction, and omits no unit between two others, as in PT1H0M5S",
    "email": "For addresses that are not ASCII, use the format `idn-email`",
}
_TYPES: Final[dict[type, str]] = {dict: "object", list: "array", str: "string", bool: "boolean", type(None): "null"}
_ALL_TYPES: Final = frozenset({*_TYPES.values(), "number"})


class Violation(NamedTuple):
    """`path` leads to `value` in the row, and `rule` is a place in the schema. The message shows no value."""

    path: Path
    rule: str
    message: str
    value: Any = None

    def below(self, step: str | int) -> Violation:
        return self._replace(path=(step, *self.path))


class Subschema:
    """The part of `root` at `place`. Its validators are compiled when they are first needed.

    Args:
        compile_: compiles a schema, which may refer to `root` as ROOT_URI.
    """

    def __init__(self, root: Any, compile_: Callable[[Any], IsValid], place: Path = ()) -> None:
        self._root = root
        self._compile = compile_
        self._place = place
        self._parts: dict[Path, Subschema] = {}
        self._checks: dict[str, IsValid] = {}
        for step in place:
            root = root[step]
        self._is_false = root is False
        self._rules: dict[str, Any] = root if isinstance(root, dict) else {}
        self._reference = {"$ref": f"{ROOT_URI}#{quote(pointer(place))}"}

    def explain(self, value: Any, size: int) -> Violation | None:
        """Returns None if the value is valid. `size` is an estimate of its bytes."""
        return next(filter(None, self._violations(value, size)), None)

    def _check(self, value: Any, size: int) -> Violation | None:
        """Like `explain`, for a value that is probably valid."""
        if not isinstance(value, (dict, list)):
            size = len(value) if isinstance(value, str) else 0
        return None if size < LARGE_BYTES and self._is_valid(value) else self.explain(value, size)

    def _violations(self, value: Any, size: int) -> Iterator[Violation | None]:
        rules = self._rules
        if self._is_false:
            yield Violation((), pointer(self._place), _NO_VALUE)
        for keyword in self._plain_keywords:
            if not self._passes(keyword, value):
                yield self._violation(keyword, _message(keyword, rules[keyword], value), value)
        if (name := rules.get("$ref")) in TYPE_SCHEMAS and not self._passes("$ref", value):
            yield Violation((), name, f"the value is not a ReQL {name.rpartition(':')[2]}")
        if isinstance(value, dict):
            yield from self._in_object(value, size)
        elif isinstance(value, list):
            yield from self._in_array(value, size)
        yield from (part.explain(value, size) for part in self._conjuncts)
        yield from (self._in_union(keyword, value, size) for keyword in ("anyOf", "oneOf") if keyword in rules)
        if "if" in rules and (branch := "then" if self._part("if")._is_valid(value) else "else") in rules:
            yield self._part(branch).explain(value, size)
        if "not" in rules and self._part("not")._is_valid(value):
            yield self._violation("not", "the value matches a schema that it must not match", value)
        keyword = "unevaluatedProperties" if isinstance(value, dict) else "unevaluatedItems"
        if keyword in rules and not self._is_valid(value):  # by elimination
            yield self._unevaluated(keyword, value)

    # -- objects and arrays

    def _in_object(self, value: dict[str, Any], size: int) -> Iterator[Violation | None]:
        rules = self._rules
        dependent = (
            name for key, names in rules.get("dependentRequired", {}).items() if key in value for name in names
        )
        for keyword, names in (("required", rules.get("required", ())), ("dependentRequired", dependent)):
            for name in (name for name in names if name not in value):
                yield self._violation(keyword, f"{_text(name)} is a required property", value)
        for name in rules.get("properties", ()):
            if name in value and (found := self._part("properties", name)._check(value[name], size)):
                yield found.below(name)
        if not rules.keys().isdisjoint(("additionalProperties", "patternProperties", "propertyNames")):
            yield from (
                self._in_field(name, value, field_size)
                for name, field_size in _suspects(
                    value, value, size, lambda names: self._are_valid_fields({name: value[name] for name in names})
                )
            )
        for name in rules.get("dependentSchemas", ()):
            yield self._part("dependentSchemas", name).explain(value, size) if name in value else None

    def _in_field(self, name: str, value: dict[str, Any], size: int) -> Violation | None:
        """Applies the rules for fields that the schema does not list by name."""
        rules = self._rules
        if "propertyNames" in rules and (found := self._part("propertyNames")._check(name, 0)):
            return found._replace(message=found.message.replace("the value", "the field's name", 1)).below(name)
        parts = [self._part("patternProperties", one) for one, matches in self._name_patterns if matches(name)]
        if not parts and name not in rules.get("properties", ()) and "additionalProperties" in rules:
            if rules["additionalProperties"] is False:
                message = f"Additional properties are not allowed ('{name}' was unexpected)"
                return self._violation("additionalProperties", message, value)
            parts = [self._part("additionalProperties")]
        found = next(filter(None, (part.explain(value[name], size) for part in parts)), None)
        return found and found.below(name)

    def _in_array(self, value: list[Any], size: int) -> Iterator[Violation | None]:
        rules = self._rules
        first = len(rules.get("prefixItems", ()))
        for at, element in enumerate(value[:first]):
            if found := self._part("prefixItems", at)._check(element, size):
                yield found.below(at)
        if isinstance(rules.get("items"), (dict, bool)):  # below an `x-` keyword, the library also accepts a list
            items, rest = self._part("items"), range(first, len(value))
            for at, item_size in _suspects(
                value, rest, size, lambda ats: items._are_valid(value[ats[0] : ats[-1] + 1])
            ):
                yield (found := items.explain(value[at], item_size)) and found.below(at)
        if "contains" in rules and not self._contains_enough(value):
            count = f"at least {rules.get('minContains', 1)}"
            count += f" and at most {rules['maxContains']}" if "maxContains" in rules else ""
            yield self._violation("contains", f"{count} of the items must match this schema", value)

    def _unevaluated(self, keyword: str, value: Any) -> Violation:
        """A field that no part of the schema describes is named. Others depend on the parts that the value matches."""
        message = f"Unevaluated {'properties' if isinstance(value, dict) else 'items'} are not allowed"
        if isinstance(value, dict) and self._rules[keyword] is False:
            parts = list(self._in_place())
            known = {name for part in parts for name in part._rules.get("properties", ())}
            if not any(part._name_patterns for part in parts):
                message += next((f" ('{name}' was unexpected)" for name in value if name not in known), "")
        return self._violation(keyword, message, value)

    # -- unions

    def _in_union(self, keyword: str, value: Any, size: int) -> Violation | None:
        """Explains only the alternatives that the value's type and tag leave."""
        branches = self._list(keyword)
        fitting = [one for one in branches if _TYPES.get(type(value), "number") in one._types]
        if not fitting:
            fitting = [one for one in branches if one._types != {"null"}]
            if len(fitting) != 1:
                types = sorted({name for one in branches for name in one._types})
                return self._violation(keyword, _message("type", types, value), value)
        if len(fitting) > 1 and isinstance(value, dict) and (tag := self._tag_field(keyword)) is not None:
            choices = {one: one._tags[tag] for one in fitting}
            if tag not in value:
                if all(tag in one._required for one in fitting):
                    return self._violation(keyword, f"{_text(tag)} is a required property", value)
            elif not (fitting := [one for one in fitting if value[tag] in choices[one]]):
                allowed = [choice for some in choices.values() for choice in some]
                return self._violation(keyword, _message("enum", allowed, None), value[tag]).below(tag)
        if len(fitting) == 1:
            return fitting[0].explain(value, size)
        failures, matches = [], 0
        for one in fitting:
            if found := one._check(value, size):
                fields = sum(name in value for name in one._fields) if isinstance(value, dict) else 0
                failures.append(((fields, len(found.path)), found))
            elif keyword == "anyOf":
                return None
            elif (matches := matches + 1) > 1:
                return self._violation(keyword, "the value is valid under more than one of the alternatives", value)
        if matches:
            return None
        _, closest = max(failures, key=lambda failure: failure[0])
        note = ".  No other alternative matches either"
        return closest._replace(message=closest.message.removesuffix(note) + note)

    def _tag_field(self, keyword: str) -> str | None:
        """Returns the field whose constants distinguish the most alternatives for objects, if any does."""
        tags = [one._tags for one in self._list(keyword) if "object" in one._types]
        variety = {
            name: len({_text(one[name]) for one in tags}) for name in tags[0] if all(name in one for one in tags)
        }
        return max((name for name in variety if variety[name] > 1), key=variety.__getitem__, default=None)

    @cached_property
    def _types(self) -> frozenset[str]:
        """The JSON types that a valid value may have. Integers count as numbers."""
        rules, types = self._rules, frozenset() if self._is_false else _ALL_TYPES
        if "type" in rules:
            named = [rules["type"]] if isinstance(rules["type"], str) else rules["type"]
            types &= {"number" if name == "integer" else name for name in named}
        if (constants := self._constants) is not None:
            types &= {_TYPES.get(type(one), "number") for one in constants}
        if rules.get("$ref") in TYPE_SCHEMAS:
            types &= {"object"}
        for union in filter(None, map(self._list, ("anyOf", "oneOf"))):
            types &= {name for one in union for name in one._types}
        return types.intersection(*(one._types for one in self._conjuncts))

    @cached_property
    def _constants(self) -> list[Any] | None:
        """The only values that may be valid, if the schema lists them."""
        own = [self._rules["const"]] if "const" in self._rules else self._rules.get("enum")
        return next((one for one in (own, *(part._constants for part in self._conjuncts)) if one is not None), None)

    @cached_property
    def _tags(self) -> dict[str, list[Any]]:
        """The `_constants` of the fields that have them."""
        tags = {name: constants for part in self._conjuncts for name, constants in part._tags.items()}
        for keyword in ("anyOf", "oneOf"):
            union = [one._tags for one in self._list(keyword) if "object" in one._types]
            for name in (name for name in (union[0] if union else ()) if all(name in one for one in union)):
                tags[name] = [constant for one in union for constant in one[name]]
        if (reference := self._rules.get("$ref", "")) in TYPE_SCHEMAS:
            tags[PTYPE_KEY] = [TYPE_SCHEMAS[reference]["properties"][PTYPE_KEY]["const"]]
        for name in self._rules.get("properties", ()):
            if (constants := self._part("properties", name)._constants) is not None:
                tags[name] = constants
        return tags

    @cached_property
    def _required(self) -> set[str]:
        return set(self._rules.get("required", ())).union(*(part._required for part in self._conjuncts))

    @cached_property
    def _fields(self) -> set[str]:
        return {name for part in self._in_place() for name in part._rules.get("properties", ())}

    # -- parts and validators

    def _part(self, *steps: str | int) -> Subschema:
        if steps not in self._parts:
            self._parts[steps] = Subschema(self._root, self._compile, (*self._place, *steps))
        return self._parts[steps]

    def _list(self, keyword: str) -> list[Subschema]:
        return [self._part(keyword, at) for at in range(len(self._rules.get(keyword, ())))]

    @cached_property
    def _conjuncts(self) -> list[Subschema]:
        """The other schemas that every valid value matches."""
        reference = self._rules.get("$ref")
        if reference is None or reference in TYPE_SCHEMAS:
            return self._list("allOf")
        return [Subschema(self._root, self._compile, resolve(self._root, reference)[0]), *self._list("allOf")]

    def _in_place(self) -> Iterator[Subschema]:
        """Yields all schemas that may apply to the value itself."""
        yield self
        parts = [self._part(keyword) for keyword in ("if", "then", "else") if keyword in self._rules]
        parts += [self._part("dependentSchemas", name) for name in self._rules.get("dependentSchemas", ())]
        for part in (*self._conjuncts, *self._list("anyOf"), *self._list("oneOf"), *parts):
            yield from part._in_place()

    @cached_property
    def _plain_keywords(self) -> list[str]:
        return [keyword for keyword in _MESSAGES if keyword in self._rules]

    def _passes(self, keyword: str, value: Any) -> bool:
        if keyword not in self._checks:
            self._checks[keyword] = self._compile({keyword: self._rules[keyword]})
        return self._checks[keyword](value)

    @cached_property
    def _is_valid(self) -> IsValid:
        return self._compile(self._reference)

    @cached_property
    def _are_valid(self) -> IsValid:
        return self._compile({"items": self._reference})

    @cached_property
    def _are_valid_fields(self) -> IsValid:
        rules = self._rules
        patterns = {one: self._part("patternProperties", one)._reference for one in rules.get("patternProperties", ())}
        others = {one: self._part(one)._reference for one in ("additionalProperties", "propertyNames") if one in rules}
        listed = dict.fromkeys(rules.get("properties", ()), True)
        return self._compile({"properties": listed, "patternProperties": patterns, **others})

    @cached_property
    def _contains_enough(self) -> IsValid:
        limits = {keyword: self._rules[keyword] for keyword in ("minContains", "maxContains") if keyword in self._rules}
        return self._compile({"contains": self._part("contains")._reference, **limits})

    @cached_property
    def _name_patterns(self) -> list[tuple[str, IsValid]]:
        return [(one, self._compile({"pattern": one})) for one in self._rules.get("patternProperties", ())]

    def _violation(self, keyword: str, message: str, value: Any) -> Violation:
        return Violation((), pointer((*self._place, keyword)), message, value)


def _suspects[Key: (int, str)](
    values: Any, keys: Iterable[Key], size: int, are_valid: Callable[[Sequence[Key]], bool]
) -> Iterator[tuple[Key, int]]:
    """Yields the keys and sizes of a collection's values that are invalid, or too large to validate twice."""
    if (average := size // max(1, len(values))) >= LARGE_BYTES:
        yield from ((key, average) for key in keys)
        return
    rest = iter(keys)
    while chunk := list(islice(rest, CHUNK_VALUES)):
        if len(values) <= CHUNK_VALUES or not are_valid(chunk):
            yield from ((key, len(msgspec.json.encode(values[key]))) for key in chunk if not are_valid([key]))


def _message(keyword: str, rule: Any, value: Any) -> str:
    if rule == []:
        return _NO_VALUE
    template, shown = _MESSAGES[keyword], _text(rule)
    if keyword in ("type", "enum") and isinstance(rule, list):
        *first, last = dict.fromkeys(map(_text, rule))
        if len(first) >= MAX_SHOWN_CHOICES:
            first, last = first[: MAX_SHOWN_CHOICES - 1], f"{len(first) + 2 - MAX_SHOWN_CHOICES} others"
        shown = f"{', '.join(first)} or {last}" if first else last
    elif keyword == "format" and rule in _FORMAT_HINTS and not (rule == "email" and value.isascii()):
        shown += f".  {_FORMAT_HINTS[rule]}"
    return template.format(shown, s="" if rule == 1 else "s")


def _text(constant: Any) -> str:
    return msgspec.json.encode(constant).decode()
