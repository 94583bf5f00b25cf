"""The query engine's side of atomic queries: the run option, and how an error aborts one.

`server/data/transactions` runs them, and docs/atomic-queries.md describes them.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Final

from rewinddb.model.errors import ReqlCompileError, ReqlError, ReqlNonExistenceError
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.responses import QueryAborted

ATOMIC_OPTION: Final = "atomic"  # the name of the run option, and a value of `read_mode`
_UNGUARDED: Final = nullcontext()


class AtomicAbort(QueryAborted):
    """Ends an atomic query with `error`. Neither `default` nor the error counter of a write can catch it."""


def abort_if_atomic(env: Env, error: ReqlError) -> None:
    """Must be called with each error that interrupts a write, or that its result would only count."""
    if env.is_atomic:
        raise AtomicAbort(error)


def all_or_abort(env: Env) -> AbstractContextManager[None]:
    """Encloses a write in several steps. Otherwise `default` could catch its error, and keep the earlier steps."""
    return _aborting(env) if env.is_atomic else _UNGUARDED


@contextmanager
def _aborting(env: Env) -> Iterator[None]:
    try:
        yield
    except ReqlNonExistenceError as error:
        abort_if_atomic(env, error)
        raise


def split_atomic_option(optargs: dict[str, Any]) -> tuple[bool, dict[str, Any]]:
    """Returns whether a query's raw global optargs make it atomic, and the other optargs.

    `read_mode="atomic"` serves drivers that refuse unknown options.
    """
    others = dict(optargs)
    is_atomic = others.pop(ATOMIC_OPTION, False)
    if is_atomic.__class__ is not bool:
        raise ReqlCompileError("The global optional argument `atomic` must be `true` or `false`.", ())
    if others.get("read_mode") == ATOMIC_OPTION:
        del others["read_mode"]
        is_atomic = True
    if is_atomic and ("at" in others or "view" in others):
        raise ReqlCompileError("An atomic query cannot use `at` or `view`, which already read one fixed state.", ())
    return is_atomic, others
