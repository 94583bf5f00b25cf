"""Lets a read without a fiber wait, for the disk or for the leader's confirmation, and then run."""

from collections.abc import Callable
from functools import partial

from rewinddb.model.errors import Overloaded
from rewinddb.reql.context.responses import ATOM, DeferredRead, DeferredResponse, DoneCallback, QueryAborted, Response

InlineRead = Callable[[], bytes | DeferredResponse | None]
"""Returns the result's JSON, another wait, or None to restart the query in a fiber. QueryAborted fails the query."""


def read_after(wait: Callable[[DoneCallback], object], read: InlineRead) -> DeferredRead:
    """The response of `read`, once `wait(done)` has called `done`."""
    items: list[bytes] = []
    return DeferredRead(Response(ATOM, items), lambda done: wait(partial(_finish, read, items, done)))


def _finish(read: InlineRead, items: list[bytes], done: DoneCallback, error: BaseException | None) -> None:
    result = None
    if error is None:
        try:
            result = read()
        except (Exception, QueryAborted) as failure:  # the caller goes on to resume other queries
            error = failure
    if isinstance(result, bytes):
        items.append(result)
        done(None)
    elif result is None:
        done(error or Overloaded("The read needs a fiber."))
    else:
        result.begin(partial(_finish, result.answer.items.pop, items, done))
