"""Lets a write see the earlier `noreply` writes of its connection. `proxy/connection_order` starts it after them."""

from collections import Counter
from collections.abc import Callable

from rewinddb.reql.context.responses import DoneCallback, QueryContext

Connection = tuple[tuple[str, int], int]


def connection_of(context: QueryContext) -> Connection:
    """Identifies a client's connection. Forwarded queries share one connection ID, but keep the client's address."""
    return context.address, context.connection_id


class UnappliedWrites:
    """Counts the `noreply` writes that have ended but are not applied yet, so that scans would miss them."""

    def __init__(self) -> None:
        self.counts: Counter[Connection] = Counter()

    def await_commit(self, connection: Connection, begin: Callable[[DoneCallback], object], done: DoneCallback) -> None:
        """Calls `begin(done)` for the last commit of a write, which counts as unapplied until then."""

        def applied(*outcome: object) -> None:
            self.counts[connection] -= 1
            if not self.counts[connection]:
                del self.counts[connection]
            done(*outcome)

        self.counts[connection] += 1
        begin(applied)
