"""Parses JSON, rejecting the same input as RethinkDB's parser (rapidjson) with the same error messages.

A fast parser decides whether the text is valid; the slow one in this module only determines the message. Both yield to
the event loop while reading long input.
"""

import itertools
import json
import re
from functools import cache
from typing import Any, Final, NoReturn

import msgspec
import orjson

from rewinddb.model.errors import ReqlQueryLogicError
from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.model.values.datum import canonical
from rewinddb.model.values.datum_types import Datum
from rewinddb.model.values.printing import print_datum

MAX_DEPTH: Final = 1000  # less than orjson's own limit
_SPACE: Final = re.compile(r"[ \n\r\t]*")
_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)")
_FRACTION: Final = re.compile(r"\.([0-9]*)")
_EXPONENT: Final = re.compile(r"[eE][+-]?([0-9]*)")
_LETTERS: Final = re.compile(r'[^"\\\x00-\x1f]*')
_ESCAPE: Final = (  # one complete escape, or both halves of a surrogate pair
    r'\\(?:["\\/bfnrt]|u(?:(?![dD][89abAB])[0-9A-Fa-f]{4}|[dD][89abAB][0-9A-Fa-f]{2}\\u[dD][c-fC-F][0-9A-Fa-f]{2}))'
)
_ESCAPES: Final = re.compile(rf'(?>(?:{_ESCAPE}[^"\\\x00-\x1f]*+){{1,1000}})')
_GAP: Final = r"[ \n\r\t]*+"
_TEXT: Final = rf'"(?>(?:[^"\\\x00-\x1f]++|{_ESCAPE}){{0,1000}})"'
_PLAIN: Final = rf"(?:{_TEXT}|-?(?:0|[1-9][0-9]{{0,200}}+)(?>(?:\.[0-9]++)?)|true|false|null)"
_OPENING: Final = re.compile(r"[\[ \n\r\t]*")
_IS_ARRAY: Final = re.compile(r"[ \n\r\t]*\[")
_NAMES: Final = re.compile(r'"[ \n\r\t]*:')
_CONTAINERS: Final = (dict, list)
_HEX: Final = re.compile(r"[0-9A-Fa-f]{4}")
_items_of: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
_JSON_ERRORS: Final = (*UNDECODABLE, orjson.JSONDecodeError, UnicodeEncodeError)
CHUNK_CHARACTERS: Final = 256 << 10  # characters of a long array parsed between yields
VALUES_PER_YIELD: Final = 500


def _nested_pattern(value: str) -> str:
    """A pattern that matches `value`, or a small array or object of such values."""
    array = rf"\[{_GAP}(?>(?:{value}{_GAP}(?>(?:,{_GAP}{value}{_GAP}){{0,50}}))?)\]"
    member = rf"{_TEXT}{_GAP}:{_GAP}{value}{_GAP}"
    return rf"(?:{value}|{array}|\{{{_GAP}(?>(?:{member}(?>(?:,{_GAP}{member}){{0,50}}))?)\}})"


@cache
def _valid_values_pattern(bracket: str) -> re.Pattern[str]:
    """A pattern that skips simple valid values in an array or object, up to the start of the next value."""
    simple = _nested_pattern(_nested_pattern(_PLAIN))
    name = "" if bracket == "[" else rf"{_TEXT}{_GAP}:{_GAP}"
    return re.compile(rf"(?>(?:{simple}{_GAP},{_GAP}{name}){{1,100}})")


class BadJson(ValueError):
    """The text is not JSON; the message is rapidjson's."""


def parse(text: str, maybe_yield: MaybeYield = never_yield, pace: MaybeYield = never_yield) -> Datum:
    """Parses `text` to a datum. Raises BadJson, or ReqlQueryLogicError for JSON that is not a valid datum.

    `maybe_yield` is called between chunks of a long array, and `pace` within values.
    """
    try:
        if len(text) > CHUNK_CHARACTERS and _IS_ARRAY.match(text):
            return _parse_long_array(text, maybe_yield, pace)
        return _parse_at_once(text, pace)
    except _JSON_ERRORS:
        _ErrorFinder(text, maybe_yield).find()


def _parse_long_array(text: str, maybe_yield: MaybeYield, pace: MaybeYield) -> Datum:
    """Parses a long array in chunks, yielding between them."""
    out: list[Datum] = []
    chunk: list[str] = []
    size = 0
    for item in stepwise(_items_of(text), pace):
        chunk.append(bytes(item).decode())
        size += len(chunk[-1])
        if size >= CHUNK_CHARACTERS:
            out += _parse_at_once(f"[{','.join(chunk)}]", pace)
            chunk, size = [], 0
            maybe_yield()
    return out + _parse_at_once(f"[{','.join(chunk)}]", pace)


def _parse_at_once(text: str, pace: MaybeYield) -> Datum:
    value = orjson.loads(text)
    if "{" in text and not _is_plain(text, value) and (_has_duplicate_keys(text, value, pace) or "-0" in text):
        value = json.loads(text, object_pairs_hook=_object, parse_int=_integer)
    return canonical(value, pace)


def _is_plain(text: str, value: Any) -> bool:
    """Whether `value` encodes back to exactly `text`, so that parsing lost nothing."""
    try:
        return orjson.dumps(value) == text.encode()
    except TypeError:  # it is too deep
        return False


def _has_duplicate_keys(text: str, value: Any, pace: MaybeYield) -> bool:
    return len(_NAMES.findall(text)) != _count_keys(value, pace)


def _count_keys(value: Any, pace: MaybeYield) -> int:
    """Counts the keys in `value`. The text seems to have more if a key is repeated or a string resembles one."""
    if value.__class__ is dict:
        return len(value) + sum(
            _count_keys(item, pace) for item in stepwise(value.values(), pace) if item.__class__ in _CONTAINERS
        )
    if value.__class__ is list:
        return sum(_count_keys(item, pace) for item in stepwise(value, pace) if item.__class__ in _CONTAINERS)
    return 0


def _integer(digits: str) -> int | float:
    return int(digits) if len(digits) < 20 else float(digits)


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    out = dict(pairs)
    if len(out) != len(pairs):
        seen: set[str] = set()
        for key, _ in pairs:
            if key in seen:
                raise ReqlQueryLogicError(f"Duplicate key {print_datum(key)} in JSON.")
            seen.add(key)
    return out


class _ErrorFinder:
    """Scans a text as rapidjson does, up to the first error."""

    def __init__(self, text: str, maybe_yield: MaybeYield = never_yield) -> None:
        self.text = text
        self._maybe_yield = maybe_yield
        self.at = 0
        self.deepest = 0

    def find(self) -> NoReturn:
        """Raises BadJson with the reason."""
        self._space()
        if self.at == len(self.text):
            raise BadJson("The document is empty.")
        self._values()
        self._space()
        if self.at < len(self.text):
            raise BadJson("The document root must not follow by other values.")
        if self.deepest > MAX_DEPTH:
            raise BadJson(f"The document is nested deeper than {MAX_DEPTH} levels.")
        raise BadJson("Unspecific syntax error.")

    def _next(self) -> str:
        return self.text[self.at : self.at + 1]

    def _space(self) -> None:
        match = _SPACE.match(self.text, self.at)
        assert match
        self.at = match.end()

    def _values(self) -> None:
        """Scans one value and its contents iteratively, since nesting may exceed Python's recursion limit."""
        open_brackets: list[str] = []
        for count in itertools.count(1):
            if not count % VALUES_PER_YIELD:
                self._maybe_yield()
            if 0 < len(open_brackets) < MAX_DEPTH:
                self._step_over(_valid_values_pattern(open_brackets[-1]))
            letter = self._next()
            if letter == "[":
                begin, self.at = self.at, _OPENING.match(self.text, self.at).end()  # type: ignore[union-attr]
                open_brackets += letter * self.text.count(letter, begin, self.at)
                self.deepest = max(self.deepest, len(open_brackets))
                if self._next() != "]":
                    continue
                self.at += 1
                open_brackets.pop()
            elif letter == "{":
                self.at += 1
                self._space()
                if self._next() != "}":
                    open_brackets.append(letter)
                    self.deepest = max(self.deepest, len(open_brackets))
                    self._name()
                    continue
                self.at += 1
            else:
                self._scalar(letter)
            if not self._after_value(open_brackets):
                return

    def _step_over(self, faultless: re.Pattern[str]) -> None:
        """Skips many values at a time, up to the first that needs detailed scanning."""
        while match := faultless.match(self.text, self.at):
            self.at = match.end()
            self._maybe_yield()

    def _after_value(self, open_brackets: list[str]) -> bool:
        """Skips what follows a value. Returns False at the end of the outermost one."""
        while open_brackets:
            self._space()
            letter, is_object = self._next(), open_brackets[-1] == "{"
            if letter == ",":
                self.at += 1
                self._space()
                if is_object:
                    self._name()
                return True
            if letter != "]}"[is_object]:
                raise BadJson(
                    "Missing a comma or '}' after an object member."
                    if is_object
                    else "Missing a comma or ']' after an array element."
                )
            self.at += 1
            open_brackets.pop()
        return False

    def _name(self) -> None:
        if self._next() != '"':
            raise BadJson("Missing a name for object member.")
        self._string()
        self._space()
        if self._next() != ":":
            raise BadJson("Missing a colon after a name of object member.")
        self.at += 1
        self._space()

    def _scalar(self, letter: str) -> None:
        for word in ("null", "true", "false"):
            if letter == word[0]:
                if not self.text.startswith(word, self.at):
                    raise BadJson("Invalid value.")
                self.at += len(word)
                return
        if letter == '"':
            self._string()
        else:
            self._number()

    def _number(self) -> None:
        start = self.at
        match = _NUMBER.match(self.text, start)
        if match is None:
            raise BadJson("Invalid value.")
        self.at = match.end()
        for part, lacking in ((_FRACTION, "Miss fraction part in number."), (_EXPONENT, "Miss exponent in number.")):
            if match := part.match(self.text, self.at):
                if not match[1]:
                    raise BadJson(lacking)
                self.at = match.end()
        if float(self.text[start : self.at]) in (float("inf"), float("-inf")):
            raise BadJson("Number too big to be stored in double.")

    def _string(self) -> None:
        self.at += 1
        while (letter := self._after_letters()) != '"':
            if not letter:
                raise BadJson("Missing a closing quotation mark in string.")
            self.at += 1
            if letter == "\\":
                self._escape()
            elif letter < " ":
                raise BadJson("Invalid escape character in string.")
        self.at += 1

    def _after_letters(self) -> str:
        """Skips valid string contents and returns the next character."""
        match = _LETTERS.match(self.text, self.at)
        while match is not None:
            self.at = match.end()
            match = _ESCAPES.match(self.text, self.at)
            self._maybe_yield()
        return self._next()

    def _escape(self) -> None:
        letter = self._next()
        self.at += 1
        if letter == "u":
            code = self._hex()
            if 0xD800 <= code <= 0xDBFF:
                if self.text[self.at : self.at + 2] != "\\u":
                    raise BadJson("The surrogate pair in string is invalid.")
                self.at += 2
                if not 0xDC00 <= self._hex() <= 0xDFFF:
                    raise BadJson("The surrogate pair in string is invalid.")
        elif not letter or letter not in '"\\/bfnrt':
            raise BadJson("Invalid escape character in string.")

    def _hex(self) -> int:
        match = _HEX.match(self.text, self.at)
        if match is None:
            raise BadJson("Incorrect hex digit after \\u escape in string.")
        self.at = match.end()
        return int(match[0], 16)
