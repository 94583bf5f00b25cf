"""Runs a query with an idempotency key, or answers its repeat from the receipt (`model/log/receipts`).

Invariant: each write ends in one of three outcomes. Without a receipt, it was not applied, and may run. With a result,
it was applied. With a receipt that has none, it was cut off, and never runs again.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from rewinddb.model.errors import (
    Cause,
    ErrorCode,
    ReqlError,
    ReqlOpIndeterminateError,
    ReqlQueryLogicError,
    ReqlRuntimeError,
    decode_reql_error,
    encode_reql_error,
)
from rewinddb.model.log.receipts import MAX_RESULT_BYTES, Receipt, State, erasure_count, has_erasure_since
from rewinddb.reql.context.data import Claim
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.held_write import HeldWrite
from rewinddb.reql.context.responses import ARRAY, ATOM, SEQUENCE, Response
from rewinddb.reql.runtime.stored_values import Table
from rewinddb.reql.tables.stored_tables import StoredTable

_STATES: Final = {ATOM: State.ATOM, ARRAY: State.ARRAY, SEQUENCE: State.SEQUENCE}
_KINDS: Final = {state: kind for kind, state in _STATES.items()}
_is_only_counters: Final = re.compile(
    rb'(?:[\[\],]|\{"deleted":\d+,"errors":\d+,"inserted":\d+,"replaced":\d+,"skipped":\d+,"unchanged":\d+\})*+'
).fullmatch
"""Matches results that show no value of a row, and so outlast an erasure."""


def response_of_repeat(receipt: Receipt, digest: bytes, *, is_profiled: bool) -> Response:
    """Returns the response of the first run, or raises ReqlError with what became of it."""
    if receipt.digest != digest:
        message = "The idempotency key was already used for another query.  A repeat must be the very same query."
        raise ReqlQueryLogicError(message, ()).with_outcome(written=False, code=ErrorCode.KEY_REUSED)
    match receipt.state:
        case State.FAILED:
            error = decode_reql_error(*msgspec.msgpack.decode(receipt.body))
            raise error.with_outcome(written=True, query_id=receipt.query_id)
        case State.STARTED:
            query_id = receipt.query_id
            message = (
                "The first run of this query was cut off, and may be partly applied.  It is not run again under this "
                f"idempotency key.  Its query ID is {query_id}.  "
                f"If it wrote rows, `rewinddb undo {query_id}` reverts them."
            )
            error = ReqlOpIndeterminateError(message, ()).caused_by(Cause.QUERY)
            raise error.with_outcome(written=True, code=ErrorCode.PARTLY_APPLIED, query_id=query_id)
        case State.TOO_LARGE:
            raise _result_not_kept(f"it had several batches, or was larger than {MAX_RESULT_BYTES >> 10} KiB")
        case State.ERASED:
            raise _result_not_kept("rows of its tables were erased since")
        case State.SECRET:
            raise _result_not_kept("it may show a password or a token")
    profile = b"[]" if is_profiled else None  # drivers return the value in another form if there is a profile
    return Response(_KINDS[receipt.state], [receipt.body] if receipt.body else [], profile=profile)


def _result_not_kept(reason: str) -> ReqlError:
    message = f"The query was applied under this idempotency key, but its result was not kept, because {reason}."
    return ReqlRuntimeError(message, ()).with_outcome(written=True, code=ErrorCode.RESULT_NOT_KEPT)


def respond_with_receipt(
    env: Env, claim: Claim, build: Callable[[], Response], *, accepts_deferred: bool, knows_tables: bool
) -> Response:
    """Builds the response of a first run, and logs it with the query's last write, or else after it.

    `knows_tables` says that `env.resolved` will have all the tables whose rows the response can show.
    """
    receipt_of = partial(_receipt, env, claim, knows_tables=knows_tables)
    try:
        response = build()
        receipt = receipt_of(_STATES.get(response.kind, State.TOO_LARGE), response.items)
        _log_receipt(env, claim, receipt, may_defer=accepts_deferred and response.cursor is None)
        return response
    except ReqlError as error:
        if error.cause is Cause.QUERY and not env.is_atomic and claim.receipt is None:
            error.format_message(env.pace)
            receipt = receipt_of(State.FAILED, [msgspec.msgpack.encode(encode_reql_error(error))])
            _log_receipt(env, claim, receipt, may_defer=False)
            error.query_id = None if claim.query_id is None else str(claim.query_id)
        raise
    finally:
        if isinstance(env.fibers, HeldWrite):
            env.fibers.abandon()


def _log_receipt(env: Env, claim: Claim, receipt: Receipt, *, may_defer: bool) -> None:
    held = env.fibers if isinstance(env.fibers, HeldWrite) else None
    if held is None and claim.query_id is None and not env.is_atomic:
        return  # it wrote nothing, so it may run again
    claim.finish(receipt)
    if env.is_atomic:  # its one entry follows
        return
    may_defer &= claim.query_id is None  # the response's sender would not know of earlier writes
    applied = env.world.data.writer.receipts.append_alone() if held is None else held.promise()
    if may_defer:
        env.promise = applied
    elif applied is not None:
        env.fibers.wait_for(applied)
    env.query.has_acted |= not may_defer


def _receipt(env: Env, claim: Claim, state: State, items: list[bytes], *, knows_tables: bool) -> Receipt:
    if state is State.TOO_LARGE or sum(map(len, items)) > MAX_RESULT_BYTES:
        return Receipt(claim.digest, State.TOO_LARGE)
    body, catalog = b",".join(items), env.world.data.catalog
    if state is not State.FAILED and _is_only_counters(body):
        return Receipt(claim.digest, state, body)
    if env.query.has_secrets:
        return Receipt(claim.digest, State.SECRET)
    table_ids = None
    if knows_tables and not env.query.has_acted:
        sources = (found.source for found in env.resolved.values() if isinstance(found, Table))
        table_ids = tuple(source.table.table_id for source in sources if isinstance(source, StoredTable))
    if has_erasure_since(claim.known_erasures, catalog, table_ids):  # the query may have read its rows before
        return Receipt(claim.digest, State.ERASED)
    return Receipt(claim.digest, state, body, table_ids, erasure_count(catalog, table_ids))
