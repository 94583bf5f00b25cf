"""A pool of connections to the source, opened before clients are held."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from rewinddb.backup.driver_link import RAW_FORMATS, Session, Target
from rewinddb.model.errors import ToolFailed

AT_ONCE: Final = 8  # a change of a table's settings takes several disk accesses there


class Connections:
    """Every query has to be idempotent: it is repeated if its connection is lost."""

    def __init__(self, target: Target) -> None:
        self._sessions = [Session(target, dict(RAW_FORMATS)) for _ in range(AT_ONCE)]
        with ThreadPoolExecutor(AT_ONCE) as pool:
            list(pool.map(lambda session: session.connection, self._sessions))

    def run(self, query: Any) -> Any:
        """The result of a query; a sequence comes as a list. Raises ToolFailed."""
        return self._sessions[0].run("The source reports", query)

    def run_all(self, queries: Sequence[Any]) -> list[Any]:
        """Runs queries concurrently; their results. Raises ToolFailed once all have ended, if one failed."""
        results = self.try_all(queries)
        for result in results:
            if isinstance(result, ToolFailed):
                raise result
        return results

    def try_all(self, queries: Sequence[Any]) -> list[Any]:
        """Runs queries concurrently; for each, its result or its ToolFailed."""
        results: list[Any] = [None] * len(queries)

        def run_share(first: int) -> None:
            for at in range(first, len(queries), AT_ONCE):
                try:
                    results[at] = self._sessions[first].run("The source reports", queries[at])
                except ToolFailed as error:
                    results[at] = error

        with ThreadPoolExecutor(AT_ONCE) as pool:
            list(pool.map(run_share, range(min(AT_ONCE, len(queries)))))
        return results

    def close(self) -> None:
        for session in self._sessions:
            session.close()
