"""String terms: split, format, case conversion and JSON text (terms/string.cc, case.cc, json.cc).

Positions count characters, not bytes.
"""

import re
import unicodedata
from typing import Any, Final

from rewinddb.model.errors import THE_TERM, ReqlNonExistenceError
from rewinddb.model.pacing import MaybeYield, paced, stepwise
from rewinddb.model.rethinkdb import rapidjson
from rewinddb.model.values import datum as d
from rewinddb.model.values.json_size import check_size
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.values import as_datum, as_integer, as_string, check_array_size, wrong_type
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import fail, fail_limit, term
from rewinddb.reql.syntax.traits import ALL, CHEAP, INLINABLE, KEY_EXPRESSION, RETURNS_OBJECT, SERIALIZES, SIZE_OF_FIRST
from rewinddb.reql.terms.types import coerce_to, json_of

_CHANGES_CASE: Final = KEY_EXPRESSION | RETURNS_OBJECT | CHEAP | INLINABLE | SIZE_OF_FIRST

MAX_JSON_VALUES: Final = 4_000_000  # parsing cannot yield, and takes a second for this many

# ---- split -----------------------------------------------------------------------------------------------------

_SPACES: Final = [*range(9, 14), 32, 133, 160, 5760, *range(8192, 8203), 8232, 8233, 8239, 8287, 12288]
_WORD: Final = re.compile(f"[^{''.join(map(chr, _SPACES))}]+")
_PYTHON_ONLY_SPACES: Final = "\x1c\x1d\x1e\x1f"  # `str.split` also splits at these


def _as_separator(env: Env, value: Any) -> str | None:
    value = as_datum(env, value)
    if value is not None and value.__class__ is not str:
        error = wrong_type("STRING", value)
        error.at = THE_TERM
        raise error
    return value


@term(
    Term.SPLIT,
    "split",
    "1..3",
    takes=(as_string, _as_separator, as_integer),
    traits=CHEAP | INLINABLE,
    lifts=ALL,
    result_kind="array",
)
def split(env: Env, text: str, separator: str | None = None, max_splits: int = -1) -> list[str]:
    """The parts between separators: white space unless given, each character for an empty one."""
    if not -1 <= max_splits <= env.array_limit - 1:
        fail(f"Error: `split` size argument must be in range [-1, {env.array_limit - 1}].")
    if max_splits < 0:
        max_splits = env.array_limit  # one part too many is enough to know that there are too many
    if separator is None:
        parts = _words(text, max_splits, env.pace)
    elif separator == "":
        parts = _characters(text, max_splits, env.pace)
    else:
        parts = text.split(separator, max_splits)
    check_array_size(env, len(parts))
    return parts


def _words(text: str, max_splits: int, pace: MaybeYield) -> list[str]:
    if len(text) <= max_splits:  # then there are fewer words than the limit
        return _WORD.findall(text) if any(map(text.__contains__, _PYTHON_ONLY_SPACES)) else text.split()
    parts: list[str] = []
    for word in paced(_WORD.finditer(text), pace):
        if len(parts) == max_splits:
            return [*parts, text[word.start() :]]
        parts.append(word[0])
    return parts


def _characters(text: str, max_splits: int, pace: MaybeYield) -> list[str]:
    """Splits into characters with their combining marks. After `max_splits` parts, the rest is one part."""
    if text.isascii():
        return list(text) if len(text) <= max_splits else [*text[:max_splits], text[max_splits:]]
    parts: list[str] = []
    begin = 0
    for at in stepwise(range(1, len(text) + 1), pace):
        if at < len(text) and unicodedata.category(text[at]).startswith("M"):
            continue
        if len(parts) == max_splits:
            return [*parts, text[begin:]]
        parts.append(text[begin:at])
        begin = at
    return parts if text else []


# ---- case and templates ----------------------------------------------------------------------------------------


@term(Term.UPCASE, "upcase", "1", takes=(as_string,), traits=_CHANGES_CASE, result_kind="string")
def upcase(env: Env, text: str) -> str:
    """Only ASCII letters change, as in `bytes.upper`."""
    return text.upper() if text.isascii() else text.encode().upper().decode()


@term(Term.DOWNCASE, "downcase", "1", takes=(as_string,), traits=_CHANGES_CASE, result_kind="string")
def downcase(env: Env, text: str) -> str:
    return text.lower() if text.isascii() else text.encode().lower().decode()


@term(Term.FORMAT, "format", "2", takes=(as_string, as_datum))
def format_(env: Env, template: str, fields: Any) -> str:
    """The template with every `{name}` replaced by that field as a string."""
    out: list[str] = []
    known: dict[str, str] = {}
    at = size = 0
    for tag in paced(_BRACE.finditer(template), env.pace):
        if tag.start() < at:
            continue  # inside a tag that was already read
        out.append(template[at : tag.start()])
        if tag[0] == "}":
            fail("No parameter tags to close")
        name = _tag(template, tag.start())
        text = known.get(name)
        if text is None:
            text = known[name] = _field_text(env, fields, name)
        size += len(text)
        check_size(size)
        out.append(text)
        at = tag.start() + len(name) + 2
    return "".join([*out, template[at:]])


_BRACE: Final = re.compile("[{}]")
_NO_NAME: Final = re.compile(r"[{},\\]")


def _tag(template: str, at: int) -> str:
    """The name in the tag that opens at `at`."""
    end = _NO_NAME.search(template, at + 1)
    if end is None:
        fail("Parameter tag must be closed")
    if end[0] == "{":
        fail("Nested template parameters are not allowed")
    if end[0] == ",":
        fail("Formatting separator `,` is not allowed in parameter name")
    if end[0] == "\\":
        fail("Reserved escape character `\\` is not allowed in parameter name")
    return template[at + 1 : end.start()]


def _field_text(env: Env, fields: Any, name: str) -> str:
    if not d.is_object(fields):
        d.expect(fields, "OBJECT")
    if name not in fields:
        raise ReqlNonExistenceError(f"No attribute `{name}` in object:\n{d.print_datum(fields, env.pace)}")
    text: str = coerce_to(env, fields[name], "STRING")
    return text


# ---- JSON ------------------------------------------------------------------------------------------------------


@term(Term.JSON, "json", "1", takes=(as_string,))
def json_(env: Env, text: str) -> Any:
    """The datum that a JSON text stands for."""
    if "\0" in text:
        fail("Encountered unescaped null byte in JSON string.")
    if len(text) > MAX_JSON_VALUES and sum(map(text.count, ",[{")) > MAX_JSON_VALUES:
        fail_limit(f"The JSON text has more than {MAX_JSON_VALUES} values.")
    try:
        value = rapidjson.parse(text, env.fibers.maybe_yield, env.pace)
    except rapidjson.BadJson as error:
        raw = text.encode()
        shown = raw[:37].decode(errors="ignore") + "..." if len(raw) > 40 else text
        fail(f'Failed to parse "{shown}" as JSON: {error}')
    if len(text) > env.array_limit:
        _check_arrays(env, value)
    return value


def _check_arrays(env: Env, value: Any) -> None:
    if value.__class__ is list:
        check_array_size(env, len(value))
        for item in stepwise(value, env.pace):
            _check_arrays(env, item)
    elif value.__class__ is dict:
        for item in stepwise(value.values(), env.pace):
            _check_arrays(env, item)


@term(
    Term.TO_JSON_STRING,
    "to_json_string",
    "1",
    takes=(as_datum,),
    traits=RETURNS_OBJECT | CHEAP | INLINABLE | SERIALIZES,
    result_kind="string",
)
def to_json_string(env: Env, value: Any) -> str:
    return json_of(env, value)
