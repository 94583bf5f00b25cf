"""Wraps the query evaluator and rejects queries that this member may not run.

Names and rows are resolved at once only on the leader or for outdated reads, because a follower may not know a table
yet. `on_follower` gets the other queries. A query that has already written is never retried.
"""

from __future__ import annotations

from typing import Any, Final

from rewinddb.consensus.core import Role
from rewinddb.consensus.node import Node
from rewinddb.model.errors import NotLeader, ReqlOpIndeterminateError
from rewinddb.proxy.forward import RETRY_INTERVAL_S
from rewinddb.proxy.query_analysis import CHANGES_MARKER, accepts_outdated, rewrite_for_any_member
from rewinddb.reql.context.responses import DeferredResponse, Evaluator, QueryContext, Response
from rewinddb.server.data.replica import Replica

_LEADER: Final = Role.LEADER


class ClusterEvaluator:
    """Implements the Evaluator port. Raises NotLeader only if the query has had no effect."""

    def __init__(
        self, evaluator: Evaluator, on_follower: Evaluator, leads: Node, replica: Replica, fibers: Any
    ) -> None:
        self._start = evaluator.start
        self._start_on_follower = on_follower.start
        self._try_inline = evaluator.try_inline  # returns nothing if rows may not be read here
        self._try_inline_on_follower = on_follower.try_inline
        self._core = leads.core
        self._leads = leads
        self._writers = replica.writers
        self._holds = replica.holds
        self._fibers = fibers
        fibers.on_task_end = replica.writers.discard

    def try_inline(self, body: bytes, context: QueryContext) -> bytes | DeferredResponse | None:
        if self._core.role is _LEADER:
            return self._try_inline(body, context)
        return self._try_inline_on_follower(body, context)

    def start(self, body: bytes, context: QueryContext) -> Response | DeferredResponse:
        if not self._leads.can_serve:
            if not accepts_outdated(body, self._fibers.maybe_yield):
                return self._start_on_follower(body, context)
            if self._leads.is_paused and rewrite_for_any_member(body) is None:
                raise NotLeader("this member's rows are damaged")
        fiber = self._fibers.current
        self._writers.discard(fiber)  # an internal task may have written before it runs a query
        try:
            return self._start(body, context)
        except NotLeader:
            if fiber in self._writers:
                raise ReqlOpIndeterminateError(
                    "Leadership was lost after a part of this query was done.  The rest was not done."
                ) from None
            while self._holds and self._leads.can_serve:  # a hold may outlast the caller's wait for a leader
                self._fibers.sleep(RETRY_INTERVAL_S)
            if CHANGES_MARKER not in body:
                raise
        finally:
            self._writers.discard(fiber)  # the fiber may go on to wait for a changefeed
        return self._start_on_follower(body, context)  # a feed is current even in "outdated" mode
