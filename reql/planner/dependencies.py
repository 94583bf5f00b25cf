"""What a scan reports to the run of a live query, so that the query depends only on what can change its result."""

from typing import Protocol, cast

from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.key_sets import Equalities


class DependencyRecorder(Protocol):
    """The part of a live query's `Data` that the planner uses (`server.data.live.recording`)."""

    def require(self, equalities: Equalities) -> None:
        """From now on, only the rows with these values matter in the ranges that are read."""

    def begin_trial(self) -> None:
        """Begins the reads of a plan that may be given up. They fetch only the rows of the entries that they read."""

    def end_trial(self, is_used: bool) -> None: ...


def recorder(env: Env) -> DependencyRecorder:
    """The query must be live."""
    return cast(DependencyRecorder, env.freshness)
