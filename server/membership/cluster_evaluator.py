"""The evaluator of a server in a cluster: decides whether a query may run here.

One rule: names and rows are looked up here only by the leader, or where the query accepts outdated data, since a
follower may not know the table yet. A query that has written never runs a second time.
"""

from __future__ import annotations

from typing import Any

from rewinddb.consensus.node import Node
from rewinddb.model.errors import NotLeader, ReqlOpIndeterminateError
from rewinddb.proxy.answers import Answer, Evaluator, Promised, QueryContext
from rewinddb.proxy.read_mode import accepts_outdated
from rewinddb.server.data.replica import Replica


class ClusterEvaluator:
    """The Evaluator port in front of the real one. Raises NotLeader where nothing was done."""

    def __init__(self, evaluator: Evaluator, leads: Node, replica: Replica, fibers: Any) -> None:
        self._start = evaluator.start
        self.try_inline = evaluator.try_inline  # which gives nothing where rows may not be read
        self._leads = leads
        self._writers = replica.writers
        self._fibers = fibers

    def start(self, body: bytes, context: QueryContext) -> Answer | Promised:
        if not self._leads.can_serve and not accepts_outdated(body, self._fibers.maybe_yield):
            raise NotLeader("this server does not lead, or has not caught up yet", "Try again in a moment.")
        fiber = self._fibers.current
        self._writers.discard(fiber)  # the server's own work leaves it there
        try:
            return self._start(body, context)
        except NotLeader:
            if fiber in self._writers:
                raise ReqlOpIndeterminateError(
                    "Leadership was lost after a part of this query was done.  The rest was not done."
                ) from None
            raise
        finally:
            self._writers.discard(fiber)  # it may wait for a feed's changes next
