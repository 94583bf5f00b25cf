"""Admits queries to a member's evaluator, and rejects those that it may not run.

Invariant: a query looks up names, permissions and rows only once this member is known to be current, unless it is an
outdated read. A leader knows that from its lease, or else from a quorum. `on_follower` applies the same rule to the
other members. A query that has already written is never retried.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from rewinddb.consensus.core import Role
from rewinddb.consensus.messages import UNLIMITED
from rewinddb.consensus.node import Node
from rewinddb.model.errors import NotLeader
from rewinddb.proxy.forward_protocol import RETRY_INTERVAL_S
from rewinddb.proxy.query_analysis import accepts_outdated, opens_feed, rewrite_for_any_member, root_has_trait
from rewinddb.reql.context.failures import after_writes
from rewinddb.reql.context.noreply_order import Connection, connection_of
from rewinddb.reql.context.responses import DeferredResponse, DoneCallback, Evaluator, QueryContext, Response
from rewinddb.reql.syntax.traits import WRITES_ROWS
from rewinddb.server.data.replica import Replica

_LEADER: Final = Role.LEADER


class ClusterEvaluator:
    """Implements the Evaluator port. Raises NotLeader only if the query has had no effect.

    `is_local` says whether a system table belongs to each server, so that a write to it needs no leader.
    """

    def __init__(
        self,
        evaluator: Evaluator,
        on_follower: Evaluator,
        leads: Node,
        replica: Replica,
        fibers: Any,
        is_local: Callable[[str], bool],
    ) -> None:
        self._start = evaluator.start
        self._start_on_follower = on_follower.start
        self._try_inline = evaluator.try_inline  # returns nothing if rows may not be read here
        self._try_inline_on_follower = on_follower.try_inline
        self._core = leads.core
        self._leads = leads
        self._writers = replica.writers
        self._admission = replica.admission
        self._catalog_lock = replica.catalog_lock
        self._fibers = fibers
        self._is_local = is_local
        self._confirm_leadership = replica.confirm_leadership
        self._waiting: dict[Connection, dict[object, DoneCallback | None]] = {}  # fibers, and how to wake them
        fibers.on_task_end = replica.writers.discard

    def try_inline(self, body: bytes, context: QueryContext) -> bytes | DeferredResponse | None:
        if self._core.lease_until >= UNLIMITED:  # a sole voter cannot be replaced
            return self._try_inline(body, context)
        if self._core.role is not _LEADER:
            return self._try_inline_on_follower(body, context)
        if not (self._leads.can_read() or self._admits_by_lease(context)):
            return None
        if self._waiting and connection_of(context) in self._waiting:
            return None
        return self._try_inline(body, context)

    def start(self, body: bytes, context: QueryContext) -> Response | DeferredResponse:
        if self._waiting or not self._leads.can_read():
            if accepts_outdated(body, self._fibers.maybe_yield, self._is_local):
                if self._leads.is_paused and not self._leads.can_serve and rewrite_for_any_member(body) is None:
                    raise NotLeader("this member's rows are damaged")
            elif not (self._leads.can_serve and self._wait_for_quorum(body, context)):
                return self._start_on_follower(body, context)
        fiber = self._fibers.current
        self._writers.discard(fiber)  # an internal task may have written before it runs a query
        try:
            return self._start(body, context)
        except NotLeader as error:
            if fiber in self._writers:  # a system table may write under another origin than the query's
                raise after_writes(error) from None
            while self._admission.is_held and self._leads.can_serve:  # a hold may outlast the wait for a leader
                self._fibers.sleep(RETRY_INTERVAL_S)
            if not opens_feed(body):
                raise
        finally:
            self._writers.discard(fiber)  # the fiber may go on to wait for a changefeed
        return self._start_on_follower(body, context)  # a feed is current even in "outdated" mode

    def _admits_by_lease(self, context: QueryContext) -> bool:
        """Whether a leader may start a query although its followers have applied more than it has.

        Reads of rows wait by themselves, so only an unapplied change of the catalog could make an answer outdated. A
        `noreply` query has no answer, and its client may disconnect at once, which would cancel it while it waits.
        """
        return self._leads.can_serve and self._core.has_lease and (context.noreply or not self._catalog_lock.is_locked)

    def _wait_for_quorum(self, body: bytes, context: QueryContext) -> bool:
        """Returns whether this member is confirmed as the leader. No query overtakes a write that is waiting here.

        `ConnectionOrder` covers only the writes after a `noreply` write. Without this wait, a client that sends two
        ordinary writes without awaiting the first could see them swapped:

            update({n: 1})    arrives without a lease ─── waits for the quorum ─────────────► runs second
            update({n: 2})                      arrives when the lease is back ─► runs first
        """
        connection, fiber = connection_of(context), self._fibers.current
        if not (context.noreply or connection in self._waiting or root_has_trait(body, WRITES_ROWS)):
            return self._is_confirmed(context)
        waiting = self._waiting.setdefault(connection, {})
        waiting[fiber] = None
        try:
            is_confirmed = self._is_confirmed(context)
            if is_confirmed and next(iter(waiting)) is not fiber:
                self._fibers.wait_for(partial(waiting.__setitem__, fiber))
        finally:
            del waiting[fiber]
            if not waiting:
                del self._waiting[connection]
            elif (wake := next(iter(waiting.values()))) is not None:
                wake(None)
        return is_confirmed and self._leads.can_serve

    def _is_confirmed(self, context: QueryContext) -> bool:
        try:
            if not (self._leads.can_read() or self._admits_by_lease(context)):
                self._confirm_leadership()
        except NotLeader:
            return False
        return self._leads.can_serve
