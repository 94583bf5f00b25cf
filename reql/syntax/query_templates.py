"""Recognizes lookups of one key and single-row writes by the text around their literals, without lifting them.

Invariant: a template is used only after the parser has confirmed that the gaps in it are the query's literals.
"""

import re
from collections.abc import Callable
from typing import Any, Final

import orjson

from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import literal_of_text
from rewinddb.reql.syntax.nodes import MISSING

MAX_TEMPLATES: Final = 1000
MAX_WRITE_BYTES: Final = 16 << 10  # a document that contains terms is parsed twice
MAX_FUNCTION_BYTES: Final = 1 << 10  # of a query whose template holds all of its function
_TRIAL_KEY: Final = 738_105_264_917
_KEY: Final = rb'(?:(0|-?[1-9][0-9]{0,14})|"([ !#-\[\]-~]*)")'  # an exact integer, or a string without escapes
_DB: Final = rb'\[%d,\["[\w-]+"\]\]' % Term.DB
_TABLE: Final = rb'\[%d,\[(?:%b,)?"[\w-]+"\]\]' % (Term.TABLE, _DB)

_split_get: Final = re.compile(
    rb"(\[1,\[(?:%d|%d),\[\[%d,.*\],)%b(\].*\])" % (Term.GET, Term.GET_ALL, Term.TABLE, _KEY)
).fullmatch
"""Its groups are the text before the key, the two of `_KEY`, and the text after it."""

_INSERT: Final = rb"(\[1,\[%d,\[%b,)" % (Term.INSERT, _TABLE)
_CHANGE_OF_GET: Final = rb"\[1,\[(?:%d|%d),\[\[%d," % (Term.UPDATE, Term.REPLACE, Term.GET)
_CHANGE: Final = rb"(%b\[%b,)%b\]\]," % (_CHANGE_OF_GET, _TABLE, _KEY)
_split_write: Final = re.compile(
    rb'(?s)(?:%b|%b)(\{.*\})(\]\](?:,\{(?:"db":%b)?\})?\])' % (_INSERT, _CHANGE, _DB)
).fullmatch
"""Its groups are the start of an insert or else of a change by key, the two of `_KEY`, the document, and the rest."""

_FUNCTION_START: Final = b"[%d,[[%d,[" % (Term.FUNC, Term.MAKE_ARRAY)
_VARIABLE: Final = b"[%d,[%%b]]" % Term.VAR
_split_function: Final = re.compile(
    rb"(?s)%b%b([1-9][0-9]{0,10})(\]\],.*)" % (_CHANGE, re.escape(_FUNCTION_START))
).fullmatch
"""Its groups are the start of a change by key, the two of `_KEY`, the number of its variable, and the rest."""

_ANY_INSERT: Final = rb"(?!%b\[%d,)\[1,\[%d,\[\[%d," % (_INSERT, Term.MAKE_ARRAY, Term.INSERT, Term.TABLE)
_ANY_CHANGE: Final = rb"%b\[\[%d," % (_CHANGE_OF_GET, Term.TABLE)
may_write_one_row: Final = re.compile(b"%b|%b" % (_ANY_INSERT, _ANY_CHANGE)).match
"""Matches an insert into a named table, except one of an array, and a change of one of its rows."""


class QueryTemplates[Shape]:
    """Wraps `parse`, which returns a query's compiled shape and its literals, or None if that is not compiled yet."""

    def __init__(self, parse: Callable[[bytes], tuple[Shape, list[Any]] | None]) -> None:
        self._parse = parse
        self._shapes: dict[tuple[bytes, bytes], Shape | None] = {}  # None if the gap is not the only literal
        self._seen: set[int] = set()  # the hashes of templates with a function, which may not be confirmed yet
        self._functions: dict[tuple[bytes, ...], tuple[Shape, list[Any]] | None] = {}  # with the function's literals

    def parse(self, body: bytes) -> tuple[Shape, list[Any]] | None:
        match = _split_get(body)
        if match is None:
            if len(body) <= MAX_FUNCTION_BYTES and (match := _split_function(body)):
                return self._parse_function(body, *match.groups())
            match = _split_write(body) if len(body) <= MAX_WRITE_BYTES else None
            return self._parse(body) if match is None else self._parse_write(body, *match.groups())
        before, number, text, after = match.groups()
        shape = self._shapes.get((before, after))
        if shape is not None:
            return shape, [int(number) if text is None else text.decode()]
        parsed = self._parse(body)
        if parsed is not None and (before, after) not in self._shapes:
            trial = self._parse(b"%b%d%b" % (before, _TRIAL_KEY, after))
            is_key = trial is not None and trial[0] is parsed[0] and trial[1] == [_TRIAL_KEY] != parsed[1]
            self._add((before, after), parsed[0] if is_key else None)
        return parsed

    def _parse_write(
        self,
        body: bytes,
        insert: bytes | None,
        change: bytes,
        number: bytes,
        text: bytes | None,
        document_text: bytes,
        after: bytes,
    ) -> tuple[Shape, list[Any]] | None:
        try:
            document = literal_of_text(document_text)
        except orjson.JSONDecodeError:  # the gap is not one value
            document = MISSING
        if document is MISSING:
            return self._parse(body)
        literals = [document] if insert else [int(number) if text is None else text.decode(), document]
        template = insert or change, after
        shape = self._shapes.get(template)
        if shape is not None:
            return shape, literals
        parsed = self._parse(body)
        if parsed is not None and parsed[1] == literals:
            self._add(template, parsed[0])
        return parsed

    def _parse_function(
        self, body: bytes, change: bytes, number: bytes, text: bytes | None, variable: bytes, rest: bytes
    ) -> tuple[Shape, list[Any]] | None:
        """Parses an update by key with a function, from a template if there is one.

        The template leaves out the key and the variable's number, which drivers change for every query.
        """
        template = change, *rest.split(_VARIABLE % variable)
        if known := self._functions.get(template):
            return known[0], [int(number) if text is None else text.decode(), *known[1]]
        parsed = self._parse(body)
        if parsed is None or template in self._functions:
            return parsed
        if len(self._seen) >= MAX_TEMPLATES:
            self._seen.clear()
            self._functions.clear()
        if hash(template) in self._seen:  # a function whose literals differ each time is not worth a trial
            name, literals = b"%d" % _TRIAL_KEY, parsed[1][1:]
            text = b"%b%b]],%b%b%b" % (change, name, _FUNCTION_START, name, (_VARIABLE % name).join(template[1:]))
            # An inner function could hide the variable of a later query. It is easy to find only in compact JSON.
            is_simple = b"[%d" % Term.FUNC not in rest and orjson.dumps(orjson.loads(body)) == body
            trial = self._parse(text) if is_simple else None
            is_same = trial is not None and trial[0] is parsed[0] and trial[1] == [_TRIAL_KEY, *literals]
            self._functions[template] = (parsed[0], literals) if is_same else None
        self._seen.add(hash(template))
        return parsed

    def _add(self, template: tuple[bytes, bytes], shape: Shape | None) -> None:
        if len(self._shapes) >= MAX_TEMPLATES:
            self._shapes.clear()
        self._shapes[template] = shape
