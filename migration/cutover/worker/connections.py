"""A pool of connections to the source, opened before clients are held."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams, DriverSession
from rewinddb.model.errors import ToolFailed

POOL_SIZE: Final = 8  # each change of a table's configuration takes several disk accesses


class SourcePool:
    """Every query has to be idempotent: it is repeated if its connection is lost."""

    def __init__(self, target: ConnectionParams) -> None:
        self._sessions = [DriverSession(target, dict(RAW_FORMATS)) for _ in range(POOL_SIZE)]
        with ThreadPoolExecutor(POOL_SIZE) as pool:
            list(pool.map(lambda session: session.connection, self._sessions))

    def run(self, query: Any) -> Any:
        """Returns the result of a query, with a sequence as a list. Raises ToolFailed."""
        return self._sessions[0].run("The source reports", query)

    def run_all(self, queries: Sequence[Any]) -> list[Any]:
        """Runs queries concurrently and returns their results. If one fails, raises ToolFailed after all have ended."""
        results = self.try_all(queries)
        for result in results:
            if isinstance(result, ToolFailed):
                raise result
        return results

    def try_all(self, queries: Sequence[Any]) -> list[Any]:
        """Runs queries concurrently and returns the result or the ToolFailed of each."""
        results: list[Any] = [None] * len(queries)

        def run_share(first: int) -> None:
            for at in range(first, len(queries), POOL_SIZE):
                try:
                    results[at] = self._sessions[first].run("The source reports", queries[at])
                except ToolFailed as error:
                    results[at] = error

        with ThreadPoolExecutor(POOL_SIZE) as pool:
            list(pool.map(run_share, range(min(POOL_SIZE, len(queries)))))
        return results

    def close(self) -> None:
        for session in self._sessions:
            session.close()
