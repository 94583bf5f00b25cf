"""The `for_each` term: runs a write per row and merges the results (terms/writes.cc, datum_t's stats_merge)."""

from contextlib import closing
from typing import Any

from rewinddb.model.errors import ReqlError, ReqlQueryLogicError
from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.model.values import datum as d
from rewinddb.reql.context.atomic import all_or_abort
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import SingleSelection
from rewinddb.reql.runtime.values import Func, as_datum, as_func_or_constant
from rewinddb.reql.streams.row_sources import as_stream
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import NEVER, term
from rewinddb.reql.syntax.traits import NEEDS_LEADER, RUNS_ONCE
from rewinddb.reql.tables.write_input import for_each_chunks

FOR_EACH_FAILED = "FOR_EACH expects one or more basic write queries."


@term(
    Term.FOR_EACH, "foreach", "2", takes=(None, as_func_or_constant), determinism=NEVER, traits=RUNS_ONCE | NEEDS_LEADER
)
def for_each(env: Env, rows: Any, function: Func) -> dict[str, Any]:
    """Runs a write for each row and adds up the results."""
    total: dict[str, Any] = {}
    warnings: list[str] = []
    with all_or_abort(env), closing(for_each_chunks(env, as_stream(env, rows))) as chunks:
        for chunk in chunks:
            for row in chunk:
                env.pace()  # a write that is soft, or that changes nothing, need not wait
                total = _with_results(env, total, function, row, warnings)
    if warnings:
        total["warnings"] = [*total.get("warnings", []), *dict.fromkeys(warnings)]
    return total


def _with_results(env: Env, total: dict[str, Any], function: Func, row: Any, warnings: list[str]) -> dict[str, Any]:
    """Does the writes for one row, and adds their results."""
    value = function.call(row)
    try:
        result = as_datum(env, value)
    except ReqlError as error:  # RethinkDB gives no details for a non-datum
        message = f"{FOR_EACH_FAILED}  {error.message}" if value.__class__ is SingleSelection else FOR_EACH_FAILED
        raise _for_each_error(error, message, function) from error
    try:
        if not d.is_object(result):
            d.expect(result, "ARRAY")
        for part in [result] if result.__class__ is dict else stepwise(result, env.pace):
            total = merge_stats(total, part, env.array_limit, warnings, env.pace)
    except ReqlError as error:
        raise _for_each_error(error, f"{FOR_EACH_FAILED}  {error.message}", function) from error
    return total


def _for_each_error(error: ReqlError, message: str, function: Func) -> ReqlError:
    return error.reworded(message, function.place() or None, None if function.path else 1)


def merge_stats(
    left: dict[str, Any], right: Any, limit: int, warnings: list[str], pace: MaybeYield = never_yield
) -> dict[str, Any]:
    """Adds two results of writes (datum_t's stats_merge)."""
    d.expect(right, "OBJECT")
    out = dict(left)
    for name, value in stepwise(right.items(), pace):
        if name not in out:
            out[name] = value
            continue
        current = out[name]
        if d.is_number(current) and d.is_number(value):
            out[name] = d.number(current + value)
        elif current.__class__ is list and value.__class__ is list:
            joined = current + value
            if len(joined) > limit:
                warnings.append(f"Too many changes, array truncated to {limit}.")
            out[name] = joined[:limit]
        elif not (current.__class__ is str and value.__class__ is str):
            raise ReqlQueryLogicError(
                f"Cannot merge statistics `{d.trunc_print(current)}` (type {d.type_name(current)}) and "
                f"`{d.trunc_print(value)}` (type {d.type_name(value)})."
            )
    return out
