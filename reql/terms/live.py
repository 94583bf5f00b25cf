"""The read of a live query: what may be part of it, and how it is evaluated to one JSON text.

`reql/feeds/live` is the subscriber's side, and `server/data/live` decides when the read runs again.
"""

from typing import Any, Final

import orjson
from msgspec import Struct

from rewinddb.model.errors import Path, ReqlCompileError, ReqlResourceLimitError
from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.values import datum as d
from rewinddb.model.values.json_size import CHECK_JSON_SIZE
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.query_stats import rows_in
from rewinddb.reql.planner.text_advice import default_db_name
from rewinddb.reql.runtime.stored_values import Grouped
from rewinddb.reql.runtime.values import DATUM_TYPES, as_datum
from rewinddb.reql.streams.row_sources import as_stream, is_sequence
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.syntax.chunk_size import FULL_CHUNKS, ChunkSize
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.syntax.query_text import ShapeTexts
from rewinddb.reql.terms.group import ungroup

LIVE: Final = "live"  # the option of `changes`, and a value of `squash` for drivers that refuse unknown options


def is_live(optargs: dict[str, Any]) -> bool:
    """Whether the raw optargs of `changes` request a live query."""
    return optargs.get(LIVE) is True or optargs.get("squash") == LIVE


class LiveRead(Struct, frozen=True):
    """The compiled argument of `changes(live=True)`.

    Attributes:
        source: Its text without the parameters. Reads with equal sources and parameters have equal results.
        texts: Its description for the statistics.
    """

    node: Node
    source: bytes
    texts: ShapeTexts

    @classmethod
    def compile(cls, compiler: Compiler, raw: list[Any], path: Path) -> LiveRead:
        """Compiles the argument of a raw `changes`. Raises ReqlCompileError if it cannot be kept current."""
        arguments, _ = compiler.split(raw, path)
        if len(arguments) != 1:
            raise ReqlCompileError(f"Expected 1 argument but found {len(arguments)}.", path)
        if compiler.scope.variables:
            raise ReqlCompileError(
                "A live query cannot be inside a function.  Call `changes` on the whole query.", path
            )
        is_profiled, compiler.is_profiled, compiler.is_live = compiler.is_profiled, False, True
        try:
            node = compiler.child(arguments[0], (*path, 0), Term.CHANGES, first=True)
        finally:
            compiler.is_profiled, compiler.is_live = is_profiled, False
        options = {name: option.raw for name, option in compiler.global_optargs.items()}
        try:
            source = orjson.dumps([arguments, options, path], option=orjson.OPT_SORT_KEYS)
        except TypeError as error:
            raise ReqlCompileError("The query is nested too deeply to be a live query.", path) from error
        shown = raw if compiler.large_tree is None else [raw[0], [None]]
        db = default_db_name(options.get("db")) or ""
        return cls(
            node,
            source,
            ShapeTexts(shown, options.get("query_label"), is_atomic=False, default_db=db, shows_indexes=True),
        )

    def evaluate(self, env: Env, max_bytes: int) -> tuple[bytes, int]:
        """Returns the result and the number of rows in it. A sequence becomes an array, and groups are ungrouped."""
        CHECK_JSON_SIZE.set(env.checks_text_size)
        value = self.node.run(env)
        if value.__class__ is Grouped or (isinstance(value, Stream) and value.grouped):
            value = ungroup(env, value)
        if value.__class__ in DATUM_TYPES or not is_sequence(value):
            value = as_datum(env, value)
            text = compact_copy(d.dumps(value))
            _check_size(len(text), max_bytes)
            return text, rows_in(value)
        stream = as_stream(env, value)
        stream.reject_infinite()
        if env.may_be_slow_per_row and stream.chunk_size is FULL_CHUNKS:
            stream.set_chunk_size(ChunkSize(1))
        rows: list[bytes] = []
        size = 1
        while (texts := stream.texts(env)) is not None:
            rows += texts
            size += sum(map(len, texts)) + len(texts)
            _check_size(size, max_bytes)
            env.maybe_yield()
        return b"[%b]" % b",".join(rows), len(rows)


def _check_size(size: int, max_bytes: int) -> None:
    if size > max_bytes:
        raise ReqlResourceLimitError(
            f"The result of a live query may have {max_bytes:,} bytes at most (setting `limits.live_bytes`).  "
            "Select fewer rows or fields."
        )
