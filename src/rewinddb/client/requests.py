"""A query and its run options in the form that is sent, and the tags that a block of code adds to its queries."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

import msgspec
from rethinkdb import ast
from rethinkdb.errors import ReqlDriverCompileError, ReqlDriverError

from rewinddb.client.values import NATIVE_FORMATS, Converters, encode_datum
from rewinddb.driver_literals import to_wire

WRITES: Final = frozenset(
    kind.term_type
    for kind in (
        *(ast.Insert, ast.Update, ast.Replace, ast.Delete, ast.DbCreate, ast.DbDrop, ast.TableCreate, ast.TableDrop),
        *(ast.IndexCreate, ast.IndexDrop, ast.IndexRename, ast.SetWriteHook, ast.Grant, ast.Reconfigure, ast.Rebalance),
    )
)
_FORMAT_OPTIONS: Final = {"TIME": "time_format", "BINARY": "binary_format", "GROUPED_DATA": "group_format"}
_tags: Final[ContextVar[Mapping[str, str] | None]] = ContextVar("rewinddb.tags", default=None)


@contextmanager
def tags(**values: str) -> Iterator[None]:
    """Adds tags to each query that this thread or task runs on a client within the block. Blocks can be nested."""
    with _tags.set({**(_tags.get() or {}), **values}):
        yield


class Request:
    """Serializes a query once, so that all attempts send the same term.

    Attributes:
        writes: the query has a term that changes the database.
        calls_out: it sends an HTTP request that may have effects, which no key can prevent from happening twice.
        context_tags: those of the enclosing `tags` blocks.
    """

    writes = calls_out = False
    converters: Converters = NATIVE_FORMATS

    def __init__(self, query: Any, options: dict[str, Any], default_db: str | None) -> None:
        if not isinstance(query, ast.RqlQuery):
            raise TypeError(f"Expected a query, such as r.table('name'), but got a {type(query).__name__}.")
        self.query = query
        self.context_tags = _tags.get()
        self._term = self._encode(query)
        self.options: dict[str, Any] = {}
        if options:
            self._read_options(options)
        if default_db is not None and "db" not in self.options:
            self.options["db"] = [ast.DB.term_type, [default_db]]

    def text(self, *, has_context_tags: bool = True, **last_options: Any) -> bytes:
        """Returns the body of the START frame. The server's fast path expects `tags` and then the key at the end."""
        options = self.options.copy()
        own_tags = options.pop("tags", None)
        if self.context_tags and has_context_tags:
            own_tags = {**self.context_tags, **(own_tags or {})}
        if own_tags:
            options["tags"] = own_tags
        return b"[1,%b,%b]" % (self._term, self._encode(options | last_options))

    def _read_options(self, options: dict[str, Any]) -> None:
        if options.get("noreply"):
            raise ReqlDriverError("A client waits for each result, so it has no option `noreply`.")
        self.options = {name: to_wire(value) for name, value in options.items() if value is not None}
        if isinstance(self.options.get("db"), str):
            self.options["db"] = ast.DB(self.options["db"])
        formats = {kind: options.get(option) or "native" for kind, option in _FORMAT_OPTIONS.items()}
        if not {"native", "raw"}.issuperset(formats.values()):
            raise ReqlDriverError("`time_format`, `binary_format` and `group_format` must be 'native' or 'raw'.")
        self.converters = {kind: convert for kind, convert in NATIVE_FORMATS.items() if formats[kind] == "native"}

    def _encode(self, value: Any) -> bytes:
        try:
            return msgspec.json.encode(value, enc_hook=self._build)
        except UnicodeEncodeError:
            raise ReqlDriverCompileError("A string with a lone surrogate cannot be stored.") from None

    def _build(self, term: Any) -> Any:
        if isinstance(term, ast.Datum):
            return encode_datum(term.data)
        if not isinstance(term, ast.RqlQuery):
            return encode_datum(term)
        if term.term_type in WRITES:
            self.writes = True
        elif type(term) is ast.Http and "method" in term.optargs:
            self.calls_out |= getattr(term.optargs["method"], "data", None) not in ("GET", "HEAD")
        return term.build()
