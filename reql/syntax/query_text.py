"""Formats a query as ReQL text with its data redacted, for logs and for the record of who wrote what.

    r.db("shop").table("items").filter({group: ...}).update({price: ..., sale: ...})

Invariant: names are shown, data never. Names are those of databases, tables, indexes and users, and of the fields that
the query selects or changes. Nested keys, and keys that look like an address or a token, count as data.
"""

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final
from zlib import crc32

from rewinddb.model.catalog import DEFAULT_DB
from rewinddb.model.errors import ReqlCompileError
from rewinddb.model.tags import is_label
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Parameter
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import (
    ADMINISTERS,
    ENDS_WITH_NAME,
    PICKS_FIELDS,
    RETURNS_PARTS,
    SORTS_BY_FIELD,
    WRITES_ROWS,
)

MAX_DEPTH: Final = 20
MAX_ARGUMENTS: Final = 20
MAX_FIELDS: Final = 6  # per object
MAX_NAME: Final = 200
MAX_CACHED_TEXTS: Final = 100  # cached texts per shape
MAX_CHARACTERS: Final = 300  # per text
END_CHARACTERS: Final = 80

_NAMES: Final = {int(id): id.name.lower() for id in Term}
_ON_DATABASE: Final = (Term.TABLE, Term.TABLE_CREATE, Term.TABLE_DROP)
_CONFLICT_RULES: Final = ("error", "replace", "update")
# The runs are possessive, or a long word that does not match would be divided in every possible way.
_FIELD: Final = re.compile(r"[_$]?[^\W\d_]{1,24}+(?:[ ._-]?[^\W\d_]{1,24}+){0,4}_?\d{0,4}")

FormatValue = Callable[[Any], str]


def redact(value: Any) -> str:
    """Returns the placeholder for a redacted value."""
    return "{...}" if value.__class__ is dict else "[...]" if value.__class__ is list else "..."


def query_text(term: Any, show: FormatValue = redact, parameters: Sequence[Any] = ()) -> str:
    """Formats a raw term. Raises LookupError or TypeError if it is malformed.

    Args:
        show: Formats a data value.
        parameters: The literals that were lifted out of the term (`shapes`).
    """
    return _Printer(show, parameters).term(term, 0, picks=False)


class ShapeTexts:
    """Caches the texts of one query shape (`shapes`), since nearly every write needs one.

    The texts differ in the fields that a query selects or changes.

    Args:
        raw: The shape's term.
        label: The run option `query_label`, used as a prefix.
        is_atomic: Adds the prefix `atomic`.
        default_db: The run option `db`. Unless it is `test`, it is printed wherever the query uses it, so that one text
            never stands for writes to two databases. The statistics have it in a field of its own.
        shows_indexes: Also prints what decides a query's cost: the fields of sorts, and reads of tables inside objects
            and arrays.
    """

    __slots__ = ("_known", "_label", "_picked", "_raw", "_shows_indexes", "default_db")

    def __init__(
        self, raw: Any, label: Any = None, is_atomic: bool = False, *, default_db: str = "", shows_indexes: bool = False
    ) -> None:
        """Raises ReqlCompileError for a label that is not allowed."""
        if label is not None and not is_label(label):
            raise ReqlCompileError(
                "`query_label` must be a constant of 1 to 60 letters, digits, spaces and `_-/#`.", ()
            )
        self._raw = raw
        self._shows_indexes = shows_indexes
        self.default_db = default_db[:MAX_NAME]
        self._label = ("" if label is None else f"{label}: ") + ("atomic " if is_atomic else "")
        self._known: dict[Any, str] = {}
        self._picked: list[int] | None = None  # the parameters whose field names are shown

    def of(self, parameters: Sequence[Any]) -> str:
        """The text of the query with these parameters, shortened; "" for a malformed one, which is about to fail."""
        picked = self._picked
        if picked is None:
            printer = _Printer(redact, parameters, self._shows_indexes)
            with suppress(LookupError, TypeError):
                printer.term(self._raw, 0, picks=False)
            self._picked = picked = printer.picked
        fields: Any = None
        if picked:
            first = parameters[picked[0]]
            if len(picked) > 1:
                fields = tuple(_first_names(parameters[at]) for at in picked)
            elif first.__class__ is dict:  # as in most updates
                fields = tuple(first) if len(first) <= MAX_FIELDS else _first_names(first)
        elif parameters:  # a single row is printed differently from an array of rows
            fields = parameters[0].__class__ if len(parameters) == 1 else tuple(map(type, parameters))
        text = self._known.get(fields)
        return self._add(fields, parameters) if text is None else text

    def _add(self, fields: Any, parameters: Sequence[Any]) -> str:
        text = ""
        with suppress(LookupError, TypeError):
            is_named = not self._shows_indexes and self.default_db not in ("", DEFAULT_DB)
            root = f"r.db({json.dumps(self.default_db)})" if is_named else "r"
            whole = self._label + _Printer(redact, parameters, self._shows_indexes, root).term(
                self._raw, 0, picks=False
            )
            text = _shortened(whole, self._shows_indexes or is_named)
        if len(self._known) >= MAX_CACHED_TEXTS:
            self._known.clear()
        self._known[fields] = text
        return text


def _first_names(value: Any) -> tuple[str, ...] | None:
    """Returns the keys of an object that affect the text."""
    if value.__class__ is not dict:
        return None
    return tuple(value) if len(value) <= MAX_FIELDS else tuple(islice(value, MAX_FIELDS + 1))


def _shortened(text: str, stays_distinct: bool) -> str:
    """Elides the middle of a long text, optionally for a checksum. The end is kept, since it shows the write."""
    if len(text) <= MAX_CHARACTERS:
        return text
    checksum = f" #{crc32(ascii(text).encode()):08x}" if stays_distinct else ""
    return f"{text[: MAX_CHARACTERS - END_CHARACTERS - len(checksum)]}{checksum} ... {text[-END_CHARACTERS:]}"


class _Printer:
    """Formats raw terms. `picked` collects the indexes of parameters whose field names were shown.

    `default_db` is the text that precedes a term on the default database, such as `.table("orders")`.
    """

    def __init__(
        self, show: FormatValue, parameters: Sequence[Any], shows_indexes: bool = False, default_db: str = "r"
    ) -> None:
        self._default_db = default_db
        self._show = show
        self._shows_indexes = shows_indexes
        self._parameters = parameters
        self.picked: list[int] = []
        self._shown_count = 0  # of terms that are shown even inside redacted data

    def term(self, raw: Any, depth: int, picks: bool) -> str:
        """Formats a term. With `picks`, an object's top-level keys are field names and are shown."""
        if raw.__class__ is Parameter:
            if picks:
                self.picked.append(raw[1])
            raw = self._parameters[raw[1]]
            return self._fields(raw, depth, is_data=True) if picks and _is_plain(raw) else self._show(raw)
        if raw.__class__ is dict and picks and _is_plain(raw):
            return self._fields(raw, depth, is_data=False)
        if raw.__class__ is dict and self._shows_indexes and depth <= MAX_DEPTH:
            return self._object(raw, depth)
        if raw.__class__ is not list or not raw or raw[0] == Term.DATUM:
            return self._show(raw[1] if raw.__class__ is list and raw else raw)
        if depth > MAX_DEPTH:
            return "..."
        arguments = raw[1] if len(raw) > 1 and raw[1].__class__ is list else []
        if raw[0] == Term.MAKE_ARRAY:
            return self._array(arguments, depth)
        if raw[0] == Term.MAKE_OBJ and self._shows_indexes and raw[-1].__class__ is dict:
            return self.term(raw[-1], depth, picks)
        if raw[0] == Term.FUNC:
            return f"x => {self.term(arguments[1], depth + 1, picks)}"
        if raw[0] in (Term.VAR, Term.IMPLICIT_VAR):
            return "x"
        has_options = len(raw) > 2 and raw[0] != Term.MAKE_OBJ and isinstance(raw[2], dict)
        return self._call(raw[0], arguments, depth, raw[2] if has_options else {})

    def _index(self, raw: Any) -> str:
        """Formats the option `index`: a name, or for `order_by` a name with its direction."""
        if raw.__class__ is list and raw and raw[0] in (Term.ASC, Term.DESC):
            return f"r.{_NAMES[raw[0]]}({self._index(raw[1][0])})"
        return json.dumps(raw[:MAX_NAME]) if raw.__class__ is str else "..."

    def _call(self, id: int, arguments: list[Any], depth: int, options: Mapping[str, Any]) -> str:
        picks = has_trait(id, PICKS_FIELDS)
        self._shown_count += has_trait(id, WRITES_ROWS) or (self._shows_indexes and id == Term.TABLE)
        texts = [
            self.term(argument, depth + 1, picks and at > 0) for at, argument in enumerate(arguments[:MAX_ARGUMENTS])
        ]
        if has_trait(id, ADMINISTERS):
            texts = [_admin_argument(argument) or text for argument, text in zip(arguments, texts, strict=False)]
        elif self._shows_indexes and has_trait(id, SORTS_BY_FIELD):
            pairs = zip(arguments, texts, strict=False)
            texts = [_field_name(argument) if argument.__class__ is str else text for argument, text in pairs]
        elif has_trait(id, ENDS_WITH_NAME) and arguments and arguments[-1].__class__ is str:
            texts[-1] = (
                _field(arguments[-1], arguments[0])
                if has_trait(id, RETURNS_PARTS)
                else json.dumps(arguments[-1][:MAX_NAME])
            )
        # An undo selects queries by their text, so it has the options that decide which rows are written.
        if (index := options.get("index")) is not None:
            texts.append(f"{{index: {self._index(index)}}}")
        if (conflict := options.get("conflict")) is not None:
            texts.append(f"{{conflict: {json.dumps(conflict) if conflict in _CONFLICT_RULES else '...'}}}")
        if id == Term.FUNCALL and len(texts) > 1:
            return f"{texts[1]}.do({', '.join((*texts[2:], texts[0]))})"
        if id in _ON_DATABASE and len(arguments) == 1:
            return f"{self._default_db}.{_NAMES[id]}({', '.join(texts)})"
        is_chained = bool(arguments) and arguments[0].__class__ is list and id != Term.BRANCH
        if id == Term.BRACKET and is_chained:
            return f"{texts[0]}({', '.join(texts[1:])})"
        if is_chained:
            return f"{texts[0]}.{_NAMES[id]}({', '.join(texts[1:])})"
        return f"r.{_NAMES[id]}({', '.join(texts)})"

    def _array(self, items: list[Any], depth: int) -> str:
        """A redacted array shows its items only if they contain writes, or tables for the statistics."""
        shown_count = self._shown_count
        texts = [self.term(item, depth + 1, picks=False) for item in items[:MAX_ARGUMENTS]]
        return "[...]" if self._show is redact and self._shown_count == shown_count else f"[{', '.join(texts)}]"

    def _object(self, fields: Mapping[str, Any], depth: int) -> str:
        """Formats an object whose keys may be data."""
        return f"{{{', '.join(self._subqueries(fields.values(), depth)) or '...'}}}"

    def _subqueries(self, values: Iterable[Any], depth: int) -> list[str]:
        """Formats those values of an object that use tables."""
        texts = []
        for value in islice((one for one in values if one.__class__ in (list, dict)), MAX_ARGUMENTS):
            shown_count = self._shown_count
            text = self.term(value, depth + 1, picks=False)
            if self._shown_count > shown_count:
                texts.append(f"...: {text}")
        return texts

    def _fields(self, fields: Mapping[str, Any], depth: int, is_data: bool) -> str:
        """Formats an object by its top-level keys. `is_data` means that it contains no terms."""
        texts = []
        for name, value in islice(fields.items(), MAX_FIELDS):
            is_term = not is_data and value.__class__ in (list, dict)
            text = self.term(value, depth + 1, picks=False) if is_term else self._show(value)
            texts.append(f"{name if _FIELD.fullmatch(name) else '...'}: {text}")
        if len(fields) > MAX_FIELDS:
            rest = islice(fields.values(), MAX_FIELDS, None) if self._shows_indexes and not is_data else ()
            texts += self._subqueries(rest, depth) or ["..."]
        return f"{{{', '.join(texts)}}}"


def _is_plain(value: Any) -> bool:
    return value.__class__ is dict and bool(value) and "$reql_type$" not in value


def _field(name: str, of: Any) -> str:
    """Formats a top-level field name. Nested names are redacted, since they may be data."""
    is_deep = of.__class__ is not list or not of or has_trait(of[0], RETURNS_PARTS)
    return "..." if is_deep else _field_name(name)


def looks_like_field(name: str) -> bool:
    """Whether a key is unlike an address or a token."""
    return _FIELD.fullmatch(name) is not None


def _field_name(name: str) -> str:
    return json.dumps(name, ensure_ascii=False) if _FIELD.fullmatch(name) else "..."


def _admin_argument(argument: Any) -> str:
    """Formats a name or permissions argument of an admin term; "" for anything else."""
    if argument.__class__ is str:
        return json.dumps(argument[:MAX_NAME])
    if argument.__class__ is dict and all(value in (True, False, None) for value in argument.values()):
        return json.dumps(argument)
    return ""
