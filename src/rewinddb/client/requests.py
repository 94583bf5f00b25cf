"""A query and its run options in the form that is sent, and the tags that a block of code adds to its queries."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from msgspec.json import encode
from rethinkdb import ast
from rethinkdb.errors import ReqlDriverCompileError, ReqlDriverError

from rewinddb.client.idempotency import KEY_OPTION, WriteKey
from rewinddb.client.session import Session
from rewinddb.client.settings import checked_deadline
from rewinddb.client.tables import TypedTable, source_of_rows
from rewinddb.client.values import NATIVE_FORMATS, Converters, encode_datum
from rewinddb.driver_literals import Scalar, to_wire

WRITES: Final = frozenset(
    kind.term_type
    for kind in (
        *(ast.Insert, ast.Update, ast.Replace, ast.Delete, ast.DbCreate, ast.DbDrop, ast.TableCreate, ast.TableDrop),
        *(ast.IndexCreate, ast.IndexDrop, ast.IndexRename, ast.SetWriteHook, ast.Grant, ast.Reconfigure, ast.Rebalance),
    )
)
_ORDINARY_READS: Final = frozenset(
    kind
    for kind in vars(ast).values()
    if getattr(kind, "build", None) is ast.RqlQuery.build and getattr(kind, "term_type", None) not in WRITES
) - {ast.Http}
_MEMBER_TABLE: Final = re.compile(rb'\[14,\["rethinkdb"\]\],"(?:branches|connections|jobs|views)"')  # 14 is DB
_FORMAT_OPTIONS: Final = {"TIME": "time_format", "BINARY": "binary_format", "GROUPED_DATA": "group_format"}
_tags: Final[ContextVar[Mapping[str, str] | None]] = ContextVar("rewinddb.tags", default=None)


@contextmanager
def tags(**values: str) -> Iterator[None]:
    """Adds tags to each query that this thread or task runs on a client within the block. Blocks can be nested."""
    with _tags.set({**(_tags.get() or {}), **values}):
        yield


class Request:
    """Serializes a query once, so that all attempts send the same term. Takes its own options out of `options`.

    Attributes:
        writes: the query has a term that changes the database.
        escapes_key: it has effects that no key covers: an HTTP request, or a write to the state of one member.
        key: only for a query that does either.
        has_context_tags: the latest text had the tags of the enclosing `tags` blocks.
    """

    # Class attributes, since most requests never set them.
    writes = escapes_key = has_context_tags = is_profiled = False
    key: WriteKey | None = None
    row_type: Any = None
    converters: Converters = NATIVE_FORMATS
    _given_key: str | None = None

    def __init__(self, session: Session, query: Any, options: dict[str, Any]) -> None:
        if not isinstance(query, ast.RqlQuery):
            raise TypeError(f"Expected a query, such as r.table('name'), but got a {type(query).__name__}.")
        self.session = session
        self.query = query
        self.deadline_s = session.settings.deadline_s
        self._options = session.default_options
        self._context_tags = _tags.get()
        self._term = self._encode(query)
        if options:
            self._read_options(options)
        if self.writes or self.escapes_key:
            self.key = WriteKey(session, self._given_key)
            self.escapes_key |= _MEMBER_TABLE.search(self._term) is not None

    def replace_term(self, term: Any) -> None:
        """For a feed, which starts at another position each time."""
        self.query, self._term = term, self._encode(term)

    def text(self, remaining_s: float) -> bytes | None:
        """Returns the body of the next attempt's START, or None if its key needs the server's time first."""
        options = self._options
        # The server's fast path expects `tags`, and then the key, at the end.
        if self._context_tags:
            self.has_context_tags = self.session.accepts("tags")
            if self.has_context_tags:
                options = options | {"tags": {**self._context_tags, **options.get("tags", {})}}
        if self.key is not None and self.writes:
            if (key_options := self.key.options(remaining_s)) is None:
                return None
            options = options | key_options
        return b"[1,%b,%b]" % (self._term, self._encode(options) if options else b"{}")

    def _read_options(self, options: dict[str, Any]) -> None:
        if options.get("noreply"):
            raise ReqlDriverError("A client waits for each result, so it has no option `noreply`.")
        if "timeout" in options:  # the server would ignore it
            raise ReqlDriverError("The run option for a time limit is `deadline`, not `timeout`.")
        if (deadline_s := options.pop("deadline", None)) is not None:
            self.deadline_s = checked_deadline(deadline_s)
        if isinstance(options.get("db"), str):
            options["db"] = ast.DB(options["db"])
        if own_tags := options.pop("tags", None):
            options["tags"] = dict(own_tags)
        self._given_key = options.pop(KEY_OPTION, None)
        self._options = self._options | {name: to_wire(value) for name, value in options.items() if value is not None}
        self.is_profiled = bool(options.get("profile"))
        formats = {kind: options.get(option) or "native" for kind, option in _FORMAT_OPTIONS.items()}
        if not {"native", "raw"}.issuperset(formats.values()):
            raise ReqlDriverError("`time_format`, `binary_format` and `group_format` must be 'native' or 'raw'.")
        self.converters = {kind: convert for kind, convert in NATIVE_FORMATS.items() if formats[kind] == "native"}

    def _encode(self, value: Any) -> bytes:
        try:
            return encode(value, enc_hook=self._build)
        except UnicodeEncodeError:
            raise ReqlDriverCompileError("A string with a lone surrogate cannot be stored.") from None

    def _build(self, term: Any) -> Any:
        """msgspec calls this for each term, and for each value that JSON lacks."""
        kind = type(term)
        if kind in _ORDINARY_READS and not term.optargs:
            return term.term_type, [one.data if type(one) is Scalar else one for one in term._args]
        if isinstance(term, ast.Datum):
            return encode_datum(term.data)
        if not isinstance(term, ast.RqlQuery):
            return encode_datum(term)
        if term.term_type in WRITES:
            self.writes = True
        elif kind is TypedTable and term is source_of_rows(self.query):
            self.row_type = term.row_type
        elif kind is ast.Http and "method" in term.optargs:
            self.escapes_key |= getattr(term.optargs["method"], "data", None) not in ("GET", "HEAD")
        return term.build()
